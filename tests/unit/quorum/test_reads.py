"""Reading ranges and recovery reads, event by event."""

import pytest

from bkctl.errors import (
    BookieHandleNotAvailableError,
    BookKeeperError,
    DigestMatchError,
    NoSuchEntryError,
    NoSuchLedgerError,
    ReadError,
    RequestTimeoutError,
)
from bkctl.formats.entry import Digester
from bkctl.quorum.reads import (
    SegmentRead,
    changed_ensemble,
    entry_ids_between,
    first_error,
)
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.types import BookieId, BookieIndex, DigestType, EntryId, LedgerId, LedgerMetadata, Segment
from tests.support.packing import pack_entries

LEDGER_ID = LedgerId(5)
DIGESTER = Digester(DigestType.CRC32, b"")
LOST = BookieHandleNotAvailableError("lost")
NONE = NoSuchEntryError("none")
I0, I1, I2 = BookieIndex(0), BookieIndex(1), BookieIndex(2)


def _bodies(first: int, last: int) -> list[bytes]:
    payloads = [b"%d" % entry_id for entry_id in range(first, last + 1)]
    return pack_entries(DIGESTER, LEDGER_ID, first, -1, 0, payloads)[0]


def _range(write_quorum: int = 3, first: int = 0, last: int = 5, **options: object) -> SegmentRead:
    schedule = RoundRobinSchedule(3, write_quorum, 1)
    return SegmentRead(
        schedule, DIGESTER, LEDGER_ID, entry_ids_between(EntryId(first), EntryId(last)), **options
    )  # type: ignore[arg-type]


def test_without_striping_a_range_is_requested_from_one_bookie() -> None:
    assert _range().start() == {0: [0, 1, 2, 3, 4, 5]}
    assert _range(start_index=4).start() == {1: [0, 1, 2, 3, 4, 5]}
    assert _range(start_index=4, avoid=[I1]).start() == {2: [0, 1, 2, 3, 4, 5]}


def test_a_striped_range_is_grouped_on_few_bookies() -> None:
    assert _range(2).start() == {0: [0, 2, 3, 5], 2: [1, 4]}
    assert _range(2, start_index=1).start() == {1: [0, 1, 3, 4], 0: [2, 5]}
    assert _range(2, avoid=[I0]).start() == {1: [0, 3], 2: [1, 2, 4, 5]}
    assert _range(start_index=4, near=[I0]).start() == {0: [0, 1, 2, 3, 4, 5]}
    assert _range(start_index=4, avoid=[I0], near=[I0]).start() == {1: [0, 1, 2, 3, 4, 5]}


def test_an_entry_that_one_bookie_cannot_provide_is_requested_from_the_next() -> None:
    read = _range()
    read.start()
    bodies: list[bytes | BookKeeperError] = [*_bodies(0, 5)]
    bodies[2] = NONE
    bodies[4] = bodies[4][:-1] + b"!"  # type: ignore[index,operator]
    assert read.record_response(I0, [EntryId(e) for e in range(6)], bodies) == {1: [2, 4]}
    assert read.digest_mismatches == [(0, 4)]
    assert read.record_response(I1, [EntryId(2), EntryId(4)], [_bodies(2, 2)[0], LOST]) == {2: [4]}
    assert not read.done
    read.record_response(I2, [EntryId(4)], _bodies(4, 4))
    assert read.done
    assert DIGESTER.payloads(read.verified()) == [b"0", b"1", b"2", b"3", b"4", b"5"]


def test_a_range_fails_when_all_replicas_of_one_entry_failed() -> None:
    read = _range(last=0)
    read.start()
    assert read.record_response(I0, [EntryId(0)], [NONE]) == {1: [0]}
    assert read.record_response(I1, [EntryId(0)], [LOST]) == {2: [0]}
    assert read.record_response(I2, [EntryId(0)], [NONE]) == {}
    assert read.done
    assert read.error is LOST


def test_a_speculative_read_tries_the_next_bookie_and_uses_the_first_valid_response() -> None:
    """1. Bookie 0 is slow: 1 is asked, too.  2. Bookie 1 fails: 0 may still answer.  3. It does."""
    read = _range(last=1)
    read.start()
    assert read.speculate() == {1: [0, 1]}
    assert read.record_response(I1, [EntryId(0), EntryId(1)], [LOST, LOST]) == {}
    read.record_response(I0, [EntryId(0), EntryId(1)], _bodies(0, 1))
    assert read.done
    assert read.error is None


def test_an_error_that_arrives_after_a_read_has_completed_is_ignored() -> None:
    read = _range(last=0)
    read.start()
    read.speculate()
    read.record_response(I0, [EntryId(0)], _bodies(0, 0))
    assert read.record_response(I1, [EntryId(0)], [LOST]) == {}
    assert read.error is None


@pytest.mark.parametrize(
    ("before", "error", "reported"),
    [
        (None, NONE, NONE),
        (NONE, LOST, LOST),
        (NoSuchLedgerError("none"), LOST, LOST),
        (LOST, NONE, LOST),
        (LOST, RequestTimeoutError("late"), RequestTimeoutError),
        (ReadError("io"), DigestMatchError("bad"), ReadError),
    ],
)
def test_the_most_informative_of_two_errors_is_reported(
    before: BookKeeperError | None, error: BookKeeperError, reported: object
) -> None:
    found = first_error(before, error)
    assert found is reported or type(found) is reported


def test_the_new_ensemble_of_a_moved_range_is_found_if_it_has_only_one() -> None:
    old, new, tail = (tuple(map(BookieId, names)) for names in ("abc", "abd", "xyz"))
    segments = Segment(EntryId(0), old), Segment(EntryId(5), tail)
    before = LedgerMetadata(3, 3, 2, segments)
    after = before.with_segments((Segment(EntryId(0), new), segments[1]))
    assert changed_ensemble(before, after, EntryId(0), EntryId(4)) == new
    assert changed_ensemble(before, before, EntryId(0), EntryId(4)) is None
    assert changed_ensemble(before, after, EntryId(5), EntryId(9)) is None
    split = before.with_segments((segments[0], Segment(EntryId(5), new), Segment(EntryId(7), tail)))
    assert changed_ensemble(before, split, EntryId(5), EntryId(6)) == new
    assert (
        changed_ensemble(before, split, EntryId(6), EntryId(8)) is None
    )  # asked of one ensemble, now of two


def test_a_parallel_read_uses_all_replicas_and_fails_only_when_all_have_failed() -> None:
    """1. All are asked.  2. One entry is nowhere: two may still have it.  3. The last one has not."""
    ids = [EntryId(0), EntryId(1)]
    assert _range(last=1, parallel=True).start() == {0: ids, 1: ids, 2: ids}
    assert _range(2, last=2, parallel=True).start() == {0: [0, 2], 1: [0, 1], 2: [1, 2]}
    read = _range(last=1, parallel=True)
    read.start()
    good = _bodies(0, 1)[0]
    assert read.record_response(I1, ids, [good, NONE]) == {}
    assert read.speculate() == {}
    assert read.record_response(I0, ids, [LOST, LOST]) == {}
    assert not read.done
    assert read.record_response(I2, ids, [good, NONE]) == {}
    assert read.error is LOST


def test_the_first_valid_response_ends_a_parallel_read() -> None:
    read = _range(last=1, parallel=True)
    read.start()
    assert read.record_response(I2, [EntryId(0), EntryId(1)], _bodies(0, 1)) == {}
    assert DIGESTER.payloads(read.verified()) == [b"0", b"1"]

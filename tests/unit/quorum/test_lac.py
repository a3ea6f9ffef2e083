"""Reading the last add confirmed."""

import pytest

from bkctl.errors import DigestMatchError, NoSuchEntryError, ReadError, UnauthorizedAccessError
from bkctl.formats.entry import Digester
from bkctl.quorum.lac import Coverage, LacCoverage, TailPoll, lac_of_response
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.types import BookieIndex, DigestType, EntryId, LedgerId
from tests.support.packing import pack_entries

LEDGER_ID = LedgerId(5)
DIGESTER = Digester(DigestType.CRC32, b"")
THREE = RoundRobinSchedule(3, 3, 2)
FAILURE = ReadError("io")


def _answers(coverage: LacCoverage, *answers: int | Exception) -> Coverage:
    for index, answer in enumerate(answers):
        if isinstance(answer, Exception):
            coverage.failed(BookieIndex(index), answer)  # type: ignore[arg-type]
        else:
            coverage.record_response(BookieIndex(index), EntryId(answer))
    return coverage.state


def test_the_lac_is_the_largest_one_once_enough_bookies_have_responded() -> None:
    coverage = LacCoverage(THREE)
    assert _answers(coverage, 3) is Coverage.PENDING
    assert _answers(coverage, 3, 7) is Coverage.COVERED
    assert coverage.last_add_confirmed == 7


def test_a_denial_counts_towards_the_coverage_but_an_error_does_not() -> None:
    assert _answers(LacCoverage(THREE), NoSuchEntryError("none"), 2) is Coverage.COVERED
    assert _answers(LacCoverage(THREE), FAILURE, 2) is Coverage.PENDING
    assert _answers(LacCoverage(THREE), FAILURE, 2, FAILURE) is Coverage.FAILED
    assert _answers(LacCoverage(THREE), FAILURE, 2, 1) is Coverage.COVERED


def test_repeated_responses_of_one_bookie_count_once() -> None:
    coverage = LacCoverage(THREE)
    for _ in range(3):
        assert coverage.record_response(BookieIndex(1), EntryId(5)) is Coverage.PENDING


def test_a_wrong_master_key_fails_the_lac_read_at_once() -> None:
    coverage = LacCoverage(THREE)
    assert coverage.failed(BookieIndex(0), UnauthorizedAccessError("key")) is Coverage.FAILED


def test_the_explicit_lac_may_be_ahead_of_the_last_entry() -> None:
    packet = DIGESTER.pack_lac(LEDGER_ID, 9)
    (entry,), _ = pack_entries(DIGESTER, LEDGER_ID, 9, 7, 0, [b"x"])
    assert lac_of_response(DIGESTER, LEDGER_ID, packet, entry) == 9
    assert lac_of_response(DIGESTER, LEDGER_ID, None, entry) == 7
    assert lac_of_response(DIGESTER, LEDGER_ID, packet, None) == 9
    with pytest.raises(ReadError):
        lac_of_response(DIGESTER, LEDGER_ID, None, None)
    with pytest.raises(DigestMatchError):
        lac_of_response(DIGESTER, LEDGER_ID, packet[:-1] + b"!", entry)


def test_a_poll_ends_with_progress_or_when_none_is_possible() -> None:
    assert TailPoll(THREE, EntryId(4)).record_response(BookieIndex(2), EntryId(5))
    poll = TailPoll(THREE, EntryId(4))
    assert not poll.record_response(BookieIndex(0), EntryId(4))
    assert poll.record_response(BookieIndex(1), EntryId(4))
    assert poll.error is None
    failing = TailPoll(THREE, EntryId(4))
    assert not failing.failed(BookieIndex(0), FAILURE)
    assert not failing.failed(BookieIndex(1), FAILURE)
    assert failing.failed(BookieIndex(2), FAILURE)
    assert failing.error is FAILURE


def test_one_response_suffices_for_a_poll() -> None:
    poll = TailPoll(THREE, EntryId(4))
    assert not poll.failed(BookieIndex(0), FAILURE)
    assert not poll.failed(BookieIndex(1), FAILURE)
    assert poll.record_response(BookieIndex(2), EntryId(4))
    assert (poll.error, poll.is_inconclusive) == (None, True)

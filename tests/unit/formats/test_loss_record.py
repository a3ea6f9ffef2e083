"""Entry sets behave like Python's sets, and the loss record survives storage within its size limit."""

import random
from dataclasses import replace

import pytest

from bkctl.formats import ledger_metadata
from bkctl.formats.entry_set import EntrySet
from bkctl.formats.loss_record import DECISIONS_MAX, KEY, RUNS_MAX, LossRecord
from bkctl.types import BookieId, EntryId, LedgerMetadata, Segment

DAY_MS = 86_400_000
ENSEMBLE = tuple(map(BookieId, "abc"))
PLAIN = LedgerMetadata(3, 3, 2, (Segment(EntryId(0), ENSEMBLE),), custom_metadata={"owner": b"me"})
STRIPED = replace(PLAIN, write_quorum_size=2)


@pytest.mark.slow
@pytest.mark.parametrize("step", [1, 2, 5])
def test_set_operations_agree_with_pythons(step: int) -> None:
    chance = random.Random(step)
    for _ in range(200):
        one, other = ({n for n in range(60) if chance.random() < share} for share in (chance.random(), 0.6))
        a, b = EntrySet.of_ids(step, one), EntrySet.of_ids(step, other)
        assert (list(a | b), list(a & b), list(a - b)) == tuple(
            map(sorted, (one | other, one & other, one - other))
        )
        assert (a.count, bool(a), {n for n in range(-1, 61) if n in a}) == (len(one), bool(one), one)
        assert set(a.within(7, 31)) == one & set(range(7, 32))
        assert len(a.spans(3)) <= 3
        assert one <= set(EntrySet(1, a.spans(3)))
        assert len(a.coarsened(5).runs) <= 5
        assert one <= set(a.coarsened(5))


def test_a_huge_striped_set_is_a_few_runs() -> None:
    rest = EntrySet.of_ranges(3, [(0, 2**62)]) - EntrySet(3, [(1, 2**62)])
    assert (len(rest.runs), rest.count) == (2, 2**62 + 1 - (2**62 + 2) // 3)


@pytest.mark.parametrize("format_version", [2, 3])
@pytest.mark.parametrize(
    ("metadata", "text"),
    [(PLAIN, b"entries 0 4-10\nend 86400000"), (STRIPED, b"entries 0 4-10/3\nend 86400000")],
)
def test_the_stored_form(metadata: LedgerMetadata, text: bytes, format_version: int) -> None:
    empty = LossRecord.of(metadata)
    record = empty.with_entries(EntrySet(empty.step, [(4, 10)]), 0).with_end(DAY_MS)
    stored = record.stored_in(replace(metadata, format_version=format_version))
    read = ledger_metadata.decode(ledger_metadata.encode(stored))
    assert read.custom_metadata == {"owner": b"me", KEY: text}
    assert LossRecord.of(read) == record


def test_each_entry_is_explained_with_the_date_of_its_decision() -> None:
    record = LossRecord(1).with_entries(EntrySet(1, [(4, 4)]), 0).with_entries(EntrySet(1, [(4, 6)]), DAY_MS)
    assert [record.explain(entry_id) for entry_id in (3, 4, 5)] == [
        None,
        "entry 4 had no intact replica and was given up by an operator on 1970-01-01 00:00 UTC",
        "2 entries (5-6) had no intact replica and were given up by an operator on 1970-01-02 00:00 UTC",
    ]


@pytest.mark.slow
def test_the_record_is_bounded_and_forgets_no_entry() -> None:
    record, given_up = LossRecord(1), EntrySet(1)
    for number in range(3 * DECISIONS_MAX):
        new = EntrySet.of_ids(1, (2**62 + number * 10**6 + 7 * n for n in range(RUNS_MAX // 10)))
        record, given_up = record.with_entries(new, number), given_up | new
        assert len(record.stored_in(PLAIN).custom_metadata[KEY]) < 50_000
    assert not given_up - LossRecord.of(record.stored_in(PLAIN)).entries


@pytest.mark.parametrize(
    "text",
    [b"\xff", b"entries x 1-2", b"entries 0 1-2/3", b"entries 0 1--2", b"entries 0" + b" 1-2" * 10**5],
    ids=range(5),
)  # fmt: skip
def test_a_corrupt_record_gives_up_nothing(text: bytes) -> None:
    assert LossRecord.of(replace(PLAIN, custom_metadata={KEY: text})) == LossRecord(1)


def test_metadata_format_1_stays_writable() -> None:
    old = replace(PLAIN, format_version=1, custom_metadata={})
    assert LossRecord(1).with_end(0).stored_in(old) == old

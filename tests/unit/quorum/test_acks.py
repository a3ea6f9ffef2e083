"""Watermarks against a set per entry."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bkctl.quorum.acks import AckWatermarks
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.types import INVALID_ENTRY_ID, BookieIndex, EntryId


def _acks(ensemble_size: int, write_quorum_size: int, ack_quorum_size: int) -> AckWatermarks:
    schedule = RoundRobinSchedule(ensemble_size, write_quorum_size, ack_quorum_size)
    return AckWatermarks(schedule, INVALID_ENTRY_ID)


def test_an_entry_has_its_quorum_once_two_of_three_bookies_have_stored_it() -> None:
    acks = _acks(3, 3, 2)
    acks.store(BookieIndex(0), 0, 9)
    assert acks.quorum_stored(EntryId(9)) == -1
    acks.store(BookieIndex(2), 0, 4)
    assert acks.quorum_stored(EntryId(9)) == 4


def test_storing_a_response_reports_whether_more_entries_may_be_acknowledged() -> None:
    acks = _acks(3, 3, 2)
    assert not acks.store(BookieIndex(0), 1, 1)  # ahead of a gap
    assert acks.store(BookieIndex(0), 0, 0)
    assert acks.store(BookieIndex(1), 0, 0)
    acks.settle(EntryId(0))
    assert not acks.store(BookieIndex(2), 0, 0)  # a third copy changes nothing


def test_responses_after_a_gap_count_only_once_the_gap_is_filled() -> None:
    acks = _acks(1, 1, 1)
    acks.store(BookieIndex(0), 5, 6)
    acks.store(BookieIndex(0), 1, 4)
    assert acks.quorum_stored(EntryId(9)) == -1
    acks.store(BookieIndex(0), 0, 0)
    assert acks.quorum_stored(EntryId(9)) == 6


def test_the_responses_of_a_replaced_bookie_no_longer_count_for_pending_entries() -> None:
    acks = _acks(2, 2, 2)
    for index in (0, 1):
        acks.store(BookieIndex(index), 0, 9)
    acks.settle(EntryId(3))
    acks.reset(BookieIndex(1))
    assert acks.quorum_stored(EntryId(9)) == 3
    acks.store(BookieIndex(1), 4, 7)
    assert acks.quorum_stored(EntryId(9)) == 7


def test_a_gap_among_acknowledged_entries_does_not_delay_later_ones() -> None:
    """Index 2 never stored entry 0; entry 0 is acknowledged by the others: 1 and 2 count there."""
    acks = _acks(3, 3, 2)
    acks.store(BookieIndex(0), 0, 0)
    acks.store(BookieIndex(1), 0, 0)
    acks.settle(acks.quorum_stored(EntryId(2)))
    acks.store(BookieIndex(2), 1, 2)
    acks.store(BookieIndex(0), 1, 2)
    assert acks.quorum_stored(EntryId(2)) == 2


@pytest.mark.parametrize("sizes", [(3, 3, 2), (5, 3, 2)])
def test_responses_after_a_gap_count_once_other_bookies_have_acknowledged_the_gap(
    sizes: tuple[int, int, int],
) -> None:
    """Index 0 never answers for entry 0, and nothing any more behind entry 5; others acknowledge entry 0."""
    acks = _acks(*sizes)
    acks.store(BookieIndex(0), 1, 5)
    for index in (1, 2):
        acks.store(BookieIndex(index), 0, 0)
    assert acks.quorum_stored(EntryId(5)) == 0
    assert acks.settle(EntryId(0))
    for index in range(2, sizes[0]):
        acks.store(BookieIndex(index), 1, 5)
    assert acks.quorum_stored(EntryId(5)) == 5


@pytest.mark.slow
@given(st.integers(1, 5), st.data())
def test_a_response_counts_if_its_bookie_has_no_gap_since_the_last_acknowledged_entry(
    size: int, data: st.DataObject
) -> None:
    """Gaps that are never filled do not matter."""
    quorum = data.draw(st.integers(1, size))
    schedule = RoundRobinSchedule(size, quorum, data.draw(st.integers(1, quorum)))
    acks = AckWatermarks(schedule, INVALID_ENTRY_ID)
    last = EntryId(12)
    answers = [(e, i) for e in range(last + 1) for i in schedule.write_set(EntryId(e))]
    stored: set[tuple[int, BookieIndex]] = set()
    acked = -1
    for entry_id, index in data.draw(st.permutations(answers))[: data.draw(st.integers(0, len(answers)))]:
        stored.add((entry_id, index))
        acks.store(index, entry_id, entry_id)
        while acks.settle(acks.quorum_stored(last)):
            pass
        acked = _acknowledged(schedule, stored, acked, last)
        assert acks.acked == acked


def _acknowledged(
    schedule: RoundRobinSchedule, stored: set[tuple[int, BookieIndex]], acked: int, last: int
) -> int:
    while acked < last:
        entry_id = EntryId(acked + 1)  # what is missing below it is acknowledged
        if (
            sum((entry_id, index) in stored for index in schedule.write_set(entry_id))
            < schedule.ack_quorum_size
        ):
            break
        acked += 1
    return acked


@pytest.mark.slow
@given(st.integers(1, 5), st.data())
def test_watermarks_never_acknowledge_an_entry_before_a_model_with_sets_does(
    size: int, data: st.DataObject
) -> None:
    """Any order of answers, with replacements in between; the model keeps a set per entry.

    Watermarks may lag the model only while an answer is missing below.
    """
    quorum = data.draw(st.integers(1, size))
    ack_quorum = data.draw(st.integers(1, quorum))
    schedule = RoundRobinSchedule(size, quorum, ack_quorum)
    acks = AckWatermarks(schedule, INVALID_ENTRY_ID)
    last = EntryId(data.draw(st.integers(0, 12)))
    stored: dict[int, set[int]] = {entry_id: set() for entry_id in range(last + 1)}
    answers = [(e, i) for e in range(last + 1) for i in schedule.write_set(EntryId(e))]
    for entry_id, index in data.draw(st.permutations(answers)):
        if data.draw(st.integers(0, 9)) == 0:
            acks.reset(index)
            for entry in range(acks.acked + 1, last + 1):
                stored[entry].discard(index)
        acks.store(index, entry_id, entry_id)
        stored[entry_id].add(index)
        acked = acks.quorum_stored(last)
        assert acked >= acks.acked
        for entry in range(acks.acked + 1, acked + 1):
            assert len(stored[entry]) >= ack_quorum
        acks.settle(acked)
    for index in range(size):  # all that is missing arrives
        for entry_id in range(last + 1):
            if index in schedule.write_set(EntryId(entry_id)):
                acks.store(BookieIndex(index), entry_id, entry_id)
    assert acks.quorum_stored(last) == last

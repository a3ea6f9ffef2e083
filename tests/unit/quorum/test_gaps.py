"""Gaps in the stripes of bookies, against looking at every entry."""

import random
import tracemalloc

import pytest

from bkctl.errors import CorruptDataError
from bkctl.formats.availability import Availability, Group
from bkctl.quorum import gaps as module
from bkctl.quorum.gaps import Gap, GapFinder, Stripe, Unreadable, entries_beyond, find_unreadable, gaps_of
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.types import BookieIndex, EntryId

SIZES = [(1, 1), (2, 1), (3, 3), (3, 2), (4, 2), (5, 3), (5, 1), (7, 4)]


def stripe(e: int, qw: int, index: int, first: int, last: int) -> Stripe:
    return Stripe(RoundRobinSchedule(e, qw, 1), BookieIndex(index), first, last)


def belongs(wanted: Stripe) -> list[int]:
    """By the write set of every entry."""
    return [
        entry_id
        for entry_id in range(wanted.first, wanted.last + 1)
        if wanted.index in wanted.schedule.write_set(EntryId(entry_id))
    ]


def joined(wanted: Stripe, missing: set[int]) -> list[Gap]:
    """Runs of missing entries among those that belong there."""
    found: list[list[int]] = [[]]
    for entry_id in belongs(wanted):
        if entry_id in missing:
            found[-1].append(entry_id)
        elif found[-1]:
            found.append([])
    return [Gap(run[0], run[-1], len(run)) for run in found if run]


@pytest.mark.parametrize(("e", "qw"), SIZES)
def test_a_stripe_contains_the_entries_whose_write_set_includes_its_position(e: int, qw: int) -> None:
    for index in range(e):
        for first in range(2 * e):
            wanted = stripe(e, qw, index, first, 5 * e)
            ids = belongs(wanted)
            assert list(wanted.entry_ids()) == ids
            assert wanted.entry_count == len(ids)
            for entry_id in range(first, 5 * e + 1):
                assert wanted.count(first, entry_id) == sum(i <= entry_id for i in ids)
                assert wanted.next_at(entry_id) == next(
                    (i for i in ids if i >= entry_id), wanted.next_at(5 * e)
                )
                behind = [i for i in ids if i <= entry_id]
                if behind:
                    assert wanted.last_at(entry_id) == behind[-1]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(60))
def test_gaps_match_a_check_of_every_entry(seed: int) -> None:
    drawn = random.Random(seed)
    e, qw = drawn.choice(SIZES)
    first = drawn.randrange(50)
    wanted = stripe(e, qw, drawn.randrange(e), first, first + drawn.randrange(-1, 200))
    density = drawn.choice([0.0, 0.3, 0.9, 1.0])
    present = sorted(i for i in range(300) if drawn.random() < density)
    missing = set(belongs(wanted)) - set(present)
    found = gaps_of(Availability.of(present), wanted, 1_000)
    assert found.gaps == joined(wanted, missing)
    assert found.entries == len(missing)
    assert not found.cut
    one_by_one = GapFinder(wanted, 1_000)
    for entry_id in sorted(missing):
        one_by_one.missing(entry_id, entry_id)
    assert one_by_one.end().gaps == found.gaps


@pytest.mark.slow
@pytest.mark.parametrize("period", [2, 3, 4, 5, 7])
def test_periodic_runs_have_the_same_gaps_as_their_expanded_entries(period: int) -> None:
    """Java's readers take them, so others may send them."""
    for size in range(1, period + 1):
        group = Group(4, 4 + 6 * period, size, period)
        present = {s + i for s in range(4, 4 + 6 * period + 1, period) for i in range(size)}
        for e, qw in SIZES:
            for index in range(e):
                for first in (0, 4, 13):
                    wanted = stripe(e, qw, index, first, 60)
                    found = gaps_of(Availability((group,)), wanted, 1_000)
                    assert found.gaps == joined(wanted, set(belongs(wanted)) - present)


def test_a_bookie_without_anything_has_one_gap_however_it_is_striped() -> None:
    found = gaps_of(Availability(), stripe(3, 2, 1, 0, 10**12 - 1), 10)
    assert found.gaps == [Gap(0, 10**12 - 1, 666_666_666_667)]


def test_gaps_beyond_the_limit_are_counted_and_not_kept() -> None:
    found = gaps_of(Availability.of(range(0, 100, 2)), stripe(1, 1, 0, 0, 99), 10)
    assert (len(found.gaps), found.entries, found.cut) == (10, 50, True)


def test_an_entry_list_with_too_many_runs_is_rejected_as_corrupt(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "RUNS_MAX", 1_000)
    endless = Availability((Group(0, 2**62, 1, 2),))
    with pytest.raises(CorruptDataError, match="more than 1,000 runs"):
        gaps_of(endless, stripe(1, 1, 0, 0, 10**9), 10)
    assert gaps_of(endless, stripe(1, 1, 0, 0, 9), 10).entries == 5


@pytest.mark.parametrize("seed", range(30))
def test_entries_beyond_the_end_are_counted(seed: int) -> None:
    drawn = random.Random(seed)
    first = drawn.randrange(20)
    groups = (
        Group(first, first, 3, 0),
        Group(first + 10, first + 10 + 4 * 5, drawn.randint(1, 5), 5),
        Group(first + 50, first + 50, 7, 0),
    )
    availability = Availability(groups)
    for end in range(-1, 90):
        assert entries_beyond(availability, end) == sum(i > end for i in availability)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(80))
def test_unreadable_entries_match_a_check_of_every_write_set(seed: int) -> None:
    drawn = random.Random(seed)
    e, qw = drawn.choice(SIZES)
    schedule = RoundRobinSchedule(e, qw, 1)
    first = drawn.randrange(10)
    last = first + drawn.randrange(0, 80)
    silent = {BookieIndex(i) for i in range(e) if drawn.random() < 0.4}
    absent: dict[BookieIndex, set[int]] = {}
    for number in range(e):
        index = BookieIndex(number)
        if index not in silent:
            start = drawn.randrange(first, last + 1)
            wanted = Stripe(schedule, index, first, last)
            absent[index] = {i for i in belongs(wanted) if drawn.random() < 0.7 and i >= start}
    gaps = {i: joined(Stripe(schedule, i, first, last), ids) for i, ids in absent.items()}
    lost, away = set(), set()
    for entry_id in range(first, last + 1):
        write_set = schedule.write_set(EntryId(entry_id))
        if all(i in silent or entry_id in absent[i] for i in write_set):
            (away if silent.intersection(write_set) else lost).add(entry_id)
    found = list(find_unreadable(schedule, first, last, gaps, silent))
    assert sum(run.entries for run in found if run.lost) == len(lost)
    assert sum(run.entries for run in found if not run.lost) == len(away)
    for kind, wanted_ids in ((True, lost), (False, away)):
        runs = [run for run in found if run.lost is kind]
        assert all({run.first, run.last} <= wanted_ids for run in runs)
        assert all(any(run.first <= i <= run.last for run in runs) for i in wanted_ids)
        for run in runs:
            assert run.entries == sum(run.first <= i <= run.last for i in wanted_ids)
            if e == qw:
                assert run.entries == run.last - run.first + 1


def test_neighbouring_unreadable_entries_are_reported_as_one_run() -> None:
    schedule = RoundRobinSchedule(3, 2, 2)
    gaps = {BookieIndex(0): [Gap(0, 9_998, 6_667)], BookieIndex(1): [Gap(0, 4_999, 3_334)]}
    assert list(find_unreadable(schedule, 0, 9_999, gaps, ())) == [
        Unreadable(0, 4_998, 1_667, True, frozenset({BookieIndex(0), BookieIndex(1)}))
    ]


def test_the_gaps_of_ten_million_entries_are_found_with_little_memory() -> None:
    """A striped ledger of which bookie 1 has every entry but a thousand single ones."""
    wanted = stripe(3, 3, 1, 0, 10_000_000 - 1)
    lacking = range(5_000, 10_000_000, 10_000)
    groups = tuple(
        Group(start, start, end - start, 0)
        for start, end in zip([0, *(i + 1 for i in lacking)], [*lacking, 10_000_000], strict=True)
    )
    tracemalloc.start()
    found = gaps_of(Availability(groups), wanted, 100_000)
    _, peak_bytes = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert (len(found.gaps), found.entries) == (1_000, 1_000)
    assert peak_bytes < 2_000_000

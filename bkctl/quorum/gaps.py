"""Computes the entries that a bookie is missing, as gaps, and the entries that are unreadable as a result.

A gap is a run of consecutive entries within the bookie's stripe. A bookie that lost everything therefore has
one gap per segment, whether or not the ledger is striped.

The cost grows with the number of runs, gaps and segments, but never with the number of entries.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from bkctl.errors import CorruptDataError
from bkctl.formats.availability import Availability
from bkctl.formats.entry_set import EntrySet
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.types import BookieIndex

RUNS_MAX = 20_000_000  # per response; processing this many takes a few seconds


class Gap(NamedTuple):
    """A range first..last in which a bookie lacks all `entries` entries of its stripe."""

    first: int
    last: int
    entries: int

    def __str__(self) -> str:
        return str(self.first) if self.first == self.last else f"{self.first}-{self.last}"


@dataclass(frozen=True, slots=True)
class Stripe:
    """The entries of first..last (inclusive) that belong on the bookie at `index`."""

    schedule: RoundRobinSchedule
    index: BookieIndex
    first: int
    last: int

    @property
    def entry_count(self) -> int:
        return self.count(self.first, self.last)

    def count(self, first: int, last: int) -> int:
        """Return how many entries of first..last belong on the bookie."""
        return max(0, self._below(last + 1) - self._below(first))

    def next_at(self, entry_id: int) -> int:
        """Return the first entry at or after `entry_id` that belongs on the bookie."""
        return self.schedule.next_stored(self.index, entry_id)

    def last_at(self, entry_id: int) -> int:
        """Return the last entry up to `entry_id` that belongs on the bookie. It may precede `first`."""
        behind = (entry_id - self.index) % self._size
        return entry_id if behind == 0 or behind > self._size - self._replicas else entry_id - behind

    def entry_ids(self) -> Iterator[int]:
        """Iterate over the entry ids of the stripe in ascending order."""
        return self.schedule.stored_on(self.index, self.first, self.last + 1)

    def entries(self, gaps: Iterable[Gap] | None = None) -> EntrySet:
        """Return the entries of the stripe, or only those in `gaps`."""
        step = self._size if self.schedule.striped else 1
        ranges = [(self.first, self.last)] if gaps is None else [(gap.first, gap.last) for gap in gaps]
        runs = EntrySet.of_ranges(step, ranges).runs
        return EntrySet(step, (run for run in runs if self.next_at(run[0]) == run[0]))

    @property
    def _size(self) -> int:
        return self.schedule.ensemble_size

    @property
    def _replicas(self) -> int:
        return self.schedule.write_quorum_size

    def _below(self, end: int) -> int:
        rounds, rest = divmod(end, self._size)
        return rounds * self._replicas + sum(
            (self.index - e) % self._size < self._replicas for e in range(rest)
        )


class GapFinder:
    """Merges missing ranges, given in ascending order, into gaps.

    It keeps at most `kept_max` gaps, but counts all missing entries.
    """

    def __init__(self, stripe: Stripe, kept_max: int) -> None:
        self.gaps: list[Gap] = []
        self.entries = 0  # number of missing entries
        self.cut = False  # whether `gaps` is incomplete
        self._stripe = stripe
        self._kept_max = kept_max
        self._open: Gap | None = None

    def missing(self, first: int, last: int) -> None:
        """Record that the bookie has no entry in first..last."""
        stripe = self._stripe
        first, last = max(first, stripe.first), min(last, stripe.last)
        if first > last:
            return
        entries = stripe.count(first, last)
        if entries == 0:
            return
        self.entries += entries
        first, last = stripe.next_at(first), stripe.last_at(last)
        if self._open is not None and stripe.next_at(self._open.last + 1) == first:
            first, entries = self._open.first, entries + self._open.entries
        else:
            self._keep()
        self._open = Gap(first, last, entries)

    def end(self) -> "GapFinder":
        """Finish the last gap, and return this finder."""
        self._keep()
        self._open = None
        return self

    def _keep(self) -> None:
        if self._open is None:
            return
        if len(self.gaps) < self._kept_max:
            self.gaps.append(self._open)
        else:
            self.cut = True


def gaps_of(availability: Availability, stripe: Stripe, kept_max: int) -> GapFinder:
    """Find the entries of `stripe` that are not in `availability`.

    Raises:
        CorruptDataError: The availability has more than RUNS_MAX runs.
    """
    finder = GapFinder(stripe, kept_max)
    after = stripe.first  # all earlier entries are processed
    for first, last in _runs(availability, stripe):
        if first > after:
            finder.missing(after, first - 1)
        after = max(after, last + 1)
    finder.missing(after, stripe.last)
    return finder.end()


def _runs(availability: Availability, stripe: Stripe) -> Iterator[tuple[int, int]]:
    """Yield the runs that may overlap the stripe, merging those separated only by others' entries."""
    left = RUNS_MAX
    for group in availability.groups:
        end = group.last + group.size - 1
        if end < stripe.first:
            continue
        if group.first > stripe.last:
            return
        if group.period in (0, group.size) or _between_is_foreign(
            group.first, group.size, group.period, stripe
        ):
            yield group.first, end
            continue
        start = group.first + max(0, stripe.first - group.first) // group.period * group.period
        stop = min(group.last, stripe.last)
        left -= (stop - start) // group.period
        if left < 0:
            raise CorruptDataError(f"availability has more than {RUNS_MAX:,} runs")
        for first in range(start, stop + 1, group.period):
            yield first, first + group.size - 1


def _between_is_foreign(first: int, size: int, period: int, stripe: Stripe) -> bool:
    """Return whether none of the entries between two runs belongs on the bookie."""
    return period == stripe.schedule.ensemble_size and stripe.count(first + size, first + period - 1) == 0


def entries_beyond(availability: Availability, last_entry_id: int) -> int:
    """Count the stored entries after `last_entry_id`, which were added but never confirmed."""
    count = 0
    for group in reversed(availability.groups):
        if group.last + group.size - 1 <= last_entry_id:
            break
        if group.first > last_entry_id:
            count += group.entry_count
        elif group.last == group.first:
            count += group.first + group.size - 1 - last_entry_id
        else:
            whole, rest = divmod(last_entry_id + 1 - group.first, group.period)
            count += group.entry_count - whole * group.size - min(rest, group.size)
    return count


class Unreadable(NamedTuple):
    """A range first..last with `entries` entries whose entire write sets lie within `indexes`.

    If `lost` is set, all those bookies reported that they lack the entries. Otherwise, at least one did not
    respond and may still have them.
    """

    first: int
    last: int
    entries: int
    lost: bool
    indexes: frozenset[BookieIndex]


def find_unreadable(
    schedule: RoundRobinSchedule,
    first: int,
    last: int,
    gaps: Mapping[BookieIndex, Sequence[Gap]],
    unresponsive: Collection[BookieIndex],
) -> Iterator[Unreadable]:
    """Yield the ranges of first..last, within one segment, that no bookie can provide.

    The ranges are ascending, and adjacent ones are merged. `gaps` holds the ascending gaps of the bookies
    that responded, and `unresponsive` lists those that did not. All other bookies have their whole stripe.
    """
    open_run: Unreadable | None = None
    open_until = first  # where the interval of the open run ended
    for start, end, missing in _intervals(first, last, gaps):
        for run in _unreadable_in(schedule, start, end, missing, frozenset(unresponsive)):
            if open_run is not None and open_run[3:] == run[3:] and open_until + 1 == start:
                run = run._replace(first=open_run.first, entries=open_run.entries + run.entries)
            elif open_run is not None:
                yield open_run
            open_run, open_until = run, end
    if open_run is not None:
        yield open_run


def _intervals(
    first: int, last: int, gaps: Mapping[BookieIndex, Sequence[Gap]]
) -> Iterator[tuple[int, int, frozenset[BookieIndex]]]:
    """Split first..last at the gap boundaries, and yield each part with the positions that lack it."""
    changes: dict[int, list[tuple[BookieIndex, bool]]] = {}
    for index, found in gaps.items():
        for gap in found:
            if gap.last >= first and gap.first <= last:
                changes.setdefault(max(first, gap.first), []).append((index, True))
                changes.setdefault(min(last, gap.last) + 1, []).append((index, False))
    missing: set[BookieIndex] = set()
    start = first
    for at in sorted(changes):
        if at > start:
            yield start, at - 1, frozenset(missing)
            start = at
        for index, begins in sorted(changes[at], key=lambda change: change[1]):
            (missing.add if begins else missing.discard)(index)
    if start <= last:
        yield start, last, frozenset(missing)


def _unreadable_in(
    schedule: RoundRobinSchedule,
    first: int,
    last: int,
    missing: frozenset[BookieIndex],
    unresponsive: frozenset[BookieIndex],
) -> Iterator[Unreadable]:
    size = schedule.ensemble_size
    if len(missing | unresponsive) < schedule.write_quorum_size:
        return
    for lost in (True, False):
        concerned: set[BookieIndex] = set()
        starts = []
        for entry_id in range(first, min(last, first + size - 1) + 1):
            write_set = frozenset(schedule.write_set(entry_id))  # type: ignore[arg-type]
            if write_set <= missing | unresponsive and (write_set <= missing) is lost:
                concerned |= write_set
                starts.append(entry_id)
        if starts:
            entries = sum((last - start) // size + 1 for start in starts)
            end = max(last - (last - start) % size for start in starts)
            yield Unreadable(starts[0], end, entries, lost, frozenset(concerned))

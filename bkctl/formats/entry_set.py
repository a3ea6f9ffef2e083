"""Sets of entry ids whose cost grows with the number of runs, not with the number of entries.

A striped ledger loses every n-th entry when a write set fails, so a run holds the ids from its first to its
last one at a fixed `step`: the ensemble size if the ledger is striped, and 1 otherwise.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator
from heapq import merge
from itertools import chain, pairwise

from bkctl.runtime.text import format_range
from bkctl.types import EntryId, LedgerMetadata

Range = tuple[int, int]  # first and last entry, both included

_RANGES_SHOWN = 5


def step_of(metadata: LedgerMetadata) -> int:
    """Return the step of all entry sets of a ledger."""
    return metadata.ensemble_size if metadata.ensemble_size > metadata.write_quorum_size else 1


class EntrySet:
    """An immutable set of entry ids. Only sets with the same step can be combined."""

    __slots__ = ("_lanes", "step")

    def __init__(self, step: int, runs: Iterable[Range] = ()) -> None:
        self.step = step
        self._lanes: dict[int, list[Range]] = {}  # disjoint ascending runs, by entry id modulo step
        for first, last in sorted(runs):
            if last < first:
                continue
            lane, end = self._lanes.setdefault(first % step, []), last - (last - first) % step
            if lane and first <= lane[-1][1] + step:
                lane[-1] = lane[-1][0], max(lane[-1][1], end)
            else:
                lane.append((first, end))

    @classmethod
    def of_ids(cls, step: int, entry_ids: Iterable[int]) -> "EntrySet":
        return cls(step, ((entry_id, entry_id) for entry_id in entry_ids))

    @classmethod
    def of_ranges(cls, step: int, ranges: Iterable[Range]) -> "EntrySet":
        """Return the set of all entries in `ranges`."""
        return cls(step, ((first + offset, last) for first, last in ranges for offset in range(step)))

    @property
    def runs(self) -> list[Range]:
        return sorted(chain.from_iterable(self._lanes.values()))

    @property
    def count(self) -> int:
        return sum((last - first) // self.step + 1 for first, last in self.runs)

    @property
    def first(self) -> EntryId:
        """The lowest id. The set must not be empty."""
        return EntryId(min(lane[0][0] for lane in self._lanes.values()))

    def within(self, first: int, last: int) -> "EntrySet":
        return self & EntrySet.of_ranges(self.step, [(first, last)])

    def spans(self, count_max: int | None = None) -> list[Range]:
        """Return disjoint ascending ranges that cover the set. They can include other entries.

        If there are more than `count_max`, those closest to each other are joined.
        """
        spans = EntrySet(1, self.runs).runs
        return spans if count_max is None else _joined(spans, count_max)

    def coarsened(self, runs_max: int) -> "EntrySet":
        """Return a superset with at most `runs_max` runs, or one for each residue of the step."""
        if len(self.runs) <= runs_max:
            return self
        share = max(1, runs_max // len(self._lanes))
        return EntrySet(self.step, chain.from_iterable(_joined(lane, share) for lane in self._lanes.values()))

    def __bool__(self) -> bool:
        return bool(self._lanes)

    def __contains__(self, entry_id: int) -> bool:
        lane = self._lanes.get(entry_id % self.step, [])
        at = bisect_right(lane, entry_id, key=lambda run: run[0]) - 1
        return at >= 0 and entry_id <= lane[at][1]

    def __iter__(self) -> Iterator[EntryId]:
        lanes = (
            chain.from_iterable(range(first, last + 1, self.step) for first, last in lane)
            for lane in self._lanes.values()
        )
        return map(EntryId, merge(*lanes))

    def __or__(self, other: "EntrySet") -> "EntrySet":
        assert self.step == other.step
        return EntrySet(self.step, [*self.runs, *other.runs])

    def __and__(self, other: "EntrySet") -> "EntrySet":
        return self - (self - other)

    def __sub__(self, other: "EntrySet") -> "EntrySet":
        assert self.step == other.step
        left: list[Range] = []
        for residue, lane in self._lanes.items():
            cuts = other._lanes.get(residue, [])
            for first, last in lane:
                start, at = first, bisect_right(cuts, first - 1, key=lambda run: run[1])
                while at < len(cuts) and cuts[at][0] <= last:
                    left.append((start, cuts[at][0] - self.step))
                    start, at = cuts[at][1] + self.step, at + 1
                left.append((start, last))
        return EntrySet(self.step, left)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, EntrySet) and (self.step, self._lanes) == (other.step, other._lanes)

    def __hash__(self) -> int:
        return hash((self.step, *self.runs))

    def __repr__(self) -> str:
        return f"EntrySet({self.step}, {self.runs})"

    def __str__(self) -> str:
        """Describe the set for a message: 'entry 7' or '25 entries (1-97)'."""
        if self.count == 1:
            return f"entry {self.first}"
        spans = self.spans()
        shown = ", ".join(format_range(a, b) for a, b in spans[:_RANGES_SHOWN])
        return f"{self.count:,} entries ({shown}{', …' if len(spans) > _RANGES_SHOWN else ''})"


def _joined(ranges: list[Range], count_max: int) -> list[Range]:
    """Join the ranges across all but the widest distances between them."""
    if len(ranges) <= count_max:
        return ranges
    between = [(before[1], after[0]) for before, after in pairwise(ranges)]
    widest = sorted(sorted(between, key=lambda pair: pair[0] - pair[1])[: count_max - 1])
    edges = [ranges[0][0], *chain.from_iterable(widest), ranges[-1][1]]
    return list(zip(edges[::2], edges[1::2], strict=True))

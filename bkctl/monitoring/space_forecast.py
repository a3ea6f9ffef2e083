"""Predicts whether the pending repairs, or those after the loss of the fullest bookie, have enough space.

The ledger scan passes each ledger to `ReplicaTally`, which keeps each bookie's total and a bounded sample of
its ledgers. The prediction places only the sample, so its cost does not grow with the number of ledgers. This
module performs no I/O.

Source: Duffield, Lund and Thorup, "Priority sampling for estimation of arbitrary subset sums".
"""

import heapq
from collections import defaultdict
from collections.abc import Collection, Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from bkctl.formats.disk_parts import Capacity
from bkctl.monitoring.snapshot import Bookie, SpaceForecast, SpaceNeed
from bkctl.monitoring.sources.api import RunningCopies, hosts_of
from bkctl.placement.fitting import CopyNeed, Fit
from bkctl.placement.hosts import Hosts
from bkctl.replicas.space import copy_bytes, needs_of
from bkctl.types import BookieId, LedgerId, LedgerMetadata

SAMPLE_MAX = 256
_PARTS_PER_TARGET = 8  # a copy that stands for many is divided, so that it can spread over the targets
_MASK = (1 << 64) - 1


class _Sampled(NamedTuple):
    """A need that stands for `weight` similar ones."""

    need: CopyNeed
    weight: float


class _Sample:
    """Keeps all ledgers up to SAMPLE_MAX, and then each with a probability proportional to its size."""

    def __init__(self) -> None:
        self.total_bytes = 0
        self._threshold = 0.0
        self._heap: list[tuple[float, int, int, LedgerId, LedgerMetadata]] = []

    def add(self, ledger_id: LedgerId, metadata: LedgerMetadata, size_bytes: int, draw: float) -> None:
        self.total_bytes += size_bytes
        if (priority := size_bytes / draw) > self._threshold:
            # The running total is unique, so the comparison never reaches the metadata.
            heapq.heappush(self._heap, (priority, self.total_bytes, size_bytes, ledger_id, metadata))
            if len(self._heap) > SAMPLE_MAX:
                self._threshold = heapq.heappop(self._heap)[0]

    def needs(self, leaving: Container[BookieId]) -> Iterator[_Sampled]:
        """Yield the copies. The small ledgers in the sample share the bytes of those outside it."""
        large = [size_bytes for _, _, size_bytes, _, _ in self._heap if size_bytes >= self._threshold]
        share_bytes = (self.total_bytes - sum(large)) / max(1, len(self._heap) - len(large))
        for _, _, size_bytes, ledger_id, metadata in self._heap:
            weight = 1 if size_bytes >= self._threshold else share_bytes / size_bytes
            yield from (_Sampled(need, weight) for need in needs_of(ledger_id, metadata, leaving))


class ReplicaTally:
    """Sums the replicas of closed ledgers in one scan. Those outside the `present` bookies need a repair."""

    def __init__(self, present: Collection[BookieId]) -> None:
        self._by_bookie = {bookie_id: _Sample() for bookie_id in sorted(present)}
        self._missing = _Sample()
        self._lost: set[BookieId] = set()

    def add(self, ledger_id: LedgerId, metadata: LedgerMetadata) -> None:
        """Count a closed ledger."""
        sizes: dict[_Sample, int] = defaultdict(int)
        for segment, end in metadata.finished_segments():
            if (entries := end - segment.first_entry_id) <= 0:
                continue
            size_bytes = copy_bytes(metadata, entries) * metadata.write_quorum_size // metadata.ensemble_size
            for bookie_id in segment.ensemble:
                if (sample := self._by_bookie.get(bookie_id, self._missing)) is self._missing:
                    self._lost.add(bookie_id)
                sizes[sample] += size_bytes
        draw = _draw(ledger_id)
        for sample, size_bytes in sizes.items():
            sample.add(ledger_id, metadata, size_bytes, draw)

    def forecast(
        self, bookies: Sequence[Bookie], running: RunningCopies, *, complete: bool, is_paused: bool = False
    ) -> SpaceForecast:
        """Place the repairs. If none has a source, also place the replicas of the fullest bookie.

        The space of deleted ledgers counts, unless their deletion `is_paused`.
        """
        room = {
            BookieId(each.bookie_id): _unclaimed(each, running.claims, is_paused=is_paused)
            for each in bookies
            if each.bookie_id in self._by_bookie and (each.state != "ro" or _is_full(each))
        }
        fit = Fit(room, hosts_of(bookies))
        needs = [*self._missing.needs(self._lost), *self._offline_needs(bookies)]
        repairs = _place(needs, fit, running.ledger_ids)
        found = SpaceForecast(repairs, complete=complete and None not in room.values())
        fullest = max(self._by_bookie, key=lambda each: self._by_bookie[each].total_bytes, default=None)
        if repairs.needed_bytes or fullest is None or not self._by_bookie[fullest].total_bytes:
            return found
        loss = _place(self._by_bookie[fullest].needs([fullest]), fit, ())
        return replace(found, fullest_bookie=fullest, loss=loss)

    def _offline_needs(self, bookies: Iterable[Bookie]) -> Iterator[_Sampled]:
        """Yield the copies that replace the replicas in offline directories."""
        for bookie in bookies:
            bookie_id, statistics = BookieId(bookie.bookie_id), bookie.current_statistics
            states = [d.state for d in statistics.directories if d.kind == "ledgers"] if statistics else []
            if "offline" in states and bookie_id in self._by_bookie:
                needs = self._by_bookie[bookie_id].needs([bookie_id])
                yield from (each for each in needs if states[each.need.ledger_id % len(states)] == "offline")


def _draw(ledger_id: int) -> float:
    """Return a number in (0, 1] that is the same in every scan, and unrelated to the ledger's placement."""
    mixed = (ledger_id + 1) * 0x9E3779B97F4A7C15 & _MASK
    return (((mixed ^ mixed >> 32) * 0x9E3779B97F4A7C15 & _MASK) + 1) / (_MASK + 1)


def _is_full(bookie: Bookie) -> bool:
    """Return whether a read-only bookie lacks space, so that more of it would make it a target."""
    space, capacity, statistics = bookie.space.value, bookie.capacity, bookie.current_statistics
    if statistics is not None and any(each.state == "ro" for each in statistics.directories):
        return True
    return space is not None and capacity is not None and space.used_ratio >= capacity.threshold_ratio


def _unclaimed(bookie: Bookie, claims: Mapping[str, int], *, is_paused: bool) -> Capacity | None:
    if bookie.capacity is None or bookie.condition in ("down", "lost"):
        return None
    capacity = bookie.capacity.after_collection() if is_paused else bookie.capacity.for_repairs()
    pools = enumerate(capacity.pool_copy_bytes)
    left = tuple(max(0, size - claims.get(f"{bookie.bookie_id}/{pool}", 0)) for pool, size in pools)
    return replace(capacity, pool_copy_bytes=left)


def _place(needs: Iterable[_Sampled], fit: Fit, running: Container[LedgerId]) -> SpaceNeed:
    """Assign the copies, the most urgent first. The `running` ones have already claimed their space."""
    needed = no_source = no_target = largest = 0
    full: set[BookieId] = set()
    parts_max = 1 + _PARTS_PER_TARGET * len(fit.room) // SAMPLE_MAX
    for need, weight in sorted(needs, key=lambda each: (each.need.replicas_left, each.need.ledger_id)):
        parts = max(1, min(int(weight), parts_max))
        part = need._replace(sizes={i: round(size * weight / parts) for i, size in need.sizes.items()})
        part_bytes = sum(part.sizes.values())
        if not need.replicas_left:
            no_source += parts * part_bytes
            continue
        needed += parts * part_bytes
        if weight == 1 and need.ledger_id in running:
            continue
        without_target = fit.without_target
        if sum(fit.add(part) for _ in range(parts)) < parts:
            largest = max(largest, *need.sizes.values())
            full.update(_permitted(need, fit.room.keys() - full, fit.hosts))
        no_target += (fit.without_target - without_target) * part_bytes // len(part.sizes)
    return SpaceNeed(needed, fit.missing_bytes, no_target, no_source, largest, tuple(sorted(full)))


def _permitted(need: CopyNeed, candidates: set[BookieId], hosts: Hosts) -> Iterator[BookieId]:
    quorum = need.write_quorum_size
    for bookie_id in candidates.difference(need.ensemble):
        if any(hosts.admits(need.ensemble, quorum, index, bookie_id, quorum) for index in need.sizes):
            yield bookie_id

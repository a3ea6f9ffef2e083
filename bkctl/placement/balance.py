"""Plans replica moves that even out the disk usage of the bookies. This module performs no I/O.

Invariants:

1. A replica moves from a fuller disk to an emptier one, which does not end up fuller than the source. The
   skew therefore never grows.
2. No bookie is both a source and a target, so replicas never move in a cycle.
3. The replicas of each entry span at least as many locations and hosts as before, whatever policy their
   writer used.
4. A target receives no more than it accepts from copies.

A bookie deletes its replicas of a ledger only when no segment refers to it, so all of them move together.
"""

import heapq
from bisect import insort
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from bkctl.formats.disk_parts import Capacity
from bkctl.placement.fitting import with_margin
from bkctl.placement.hosts import NO_HOSTS, Hosts
from bkctl.placement.quorums import windows
from bkctl.types import BookieId, BookieIndex, LedgerId

_KEPT_MAX = 200_000  # candidates in memory, for all bookies together


@dataclass(frozen=True, slots=True)
class Disk:
    """The disk usage of a bookie.

    `leaving_bytes` are used now, but garbage collection will free them. `capacity` limits what it receives.
    """

    total_bytes: int
    used_bytes: int
    leaving_bytes: int = 0
    writable: bool = True
    capacity: Capacity | None = None

    @property
    def fill(self) -> float:
        """The used fraction of the disk, from 0 to 1."""
        return self.used_bytes / self.total_bytes

    @property
    def projected_fill(self) -> float:
        """The used fraction of the disk after garbage collection."""
        return (self.used_bytes - self.leaving_bytes) / self.total_bytes


class LedgerReplicas(NamedTuple):
    """All replicas of a closed ledger on `bookie_id`, which is a member of each of `ensembles`.

    `targets` holds the bookies that the placement policy and the ledger's isolation groups allow, or is None
    if all are allowed. `index_bytes` is what the target needs beyond `size_bytes`.
    """

    size_bytes: int
    ledger_id: LedgerId
    bookie_id: BookieId
    ensembles: tuple[tuple[BookieId, ...], ...]
    write_quorum_size: int
    targets: frozenset[BookieId] | None = None
    index_bytes: int = 0

    @property
    def disk_bytes(self) -> int:
        """The space that a copy takes."""
        return self.size_bytes + self.index_bytes


class ReplicaMove(NamedTuple):
    """A planned move of a bookie's replicas of one ledger to `target`."""

    replicas: LedgerReplicas
    target: BookieId


def skew(disks: Mapping[BookieId, Disk]) -> float:
    """Return the difference between the highest and the lowest projected fill, from 0 to 1."""
    fills = [disk.projected_fill for disk in disks.values()]
    return max(fills) - min(fills) if fills else 0.0


class Candidates:
    """Keeps the largest movable ledgers of each overfull bookie, within a memory limit."""

    def __init__(self, disks: Mapping[BookieId, Disk], max_skew: float, kept_max: int = _KEPT_MAX) -> None:
        # The most bytes that each bookie can move without ending up emptier than a target.
        self._largest: dict[BookieId, int] = {}
        for bookie_id, disk in disks.items():
            others = [
                other for other in disks.values() if other.writable and other.fill + max_skew < disk.fill
            ]
            if others:
                self._largest[bookie_id] = max(_balancing_bytes(disk, other) for other in others)
        self._kept: dict[BookieId, list[LedgerReplicas]] = {bookie_id: [] for bookie_id in self._largest}
        self._each_max = max(1, kept_max // max(1, len(self._kept)))
        self.passed_over = 0  # eligible candidates that were dropped in favour of larger ones

    def add(self, replicas: LedgerReplicas) -> None:
        kept = self._kept.get(replicas.bookie_id)
        if kept is None or not 0 < replicas.size_bytes <= self._largest[replicas.bookie_id]:
            return
        if len(kept) < self._each_max:
            heapq.heappush(kept, replicas)
        else:
            heapq.heappushpop(kept, replicas)
            self.passed_over += 1

    def by_ascending_size(self) -> dict[BookieId, list[LedgerReplicas]]:
        return {bookie_id: sorted(kept) for bookie_id, kept in self._kept.items()}


def _balancing_bytes(fuller: Disk, emptier: Disk) -> int:
    """Return the most bytes that can move without making the fuller disk the emptier one."""
    apart = fuller.used_bytes * emptier.total_bytes - emptier.used_bytes * fuller.total_bytes
    return apart // (fuller.total_bytes + emptier.total_bytes)


@dataclass(slots=True)
class BalancePlan:
    """The planned moves and the resulting `disks`. `is_cut` means that the byte limit left moves out."""

    disks: dict[BookieId, Disk]
    moves: list[ReplicaMove] = field(default_factory=list)
    size_bytes: int = 0
    is_cut: bool = False


def plan_balance(
    disks: Mapping[BookieId, Disk],
    candidates: Candidates,
    locations: Mapping[BookieId, str],
    max_skew: float,
    bytes_max: int | None = None,
    hosts: Hosts = NO_HOSTS,
) -> BalancePlan:
    """Plan moves until the skew is at most `max_skew` or no further move is possible.

    Each step moves the largest ledger that fits from the fullest bookie. `locations` is as in Cluster.
    """
    plan = BalancePlan(dict(disks))
    left = {bookie_id: kept for bookie_id, kept in candidates.by_ascending_size().items() if kept}
    targets = sorted((disk.fill, bookie_id) for bookie_id, disk in disks.items() if disk.writable)
    moved: dict[LedgerId, dict[BookieId, BookieId]] = {}
    while left:
        source = max(left, key=lambda b: (plan.disks[b].projected_fill, b))
        disk = plan.disks[source]
        if not targets or targets[0][0] + max_skew >= disk.projected_fill:
            break  # this is the fullest bookie with candidates
        replicas = left[source].pop()
        if not left[source]:
            del left[source]
        now = moved.get(replicas.ledger_id, {})
        ensembles = [tuple(now.get(b, b) for b in ensemble) for ensemble in replicas.ensembles]
        for place, (fill, target) in enumerate(targets):
            if fill + max_skew >= disk.projected_fill:
                break
            if replicas.targets is not None and target not in replicas.targets:
                continue
            if _has_capacity(disk, plan.disks[target], replicas) and all(
                may_replace(ensemble, replicas.write_quorum_size, source, target, locations, hosts)
                for ensemble in ensembles
            ):
                if bytes_max is not None and plan.size_bytes + replicas.size_bytes > bytes_max:
                    plan.is_cut = True
                    break
                _move(plan, replicas, target)
                del targets[place]
                insort(targets, (plan.disks[target].fill, target))
                with suppress(ValueError):
                    targets.remove((disk.fill, source))
                left.pop(target, None)
                moved.setdefault(replicas.ledger_id, {})[source] = target
                break
    return plan


def _has_capacity(source: Disk, target: Disk, replicas: LedgerReplicas) -> bool:
    size_bytes, capacity = replicas.size_bytes, target.capacity
    left = source.used_bytes - source.leaving_bytes - size_bytes
    there = target.used_bytes + size_bytes
    is_emptier = there * source.total_bytes <= left * target.total_bytes
    return is_emptier and (
        capacity is None or with_margin(replicas.disk_bytes) <= capacity.copy_bytes_for(replicas.ledger_id)
    )


def _move(plan: BalancePlan, replicas: LedgerReplicas, target: BookieId) -> None:
    size_bytes, source = replicas.size_bytes, replicas.bookie_id
    disks = plan.disks
    disks[source] = replace(disks[source], leaving_bytes=disks[source].leaving_bytes + size_bytes)
    disk = disks[target]
    capacity = disk.capacity and disk.capacity.after_copy(replicas.ledger_id, replicas.disk_bytes)
    disks[target] = replace(disk, used_bytes=disk.used_bytes + size_bytes, capacity=capacity)
    plan.moves.append(ReplicaMove(replicas, target))
    plan.size_bytes += size_bytes


def may_replace(
    ensemble: Sequence[BookieId],
    write_quorum_size: int,
    source: BookieId,
    target: BookieId,
    locations: Mapping[BookieId, str],
    hosts: Hosts,
) -> bool:
    """Return whether `target` can replace `source` without reducing the spread of any write quorum."""
    index = ensemble.index(source)
    if target in ensemble or not hosts.may_move(ensemble, write_quorum_size, index, target):
        return False
    old, new = locations.get(source, ""), locations.get(target, "")
    if old == new:
        return True
    if not new:  # policies may reject a bookie whose rack is unknown
        return False
    before = [locations.get(bookie_id, "") for bookie_id in ensemble]
    after = [*before[:index], new, *before[index + 1 :]]
    return all(
        _is_as_spread([before[i] for i in window], [after[i] for i in window])
        for window in windows(len(ensemble), write_quorum_size, BookieIndex(index))
    )


def _is_as_spread(before: Iterable[str], after: Iterable[str]) -> bool:
    """Return whether `after` is spread as well as `before` at every level: region or zone, and rack."""
    old, new = [[*map(_levels, places)] for places in (before, after)]
    for depth in range(max(map(len, old + new))):
        was, now = ([levels[: depth + 1] for levels in places] for places in (old, new))
        if len(set(now)) < len(set(was)) or max(map(now.count, now)) > max(map(was.count, was)):
            return False
    return True


def _levels(location: str) -> tuple[str, ...]:
    return tuple(location.strip("/").split("/"))

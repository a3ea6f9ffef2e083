"""Evens out the disk usage of bookies by moving replicas of closed ledgers.

This module gathers the disk usage and the candidates. `placement.balance` chooses the moves, and `relocation`
checks each move again against the current metadata before it executes it.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Iterable, Mapping
from dataclasses import dataclass, replace
from functools import partial

from bkctl.autorecovery.auditor.bookie_check import ledger_bookies
from bkctl.client.bookkeeper import BookKeeper
from bkctl.errors import (
    BkctlError,
    BookieHandleNotAvailableError,
    CorruptDataError,
    NotEnoughBookiesError,
    PartialResultError,
)
from bkctl.formats import isolation, ledger_metadata
from bkctl.formats.ledger_path import parse_ledger_path
from bkctl.metadata.cluster import read_instance_id
from bkctl.metadata.store import MetadataStore
from bkctl.operations.bookies.evacuation import EvacuationOutcome, OnLedgerDone
from bkctl.operations.bookies.recover import MoveResult, RecoveryOptions, move_replicas
from bkctl.operations.bookies.relocation import Rebalancer, replicas_by_bookie
from bkctl.operations.metadata.undo_records import recent_changes
from bkctl.operations.progress import ProgressCallback, notify, report_step
from bkctl.placement.balance import BalancePlan, Candidates, Disk, ReplicaMove, plan_balance, skew
from bkctl.placement.policy import Cluster
from bkctl.runtime.advice import Command
from bkctl.runtime.tasks import together
from bkctl.types import BookieId, LedgerId, LedgerMetadata, is_unfinished_import

# By default, bookies delete moved replicas once a day, and compact entry logs once a day. Bytes that are
# still on disk long after that count as used.
_GARBAGE_AGE_S = 7 * 86_400
_READ_TOGETHER = 1_000


@dataclass(frozen=True, slots=True)
class RebalancePlan:
    """The replica moves that would even out the disks.

    Attributes:
        disks: The disk usage of each bookie now.
        balance: The `moves`, their `size_bytes`, the `disks` after them, and `is_cut`, which is true if the
            byte limit ended the plan early.
        locations: The network location of each bookie whose rack is known.
        passed_over: The number of small replicas that were not considered, to bound memory. If it is not 0,
            another plan may find more moves.
        unresponsive: The registered bookies that are left out because they did not report their disk usage.
        max_skew: The difference between the disks that was requested.
    """

    disks: dict[BookieId, Disk]
    balance: BalancePlan
    locations: dict[BookieId, str]
    passed_over: int = 0
    unresponsive: tuple[BookieId, ...] = ()
    max_skew: float = 0

    @property
    def skew(self) -> float:
        """The difference between the fullest and the emptiest disk before the moves, from 0 to 1."""
        return skew(self.disks)

    @property
    def expected_skew(self) -> float:
        """The same difference after the moves and after garbage collection."""
        return skew(self.balance.disks)

    @property
    def sizes(self) -> dict[LedgerId, int]:
        """The estimated bytes to move for each ledger."""
        sizes: Counter[LedgerId] = Counter()
        for move in self.balance.moves:
            sizes[move.replicas.ledger_id] += move.replicas.size_bytes
        return dict(sizes)


def find_omissions(plan: RebalancePlan, result: MoveResult) -> PartialResultError | None:
    """Return the error for a plan that does not balance the whole cluster, even if all its moves succeed."""
    omissions = []
    if plan.unresponsive:
        omissions.append(
            f"bookies without a reported disk usage are left out: {', '.join(plan.unresponsive)}"
        )
    if plan.passed_over and not plan.balance.is_cut and plan.expected_skew > plan.max_skew:
        omissions.append("there are more ledgers to move")
    return PartialResultError(f"{'; '.join(omissions)}; rebalance again", result) if omissions else None


def uncollected_bytes(plan: RebalancePlan, result: MoveResult) -> dict[BookieId, int]:
    """Return the moved bytes that each bookie still stores, unless it has begun to collect them."""
    found = {bookie_id: disk.leaving_bytes for bookie_id, disk in plan.disks.items()}
    for replicas, _ in plan.balance.moves:
        if result.outcomes.get(replicas.ledger_id) is EvacuationOutcome.OK:
            found[replicas.bookie_id] += replicas.size_bytes
    return {b: size_bytes for b, size_bytes in found.items() if size_bytes and b not in result.collecting}


async def rebalance(
    client: BookKeeper,
    plan: RebalancePlan,
    options: RecoveryOptions,
    result: MoveResult,
    on_ledger: OnLedgerDone | None,
    progress: ProgressCallback | None,
) -> None:
    """Execute the moves of a plan."""
    moves: dict[LedgerId, list[ReplicaMove]] = {}
    for move in plan.balance.moves:
        moves.setdefault(move.replicas.ledger_id, []).append(move)
    if moves:
        client.chooser.require_policy()
        hosts = await client.chooser.hosts()
        factory = partial(Rebalancer, moves=moves, locations=plan.locations, hosts=hosts)
        await move_replicas(client, frozenset(), plan.sizes, options, result, on_ledger, progress, factory)


async def plan_rebalance(
    client: BookKeeper, max_skew: float, bytes_max: int | None, progress: ProgressCallback | None
) -> RebalancePlan:
    """Scan all ledgers and choose moves. Raises BookieHandleNotAvailableError if no disk usage is known."""
    store = client.metadata
    client.chooser.require_policy()
    (disks, unresponsive), marked, left, hosts = await together(
        _read_disks(client, progress), _read_marked(store), _left_behind(store), client.chooser.hosts()
    )
    policy, cluster = await client.chooser.placement(disks)
    locations = {b: cluster.locations[b] for b in disks if b in cluster.locations}
    cluster = replace(cluster, writable=[b for b in disks if policy.accepts(cluster, b)])
    targets: dict[bytes | None, frozenset[BookieId]] = {}  # by the isolation groups of ledgers
    live: Counter[BookieId] = Counter()
    candidates = Candidates(disks, max_skew)
    async for ledger_id, metadata in _closed_ledgers(store, progress):
        groups = metadata.custom_metadata.get(isolation.KEY)
        if groups not in targets:
            targets[groups] = await _targets(client, cluster, ledger_id, metadata, progress)
        for replicas in replicas_by_bookie(ledger_id, metadata):
            live[replicas.bookie_id] += replicas.size_bytes
            if ledger_id not in marked:
                candidates.add(replicas._replace(targets=targets[groups]))
    disks = {
        bookie_id: _with_ledgers(disk, live[bookie_id], left[bookie_id]) for bookie_id, disk in disks.items()
    }
    plan = plan_balance(disks, candidates, locations, max_skew, bytes_max, hosts)
    return RebalancePlan(disks, plan, locations, candidates.passed_over, unresponsive, max_skew)


async def _read_marked(store: MetadataStore) -> set[LedgerId]:
    return {ledger_id async for group in store.underreplication.list_marked() for ledger_id in group}


async def _targets(
    client: BookKeeper,
    cluster: Cluster,
    ledger_id: LedgerId,
    metadata: LedgerMetadata,
    progress: ProgressCallback | None,
) -> frozenset[BookieId]:
    """Return the bookies in the ledger's primary isolation groups."""
    try:
        return frozenset((await client.chooser.apply_isolation(cluster, metadata.custom_metadata)).writable)
    except NotEnoughBookiesError as error:
        notify(
            progress, f"ledger {ledger_id} and others with the same isolation groups are left out: {error}"
        )
        return frozenset()


def _with_ledgers(disk: Disk, live_bytes: int, left_bytes: int) -> Disk:
    """Adjust for `live_bytes`, which may not be flushed yet, and for `left_bytes`, which have moved away."""
    used = min(disk.total_bytes, max(disk.used_bytes, live_bytes))
    return replace(disk, used_bytes=used, leaving_bytes=min(left_bytes, used - min(used, live_bytes)))


async def _read_disks(
    client: BookKeeper, progress: ProgressCallback | None
) -> tuple[dict[BookieId, Disk], tuple[BookieId, ...]]:
    """Return the disks, and the bookies that have not reported theirs."""
    registration = client.metadata.registration
    listed, reserved = await together(registration.sets(), client.metadata.maintenance.active())
    writable = set(listed.writable)
    for bookie_id in sorted(reserved):
        notify(progress, f"bookie {bookie_id} is skipped because it is in maintenance")
    bookies = sorted(listed.registered.difference(reserved))
    await client.metadata.addresses.prefetch(bookies)
    results = await asyncio.gather(
        *(client.pool.channel(bookie_id).capacity() for bookie_id in bookies), return_exceptions=True
    )
    disks, unresponsive = {}, []
    for bookie_id, result in zip(bookies, results, strict=True):
        if isinstance(result, BkctlError):
            unresponsive.append(bookie_id)
            notify(
                progress, f"bookie {bookie_id} is skipped because it does not report its disk usage: {result}"
            )
        elif isinstance(result, BaseException):
            raise result
        elif result.total_bytes > 0:
            used_bytes = max(0, result.total_bytes - result.free_bytes)
            disks[bookie_id] = Disk(
                result.total_bytes,
                used_bytes,
                writable=bookie_id in writable,
                capacity=result.after_collection(),
            )
    if not disks:
        raise BookieHandleNotAvailableError(
            f"no bookie reports its disk usage; see '{Command('bookie list')}'"
        )
    return disks, tuple(unresponsive)


async def _closed_ledgers(
    store: MetadataStore, progress: ProgressCallback | None
) -> AsyncIterator[tuple[LedgerId, LedgerMetadata]]:
    looked = 0
    with report_step(progress, "ledgers", None) as update:
        async for group in store.ledgers.scan(lambda _stray: None):
            for ledger_id, metadata in group:
                if (
                    isinstance(metadata, LedgerMetadata)
                    and metadata.closed
                    and not is_unfinished_import(metadata)
                ):
                    yield ledger_id, metadata
            looked += len(group)
            update(looked, f"{looked:,} scanned")


async def _left_behind(store: MetadataStore) -> Counter[BookieId]:
    """Estimate from this user's undo log how many bytes were recently moved away from each bookie."""
    found: Counter[BookieId] = Counter()
    seen: set[tuple[LedgerId, BookieId]] = set()
    before: dict[LedgerId, list[LedgerMetadata]] = {}
    instance_id = await read_instance_id(store.tree, store.root)
    for path, data in recent_changes(store.uri.text, instance_id, _GARBAGE_AGE_S):
        try:
            ledger_id = parse_ledger_path(store.root, store.layout.manager, path)
            before.setdefault(ledger_id, []).append(ledger_metadata.decode(data))
        except CorruptDataError:  # the node is not a ledger
            continue
        if len(before) == _READ_TOGETHER:
            await _count_left(store, before, seen, found)
            before.clear()
    await _count_left(store, before, seen, found)
    return found


async def _count_left(
    store: MetadataStore,
    before: Mapping[LedgerId, Iterable[LedgerMetadata]],
    seen: set[tuple[LedgerId, BookieId]],
    found: Counter[BookieId],
) -> None:
    async for group in store.ledgers.read_many(list(before)):
        for ledger_id, now in group:
            if not isinstance(now, LedgerMetadata) or not now.closed:
                continue
            members = ledger_bookies(now)
            for old in before[ledger_id]:
                for replicas in replicas_by_bookie(ledger_id, now.with_segments(old.segments)):
                    place = ledger_id, replicas.bookie_id
                    if replicas.bookie_id not in members and place not in seen:
                        seen.add(place)
                        found[replicas.bookie_id] += replicas.size_bytes

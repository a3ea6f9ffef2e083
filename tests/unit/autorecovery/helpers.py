"""Builds autorecovery components on a fake cluster, injects failures and inspects the result."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import pytest

from bkctl.autorecovery.auditor.bookie_check import BookieCheck, ledger_bookies
from bkctl.autorecovery.components import ReplicationComponents
from bkctl.autorecovery.worker.fragment_replicator import FragmentReplicator
from bkctl.autorecovery.worker.ledger_replicator import LedgerReplicator
from bkctl.autorecovery.worker.replication_worker import ReplicationWorker
from bkctl.autorecovery.worker.throttle import ReplicationThrottle
from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.repair.entry_copier import EntryCopier
from bkctl.errors import BkctlError
from bkctl.operations.bookies.evacuation import AcceptedLoss, Evacuation, EvacuationOutcome
from bkctl.operations.bookies.relocation import Rebalancer, replicas_by_bookie
from bkctl.operations.bookies.replicate import OnDemandReplicator
from bkctl.placement.balance import ReplicaMove
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.replicas.checker import LedgerChecker
from bkctl.runtime.tasks import cancel
from bkctl.types import BookieId, EntryId, LedgerId, LedgerMetadata
from tests.support.polling import TIMEOUT_S
from tests.unit.client.fake_cluster import FakeBookie, FakeCluster, FakePool

B1, B2, B3, B4 = (BookieId(f"b{n}") for n in range(1, 5))


def new_fragment_replicator(cluster: FakeCluster, client: BookKeeper) -> FragmentReplicator:
    pool = FakePool(cluster.bookies)
    copies = EntryCopier(pool, client.chooser, client.settings)
    return FragmentReplicator(
        client, BookieCheck(client, LedgerChecker(client, pool)), copies, ReplicationThrottle(0)
    )


class LockedReplicator(LedgerReplicator):
    """Takes the replication lock unless a worker of the same session has done so."""

    async def replicate(self, ledger_id: LedgerId) -> float | None:
        marks = self._client.metadata.underreplication
        taken = await marks.lock(ledger_id, "test")
        try:
            return await super().replicate(ledger_id)
        finally:
            if taken:
                await marks.unlock(ledger_id)


def new_ledger_replicator(cluster: FakeCluster, client: BookKeeper, grace_s: float = 0) -> LedgerReplicator:
    audit = BookieCheck(client, LedgerChecker(client, FakePool(cluster.bookies)))
    return LockedReplicator(client, audit, new_fragment_replicator(cluster, client), grace_s=grace_s)


@asynccontextmanager
async def running_worker(cluster, client, **options):
    replicator = new_ledger_replicator(cluster, client)
    worker = ReplicationWorker(
        client.metadata, replicator, "host", failed_s=300, ledgers_at_once=8, **options
    )
    task = asyncio.create_task(worker.run())
    try:
        yield worker
        assert not task.done()
    finally:
        await cancel([task])


async def add_spare(cluster, store):
    cluster.bookies[B4] = FakeBookie()
    await store.tree.create(f"{store.root}/available/{B4}")


async def lose_bookie(cluster: FakeCluster, client: BookKeeper, bookie_id: BookieId) -> None:
    """For good; its ledgers are marked."""
    cluster.bookies[bookie_id].down = True
    cluster.bookies[bookie_id].ledgers.clear()
    await client.metadata.tree.delete(f"{client.metadata.root}/available/{bookie_id}", -1)
    await BookieCheck(client, LedgerChecker(client, client.pool)).mark(())


async def read_metadata(client: BookKeeper, ledger_id: LedgerId) -> LedgerMetadata:
    return (await client.metadata.ledgers.read(ledger_id)).value


async def bookies_missing_entries(
    cluster: FakeCluster, client: BookKeeper, ledger_id: LedgerId
) -> set[BookieId]:
    """Bookies that lack an entry which the metadata of a closed ledger puts on them."""
    metadata, found = await read_metadata(client, ledger_id), set()
    schedule = RoundRobinSchedule.of(metadata)
    for entry_id in map(EntryId, range(metadata.last_entry_id + 1)):
        ensemble, holders = metadata.segment_at(entry_id).ensemble, cluster.holders(ledger_id, entry_id)
        found |= {ensemble[index] for index in schedule.write_set(entry_id)} - holders
    return found


async def is_marked(client: BookKeeper, ledger_id: LedgerId) -> bool:
    return await client.metadata.underreplication.read_marker(ledger_id) is not None


async def marked_ledgers(client: BookKeeper) -> dict[LedgerId, tuple[str, ...]]:
    marks, found = client.metadata.underreplication, {}
    async for ledger_ids in marks.list_marked():
        for ledger_id in ledger_ids:
            mark = await marks.read_marker(ledger_id)
            assert mark is not None
            assert mark.ctime_ms is not None
            found[ledger_id] = mark.replicas
    return found


def evacuation_of(
    cluster: FakeCluster,
    client: BookKeeper,
    *leaving: BookieId,
    grace_s: float = 0.0,
    skip_open: bool = False,
    given_up: AcceptedLoss | None = None,
) -> Evacuation:
    pool = FakePool(cluster.bookies)
    look = LedgerChecker(client, pool)
    audit = BookieCheck(client, look)
    copies = EntryCopier(pool, client.chooser, client.settings)
    transfer = FragmentReplicator(client, audit, copies, ReplicationThrottle(0), frozenset(leaving))
    return Evacuation(
        ReplicationComponents(client, look, audit, transfer),
        frozenset(leaving),
        holder="host",
        grace_s=grace_s,
        skip_open=skip_open,
        given_up=given_up,
    )


async def outcomes(work: Evacuation, *ledger_ids: LedgerId) -> dict[LedgerId, tuple[EvacuationOutcome, str]]:
    found = {}

    def settled(ledger_id: LedgerId, outcome: EvacuationOutcome, error: BkctlError | None) -> None:
        found[ledger_id] = outcome, str(error or "")

    async with asyncio.timeout(TIMEOUT_S):
        await work.run(ledger_ids, settled)
    return found


async def unregister_bookie(cluster: FakeCluster, client: BookKeeper, bookie_id: BookieId) -> None:
    cluster.bookies[bookie_id].down = True
    await client.metadata.tree.delete(f"{client.metadata.root}/available/{bookie_id}", -1)


def on_demand(cluster: FakeCluster, client: BookKeeper) -> OnDemandReplicator:
    pool = FakePool(cluster.bookies)
    look = LedgerChecker(client, pool)
    audit = BookieCheck(client, look)
    copies = EntryCopier(pool, client.chooser, client.settings)
    return OnDemandReplicator(
        ReplicationComponents(
            client, look, audit, FragmentReplicator(client, audit, copies, ReplicationThrottle(0))
        ),
        "here",
        grace_s=0,
    )


async def lose_one(cluster: FakeCluster, client: BookKeeper, ledger_id: LedgerId) -> BookieId:
    """A bookie of the ledger, for good. Nobody marks anything."""
    lost = (await client.metadata.ledgers.read(ledger_id)).value.last_segment.ensemble[0]
    cluster.bookies[lost].down = True
    cluster.bookies[lost].ledgers.clear()
    await client.metadata.tree.delete(f"{client.metadata.root}/available/{lost}", -1)
    return lost


async def relocation(
    cluster: FakeCluster, client: BookKeeper, ledger_id: LedgerId, locations: dict[BookieId, str]
) -> tuple[Rebalancer, BookieId, BookieId]:
    """Of what the first bookie of a ledger has, to the one that has nothing."""
    metadata = await read_metadata(client, ledger_id)
    giver = metadata.segments[0].ensemble[0]
    (target,) = {B1, B2, B3, B4} - ledger_bookies(metadata)
    copies = next(copies for copies in replicas_by_bookie(ledger_id, metadata) if copies.bookie_id == giver)
    pool = FakePool(cluster.bookies)
    look = LedgerChecker(client, pool)
    audit = BookieCheck(client, look)
    transfer = FragmentReplicator(
        client, audit, EntryCopier(pool, client.chooser, client.settings), ReplicationThrottle(0)
    )
    work = Rebalancer(
        ReplicationComponents(client, look, audit, transfer),
        frozenset[BookieId](),
        holder="host",
        grace_s=0,
        moves={ledger_id: [ReplicaMove(copies, target)]},
        locations=locations,
        hosts=await client.chooser.hosts(),
    )
    return work, giver, target


def once_after(patch: pytest.MonkeyPatch, owner: type, name: str, then: Callable[[], Awaitable[Any]]) -> None:
    """Run `then` when the first call of a method has returned."""
    method = getattr(owner, name)

    async def hooked(*arguments: Any) -> Any:
        result = await method(*arguments)
        if getattr(owner, name) is hooked:
            patch.setattr(owner, name, method)
            await then()
        return result

    patch.setattr(owner, name, hooked)

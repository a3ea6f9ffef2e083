"""Autorecovery holds off for a bookie in maintenance, for no other bookie, and only until the expiry."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from bkctl.autorecovery.auditor.absence_check import AbsenceCheck
from bkctl.autorecovery.auditor.auditor import Auditor
from bkctl.autorecovery.auditor.bookie_check import BookieCheck, ledger_bookies
from bkctl.autorecovery.maintenance_keeper import keep_maintenance
from bkctl.autorecovery.worker.ledger_replicator import LedgerReplicator
from bkctl.autorecovery.worker.replication_worker import ReplicationWorker
from bkctl.client.bookkeeper import BookKeeper
from bkctl.errors import DataUnknownError, NotEnoughBookiesError, WriteError, WriteOnReadOnlyBookieError
from bkctl.metadata.generations import timeline_path
from bkctl.operations.bookies.evacuation import EvacuationOutcome
from bkctl.replicas.checker import LedgerChecker
from bkctl.runtime.tasks import cancel
from bkctl.types import BookieId, LedgerId
from tests.support.maintenance import release, reserve, use_loop_clock
from tests.unit.autorecovery.helpers import (
    lose_bookie,
    marked_ledgers,
    new_fragment_replicator,
    new_ledger_replicator,
    outcomes,
    read_metadata,
    relocation,
    unregister_bookie,
)
from tests.unit.client.fake_cluster import FakeChannel, FakeCluster

pytestmark = [pytest.mark.slow, pytest.mark.instant]


@pytest.fixture(autouse=True)
def virtual_store_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    use_loop_clock(monkeypatch)


@asynccontextmanager
async def autorecovery(cluster: FakeCluster, client: BookKeeper, delay_s: int = 0) -> AsyncIterator[None]:
    check = BookieCheck(client, LedgerChecker(client, client.pool))
    fragments = new_fragment_replicator(cluster, client)
    replicator = LedgerReplicator(client, check, fragments, grace_s=0, honour_maintenance=True)
    parts = (
        Auditor(
            client,
            check,
            BookieId("auditor"),
            delay_s=delay_s,
            period_s=0,
            absences=AbsenceCheck(client, check),
        ).run(),
        ReplicationWorker(client.metadata, replicator, "host", failed_s=60, ledgers_at_once=1).run(),
        keep_maintenance(client.metadata),
    )
    tasks = [asyncio.create_task(part) for part in parts]
    try:
        await asyncio.sleep(1)
        yield
    finally:
        await cancel(tasks)


async def members(client: BookKeeper, ledger_id: LedgerId) -> list[BookieId]:
    return sorted(ledger_bookies(await read_metadata(client, ledger_id)))


@pytest.mark.parametrize("delay_s", [0, 30])
async def test_re_replication_starts_at_the_expiry_without_a_caller(delay_s: int) -> None:
    cluster = FakeCluster(4)
    ledger_id = await cluster.closed_ledger(5)
    async with cluster.client() as client, autorecovery(cluster, client, delay_s):
        store, (stopped, *_) = client.metadata, await members(client, ledger_id)
        await reserve(store, stopped, 120)
        await unregister_bookie(cluster, client, stopped)
        await store.underreplication.trigger_audit()
        await asyncio.sleep(115)
        assert (await marked_ledgers(client), await store.underreplication.lost_bookie_delay_s()) == ({}, 121)
        assert stopped in await members(client, ledger_id)
        await asyncio.sleep(15)
        assert stopped not in await members(client, ledger_id)
        assert await store.underreplication.lost_bookie_delay_s() == delay_s
        assert (await store.maintenance.state())[:2] == ((), None)


async def test_another_bookie_is_lost_after_the_configured_delay_and_not_the_raised_one() -> None:
    cluster = FakeCluster(5)
    ledger_id = await cluster.closed_ledger(5)
    async with cluster.client() as client, autorecovery(cluster, client, 20):
        reserved, lost, _ = await members(client, ledger_id)
        await reserve(client.metadata, reserved)
        await unregister_bookie(cluster, client, lost)
        await asyncio.sleep(15)
        assert lost in await members(client, ledger_id)
        await asyncio.sleep(15)
        assert lost not in await members(client, ledger_id)


async def test_a_second_failure_is_repaired_at_once_and_the_reserved_bookie_stays() -> None:
    cluster = FakeCluster(5)
    ledger_id = await cluster.closed_ledger(5, write_quorum_size=3)
    async with cluster.client() as client, autorecovery(cluster, client, 600):
        reserved, lost, _ = await members(client, ledger_id)
        await reserve(client.metadata, reserved)
        await unregister_bookie(cluster, client, reserved)
        await unregister_bookie(cluster, client, lost)
        await asyncio.sleep(10)
        assert {reserved, lost}.intersection(await members(client, ledger_id)) == {reserved}
        await release(client.metadata, reserved)
        await asyncio.sleep(40)
        assert reserved not in await members(client, ledger_id)
        assert await marked_ledgers(client) == {}


async def test_a_worker_leaves_the_writer_alone_if_another_auditor_has_marked_the_ledger() -> None:
    cluster = FakeCluster(4)
    async with cluster.client() as client, autorecovery(cluster, client):
        ledger = await client.create_ledger()
        await ledger.append(b"entry")
        stopped, *_ = await members(client, ledger.ledger_id)
        before = await read_metadata(client, ledger.ledger_id)
        await reserve(client.metadata, stopped)
        await unregister_bookie(cluster, client, stopped)
        await client.metadata.underreplication.add_missing(ledger.ledger_id, [stopped], 1)
        await asyncio.sleep(70)
        assert await read_metadata(client, ledger.ledger_id) == before
        assert await marked_ledgers(client) == {ledger.ledger_id: (stopped,)}


async def test_a_corrupt_node_does_not_stop_re_replication() -> None:
    cluster = FakeCluster(4)
    ledger_id = await cluster.closed_ledger(5)
    async with cluster.client() as client, autorecovery(cluster, client):
        await client.metadata.tree.create(f"{timeline_path(client.metadata.root)}/maintenance", b"[")
        lost, *_ = await members(client, ledger_id)
        await unregister_bookie(cluster, client, lost)
        await asyncio.sleep(10)
        assert lost not in await members(client, ledger_id)


async def test_no_replica_is_placed_on_a_bookie_in_maintenance() -> None:
    cluster = FakeCluster(4)
    ledger_id = await cluster.closed_ledger(5)
    async with cluster.client() as client:
        before = await members(client, ledger_id)
        rebalancer, giver, spare = await relocation(cluster, client, ledger_id, {})
        await reserve(client.metadata, spare)
        assert (await outcomes(rebalancer, ledger_id))[ledger_id] == (
            EvacuationOutcome.FAILED,
            f"{spare} is in maintenance, so it cannot receive replicas",
        )
        await lose_bookie(cluster, client, giver)
        with pytest.raises(NotEnoughBookiesError, match=f"in maintenance: {spare}"):
            await new_ledger_replicator(cluster, client).replicate(ledger_id)
        assert await members(client, ledger_id) == before


def fail_lists(patch, bookie_id, error):
    list_entries = FakeChannel.list_entries

    async def failing(channel, ledger_id, _identity=None):
        if channel._bookie_id == bookie_id:
            raise error("no list")
        return await list_entries(channel, ledger_id)

    patch.setattr(FakeChannel, "list_entries", failing)


@pytest.mark.fault("F64")
async def test_a_later_auditor_checks_the_ledgers_of_an_ended_maintenance():
    cluster = FakeCluster(3)
    async with cluster.client() as client:
        await reserve(client.metadata, "b1")
        ledger_id = await cluster.closed_ledger(5, write_quorum_size=3)
        del cluster.bookies["b1"].ledgers[ledger_id][3]
        await release(client.metadata, "b1")
        async with autorecovery(cluster, client):
            await asyncio.sleep(5)
            assert "b1" in cluster.holders(ledger_id, 3)
            assert (await client.metadata.maintenance.state()).unchecked == ()


@pytest.mark.fault("F64")
async def test_the_ledgers_of_a_bookie_that_returns_within_the_delay_are_checked():
    cluster = FakeCluster(3)
    ledger_id = await cluster.closed_ledger(5, write_quorum_size=3)
    async with cluster.client() as client, autorecovery(cluster, client, 600):
        tree, path = client.metadata.tree, f"{client.metadata.root}/available/b1"
        await tree.delete(path, -1)
        del cluster.bookies["b1"].ledgers[ledger_id][3]
        await asyncio.sleep(5)
        await tree.create(path)
        await asyncio.sleep(5)
        assert "b1" in cluster.holders(ledger_id, 3)


@pytest.mark.fault("F65")
@pytest.mark.parametrize("closed", [True, False])
@pytest.mark.parametrize("fault", ["gap", "limbo", "offline", "retained", "rejects", "drops"])
async def test_a_loss_on_a_running_bookie_is_repaired_during_its_maintenance(monkeypatch, fault, closed):
    cluster = FakeCluster(4)
    async with cluster.client() as client, autorecovery(cluster, client):
        ledger = await client.create_ledger(write_quorum_size=3)
        for _ in range(5):
            await ledger.append(b"entry")
        if closed:
            await ledger.close()
        name, *_ = await members(client, ledger.ledger_id)
        await reserve(client.metadata, name)
        del cluster.bookies[name].ledgers[ledger.ledger_id][1]
        if fault in ("limbo", "offline", "retained"):
            fail_lists(
                monkeypatch, name, WriteOnReadOnlyBookieError if fault == "offline" else DataUnknownError
            )
        if fault in ("retained", "rejects"):
            cluster.bookies[name].refuse = WriteError("rejected")
        if fault == "drops":
            monkeypatch.setattr(cluster.bookies[name], "add", lambda *_: None)
        await client.metadata.underreplication.add_missing(ledger.ledger_id, [name], 1)
        await asyncio.sleep(60)
        assert (name in await members(client, ledger.ledger_id)) == (fault in ("gap", "limbo"))
        assert bool(await marked_ledgers(client)) == (fault == "limbo"), "only that bookie restores it itself"

"""The gap check marks the ledgers of which a running bookie lacks entries, and no others."""

import asyncio
from collections import Counter
from contextlib import asynccontextmanager

import pytest

from bkctl.autorecovery.auditor.bookie_check import BookieCheck
from bkctl.autorecovery.components import ReplicationComponents
from bkctl.autorecovery.gap_check.check import GapCheck
from bkctl.autorecovery.worker.ledger_replicator import LedgerReplicator
from bkctl.errors import WriteOnReadOnlyBookieError
from bkctl.replicas.checker import LedgerChecker
from bkctl.runtime.tasks import cancel
from bkctl.runtime.timestamps import now_ms
from tests.support.maintenance import use_loop_clock
from tests.unit.autorecovery.helpers import B1, B2, marked_ledgers, new_fragment_replicator, read_metadata
from tests.unit.client.fake_cluster import FakeChannel, FakeCluster

pytestmark = [pytest.mark.slow, pytest.mark.instant, pytest.mark.fault("F78")]

_TWO_ROUNDS_S = 21


@pytest.fixture(autouse=True)
def virtual_store_clock(monkeypatch):
    use_loop_clock(monkeypatch)


@pytest.fixture
def listings(monkeypatch):
    """The number of times that b1 has listed each ledger."""
    counts, list_entries = Counter(), FakeChannel.list_entries

    def counted(channel, ledger_id, _identity=None):
        counts[ledger_id] += channel._bookie_id == B1
        return list_entries(channel, ledger_id)

    monkeypatch.setattr(FakeChannel, "list_entries", counted)
    return counts


@asynccontextmanager
async def gap_check(cluster):
    """Run the check in a session of its own."""
    async with cluster.client() as client:
        checker = LedgerChecker(client, client.pool)
        replicator = new_fragment_replicator(cluster, client)
        parts = ReplicationComponents(client, checker, BookieCheck(client, checker), replicator)
        running = asyncio.create_task(GapCheck(parts).run())
        try:
            await asyncio.sleep(1)
            yield client
            assert not running.done()
        finally:
            await cancel([running])


async def write(cluster, client, *, missed=True, **options):
    """Write a ledger whose entry 1 is `missed` by b1, and leave it open."""
    ledger = await client.create_ledger(**options)
    for _ in range(4):
        await ledger.add(b"entry")
    if missed:
        del cluster.bookies[B1].ledgers[ledger.ledger_id][1]
    return ledger


async def marked_soon(client):
    await asyncio.sleep(_TWO_ROUNDS_S)
    return await marked_ledgers(client)


async def unmark(client, ledger_id):
    marks = client.metadata.underreplication
    await marks.unmark(ledger_id, (await marks.read_versioned_marker(ledger_id)).version)


@pytest.mark.parametrize("closed", [True, False])
async def test_a_gap_is_marked_and_again_if_a_worker_overlooks_it(closed):
    cluster = FakeCluster(3)
    async with gap_check(cluster) as client:
        ledger = await write(cluster, client)
        if closed:
            await ledger.close()
        assert await marked_soon(client) == {ledger.ledger_id: (B1,)}
        await unmark(client, ledger.ledger_id)
        assert await marked_soon(client) == {ledger.ledger_id: (B1,)}


async def test_a_ledger_is_listed_once_when_idle_and_once_when_closed_even_across_a_failover(listings):
    cluster = FakeCluster(3)
    async with cluster.client() as client:
        async with gap_check(cluster):
            await cluster.closed_ledger(3, ack_quorum_size=3)
            ledger = await write(cluster, client, missed=False)
            await asyncio.sleep(100)
            assert listings == {ledger.ledger_id: 1}
            await ledger.close()
            await asyncio.sleep(300)
        async with gap_check(cluster):
            assert await marked_soon(client) == {}
        assert listings == {ledger.ledger_id: 2}


async def test_an_active_writer_is_left_alone(listings):
    cluster = FakeCluster(3)
    async with gap_check(cluster) as client:
        ledger = await write(cluster, client)
        for _ in range(60):
            await ledger.add(b"entry")
            await asyncio.sleep(1)
        assert not listings
        assert await marked_soon(client) == {ledger.ledger_id: (B1,)}


async def test_a_replica_that_arrives_shortly_after_the_close_is_no_gap():
    cluster = FakeCluster(3)
    ledger_id = await cluster.closed_ledger(3)
    body = cluster.bookies[B1].ledgers[ledger_id].pop(2)
    async with gap_check(cluster) as client:
        cluster.bookies[B1].ledgers[ledger_id][2] = body
        assert await marked_soon(client) == {}


async def test_one_process_checks_and_the_next_finds_what_closed_in_between(listings):
    cluster = FakeCluster(3)
    async with cluster.client() as client:
        ledger = await write(cluster, client, missed=False)
        async with gap_check(cluster), gap_check(cluster):
            await asyncio.sleep(600)
        assert listings == {ledger.ledger_id: 1}
        await ledger.close()
        del cluster.bookies[B1].ledgers[ledger.ledger_id][3]
        async with gap_check(cluster):
            assert await marked_soon(client) == {ledger.ledger_id: (B1,)}


@pytest.mark.parametrize("ledger_id", [5, 9], ids=["a lower id", "a reused id"])
async def test_a_ledger_is_found_whatever_its_id(ledger_id):
    cluster = FakeCluster(3)
    await cluster.closed_ledger(3, ledger_id=9)
    async with gap_check(cluster) as client:
        await asyncio.sleep(_TWO_ROUNDS_S)
        await client.delete_ledger(9)
        await (await write(cluster, client, ledger_id=ledger_id)).close()
        assert await marked_soon(client) == {ledger_id: (B1,)}


@pytest.mark.parametrize("obstacle", ["unregistered", "unresponsive", "disabled"])
async def test_a_ledger_is_marked_only_after_an_obstacle_has_gone(obstacle):
    cluster = FakeCluster(3)
    async with gap_check(cluster) as client:
        await (ledger := await write(cluster, client)).close()
        store, path = client.metadata, f"{client.metadata.root}/available/{B2}"
        cluster.bookies[B2].silent = obstacle == "unresponsive"
        await store.underreplication.set_enabled(on=obstacle != "disabled")
        if obstacle == "unregistered":
            await store.tree.delete(path, -1)
        await asyncio.sleep(100)
        assert await marked_ledgers(client) == {}
        cluster.bookies[B2].silent = False
        cluster.bookies[B2].changed.set()
        await store.underreplication.set_enabled(on=True)
        if obstacle == "unregistered":
            await store.tree.create(path)
        assert await marked_soon(client) == {ledger.ledger_id: (B1,)}


@pytest.mark.parametrize(("is_full", "has_spare"), [(False, False), (True, False), (True, True)])
async def test_a_gap_on_a_read_only_bookie_is_marked_if_a_worker_can_repair_it(is_full, has_spare):
    cluster = FakeCluster(4)
    async with gap_check(cluster) as client:
        tree, available = client.metadata.tree, f"{client.metadata.root}/available"
        await tree.delete(f"{available}/b4", -1)
        await (ledger := await write(cluster, client)).close()
        del cluster.bookies[B1].ledgers[ledger.ledger_id][2]
        await tree.create(f"{available}/readonly/{B1}", parents=True)
        await tree.delete(f"{available}/{B1}", -1)
        cluster.bookies[B1].refuse = WriteOnReadOnlyBookieError("full") if is_full else None
        if has_spare:
            await tree.create(f"{available}/b4")
        await asyncio.sleep(_TWO_ROUNDS_S)
        is_repaired = B1 in cluster.holders(ledger.ledger_id, 1) & cluster.holders(ledger.ledger_id, 2)
        assert (bool(await marked_ledgers(client)), is_repaired) == (
            has_spare or not is_full,
            not is_full,
        )


async def test_a_worker_keeps_the_recovery_delay_of_a_bookie_that_leaves_after_the_marking():
    cluster = FakeCluster(4)
    async with cluster.client() as client:
        store, checker = client.metadata, LedgerChecker(client, client.pool)
        ledger_id = await cluster.closed_ledger(3)
        metadata = await read_metadata(client, ledger_id)
        lacking, absent, _ = metadata.last_segment.ensemble
        del cluster.bookies[lacking].ledgers[ledger_id][1]
        await store.underreplication.set_lost_bookie_delay(300)
        await store.underreplication.add_missing(ledger_id, [lacking], now_ms())
        await store.tree.delete(f"{store.root}/available/{absent}", -1)
        await store.underreplication.lock(ledger_id, "test")
        fragments = new_fragment_replicator(cluster, client)
        replicator = LedgerReplicator(
            client, BookieCheck(client, checker), fragments, grace_s=0, honour_maintenance=True
        )
        assert await replicator.replicate(ledger_id)
        assert lacking in cluster.holders(ledger_id, 1)
        assert await read_metadata(client, ledger_id) == metadata
        await store.underreplication.add_missing(ledger_id, [absent], now_ms())
        assert await replicator.replicate(ledger_id) is None
        assert absent not in (await read_metadata(client, ledger_id)).last_segment.ensemble

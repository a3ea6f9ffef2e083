"""A waiting worker notices each change that gives it work, and obeys its rate limit."""

import asyncio

import pytest

from bkctl.formats.maintenance import Reservation
from bkctl.formats.underreplication import ledger_path
from tests.unit.autorecovery.helpers import (
    B1,
    B2,
    B4,
    add_spare,
    is_marked,
    lose_bookie,
    marked_ledgers,
    running_worker,
)

pytestmark = pytest.mark.instant
REACTION_S = 2.5


@pytest.mark.slow
@pytest.mark.parametrize("expires", [False, True])
@pytest.mark.parametrize(
    "awaited", ["marker", "marker in an empty parent", "spare", "space", "lock", "switch"]
)
async def test_a_worker_reacts_within_one_poll(cluster, awaited, expires):
    ledger_id = await cluster.closed_ledger(3)
    async with cluster.client() as client, cluster.client() as other:
        store, marks = other.metadata, other.metadata.underreplication
        await lose_bookie(cluster, other, B1)
        if awaited != "spare":
            await add_spare(cluster, store)
        match awaited:
            case "marker":
                await marks.unmark(ledger_id, 0)
            case "marker in an empty parent":
                await store.tree.delete(ledger_path(store.root, ledger_id), 0)
            case "space":
                cluster.bookies[B4].copy_limit_bytes = 1
            case "lock":
                await marks.lock(ledger_id, "another")
            case "switch":
                await marks.set_enabled(on=False)
        async with running_worker(cluster, client):
            await asyncio.sleep(35)
            if expires:
                client.metadata.tree.expire_session()
            await asyncio.sleep(10)
            assert B4 not in cluster.holders(ledger_id, 0)
            match awaited:
                case "spare":
                    await add_spare(cluster, store)
                case "space":
                    cluster.bookies[B4].copy_limit_bytes = 1 << 30
                case "lock":
                    await marks.unlock(ledger_id)
                case "switch":
                    await marks.set_enabled(on=True)
                case _:
                    await marks.add_missing(ledger_id, [B1], 1)
            await asyncio.sleep(REACTION_S)
            assert B4 in cluster.holders(ledger_id, 0)
            assert not await is_marked(other, ledger_id)


@pytest.mark.parametrize("change", ["none", "deletion", "return", "end of maintenance", "further loss"])
async def test_a_blocked_ledger_skips_an_attempt_only_if_nothing_has_changed(cluster, change):
    ledger_id = await cluster.closed_ledger(3)
    async with cluster.client() as client:
        store = client.metadata
        await lose_bookie(cluster, client, B1)
        await add_spare(cluster, store)
        await store.maintenance.update(
            lambda _, now_ms: [Reservation(B4, now_ms, now_ms + 10**7, "a", "", "t")]
        )
        async with running_worker(cluster, client) as worker:
            await asyncio.sleep(15)
            assert worker.statistics.ledgers.failed == 1
            match change:
                case "deletion":
                    await client.delete_ledger(ledger_id)
                case "return":
                    await store.tree.create(f"{store.root}/available/readonly/{B1}", parents=True)
                case "end of maintenance":
                    await store.maintenance.update(lambda *_: [])
                case "further loss":
                    await store.underreplication.add_missing(ledger_id, [B2], 1)
            await asyncio.sleep(20)
            if change == "none":
                assert worker.statistics.ledgers.failed == 1
                await asyncio.sleep(265 + REACTION_S)
            assert worker.statistics.ledgers.failed + worker.statistics.restored == 2


async def test_the_task_rate_limit_spaces_out_the_ledgers_also_after_an_idle_period(cluster):
    for _ in range(6):
        await cluster.closed_ledger(1)
    async with cluster.client() as client, running_worker(cluster, client, ledgers_per_s=0.1) as worker:
        await add_spare(cluster, client.metadata)
        await asyncio.sleep(100)
        await lose_bookie(cluster, client, B1)
        await asyncio.sleep(25)
        assert len(await marked_ledgers(client)) == 3
        worker.limiter.set_rate(0)
        await asyncio.sleep(REACTION_S)
        assert not await marked_ledgers(client)

"""I31: workers and commands on bookies that have little space."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from unittest.mock import AsyncMock

import pytest

from bkctl.autorecovery import components
from bkctl.autorecovery.worker.replication_worker import ReplicationWorker
from bkctl.autorecovery.worker.space_budget import NoSpaceError
from bkctl.errors import MetadataAccessError, MetadataStoreError, WriteError
from bkctl.metadata.copies import CopyRecords
from bkctl.metadata.deletion_pause import set_deletions_paused
from bkctl.operations import BookKeeperAdmin
from bkctl.operations.bookies.evacuation import closed_fragments_on
from bkctl.operations.bookies.rebalance import RebalancePlan, uncollected_bytes
from bkctl.operations.bookies.relocation import replicas_by_bookie
from bkctl.placement.balance import BalancePlan, Disk, ReplicaMove
from bkctl.replicas.parts import bookies_with_parts
from bkctl.runtime.tasks import cancel
from bkctl.types import Segment
from tests.unit.autorecovery.helpers import (
    B1,
    B2,
    B3,
    B4,
    bookies_missing_entries,
    lose_bookie,
    marked_ledgers,
    new_fragment_replicator,
    new_ledger_replicator,
    read_metadata,
)
from tests.unit.client.fake_cluster import FakeBookie, FakeCluster, FakePool

pytestmark = [pytest.mark.slow, pytest.mark.instant]
SIZE = 42_000  # covers one replica of `write`


@pytest.fixture
def cluster(monkeypatch):
    cluster = FakeCluster(2)
    monkeypatch.setattr(components, "BookiePool", lambda *_, **__: FakePool(cluster.bookies))
    return cluster


async def write(cluster, entries=4, entry_bytes=10_000, *, close=True):
    """Write a ledger to all bookies that exist so far."""
    count = len(cluster.bookies)
    async with cluster.client() as client:
        ledger = await client.create_ledger(
            ensemble_size=count, write_quorum_size=count, ack_quorum_size=count
        )
        await ledger.append_many([bytes(entry_bytes)] * entries)
        before = await read_metadata(client, ledger.ledger_id)
        await ledger.close()
        if not close:
            found = await client.metadata.ledgers.read(ledger.ledger_id)
            reopened = before.with_segments((*before.segments, Segment(entries, (B2, B3))))
            await client.metadata.ledgers.write(ledger.ledger_id, reopened, found.version)
        return ledger.ledger_id


def add_spare(cluster, limit_bytes):
    spare = cluster.bookies[f"b{len(cluster.bookies) + 1}"] = FakeBookie()
    spare.copy_limit_bytes = limit_bytes
    return spare


@asynccontextmanager
async def workers(cluster, *clients):
    tasks = [
        asyncio.create_task(
            ReplicationWorker(
                each.metadata, new_ledger_replicator(cluster, each), "host", failed_s=3600, ledgers_at_once=8
            ).run()
        )
        for each in clients
    ]
    try:
        await asyncio.sleep(15)
        yield
    finally:
        await cancel(tasks)


async def test_a_small_spare_gets_complete_replicas_and_the_rest_follows_new_space(cluster, monkeypatch):
    large = await write(cluster, 40)
    for _ in range(6):
        await write(cluster)
    spare = add_spare(cluster, 3 * SIZE + SIZE // 2)
    async with cluster.client() as client, cluster.client() as other:
        await lose_bookie(cluster, client, B1)
        marks = client.metadata.underreplication
        async with workers(cluster, client, other):
            assert [*map(len, spare.ledgers.values())] == [4] * 3
            assert len(await marked_ledgers(client)) == 4
            monkeypatch.setattr(marks, "lock", AsyncMock(wraps=marks.lock))
            await asyncio.sleep(10)
            marks.lock.assert_not_called()
            spare.copy_limit_bytes = 7 * SIZE
            await asyncio.sleep(10)
            assert [*await marked_ledgers(client)] == [large]


@pytest.mark.parametrize("mover", ["workers", "recover", "replicate"])
async def test_the_ledgers_with_the_fewest_replicas_get_the_space(cluster, mover):
    urgent = [await write(cluster) for _ in range(2)]
    add_spare(cluster, 0)
    ledger_ids = [await write(cluster) for _ in range(5)] + urgent
    spare = add_spare(cluster, 2 * SIZE)
    async with cluster.client() as client:
        admin = BookKeeperAdmin.from_client(client)
        await lose_bookie(cluster, client, B1)
        if mover == "recover":
            await admin.recover_bookies(await admin.plan_recovery(B1, ledgers=ledger_ids))
        elif mover == "replicate":
            await admin.replicate(await admin.plan_replication(ledger_ids))
        async with workers(cluster, *[client] * (mover == "workers")):
            assert sorted(spare.ledgers) == urgent


@pytest.mark.parametrize("was_empty", [True, False])
async def test_an_interrupted_copy_continues_on_its_target_and_needs_only_the_rest(cluster, was_empty):
    ledger_id = await write(cluster, 20, 200_000)
    spare, others = add_spare(cluster, 4_500_000), [add_spare(cluster, 0) for _ in range(6)]
    spare.add_delay_s = 0.1
    if not was_empty:
        spare.ledgers[ledger_id] = {19: cluster.bookies[B1].ledgers[ledger_id][19]}
    async with cluster.client() as client:
        records = CopyRecords(client.metadata.tree, client.metadata.root)
        await lose_bookie(cluster, client, B1)
        first = asyncio.create_task(new_ledger_replicator(cluster, client).replicate(ledger_id))
        while spare.used_bytes < 1_000_000:
            await spare.changed.wait()
        await cancel([first])
        await asyncio.sleep(5)
        assert await records.all() == {ledger_id: {B3}}
        metadata = await read_metadata(client, ledger_id)
        assert await bookies_with_parts(client, ledger_id, metadata) == {B3: was_empty}
        assert (await BookKeeperAdmin.from_client(client).plan_decommission(B1)).refusal is None
        for each in others:
            each.copy_limit_bytes = 1 << 30
        await new_ledger_replicator(cluster, client).replicate(ledger_id)
        assert set((await read_metadata(client, ledger_id)).last_segment.ensemble) == {B2, B3}
        assert await records.all() == {}


async def test_a_segment_of_an_open_ledger_is_measured_before_it_is_copied(cluster):
    ledger_id = await write(cluster, 1000, 1000, close=False)
    spare = add_spare(cluster, 900_000)
    async with cluster.client() as client:
        metadata = await read_metadata(client, ledger_id)
        (fragment,) = closed_fragments_on(metadata, frozenset([B1]))
        with pytest.raises(NoSpaceError, match=r"needs 1\.1 MiB"):
            await new_fragment_replicator(cluster, client).fill(ledger_id, metadata, fragment)
    assert not spare.ledgers


async def test_a_planned_move_takes_an_alternative_that_has_space(cluster):
    ledger_id = await write(cluster)
    add_spare(cluster, 0), add_spare(cluster, SIZE)
    async with cluster.client() as client:
        metadata = await read_metadata(client, ledger_id)
        fragment = replace(*closed_fragments_on(metadata, frozenset([B1])), to=B3, alternatives=(B2, B4))
        await client.metadata.underreplication.lock(ledger_id, "test")
        await new_fragment_replicator(cluster, client).fill(ledger_id, metadata, fragment)
        assert set((await read_metadata(client, ledger_id)).last_segment.ensemble) == {B2, B4}


@pytest.mark.parametrize(("lost_entries", "member"), [(1, B1), (4, B3)])
async def test_a_full_member_gets_missed_adds_but_not_a_whole_replica(cluster, lost_entries, member):
    ledger_id = await write(cluster)
    add_spare(cluster, SIZE)
    cluster.bookies[B1].copy_limit_bytes = 0
    for _ in range(lost_entries):
        cluster.bookies[B1].ledgers[ledger_id].popitem()
    async with cluster.client() as client:
        admin = BookKeeperAdmin.from_client(client)
        await admin.replicate(await admin.plan_replication([ledger_id]))
        assert set((await read_metadata(client, ledger_id)).last_segment.ensemble) == {B2, member}
        assert not await bookies_missing_entries(cluster, client, ledger_id)


@pytest.mark.parametrize("command", ["recover", "replicate"])
async def test_an_operator_can_override_the_limit(cluster, command):
    ledger_id = await write(cluster)
    spare = add_spare(cluster, SIZE // 2)
    async with cluster.client() as client:
        admin = BookKeeperAdmin.from_client(client)
        await lose_bookie(cluster, client, B1)
        run, plan = admin.replicate, await admin.plan_replication([ledger_id])
        if command == "recover":
            run, plan = admin.recover_bookies, await admin.plan_recovery(B1)
        assert "--ignore-space" in (await run(plan)).errors[ledger_id]
        assert not spare.ledgers
        assert not (await run(plan, ignore_space=True)).errors
        assert not await bookies_missing_entries(cluster, client, ledger_id)


@pytest.mark.parametrize(
    ("limits", "garbage_bytes", "is_refused"),
    [
        pytest.param([SIZE], 0, True, id="only a member has more space"),
        pytest.param([SIZE // 2] * 5, 0, True, id="no single bookie can take a ledger"),
        pytest.param([SIZE, SIZE], 0, False, id="it fits"),
        pytest.param([2 * SIZE], SIZE, False, id="it fits after a collection"),
        pytest.param([None], 0, False, id="the space is unknown"),
    ],
)
async def test_a_decommission_is_refused_unless_its_replicas_fit(cluster, limits, garbage_bytes, is_refused):
    await write(cluster), await write(cluster)
    for limit in limits:
        add_spare(cluster, limit).garbage_bytes = garbage_bytes
    async with cluster.client() as client:
        refusal = (await BookKeeperAdmin.from_client(client).plan_decommission(B1)).refusal
    assert "the replicas need 78.7 KiB" in refusal if is_refused else refusal is None


@pytest.mark.parametrize("replicas", [1, 2])
async def test_a_decommission_leaves_the_space_that_repairs_need(cluster, replicas):
    ledger_id = await write(cluster)
    add_spare(cluster, SIZE), add_spare(cluster, (replicas - 1) * SIZE)
    async with cluster.client() as client:
        admin, store = BookKeeperAdmin.from_client(client), client.metadata
        await lose_bookie(cluster, client, B1)
        assert (await admin.plan_decommission(B1)).refusal is None
        await CopyRecords(store.tree, store.root).add(ledger_id, B3, (0, 0), 0)
        refusal = (await admin.plan_decommission(B2)).refusal
    assert "for the repairs of lost bookies" in refusal if replicas == 1 else refusal is None


@pytest.mark.parametrize("case", ["lost", "running", "paused", "other target"])
async def test_deleted_ledgers_yield_only_to_a_repair_without_another_target(cluster, case):
    ledger_id = await write(cluster)
    spare = add_spare(cluster, SIZE)
    spare.deleted_bytes = SIZE
    add_spare(cluster, SIZE if case == "other target" else 0)
    async with cluster.client() as client:
        admin = BookKeeperAdmin.from_client(client)
        if case != "running":
            await lose_bookie(cluster, client, B1)
        await set_deletions_paused(client.metadata.tree, client.metadata.root, case == "paused")
        fits = case in ("lost", "other target")
        refusal = (await admin.plan_decommission(B1)).refusal or ""
        assert ("the replicas need" not in refusal) == fits
        assert "grace period" in refusal or case != "running"
        errors = (await admin.recover_bookies(await admin.plan_recovery(B1))).errors
    assert (ledger_id not in errors, spare.deleted_bytes) == (fits, 0 if case == "lost" else SIZE)
    assert ("grace period" in str(errors.get(ledger_id))) == (case == "running")


async def test_a_rebalance_counts_only_its_successful_moves_as_garbage(cluster):
    ledger_ids = [await write(cluster) for _ in range(3)]
    add_spare(cluster, SIZE)
    async with cluster.client() as client:
        found = [each for i in ledger_ids for each in replicas_by_bookie(i, await read_metadata(client, i))]
        moves = [ReplicaMove(each, B3) for each in found if each.bookie_id == B1]
        plan = RebalancePlan({B1: Disk(1 << 20, 1 << 19, 5)}, BalancePlan({}, moves), {})
        result = await BookKeeperAdmin.from_client(client).rebalance(plan)
    assert len(result.failed) == 2
    assert uncollected_bytes(plan, result) == {B1: 5 + moves[0].replicas.size_bytes}


async def test_old_records_of_copies_expire(cluster):
    async with cluster.client() as client:
        records = CopyRecords(client.metadata.tree, client.metadata.root)
        for ledger_id, bookie_id, time_ms in [(1, B1, 10), (1, B2, 30), (2, B1, 10)]:
            await records.add(ledger_id, bookie_id, (0, 0), time_ms)
        for ledger_id in (1, 2):
            await records.remove_older(ledger_id, 20)
        assert await records.all() == {1: {B2}}


@pytest.mark.parametrize(
    ("error", "methods"),
    [(MetadataStoreError, ["create"]), (MetadataAccessError, ["create", "set", "delete", "get", "children"])],
)
async def test_a_store_that_refuses_claims_leaves_a_local_budget(
    cluster, monkeypatch, caplog, error, methods
):
    async def refusing(method, path, *others, **named):
        if "/claims" in path or "/copies" in path:
            raise error("refused")
        return await method(path, *others, **named)

    await write(cluster, 4, 300_000), await write(cluster, 4, 300_000)
    spare = add_spare(cluster, 2_000_000)
    async with cluster.client() as client:
        for name in methods:
            monkeypatch.setattr(
                client.metadata.tree, name, partial(refusing, getattr(client.metadata.tree, name))
            )
        await lose_bookie(cluster, client, B1)
        async with workers(cluster, client):
            assert [*map(len, spare.ledgers.values())] == [4]
    assert caplog.text.count("not coordinated") == 1


async def test_an_unfinished_decommission_explains_how_to_keep_the_bookie(cluster):
    await write(cluster)
    add_spare(cluster, SIZE).refuse = WriteError("refused")
    async with cluster.client() as client:
        admin, events, store = BookKeeperAdmin.from_client(client), [], client.metadata
        await store.tree.create(f"{store.root}/available/readonly/{B1}", parents=True)
        await store.tree.delete_if_exists(f"{store.root}/available/{B1}")
        assert not (
            await admin.decommission(await admin.plan_decommission(B1), progress=events.append)
        ).removed
    assert "bkctl bookie readonly off b1" in str(events)


async def test_the_remedy_for_a_lack_of_space_names_the_safe_way_first_and_the_risk_of_the_other(cluster):
    await write(cluster)
    add_spare(cluster, 0)
    async with cluster.client() as client:
        refusal = (await BookKeeperAdmin.from_client(client).plan_decommission(B1)).refusal
    assert refusal.index("clientReserveRatio") < refusal.index("--ignore-space") < refusal.index("read-only")


@pytest.mark.parametrize(
    ("limits", "ledgers", "fits"),
    [
        pytest.param([SIZE], 1, True, id="the rest fits"),
        pytest.param([SIZE * 3 // 4], 1, False, id="the rest does not fit"),
        pytest.param([SIZE // 2, SIZE * 3 // 4], 1, False, id="another bookie needs the whole replica"),
        pytest.param([SIZE // 2, SIZE], 1, True, id="another bookie takes the whole replica"),
        pytest.param([SIZE * 7 // 4], 2, False, id="the rest leaves too little for the next ledger"),
        pytest.param([2 * SIZE], 2, True, id="both ledgers fit"),
    ],
)
@pytest.mark.parametrize("lists", [True, False], ids=["with lists", "without lists"])
async def test_a_plan_counts_the_rest_of_an_interrupted_copy(cluster, limits, ledgers, fits, lists):
    *_, ledger_id = [await write(cluster) for _ in range(ledgers)]
    spare, *_ = [add_spare(cluster, limit) for limit in limits]
    spare.ledgers[ledger_id] = {each: cluster.bookies[B1].ledgers[ledger_id][each] for each in (0, 1)}
    spare.lists = lists
    async with cluster.client() as client:
        admin, store, events = BookKeeperAdmin.from_client(client), client.metadata, []
        index = (await read_metadata(client, ledger_id)).last_segment.ensemble.index(B1)
        await CopyRecords(store.tree, store.root).add(ledger_id, B3, (0, index), 0)
        assert ((await admin.plan_decommission(B1)).refusal is None) == fits
        await admin.preview_recovery(await admin.plan_recovery(B1), progress=events.append)
        assert ("the replicas need" not in str(events)) == fits

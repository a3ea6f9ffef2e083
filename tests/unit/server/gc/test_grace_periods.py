"""A whole bookie keeps deleted ledgers and moved replicas for their grace period, and during a pause."""

import asyncio

import pytest

from bkctl.formats import grace_periods
from bkctl.formats import request_v2 as v2
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.metadata.deletion_pause import set_deletions_paused
from bkctl.server.gc import deleted_search, policy, shortage
from tests.support.embedded_bookie import KEY, Wire
from tests.support.small_disks import MIB
from tests.unit.server.gc.filling_world import ENTRY_BYTES, bookie_on_small_disks, delete, entry_of, write
from tests.unit.server.gc_world import ME, described, world

pytestmark = pytest.mark.simulated

DEFAULTS = {"gcOverreplicatedLedgerWaitTime": None}
SHORT = {"gcWaitTime": "30000", "gcOverreplicatedLedgerWaitTime": "30000"}
HERE, ELSEWHERE = described([ME], last=2), described(["a"], last=2)
both_kinds = pytest.mark.parametrize("kind", ["deleted", "moved"])


async def remove(w, kind, ledger_id):
    await (w.store.ledgers.delete(ledger_id) if kind == "deleted" else w.rewrite(ledger_id, ELSEWHERE))


async def restore(w, kind, ledger_id):
    with w.store.ledgers.recreating(ledger_id):
        await (w.create(HERE, ledger_id) if kind == "deleted" else w.rewrite(ledger_id, HERE))


async def pause(w, paused=True):
    await set_deletions_paused(w.store.tree, w.store.root, paused)


@pytest.mark.slow
async def test_ten_minutes_of_running_time_add_up_across_restarts(tmp_path):
    async with world(tmp_path, **DEFAULTS) as w:
        ledger_id = await w.written(HERE)
        await w.store.ledgers.delete(ledger_id)
        for _ in range(4):
            await w.stop()
            await asyncio.sleep(601)  # so that a collection is overdue
            await w.start(**DEFAULTS)
            await asyncio.sleep(149)
            assert (w.held(), w.server.collector.status().grace_ledgers) == ({ledger_id}, 1)
        await asyncio.sleep(30)
        assert (w.held(), w.server.collector.status().grace_ledgers) == (set(), 0)


@pytest.mark.slow
@both_kinds
@pytest.mark.parametrize("event", ["restart", "corrupt file", "repeated", "repeated while down"])
async def test_a_period_continues_only_for_the_same_deletion_or_move(tmp_path, kind, event):
    async with world(tmp_path, **SHORT) as w:
        ledger_id = await w.written(HERE)
        await remove(w, kind, ledger_id)
        await asyncio.sleep(55)
        if event != "repeated":
            await w.stop()
        if event == "corrupt file":
            next(tmp_path.rglob(grace_periods.NAME)).write_bytes(b"\xff" * 36)
        elif event != "restart":
            await restore(w, kind, ledger_id)
            await remove(w, kind, ledger_id)
        if event != "repeated":
            await w.start(**SHORT)
        await asyncio.sleep(29)
        assert w.held() == (set() if event == "restart" else {ledger_id})
        await asyncio.sleep(10)
        assert (w.held(), w.server.collector.status().error) == (set(), None)


@both_kinds
async def test_a_restored_ledger_is_neither_deleted_nor_recorded_as_deleted(tmp_path, kind):
    async with world(tmp_path, **SHORT) as w:
        ledger_id = await w.written(HERE)
        await remove(w, kind, ledger_id)
        await asyncio.sleep(55)
        await restore(w, kind, ledger_id)
        await asyncio.sleep(10)
        assert (w.held(), w.server.collector.status().error) == ({ledger_id}, None)
        assert w.server.bookie.removals.stage_of(ledger_id) is None
        assert not w.server.guard.history.deleted(ledger_id)


@both_kinds
async def test_a_pause_outlasts_periods_requests_and_restarts(tmp_path, kind):
    async with world(tmp_path, **SHORT) as w:
        ledger_id = await w.written(HERE)
        await remove(w, kind, ledger_id)
        await w.stop()
        await pause(w)
        for _ in range(2):
            await w.stop()
            await w.start(**SHORT)
            assert await w.collect() is None
            await asyncio.sleep(35)
        assert w.held() == {ledger_id}
        await pause(w, False)
        await asyncio.sleep(11)
        assert not w.held()


async def test_a_pause_stops_a_hand_off_that_is_being_verified(tmp_path):
    async with world(tmp_path, **DEFAULTS) as w:
        ledger_id = await w.written(ELSEWHERE)
        w.others.during_read = lambda: pause(w)
        assert (await w.collect(), w.held()) == (None, {ledger_id})


async def test_the_collection_after_a_move_keeps_deleted_ledgers(tmp_path):
    async with world(tmp_path, **DEFAULTS) as w:
        deleted = await w.written(HERE)
        await w.written(ELSEWHERE)
        await w.store.ledgers.delete(deleted)
        await w.server.collector.run_now(major=True, keeps_deleted=True)
        assert w.held() == {deleted}
        assert (await w.collect(), w.held()) == (None, set())


async def delete_one_by_one(w):
    """Leave an idle bookie that has found the tiny ledger 9 deleted, and then 3, 1 and 2 of 3 MiB each."""
    await w.written(HERE, ledger_id=9)
    for ledger_id in (1, 2, 3):
        await write(w, 48, ledger_id)
    await w.store.ledgers.delete(9)
    for ledger_id in (3, 1, 2):
        await w.server.collector.collect()
        await asyncio.sleep(7)
        await delete(w, ledger_id)
    await w.server.collector.collect()


@pytest.mark.slow
async def test_an_idle_disk_ends_only_the_oldest_useful_period_once_it_is_full(tmp_path):
    async with bookie_on_small_disks(tmp_path) as w:
        await delete_one_by_one(w)
        w.volumes[0].fill_to(0.93)
        await asyncio.sleep(12)
        assert w.held() == {1, 2, 3, 9}
        await pause(w)
        w.volumes[0].fill_to(0.955)
        await asyncio.sleep(12)
        assert (w.held(), w.server.bookie.read_only) == ({1, 2, 3, 9}, True)
        await pause(w, False)
        await asyncio.sleep(12)
        assert (w.held(), w.server.bookie.read_only) == ({1, 2, 9}, False)


@pytest.mark.slow
async def test_periods_end_before_an_add_is_rejected(tmp_path):
    async with bookie_on_small_disks(tmp_path) as w:
        await delete_one_by_one(w)
        w.volumes[0].fill_to(0.87)
        ended = set()
        for _ in range(128):  # 8 MiB, of which 5 fit
            await write(w, 1, 4)
            await asyncio.sleep(0.1)
            ended.add(frozenset({1, 2, 3, 9} - w.held()))
        # The oldest deletions go first, and one step may need several of them.
        assert sorted(ended - {frozenset()}, key=len) in ([{3}, {3, 1}, {3, 1, 2}], [{3, 1}, {3, 1, 2}])


@pytest.mark.slow
async def test_waiting_adds_end_periods_although_garbage_is_predicted_to_return(tmp_path, monkeypatch):
    monkeypatch.setattr(shortage, "returning_bytes", lambda *_: 1024 * MIB)
    async with bookie_on_small_disks(tmp_path) as w:
        await delete_one_by_one(w)
        w.volumes[0].fill_to(0.87)
        for _ in range(128):
            await write(w, 1, 4)
            await asyncio.sleep(0.1)
        assert w.held() == {4, 9}


@pytest.mark.slow
async def test_a_waiting_repair_ends_the_oldest_periods_and_no_more(tmp_path):
    async with bookie_on_small_disks(tmp_path) as w:
        await delete_one_by_one(w)
        w.volumes[0].fill_to(0.9)
        await asyncio.sleep(12)
        wire, capacity = await Wire.to(w.server), w.server.capacity()
        assert capacity.for_repairs().copy_bytes - capacity.copy_bytes == pytest.approx(9 * MIB, rel=0.05)
        for is_paused, held in (True, {1, 2, 3, 9}), (False, {2, 9}):
            await pause(w, is_paused)
            for _ in range(24):
                await wire.ask_v3(pb.GET_BOOKIE_INFO, capacity=True, awaitedBytes=[4 * MIB])
                await asyncio.sleep(0.5)
            assert w.held() == held
        assert w.server.capacity().copy_bytes >= 4 * MIB


@pytest.mark.slow
async def test_the_adds_of_a_move_end_no_period(tmp_path):
    async with bookie_on_small_disks(tmp_path) as w:
        await delete_one_by_one(w)
        w.volumes[0].fill_to(0.8)
        await asyncio.sleep(12)
        await w.create(described([ME]), 4)
        for entry_id in range(96):  # up to the limit for copies
            assert (await w.wire.ask(v2.AddRequest(v2.RECOVERY_ADD, KEY, entry_of(4, entry_id)))).rc == 0
            await w.server.flush()
            await asyncio.sleep(0.1)
        assert w.held() == {1, 2, 3, 4, 9}


async def write_slowly(w, seconds):
    """Add 32 KiB/s to ledger 5."""
    for _ in range(seconds // 2):
        await write(w, 1, 5)
        await asyncio.sleep(2)


@pytest.mark.slow
@pytest.mark.parametrize("noticed_after", ["report", "copies"])
async def test_a_move_leaves_what_writers_need_until_the_periods_end(tmp_path, monkeypatch, noticed_after):
    monkeypatch.setattr(policy, "GRACE_PERIOD_S", 180)
    async with bookie_on_small_disks(tmp_path) as w:
        await write(w, 48, 1)
        w.volumes[0].fill_to(0.6)
        await write_slowly(w, 62)
        await w.server.collector.collect()
        await delete(w, 1)
        if noticed_after == "report":
            w.server.capacity()  # as for the metrics, which no copy follows
            await asyncio.sleep(0.5)
            assert w.server.collector.status().grace_ledgers == 0
            w.server.capacity(())
            await asyncio.sleep(0.5)
            assert w.server.collector.status().grace_ledgers == 1
        else:  # as on a disk that is too large for the copies after a single report to matter
            monkeypatch.setattr(deleted_search, "_OFFERED_BYTES", 0)
        await w.create(described([ME]), 4)
        wire, entry_id = await Wire.to(w.server), 0
        writer = asyncio.create_task(write_slowly(w, 170))
        while w.server.capacity(()).copy_bytes >= ENTRY_BYTES:
            assert (await wire.ask(v2.AddRequest(v2.RECOVERY_ADD, KEY, entry_of(4, entry_id)))).rc == 0
            await asyncio.sleep(0.01)
            entry_id += 1
        await writer
        assert w.held() == {1, 4, 5}
        assert entry_id * ENTRY_BYTES > 10 * MIB


@pytest.mark.slow
@pytest.mark.parametrize("event", ["writers stop", "periods end", "pause", "repair waits"])
async def test_the_space_for_writers_is_withheld_only_while_that_protects_a_period(tmp_path, event):
    def withheld_bytes():
        capacity = w.server.capacity()
        return capacity.usable_bytes - capacity.copy_bytes - int(0.05 * capacity.total_bytes)

    async with bookie_on_small_disks(tmp_path) as w:
        await delete_one_by_one(w)
        w.volumes[0].fill_to(0.7)
        await write_slowly(w, 10)
        capacity = w.server.capacity()
        assert capacity.copy_bytes == 0
        assert capacity.for_repairs().copy_bytes == pytest.approx(withheld_bytes() + 9 * MIB, rel=0.05)
        if event == "writers stop":
            await asyncio.sleep(5)
        elif event == "repair waits":
            w.server.capacity([4 * MIB])
        else:
            await pause(w, event == "pause")
            await w.collect()
            await write_slowly(w, 4)
        assert withheld_bytes() == 0
        assert w.held() == ({5} if event == "periods end" else {1, 2, 3, 5, 9})
        if event == "repair waits":
            await write_slowly(w, 12)
            assert w.server.capacity().copy_bytes == 0


@pytest.mark.slow
async def test_steady_retention_leaves_space_for_moves(tmp_path, monkeypatch):
    """Some period has always just begun, but the next one ends within 20 s."""
    monkeypatch.setattr(policy, "GRACE_PERIOD_S", 300)
    async with bookie_on_small_disks(tmp_path) as w:
        for ledger_id in range(10, 28):
            await write(w, 1, ledger_id)
            await delete(w, ledger_id)
            await w.server.collector.collect()
            await write_slowly(w, 20)
        capacity = w.server.capacity()
        withheld_bytes = capacity.usable_bytes - capacity.copy_bytes
        assert w.server.collector.status().grace_ledgers > 10
        assert withheld_bytes < (20 + 3 * shortage.HORIZON_S) * (36 << 10)

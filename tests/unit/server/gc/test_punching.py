"""When a bookie punches holes, and what it waits for."""

import asyncio
from itertools import product
from unittest.mock import patch

import pytest

from bkctl.server.gc.status import GcPhase
from bkctl.server.gc.thread import GcThread
from bkctl.storage.device.scheduler import IoClass
from bkctl.storage.device.turns import take_turn
from bkctl.storage.gc.compaction import Compactor
from bkctl.storage.gc.steps import Copied
from tests.sim.mutant import edited
from tests.support.embedded_bookie import read
from tests.unit.server.gc.filling_world import ENTRY_BYTES, bookie_on_small_disks, delete, entry_of, write

pytestmark = [pytest.mark.simulated, pytest.mark.slow]

ROUNDS = 20
FREED_BYTES = 0.6 * ROUNDS * ENTRY_BYTES  # the last log is not sealed


async def with_deleted_ledger(w):
    await write(w, ROUNDS, 1, 2, 3)
    await delete(w, 2)
    return w.server.collector, w.server.collector.status().counters


async def test_under_pressure_holes_free_a_ledger_whatever_the_settings_of_compactions(tmp_path):
    async with bookie_on_small_disks(tmp_path, holes=True, majorCompactionInterval="86400") as w:
        collector, counters = await with_deleted_ledger(w)
        await collector.run_now()
        assert counters.reclaimed_bytes == 0  # while there is space
        collector.pause()
        w.volumes[0].fill_to(0.88)
        await asyncio.sleep(12)
        assert counters.reclaimed_bytes == 0
        used_bytes = w.volumes[0].used_bytes
        collector.resume()
        await asyncio.sleep(12)
        assert counters.copied_bytes == 0
        assert min(counters.reclaimed_bytes, used_bytes - w.volumes[0].used_bytes) > FREED_BYTES
        (disk,) = [each for each in collector.status().disks if each.live_bytes]
        assert disk.live_bytes == pytest.approx(2 * ROUNDS * ENTRY_BYTES, rel=0.02)
        for entry_id in range(ROUNDS):
            assert (await w.wire.ask(read(3, entry_id))).entry == entry_of(3, entry_id)


async def test_a_ledger_gets_no_hole_in_its_grace_period_and_a_restart_clears_it_again(tmp_path):
    async with bookie_on_small_disks(tmp_path, holes=True) as w:
        collector, counters = await with_deleted_ledger(w)
        await collector.run_now(major=True, keeps_deleted=True)
        assert counters.reclaimed_bytes == 0
        await collector.run_now()
        await w.stop()
        await w.start(**w.settings)
        await w.server.collector.run_now(major=True)
        counters = w.server.collector.status().counters
        assert counters.reclaimed_bytes - counters.compaction_reclaimed_bytes > FREED_BYTES


async def test_a_slow_scan_delays_no_holes_in_the_logs_whose_pieces_are_known(tmp_path):
    async with bookie_on_small_disks(tmp_path, holes=True, gcWaitTime="5000") as w:
        await write(w, ROUNDS, 1, 2)
        await w.stop()  # which forgets the pieces
        await w.start(**w.settings)
        await write(w, ROUNDS, 3, 4)
        collector, is_stuck, examine = w.server.collector, True, Compactor.examine
        counters = collector.status().counters

        def stuck(compactor, *arguments):
            while is_stuck:
                yield Copied()
            return (yield from examine(compactor, *arguments))

        async def slowly(thread, steps, advance=GcThread.advance):
            await asyncio.sleep(0.1)
            return await advance(thread, steps)

        with patch.object(Compactor, "examine", stuck), patch.object(GcThread, "advance", slowly):
            await delete(w, 2)
            w.volumes[0].fill_to(0.9)
            await asyncio.sleep(30)
            assert (collector.phase, counters.reclaimed_bytes) == (GcPhase.PUNCHING, 0)
            await delete(w, 4)
            await asyncio.sleep(30)
            assert counters.reclaimed_bytes > FREED_BYTES
            is_stuck = False
            await asyncio.sleep(30)
        assert counters.reclaimed_bytes > 2 * FREED_BYTES
        for ledger_id, entry_id in product((1, 3), range(ROUNDS)):
            assert (await w.wire.ask(read(ledger_id, entry_id))).entry == entry_of(ledger_id, entry_id)


async def punch_beside_a_read(tmp_path, read_state):
    async with bookie_on_small_disks(tmp_path, holes=True) as w:
        collector, counters = await with_deleted_ledger(w)
        directory, ended = w.server.storage.directories[0], asyncio.Event()

        async def hold_turn():
            async with take_turn(directory.io, IoClass.READ):
                await ended.wait()

        reads = [asyncio.create_task(hold_turn()) for _ in range(0 if read_state == "running" else 5)]
        with patch.object(directory.read_pool, "unfinished", frozenset(() if reads else ["a read"])):
            request = asyncio.create_task(collector.run_now(major=True))
            await asyncio.sleep(10 if reads else 1)
            meanwhile = collector.phase, counters.reclaimed_bytes
        ended.set()
        await asyncio.gather(request, *reads)
    assert meanwhile == (GcPhase.PUNCHING, 0), "a hole beside a read"
    assert counters.reclaimed_bytes > FREED_BYTES


@pytest.mark.parametrize("read_state", ["running", "awaiting its turn"])
async def test_a_hole_waits_for_the_reads_that_may_know_its_locations(tmp_path, read_state):
    await punch_beside_a_read(tmp_path, read_state)


@pytest.mark.mutants
@pytest.mark.parametrize(
    ("read_state", "wait"),
    [
        ("running", "reads & storage.read_pool.unfinished"),
        ("awaiting its turn", "storage.io.usage().classes[kind].waiting"),
    ],
)
async def test_a_hole_that_overtakes_a_read_is_found(tmp_path, read_state, wait):
    with (
        edited(GcThread, "_await_reads", (wait, "False")),
        pytest.raises(AssertionError, match="beside a read"),
    ):
        await punch_beside_a_read(tmp_path, read_state)

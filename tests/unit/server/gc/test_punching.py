"""When a bookie punches holes, and what it waits for."""

import asyncio
from unittest.mock import patch

import pytest

from bkctl.server.gc.status import GcPhase
from bkctl.storage.device.scheduler import IoClass
from bkctl.storage.device.turns import take_turn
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


@pytest.mark.parametrize("read_state", ["running", "awaiting its turn"])
async def test_a_hole_waits_for_the_reads_that_may_know_its_locations(tmp_path, read_state):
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
            assert (collector.phase, counters.reclaimed_bytes) == (GcPhase.PUNCHING, 0)
        ended.set()
        await asyncio.gather(request, *reads)
        assert counters.reclaimed_bytes > FREED_BYTES

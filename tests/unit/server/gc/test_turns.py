"""The garbage collector takes turns on its device."""

import asyncio
import time
from unittest.mock import patch

import pytest

from bkctl.server.gc.status import GcPhase
from bkctl.storage.device.scheduler import IoClass, Scheduler
from bkctl.storage.gc.steps import Copied
from tests.unit.server.gc.filling_world import bookie_on_small_disks, delete, write

pytestmark = pytest.mark.simulated


@pytest.mark.parametrize("event", ["pause", "stop"])
async def test_a_compaction_waits_for_its_turn_until_it_is_ended(tmp_path, event):
    async with bookie_on_small_disks(tmp_path) as w:
        await write(w, 10, 1, 2)
        await delete(w, 2)
        collector, io = w.server.collector, w.server.storage.directories[0].io
        with patch.object(io, "submit") as submit:  # no turn is granted
            request = asyncio.create_task(collector.run_now(major=True))
            await asyncio.sleep(5)
            assert (collector.phase, submit.call_args.args[0]) == (GcPhase.COMPACTING, IoClass.COMPACTION)
            began_s = time.monotonic()
            if event == "pause":
                collector.pause()
            else:
                collector._directories.workers[0].stop()  # as a shutdown or an offline directory does
            await asyncio.wait_for(request, 1)
            assert time.monotonic() - began_s < 0.1
            assert collector.status().counters.copied_entries == 0


@pytest.mark.slow
async def test_a_compaction_that_waits_for_its_turn_delays_no_sweep(tmp_path):
    async with bookie_on_small_disks(tmp_path) as w:
        await write(w, 10, 1, 2)
        await write(w, 40, 3)
        await delete(w, 2)
        collector, io = w.server.collector, w.server.storage.directories[0].io
        with patch.object(io, "submit"):  # no turn is granted
            request = asyncio.create_task(collector.run_now(major=True))
            await asyncio.sleep(1)
            counters = collector.status().counters
            assert (collector.phase, counters.deleted_logs) == (GcPhase.COMPACTING, 0)
            await delete(w, 3)
            await collector._shared.ledgers.delete_missing(ends_grace=True)
            await collector.collect()
            await asyncio.sleep(1)
            assert (collector.phase, counters.deleted_logs > 0) == (GcPhase.COMPACTING, True)
            collector.pause()
            await request


@pytest.mark.slow
async def test_a_compaction_holds_no_turn_during_a_sweep(tmp_path):
    async with bookie_on_small_disks(tmp_path) as w:
        thread = w.server.collector._directories.workers[0].thread
        compactions = w.server.storage.devices.scheduler_of(w.volumes[0].root).classes[IoClass.COMPACTION]
        steps, turns = (Copied() for _ in range(5)), []

        async def sweep():
            async with thread.lock:
                await asyncio.sleep(1)
                turns.append(compactions.running)

        await thread.advance(steps)
        sweeping = asyncio.create_task(sweep())
        while await thread.advance(steps):
            pass
        await sweeping
        assert turns == [0]


@pytest.mark.slow
async def test_the_pressure_raises_the_share_of_compactions(tmp_path):
    async with bookie_on_small_disks(tmp_path) as w:
        scheduler = w.server.storage.devices.scheduler_of(w.volumes[0].root)
        for usage, share in ((0.93, 1), (0.1, Scheduler()._reserved_share(IoClass.COMPACTION))):
            w.volumes[0].fill_to(usage)
            await asyncio.sleep(30)
            assert scheduler._reserved_share(IoClass.COMPACTION) == share

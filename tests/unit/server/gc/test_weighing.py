"""A whole bookie sees superseded records, copies nothing for negligible garbage, and merges small logs."""

import asyncio
import math
from unittest.mock import patch

import pytest

from bkctl.formats import request_v2 as v2
from tests.support.embedded_bookie import KEY, read
from tests.support.packing import pack_entries
from tests.unit.server.gc.filling_world import ENTRY_BYTES, bookie_on_small_disks, delete, write
from tests.unit.server.gc_world import DIGESTER

pytestmark = [pytest.mark.simulated, pytest.mark.system]


def logs(w):
    return [*w.volumes[0].root.glob("current/*.log")]


def disk_use(w):
    return w.server.collector.status().disks[1]


async def leave_small_garbage(w, number):
    """Add a small entry to the lasting ledger 1, and one to a ledger that is then deleted."""
    await write(w, 0, 1, 2 + number)
    for ledger_id, entry_id in ((1, number), (2 + number, 0)):
        (entry,), _ = pack_entries(DIGESTER, ledger_id, entry_id, entry_id - 1, 0, [bytes(1000)])
        assert (await w.wire.ask(v2.AddRequest(0, KEY, entry))).rc == 0
    await w.server.flush()
    await delete(w, 2 + number)


async def test_negligible_garbage_under_pressure_ends_no_log_and_causes_no_copy(tmp_path):
    async with bookie_on_small_disks(tmp_path, gcWaitTime="1000") as w:
        w.volumes[0].fill_to(0.88)
        for number in range(5):
            await leave_small_garbage(w, number)
            await asyncio.sleep(3)
        counters = w.server.collector.status().counters
        assert (counters.deleted_ledgers, counters.copied_bytes, len(logs(w))) == (5, 0, 1)
        assert (disk_use(w).pressure > 0.5, disk_use(w).obstacle) == (True, None)


async def test_the_small_logs_of_forced_collections_are_merged(tmp_path):
    async with bookie_on_small_disks(tmp_path) as w:
        for number in range(7):
            await leave_small_garbage(w, number)
            await w.server.collector.run_now(force=True)
        assert len(logs(w)) == 1
        assert [(await w.wire.ask(read(1, entry_id))).rc for entry_id in range(7)] == [0] * 7


@pytest.mark.parametrize("restarts", [False, True])
async def test_a_ledger_that_was_stored_twice_returns_to_its_size(tmp_path, restarts):
    async with bookie_on_small_disks(tmp_path) as w:
        for _ in range(2):
            await write(w, 20, 1)
            w.counts[1] = 0
        if restarts:
            await w.stop()
            await w.start(**w.settings)
        await w.server.collector.run_now()
        assert round(disk_use(w).garbage_bytes / ENTRY_BYTES) == 20
        await w.server.collector.run_now(force=True)
        assert sum(path.stat().st_size for path in logs(w)) // ENTRY_BYTES == 20


async def test_new_entries_are_live_before_the_next_measurement(tmp_path):
    async with bookie_on_small_disks(tmp_path) as w:
        await w.server.collector.run_now()
        await write(w, 5, 1)
        assert disk_use(w).live_bytes // ENTRY_BYTES == 5


async def test_adds_stay_limited_while_the_first_deletion_is_being_flushed(tmp_path):
    async with bookie_on_small_disks(tmp_path) as w:
        collector, checkpoint, limits = w.server.collector, w.server.checkpointer.checkpoint, []

        async def observed_checkpoint(*arguments):
            if collector.status().counters.deleted_ledgers:
                limits.append(collector.add_bytes_max())
            await checkpoint(*arguments)

        await write(w, 20, 1)
        await delete(w, 1)
        await collector.collect()
        with patch.object(w.server.checkpointer, "checkpoint", observed_checkpoint):
            w.volumes[0].fill_to(0.93)
            await asyncio.sleep(1)
        assert limits[0][w.server.storage.directories[0]] < math.inf

"""The indexes shrink without an operator or further adds, on real RocksDB and a small index volume."""

import asyncio
import shutil
from pathlib import Path

import numpy as np
import pytest

from bkctl.metadata.drivers.memory import MemoryStore
from bkctl.server.gc import index_compaction
from bkctl.storage.index import LocationsIndex
from bkctl.storage.index.database import new_block_cache
from bkctl.storage.index.keys import entry_keys
from tests.integration.small_disk import mounted
from tests.support.embedded_bookie import KEY, running_bookie
from tests.support.polling import eventually_async

pytestmark = pytest.mark.own_index_processes

MIB = 1 << 20
LEDGERS, ENTRY_IDS = range(10), np.arange(100_000)
SETTINGS = {
    "diskUsageThreshold": "0.85",
    "diskUsageWarnThreshold": "0.85",
    "diskCheckInterval": "50",
    "minUsableSizeForIndexFileCreation": "0",
}


@pytest.fixture
def volume(tmp_path, monkeypatch):
    monkeypatch.setattr(index_compaction, "_CHECK_INTERVAL_S", 0.05)
    monkeypatch.setattr(index_compaction, "_IDLE_FACTOR", 1)
    with mounted(tmp_path / "index", 160):
        yield tmp_path / "index"


def bookie(volume, **settings):
    return running_bookie(volume.parent, indexDirectories=str(volume), **SETTINGS, **settings)


def index_bytes(volume):
    """Return the blocks of all files of the indexes, including their write-ahead logs."""
    return shutil.disk_usage(volume).used - sum(path.stat().st_size for path in volume.glob("foreign"))


def is_writable(server):
    return all(report.accepts_adds for report in server.mode.policy.reports)


def fill_volume(volume, server):
    """Leave 20 MiB free, and return whether the bookie is full. RocksDB may still be freeing files."""
    with (volume / "foreign").open("ab") as foreign:
        foreign.write(bytes(max(0, shutil.disk_usage(volume).free - 20 * MIB)))
    return not is_writable(server)


def locations_in(log_id):
    return log_id << 32 | np.random.default_rng(log_id).integers(2000, 1 << 30, len(ENTRY_IDS))


async def fill(server):
    """Index a million entries without writing them, which would take too long."""
    (directory,) = server.storage.directories
    for ledger_id in LEDGERS:
        directory.create_ledger(ledger_id, KEY)
        directory._locations.put(entry_keys(0 * ENTRY_IDS + ledger_id, ENTRY_IDS), locations_in(100))
    directory.sync_locations()
    await server.flush()
    return directory


async def delete_all_but_one(server, directory):
    for ledger_id in LEDGERS[1:]:
        directory.delete_ledger(ledger_id)
    await server.flush()


async def assert_shrinks(volume, directory, size_bytes, log_id=100):
    await eventually_async(lambda: index_bytes(volume) < size_bytes, "the index has shrunk")
    assert (directory.loader.locate(0 * ENTRY_IDS, ENTRY_IDS) == locations_in(log_id)).all()


@pytest.mark.parametrize("is_full", [False, True], ids=["idle", "full"])
async def test_an_index_shrinks_after_deletions(volume, is_full):
    async with bookie(volume) as server:
        directory = await fill(server)
        before = index_bytes(volume)
        if is_full:  # less than a copy of the tables and a new write-ahead log remain
            await eventually_async(lambda: fill_volume(volume, server), "the index directory is full")
        await delete_all_but_one(server, directory)
        await assert_shrinks(volume, directory, before / 4)
        await eventually_async(lambda: is_writable(server), "the index directory accepts adds")


async def test_an_index_shrinks_after_a_restart_unless_the_operator_has_disabled_that(volume):
    store = MemoryStore()
    async with bookie(volume, metadata=store, entryLocationCompactionInterval="-1") as server:
        await delete_all_but_one(server, await fill(server))
        await asyncio.sleep(0.25)  # the timers of several checks fire before this one
        assert (server.index_compaction.count, server.index_compaction.in_progress) == (0, set())
        before = index_bytes(volume)
    async with bookie(volume, metadata=store) as server:
        await assert_shrinks(volume, server.storage.directories[0], before / 4)
    async with bookie(volume, metadata=store) as server:
        assert not server.storage.directories[0]._locations.has_garbage


async def test_an_index_forgets_the_old_locations_of_moved_entries(volume):
    async with bookie(volume) as server:
        directory = await fill(server)
        # Without tables in level 0, the moves create too few for RocksDB to start a compaction of its own.
        list(directory.compact_indexes())
        before = index_bytes(volume)
        with directory.flusher.watch_locations() as changes:
            for ledger_id in LEDGERS:
                directory.move_entries(
                    0 * ENTRY_IDS + ledger_id, ENTRY_IDS, locations_in(101), [100], changes
                )
        directory._locations._database.flush()
        assert index_bytes(volume) > 1.3 * before  # the event loop has not run since the first move
        await assert_shrinks(volume, directory, before, 101)


def test_a_compaction_that_does_not_fit_fails_and_leaves_the_index_writable(volume):
    index = LocationsIndex.open(Path(volume, "locations"), new_block_cache(MIB))
    try:
        for log_id in (100, 101):
            index.put(entry_keys(0 * ENTRY_IDS, ENTRY_IDS), locations_in(log_id))
            index._database.flush()
        (volume / "foreign").write_bytes(bytes(shutil.disk_usage(volume).free - MIB // 2))
        with pytest.raises(OSError, match="the compaction failed"):
            index.compact(None, None)
        assert (index.locate(0 * ENTRY_IDS, ENTRY_IDS) == locations_in(101)).all()
        index.delete_ledgers([0])
        index.sync()
    finally:
        index.close()

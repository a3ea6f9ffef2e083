"""A compaction works in bounded steps that end with a sync, and joins the pieces of its ledgers."""

import random
import time
import tracemalloc
from contextlib import closing
from itertools import count
from unittest.mock import patch

import numpy as np
import pytest

from bkctl.formats import entry_log as fmt
from bkctl.formats.index import entry_key
from bkctl.storage.fs import OsFs
from bkctl.storage.gc.records import BATCH_BYTES, Records
from bkctl.storage.gc.sort_buffer import SortBuffer
from bkctl.storage.gc.steps import Copied, Next
from tests.support.collection import run_to_end
from tests.support.ledger_directory import KIB, Disk, entry_of
from tests.support.sweeps import sweep

RECORD_BYTES = fmt.SIZE_BYTES + len(entry_of(0, 0))


class CountingFs(OsFs):
    """Counts the entries' bytes, and skips the real syncs."""

    unsynced_bytes = read_bytes = 0

    def read(self, fd, size_bytes, offset):
        self.read_bytes += size_bytes
        return super().read(fd, size_bytes, offset)

    def write_all(self, fd, buffers, offset):
        self.unsynced_bytes += sum(map(len, buffers))
        super().write_all(fd, buffers, offset)

    def fsync(self, fd):
        self.unsynced_bytes = 0

    fdatasync = fsync


def scattered(path, ledgers, flushes):
    """Return a directory whose log 0 has a piece of each ledger for each flush, and a ledger's length."""
    disk, piece = Disk(path, CountingFs(), log_bytes=1 << 30), 120 // ledgers
    for first in range(0, flushes * piece, piece):
        for ledger_id in range(ledgers):
            disk.add(ledger_id, *range(first, first + piece))
        disk.flush()
    disk.delete(0)
    disk.directory.closed_log_ids(ending=disk.logs())
    return disk, flushes * piece


@sweep("seed", range(8), every=8)
def test_steps_are_bounded_and_synced_and_ledgers_are_joined(tmp_path, seed):
    chance = random.Random(seed)
    ledgers, sort_bytes = chance.randint(3, 20), chance.choice((3, 8)) << 20
    disk, entries = scattered(tmp_path, ledgers, flushes=48)
    limits, model, copied, step = disk.collector.limits, disk.directory.io.model, 0, None
    limits.step_bytes_max, limits.sort_bytes_max = chance.randint(256, 2048) * KIB, sort_bytes
    model.operation_s, model.bytes_per_s, model.is_fast = 0.008, 150e6, False
    submit = disk.directory.thread.submit

    def announced_submit(call):
        assert step is Next.STORAGE_CALL
        return submit(call)

    with closing(disk), patch.object(model, "note_sync"):
        disk.refresh()
        with patch.object(disk.directory.thread, "submit", announced_submit):
            for step in disk.collector.compact([0]):
                assert disk.fs.unsynced_bytes == 0
                assert disk.fs.read_bytes <= limits.step_bytes_max + 2 * BATCH_BYTES
                disk.fs.read_bytes = 0
                if isinstance(step, Copied):
                    assert step.size_bytes <= 1.5 * limits.step_bytes_max
                    copied += step.entries
        assert (copied, disk.logs()) == ((ledgers - 1) * entries, [1])
        for ledger_id in range(1, ledgers):
            wanted = [(ledger_id, entry_id) for entry_id in range(entries)]
            assert disk.directory.loader.load_entries(wanted) == [entry_of(*ids) for ids in wanted]
            locations = disk.directory.loader.locations([entry_key(*ids) for ids in wanted])
            seeks = np.count_nonzero(np.diff(locations) != RECORD_BYTES)
            assert seeks <= copied * RECORD_BYTES // (sort_bytes - BATCH_BYTES)


@pytest.mark.system
def test_a_log_without_a_map_is_scanned_in_steps(tmp_path):
    disk, _ = scattered(tmp_path, 2, flushes=32)
    with closing(disk):
        disk.overwrite(0, 8, bytes(20))
        disk.collector.limits.step_bytes_max = BATCH_BYTES
        read_bytes = [0, *(disk.fs.read_bytes for _ in disk.collector.refresh([0])), disk.fs.read_bytes]
        assert np.diff(read_bytes).max() < 2 * BATCH_BYTES < read_bytes[-1]


@pytest.mark.system
def test_after_a_long_wait_for_the_storage_thread_more_entries_are_moved_at_once(tmp_path):
    def storage_calls(waited_s, *, is_idle=False):
        disk, _ = scattered(tmp_path / f"{waited_s}-{is_idle}", 20, flushes=60)
        disk.directory.io.may_hurry = lambda: is_idle
        submit, now_s, calls = disk.directory.thread.submit, 0, 0

        def submit_behind_a_flush(call):
            nonlocal now_s, calls
            now_s, calls = now_s + waited_s, calls + 1
            return submit(call)

        with closing(disk), patch.object(disk.directory.thread, "submit", submit_behind_a_flush):
            disk.refresh()
            with patch.object(time, "monotonic", lambda: now_s):
                assert run_to_end(disk.collector.compact([0])).deleted_ids == [0]
        return calls

    assert storage_calls(0) > storage_calls(2) == 3  # the new id, one move and the sync
    assert storage_calls(0, is_idle=True) == 3


def test_the_memory_for_sorting_tiny_entries_counts_towards_the_limit():
    batch = Records.of_entries([fmt.ScannedEntry(n % 7, n, 0, entry_key(n % 7, n)) for n in range(1000)])
    buffer = SortBuffer(8 << 20)
    tracemalloc.start()
    try:
        batches = next(n for n in count() if not buffer.put(batch))
        assert sum(map(len, buffer.drain(BATCH_BYTES))) == batches * len(batch) > 0
        assert tracemalloc.get_traced_memory()[1] + batches * len(batch.data) <= buffer.bytes_max
    finally:
        tracemalloc.stop()

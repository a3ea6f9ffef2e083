"""A flush uses the time that the write cache allows, and no more."""

from pathlib import Path

import numpy as np
import pytest

from bkctl.formats.index import entry_key
from bkctl.storage.entry_log_writer import EntryLogWriter
from bkctl.storage.flush_throttle import STEP_BYTES_MAX, FlushThrottle
from bkctl.storage.fs import OsFs
from bkctl.storage.index.keys import KEY
from bkctl.storage.write_cache import WriteCache

KIB, MIB = 1 << 10, 1 << 20


class Flush:
    """Flushes `size` bytes in virtual time, while adds fill the other cache at a fixed rate."""

    def __init__(self, adds_mib_per_s: float, disk_mib_per_s: float = 500, size: int = 6 * MIB) -> None:
        self.active, self._adds_per_s = WriteCache(2 * size), adds_mib_per_s * MIB
        self.now_s = self.paused_s = 0.0
        self.steps: list[int] = []
        throttle = FlushThrottle(self.active, lambda: self.now_s, self._pause)
        self._pass(0.001)  # sorting the entries
        while (done := sum(self.steps)) < size:
            self.steps.append(throttle.next_step_bytes(done / size))
            self._pass(self.steps[-1] / MIB / disk_mib_per_s)

    def _pause(self, seconds: float) -> None:
        self.paused_s += seconds
        self._pass(seconds)

    def _pass(self, seconds: float) -> None:
        self.now_s += seconds
        self.active.used = int(self.now_s * self._adds_per_s)


def test_a_light_load_gets_small_steps_and_leaves_the_disk_idle_most_of_the_time() -> None:
    flush = Flush(5)
    assert set(flush.steps) == {256 * KIB}
    assert flush.paused_s > 0.75 * flush.now_s


@pytest.mark.parametrize("adds_mib_per_s", [1, 15, 40, 100, 200])
def test_pauses_end_before_the_next_flush_is_due(adds_mib_per_s: int) -> None:
    assert not Flush(adds_mib_per_s).active.half_full


def test_the_pauses_of_a_large_flush_are_bounded_because_they_count_toward_its_timeout() -> None:
    assert Flush(1, disk_mib_per_s=50, size=256 * MIB).paused_s == pytest.approx(0.5)


def test_steps_grow_with_the_load() -> None:
    assert [round(Flush(rate).steps[1] / KIB) for rate in (10, 20, 60)] == [256, 512, 1024]


def test_without_adds_a_flush_runs_at_full_speed() -> None:
    flush = Flush(0)
    assert (set(flush.steps), flush.paused_s) == ({STEP_BYTES_MAX}, 0)


def test_a_flush_that_falls_behind_runs_at_full_speed() -> None:
    flush = Flush(8, disk_mib_per_s=5)
    assert (flush.steps[-3:], flush.paused_s) == ([STEP_BYTES_MAX] * 3, 0)


@pytest.mark.parametrize("record_bytes", [KIB, 16 * KIB, 300 * KIB])
def test_the_log_is_synced_after_each_step_whatever_the_entry_size(tmp_path: Path, record_bytes: int) -> None:
    class SyncedSizes(OsFs):
        def fdatasync(self, fd: int) -> None:
            synced.append(self.size(fd))

    def next_step_bytes(done: float) -> int:
        progress.append(done)
        return 256 * KIB

    synced, progress, count = list[int](), list[float](), 3 * MIB // record_bytes
    keys = [entry_key(1, entry_id) for entry_id in range(count)]
    arena = b"".join((record_bytes - 4).to_bytes(4) + key.ljust(record_bytes - 4) for key in keys)
    writer = EntryLogWriter(tmp_path, SyncedSizes(), log_bytes_max=1 << 30)
    positions, sizes = np.arange(count) * record_bytes, np.full(count, record_bytes)
    writer.append(memoryview(arena), np.array(keys, KEY), positions, sizes, next_step_bytes)
    writer.close()
    assert (tmp_path / "0.log").read_bytes()[1024:] == arena
    assert set(np.diff(synced)) == {max(256 * KIB, record_bytes)}
    assert progress == pytest.approx(np.arange(len(synced)) / len(synced))

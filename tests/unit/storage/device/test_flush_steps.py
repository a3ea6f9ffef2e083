"""The entry log writer sends a flush to its disk in steps that suit it."""

import time
from statistics import mode

import numpy as np
import pytest

from bkctl.formats.index import entry_key
from bkctl.storage.device.directory_io import DirectoryIo
from bkctl.storage.device.scheduler import Scheduler
from bkctl.storage.entry_log_writer import EntryLogWriter
from bkctl.storage.fs import OsFs
from bkctl.storage.index.keys import KEY
from tests.support.disks import CLOUD, HDD, Speed

KIB, MIB = 1 << 10, 1 << 20
SSD = Speed(iops=10_000, mb_per_s=1000)


class TimedFs(OsFs):
    """Without `writes_back`, only a sync waits for the disk, as on ZFS or with a large volatile cache."""

    def __init__(self, loop, speed, writes_back):
        self.loop, self.speed, self.writes_back = loop, speed, writes_back
        self.steps, self.syncs_s, self._sent_bytes, self.sliced_bytes = [], [], 0, 0

    def write_sliced(self, fd, buffers, offset):
        self.sliced_bytes += sum(map(len, buffers))
        super().write_sliced(fd, buffers, offset)

    def write_back(self, fd):
        self.steps.append(self.size(fd) - sum(self.steps))
        if self.writes_back:
            self._send(fd)

    def fsync(self, fd):
        self.syncs_s.append(self._send(fd))

    fdatasync = fsync

    def fsync_dir(self, path): ...

    def _send(self, fd):
        size_bytes, self._sent_bytes = self.size(fd) - self._sent_bytes, self.size(fd)
        self.loop.block(took_s := 1 / self.speed.iops + size_bytes / self.speed.mb_per_s / 1e6)
        return took_s


@pytest.fixture
def flush(runner, tmp_path, monkeypatch):
    def run(
        speed, adds_mib_per_s, *, size=6 * MIB, record_bytes=16 * KIB, shares_journal=True, writes_back=True
    ):
        def added_bytes():
            return int((time.monotonic() - began_s) * adds_mib_per_s * MIB)

        fs, began_s = TimedFs(runner.get_loop(), speed, writes_back), time.monotonic()
        scheduler = Scheduler(shares_journal=shares_journal, added_bytes=added_bytes)
        io = DirectoryIo(scheduler, lambda: 0)
        keys = [entry_key(1, entry_id) for entry_id in range(size // record_bytes)]
        records = [(record_bytes - 4).to_bytes(4) + key.ljust(record_bytes - 4) for key in keys]
        arena, sizes = memoryview(b"".join(reversed(records))), np.full(len(keys), record_bytes)
        writer = EntryLogWriter(tmp_path, fs, log_bytes_max=1 << 30)
        kept = []
        monkeypatch.setattr(writer.page_cache, "keep", lambda _, first, end: kept.append(end - first))
        with io.flush.running():
            fs.loop.block(0.001)  # sorting the entries
            writer.append(arena, np.array(keys, KEY), len(arena) - np.cumsum(sizes), sizes, io.flush)
            writer.force(io.flush)
        writer.close()
        assert sum(kept) == 1024 + len(arena)  # the page cache's window learns of each byte once
        fs.model = io.model
        assert (tmp_path / "0.log").read_bytes()[1024:] == b"".join(records)
        return fs

    return run


@pytest.mark.parametrize("record_bytes", [KIB, 16 * KIB, 300 * KIB])
def test_a_flush_beside_a_journal_writes_small_steps_of_whole_records(flush, record_bytes):
    assert MIB <= mode(flush(SSD, 5, record_bytes=record_bytes).steps) < MIB + record_bytes


@pytest.mark.parametrize(("speed", "step_mib"), [(HDD, 8), (SSD, 2)], ids=["hdd", "ssd"])
def test_a_disk_without_a_journal_gets_large_steps_in_its_first_flush(flush, speed, step_mib):
    disk = flush(speed, 20, size=16 * MIB, shares_journal=False)
    assert max(disk.steps) > step_mib * MIB


def test_a_slow_disk_gets_large_steps_even_if_its_syncs_look_cheap(flush):
    assert max(flush(Speed(10_000, 150), 20, size=16 * MIB, shares_journal=False).steps) >= 8 * MIB


@pytest.mark.slow
@pytest.mark.parametrize(("speed", "is_sliced"), [(HDD, True), (SSD, False)], ids=["hdd", "ssd"])
def test_only_a_slow_disk_gets_its_steps_in_slices(flush, speed, is_sliced):
    disk = flush(speed, 20, size=32 * MIB, shares_journal=False)
    assert (disk.sliced_bytes > 16 * MIB) == is_sliced


@pytest.mark.slow
def test_most_steps_end_without_a_sync(flush):
    disk = flush(CLOUD, 40, size=32 * MIB)
    assert len(disk.syncs_s) <= 12 < len(disk.steps) / 4


@pytest.mark.slow
@pytest.mark.parametrize("shares_journal", [False, True])
def test_the_speed_is_learned_even_if_a_write_back_does_nothing(flush, shares_journal):
    slow = Speed(iops=150, mb_per_s=30)
    disk = flush(slow, 5, size=64 * MIB, shares_journal=shares_journal, writes_back=False)
    assert not disk.model.is_fast
    assert disk.model.bytes_per_s == pytest.approx(30e6, rel=0.3)
    assert disk.model.operation_s == pytest.approx(1 / 150, rel=0.1)
    assert max(disk.syncs_s) < 1


@pytest.mark.parametrize("shares_journal", [False, True])
def test_the_writes_of_a_journal_count_towards_the_speed_of_its_own_disk(flush, shares_journal):
    disk = flush(Speed(10_000, 140), 180, shares_journal=shares_journal)
    assert disk.model.is_fast == shares_journal


@pytest.mark.parametrize(("mb_per_s", "is_fast"), [(125, False), (400, True)])
def test_directories_that_always_flush_together_learn_the_speed_of_their_device(runner, mb_per_s, is_fast):
    scheduler, round_s = Scheduler(), 2 * MIB / mb_per_s / 1e6
    first, second = (DirectoryIo(scheduler, lambda: 0) for _ in range(2))
    with first.flush.running(), second.flush.running():
        for _ in range(20):
            began_s = time.monotonic()
            runner.get_loop().block(round_s)
            if first.flush.note_step(MIB, began_s):
                first.flush.note_sync(time.monotonic())
    assert scheduler.model.is_fast == is_fast
    assert scheduler.model.bytes_per_s == pytest.approx(mb_per_s * 1e6, rel=0.1)

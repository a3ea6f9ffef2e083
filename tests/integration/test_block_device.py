"""The modelled block device stores data, charges its file system's own I/O, and leaves nothing behind."""

import errno
import mmap
import os
import random
import signal
import subprocess
import sys
import time
from pathlib import Path

import psutil
import pytest

from bkctl.storage.fs import NativeFs, open_file
from tests.support.block_device import FILE_SYSTEMS, block_device, remove_loop_device
from tests.support.disks import HDD, UNLIMITED, Speed
from tests.support.polling import eventually

pytestmark = [pytest.mark.long, pytest.mark.skipif(os.geteuid() != 0, reason="only root may mount")]

MIB = 1 << 20
DEVICE_MIB = 320  # XFS needs 300


def write_synced(path, data):
    with path.open("ab", buffering=0) as file:
        file.write(data)
        os.fdatasync(file)


def servers_of(process):
    return [child for child in process.children() if child.name() == "block_device"]


@pytest.mark.parametrize("file_system", FILE_SYSTEMS)
def test_writes_and_cold_reads_take_the_time_of_their_bytes(tmp_path, file_system):
    data, path = random.randbytes(4 * MIB), tmp_path / "mount" / "file"
    with block_device(path.parent, Speed(mb_per_s=20), DEVICE_MIB, file_system) as device:
        before, began_s = device.counts, time.monotonic()
        write_synced(path, data)
        device.evict()
        assert path.read_bytes() == data
        took_s, counts = time.monotonic() - began_s, device.counts.since(before)
    assert min(counts.written_bytes, counts.read_bytes) >= len(data)
    assert min(took_s, counts.busy_ns / 1e9) >= 2 * len(data) / 20e6
    assert counts.flushes >= 1
    assert not path.parent.exists()


@pytest.mark.parametrize("file_system", FILE_SYSTEMS)
def test_the_slices_of_a_large_write_reach_the_device_without_a_sync(tmp_path, file_system):
    with block_device(tmp_path / "mount", Speed(mb_per_s=20), DEVICE_MIB, file_system) as device:
        device.sync()
        before, fs = device.counts, NativeFs()
        with open_file(fs, device.mount / "file", os.O_RDWR | os.O_CREAT) as fd:
            fs.write_sliced(fd, [bytes(4 * MIB)], 0)
        with open_file(fs, device.path, os.O_RDONLY | os.O_DIRECT) as fd:
            os.preadv(fd, [mmap.mmap(-1, 4096)], 0)  # it is queued behind them
        assert device.counts.since(before).written_bytes >= 2 * MIB


@pytest.mark.parametrize("file_system", FILE_SYSTEMS)
def test_a_sync_that_grows_a_file_pays_for_the_file_systems_journal(tmp_path, file_system):
    with block_device(tmp_path / "mount", UNLIMITED, DEVICE_MIB, file_system) as device:
        before = device.counts
        for _ in range(10):
            write_synced(device.mount / "file", bytes(4096))
        counts = device.counts.since(before)
    assert counts.operations >= 20
    assert counts.written_bytes > 10 * 4096


def test_a_hard_disk_seeks_only_between_distant_requests(tmp_path):
    with block_device(tmp_path / "mount", HDD, DEVICE_MIB) as device, mmap.mmap(-1, 16 * MIB) as buffer:
        device.sync()
        fd = os.open(device.path, os.O_RDONLY | os.O_DIRECT)
        try:
            before = device.counts
            os.preadv(fd, [buffer], 0)
            sequential = device.counts
            for number in range(16):
                os.preadv(fd, [memoryview(buffer)[:4096]], number * MIB)
        finally:
            os.close(fd)
        assert sequential.since(before).operations < 8 <= sequential.since(before).reads
        assert device.counts.since(sequential).operations >= 16


def test_a_hard_disk_rewrites_a_block_only_after_a_revolution(tmp_path):
    with block_device(tmp_path / "mount", HDD, DEVICE_MIB) as device:
        write_synced(device.mount / "file", bytes(4096))
        with (device.mount / "file").open("r+b") as file:
            before = device.counts
            for _ in range(16):
                os.pwrite(file.fileno(), bytes(4096), 0)
                os.fdatasync(file.fileno())
        assert device.counts.since(before).operations >= 16


@pytest.mark.parametrize("file_system", FILE_SYSTEMS)
@pytest.mark.parametrize("sector_bytes", [512, 4096])
def test_direct_writes_must_be_aligned_to_the_sectors(tmp_path, file_system, sector_bytes):
    mount = tmp_path / "mount"
    with block_device(mount, UNLIMITED, DEVICE_MIB, file_system, sector_bytes=sector_bytes):
        fd, buffer = os.open(mount / "file", os.O_CREAT | os.O_WRONLY | os.O_DIRECT), mmap.mmap(-1, 4096)
        try:
            assert os.pwrite(fd, memoryview(buffer)[:sector_bytes], 0) == sector_bytes
            with pytest.raises(OSError, match=os.strerror(errno.EINVAL)):
                os.pwrite(fd, memoryview(buffer)[: sector_bytes // 2], 0)
        finally:
            os.close(fd)


@pytest.mark.parametrize("file_system", FILE_SYSTEMS)
def test_a_trim_frees_the_memory_of_deleted_files_only(tmp_path, file_system):
    data = random.randbytes(MIB)
    with block_device(tmp_path / "mount", Speed(mb_per_s=1000), 2048, file_system) as device:
        write_synced(device.mount / "kept", data)
        write_synced(device.mount / "deleted", data * 32)
        used_bytes, before = device.memory_bytes, device.counts
        (device.mount / "deleted").unlink()

        def is_freed():
            device.sync()
            device.trim()
            return device.memory_bytes < used_bytes - 24 * MIB

        eventually(is_freed, "the blocks are freed")
        device.evict()
        assert (device.mount / "kept").read_bytes() == data
        assert device.counts.since(before).busy_ns < 32 * MIB  # at one byte in each nanosecond


def test_a_failed_mkfs_leaves_nothing_behind(tmp_path):
    with (
        pytest.raises(AssertionError, match=r"mkfs\.xfs -q /dev/loop\d+ failed"),
        block_device(tmp_path / "mount", UNLIMITED, 1, "xfs"),
    ):
        pass
    assert not servers_of(psutil.Process())
    assert not (tmp_path / "mount").exists()


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_a_signal_to_the_owners_process_group_releases_the_device(tmp_path, number):
    program = (
        "import signal, sys, pathlib\n"
        "from tests.support.block_device import Speed, block_device\n"
        "signal.signal(signal.SIGINT, signal.default_int_handler)\n"
        "with block_device(pathlib.Path(sys.argv[1]), Speed(), 64) as device:\n"
        "    (device.mount / 'dirty').write_bytes(bytes(1 << 20))\n"
        "    print(device.path, flush=True)\n"
        "    sys.stdin.read()\n"
    )
    with subprocess.Popen(
        [sys.executable, "-c", program, tmp_path / "mount"],
        cwd=Path(__file__).parents[2],
        env=os.environ | {"TMPDIR": str(tmp_path)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        process_group=0,
    ) as owner:
        device = Path(owner.stdout.readline().decode().strip())
        [server] = servers_of(psutil.Process(owner.pid))
        os.killpg(owner.pid, number)
    eventually(lambda: not (tmp_path / "mount").exists(), "the file system is unmounted")

    def has_exited():
        try:
            return server.status() == psutil.STATUS_ZOMBIE
        except psutil.NoSuchProcess:
            return True

    eventually(has_exited, "the server exits, which frees the blocks")
    if number == signal.SIGKILL:
        remove_loop_device(device)
    assert not device.exists()

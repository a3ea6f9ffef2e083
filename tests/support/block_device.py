"""A real ext4 or XFS on a block device with the speed of a cloud volume or a hard disk.

It needs root, FUSE, a C compiler and the file system's `mkfs`. The model is beneath the file system, so
unlike that of `disks`, it also charges the file system's journal, the kernel's write-back and direct I/O.

- The device holds 32 requests, and serves them in the order of their arrival. A request has up to 256 KiB, or
  1 MiB if the disk rotates.
- It has no volatile cache: a write ends when it has been transferred, so a flush is counted, but is free.
- Its blocks are in memory. They need what has been written since `trim`, and at most the device's size.
"""

import atexit
import ctypes
import fcntl
import functools
import itertools
import mmap
import shutil
import struct
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import psutil

from tests.support.disks import Speed, evict
from tests.support.polling import TIMEOUT_S, eventually

# No blocks are reserved for root, and no inode tables are initialized in the background.
_MKFS = {"ext4": ("mkfs.ext4", "-q", "-m", "0", "-b", "4096"), "xfs": ("mkfs.xfs", "-q")}
_MOUNT_OPTIONS = {"ext4": "noatime,noinit_itable", "xfs": "noatime"}
FILE_SYSTEMS = tuple(_MKFS)

_QUEUED_REQUESTS = 32
_FIRST_LOOP_NUMBER = 1000  # far from the devices that `losetup --find` returns
_STAT_SECTOR_BYTES = 512  # regardless of the device's sectors

# These are from linux/loop.h. The structure is loop_config with its fd, block_size and lo_flags.
_LOOP_CONFIGURE, _LOOP_CTL_ADD, _LOOP_CTL_REMOVE = 0x4C0A, 0x4C80, 0x4C81
_AUTOCLEAR, _DIRECT_IO = 4, 16
_LOOP_CONFIG = struct.Struct("=II52xI240x")


class DeviceCounts(NamedTuple):
    """The I/O of a device. The last three fields are the model's, and the others are the kernel's."""

    reads: int
    read_bytes: int
    writes: int  # including the empty ones that only request a flush
    written_bytes: int
    flushes: int
    operations: int  # as `Speed` defines them
    busy_ns: int
    late_ns: int  # the sum of the delays that the machine has added to the requests

    def since(self, earlier: "DeviceCounts") -> "DeviceCounts":
        return DeviceCounts(*(now - then for now, then in zip(self, earlier, strict=True)))


class _Control(ctypes.Structure):
    """This mirrors `control` of block_device.c."""

    _fields_ = tuple(
        (name, ctypes.c_int64)
        for name in (
            "operation_ns", "bytes_per_s", "latency_ns", "rotates", "is_trimming",
            "operations", "busy_ns", "late_ns",
        )
    )  # fmt: skip


class BlockDevice:
    """The device at `path`, whose file system is at `mount`. All methods work while processes use it."""

    def __init__(self, path: Path, mount: Path, control: _Control, server: psutil.Process) -> None:
        self.path, self.mount = path, mount
        self._control, self._server = control, server

    @property
    def counts(self) -> DeviceCounts:
        """The I/O since the device's creation, which includes that of `mkfs`."""
        stat = [int(each) for each in Path("/sys/block", self.path.name, "stat").read_text().split()]
        return DeviceCounts(
            reads=stat[0],
            read_bytes=stat[2] * _STAT_SECTOR_BYTES,
            writes=stat[4],
            written_bytes=stat[6] * _STAT_SECTOR_BYTES,
            flushes=stat[15],
            operations=self._control.operations,
            busy_ns=self._control.busy_ns,
            late_ns=self._control.late_ns,
        )

    @property
    def memory_bytes(self) -> int:
        return self._server.memory_info().rss

    def evict(self) -> None:
        """Drop the files from the page cache, so that the next reads are cold."""
        evict(self.mount)

    def sync(self) -> None:
        """Write all that the kernel still holds for this file system."""
        _run("sync", "--file-system", self.mount)

    def trim(self) -> None:
        """Free the memory of the blocks that the file system no longer uses, without charging for it."""
        self._control.is_trimming = True
        try:
            _run("fstrim", self.mount)
            # XFS does not wait for its discards, but this read is queued behind them.
            _run("dd", f"if={self.path}", "of=/dev/null", "iflag=direct", "bs=4096", "count=1")
        finally:
            self._control.is_trimming = False


@contextmanager
def block_device(
    mount: Path, speed: Speed, mib: int, file_system: str = "ext4", *, sector_bytes: int = 512
) -> Iterator[BlockDevice]:
    """Mount an empty file system on a new device, at a directory that does not exist yet.

    The processes that use it must exit before the block ends. If this process is killed instead, the file
    system is still unmounted and its memory is freed, and only an unused loop device remains.

    Args:
        sector_bytes: 512 or 4096, which is also the alignment that direct I/O needs.
    """
    with ExitStack() as exits:
        path = exits.enter_context(_new_loop_device())
        home = Path(exits.enter_context(tempfile.TemporaryDirectory(prefix="bkctl-device-")))
        with (home / "control").open("w+b") as file:
            file.truncate(ctypes.sizeof(_Control))
            control = _Control.from_buffer(mmap.mmap(file.fileno(), 0))
        # From here on, each layer lasts only as long as the next one uses it.
        with _mount_point(home / "fuse") as below:
            server = exits.enter_context(_server(below, mib, home / "control"))
            holder = exits.enter_context(path.open("r+b", buffering=0))
            with (below / "image").open("r+b", buffering=0) as image:
                config = _LOOP_CONFIG.pack(image.fileno(), sector_bytes, _AUTOCLEAR | _DIRECT_IO)
                fcntl.ioctl(holder, _LOOP_CONFIGURE, config)
        _configure_queue(path, speed)
        _run(*_MKFS[file_system], path)
        exits.enter_context(_mount_point(mount))
        _run("mount", "-t", file_system, "-o", _MOUNT_OPTIONS[file_system], path, mount)
        with suppress(FileNotFoundError):
            (mount / "lost+found").rmdir()
        control.operation_ns = round(1e9 / speed.iops) if speed.iops else 0
        control.bytes_per_s, control.latency_ns = round(speed.mb_per_s * 1e6), round(speed.latency_ms * 1e6)
        control.rotates = speed.rotates
        exits.callback(ctypes.memset, ctypes.byref(control), 0, ctypes.sizeof(control))  # to unmount quickly
        yield BlockDevice(path, mount, control, server)


def remove_loop_device(path: Path) -> None:
    """Wait until the kernel has released a device's file, and remove the device."""

    def remove() -> bool:
        with open("/dev/loop-control", "r+b", buffering=0) as control, suppress(OSError):
            fcntl.ioctl(control, _LOOP_CTL_REMOVE, int(path.name.removeprefix("loop")))
            return True
        return False

    eventually(remove, f"{path} is removed")


def _run(*command: str | Path) -> None:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{' '.join(map(str, command))} failed: {done.stderr.strip()}"


@functools.cache
def _build_server() -> Path:
    """Compile the server into a directory that lasts as long as this process."""
    directory = tempfile.mkdtemp(prefix="bkctl-device-")
    atexit.register(shutil.rmtree, directory, ignore_errors=True)
    program = Path(directory, "block_device")
    _run("cc", "-std=c23", "-O2", Path(__file__).with_suffix(".c"), "-o", program)
    return program


@contextmanager
def _server(mount: Path, mib: int, control: Path) -> Iterator[psutil.Process]:
    """Run block_device.c in a session of its own, because it must outlast a Ctrl-C to serve the unmount."""
    command = [_build_server(), mount, str(mib << 20), control]
    process = subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True)
    assert process.stdout is not None
    try:
        with process.stdout:
            assert process.stdout.readline() == b"ready\n", f"block_device has exited with {process.wait()}"
        yield psutil.Process(process.pid)
    finally:
        code = process.wait(TIMEOUT_S)
    assert code == 0, f"block_device has exited with {code}"


@contextmanager
def _mount_point(directory: Path) -> Iterator[Path]:
    """Create a directory, which another process unmounts and removes when the block or this process ends."""
    directory.mkdir(parents=True)
    script = 'read -r _; umount --lazy --no-canonicalize "$0" 2>/dev/null; rmdir "$0"'
    command = ["sh", "-c", script, directory.resolve()]
    with subprocess.Popen(command, stdin=subprocess.PIPE, start_new_session=True) as guard:
        yield directory
    assert guard.returncode == 0, f"{directory} cannot be unmounted"


@contextmanager
def _new_loop_device() -> Iterator[Path]:
    """Add a device instead of using a free one, because that would keep the settings of its queue."""
    with open("/dev/loop-control", "r+b", buffering=0) as control:
        for number in itertools.count(_FIRST_LOOP_NUMBER):
            with suppress(FileExistsError):
                fcntl.ioctl(control, _LOOP_CTL_ADD, number)
                break
    path = Path(f"/dev/loop{number}")
    try:
        yield path
    finally:
        remove_loop_device(path)


def _configure_queue(device: Path, speed: Speed) -> None:
    """Bound the queue, in which a journal's write would otherwise wait behind up to 160 MiB."""
    home = Path("/sys/block", device.name)
    assert (home / "loop/dio").read_text() == "1\n", f"{device} does not use direct I/O"
    settings = {
        "scheduler": "none",
        "nr_requests": _QUEUED_REQUESTS,
        "max_sectors_kb": 1024 if speed.rotates else 256,
        "rotational": int(speed.rotates),
        "read_ahead_kb": 128,  # the default for a hard disk depends on the kernel
    }
    for name, value in settings.items():
        (home / "queue" / name).write_text(str(value))
    if (throttle := home / "queue/wbt_lat_usec").exists():
        throttle.write_text("-1")  # the kernel's default for this kind of disk

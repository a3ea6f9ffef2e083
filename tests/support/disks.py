"""Directories that hang, and slow volumes, for any dynamically linked program.

They need Linux and a C compiler, but not root. Unlike a frozen file system, a hung directory also blocks
reads, `stat` and `close`.

A volume serves the requests of all processes in the order of their arrival:

- A sync transfers what was written to its file since the last one. Writes that are never synced, the file
  system's own journal, and I/O through `mmap` or C's `FILE` cost nothing.
- A read transfers what the kernel really fetched for it, including read-ahead, so a cached read is free.
  It waits for pages that another thread has requested. On a tmpfs, every read is cached.
- It has its own `st_dev`, and no file can be linked or renamed out of it.

No sync of these processes reaches the real disk, so that its other users do not disturb a result.
"""

import atexit
import ctypes
import functools
import mmap
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

_WORKING, _ARMED = 0, 1
_RECENT_S = 5  # older files are clean


class Speed(NamedTuple):
    """The limits of a volume, of which 0 means none.

    An operation transfers up to 256 KiB. If the disk `rotates`, an operation is a seek instead, whose time
    adds to that of the transfer. The latency delays a request without occupying the volume.
    """

    iops: float = 0
    mb_per_s: float = 0
    latency_ms: float = 0
    rotates: bool = False


UNLIMITED = Speed()
CLOUD = Speed(iops=3000, mb_per_s=125, latency_ms=1)
HDD = Speed(iops=150, mb_per_s=150, latency_ms=1.3, rotates=True)


class VolumeCounts(NamedTuple):
    """The I/O of a volume."""

    reads: int  # those that missed the page cache
    read_bytes: int
    cached_reads: int
    written_bytes: int
    syncs: int
    synced_bytes: int
    operations: int
    busy_ns: int
    stalls: int  # the calls that have had to wait for the end of a pause


def _integers(*names: str) -> list[tuple[str, type]]:
    return [(name, ctypes.c_int64) for name in names]


# These three structures mirror those of disks.c.
class _Volume(ctypes.Structure):
    _fields_ = (
        *_integers("operation_ns", "bytes_per_s", "latency_ns", "rotates", "paused"),
        *_integers(*VolumeCounts._fields),
        *_integers("idle_at_ns", "head_inode", "head_offset"),
        ("dirty_bytes", ctypes.c_int64 * 16381),
    )


class _Mount(ctypes.Structure):
    _fields_ = (("volume", ctypes.c_int64), ("directory", ctypes.c_char * 1024))


class _Shared(ctypes.Structure):
    _fields_ = (
        *_integers("parent", "state", "blocked_calls", "longest_pause_ns", "report_bytes", "mount_count"),
        ("directory", ctypes.c_char * 1024),
        ("trigger", ctypes.c_char * 1024),
        ("report", ctypes.c_char * (1 << 20)),
        ("mounts", _Mount * 64),
        ("volumes", _Volume * 32),
        ("arrivals", ctypes.c_int64 * 2 * 262139),
    )


@functools.cache
def _build_library() -> Path:
    """Compile the library into a directory that lasts as long as this process."""
    directory = tempfile.mkdtemp(prefix="bkctl-disks-")
    atexit.register(shutil.rmtree, directory, ignore_errors=True)
    library, source = Path(directory, "disks.so"), Path(__file__).with_suffix(".c")
    subprocess.run(["cc", "-fPIC", "-shared", source, "-o", library, "-ldl"], check=True)
    return library


def evict(directory: Path) -> None:
    """Drop the files below a directory from the page cache."""
    for path in filter(Path.is_file, directory.rglob("*")):
        with suppress(FileNotFoundError), path.open("rb") as file:
            os.fdatasync(file)  # the kernel keeps dirty pages
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def write_back(home: Path) -> None:
    """Clean the pages that the model's syncs leave dirty, which would stall a bookie at its memory limit."""
    for path in (*home.glob("*/current/*.txn"), *home.glob("*/current/*.log*")):
        with suppress(FileNotFoundError), path.open("rb") as file:
            if os.fstat(file.fileno()).st_mtime > time.time() - _RECENT_S:
                os.fdatasync(file)


class Volume:
    """Directories that share one queue. All methods work while processes use them."""

    def __init__(self, shared: _Volume, directories: Sequence[Path]) -> None:
        self._shared, self._directories = shared, directories

    def set_speed(self, speed: Speed) -> None:
        """Change the speed for the requests that are not queued yet."""
        self._shared.operation_ns = round(1e9 / speed.iops) if speed.iops else 0
        self._shared.bytes_per_s = round(speed.mb_per_s * 1e6)
        self._shared.latency_ns = round(speed.latency_ms * 1e6)
        self._shared.rotates = speed.rotates

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Complete no sync and no cold read during the block. The page cache keeps working."""
        self._shared.paused = True
        try:
            yield
        finally:
            self._shared.paused = False

    def evict(self) -> None:
        """Drop the volume's files from the page cache, so that the next reads are cold."""
        for directory in self._directories:
            evict(directory)

    @property
    def counts(self) -> VolumeCounts:
        """The I/O since the last `reset_counts`."""
        return VolumeCounts(*(getattr(self._shared, name) for name in VolumeCounts._fields))

    def reset_counts(self) -> None:
        for name in VolumeCounts._fields:
            setattr(self._shared, name, 0)


class Disks:
    """Controls the directories below `root` for the processes that start with `prefix`."""

    def __init__(self, root: Path) -> None:
        self.root, library = root.resolve(), _build_library()
        self.root.mkdir(parents=True, exist_ok=True)
        with tempfile.NamedTemporaryFile(dir=library.parent, delete=False) as control:
            control.truncate(ctypes.sizeof(_Shared))
            self.shared = _Shared.from_buffer(mmap.mmap(control.fileno(), 0))
        self.shared.parent = os.getpid()
        self.prefix = [
            "env",
            f"LD_PRELOAD={library}",
            f"TEST_DISKS_CONTROL={control.name}",
            f"TEST_DISKS_ROOT={self.root}",
        ]
        self._volume_count = 0

    def volume(self, speed: Speed, *directories: str | Path) -> Volume:
        """Put directories on a new volume. That changes their device, so no process may be using them."""
        paths = [(self.root / directory).resolve() for directory in directories]
        volume = Volume(self.shared.volumes[self._volume_count], paths)
        volume.set_speed(speed)
        for path in paths:
            path.mkdir(parents=True, exist_ok=True)
            self.shared.mounts[self.shared.mount_count] = _Mount(self._volume_count, bytes(path))
            self.shared.mount_count += 1
        self._volume_count += 1
        return volume

    def hang(self, name: str, trigger: str = "") -> None:
        """Hang a directory or file, from the next access to any path that contains `trigger`."""
        self.shared.directory, self.shared.trigger = bytes(self.root / name), trigger.encode()
        self.shared.blocked_calls, self.shared.state = 0, _ARMED

    def thaw(self) -> None:
        self.shared.state = _WORKING

    @property
    def violations(self) -> list[str]:
        """The calls that would have stalled the whole process if their disk had hung."""
        interpreter_startup = {
            f"event loop: {call} /bookie.log" for call in ("fstat", "fstat64", "__fxstat", "__fxstat64")
        }
        return sorted(set(self.shared.report.decode().splitlines()) - interpreter_startup)

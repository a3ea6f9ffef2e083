"""Volumes in memory that rot, fail, lose power and are unmounted, and the file system on top of them."""

import asyncio
import enum
import errno
import os
import random
import re
import stat
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from copy import copy
from functools import cache, lru_cache
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from bkctl.formats.entry_log import HEADER_BYTES
from bkctl.storage.fs import Buffer, SyncFailedError
from tests.sim.disk import _DISK_BYTES, Loss, _File, _Table

ROOT = "/simulated-"
SECTOR_BYTES = 512
_PAGE_BYTES = 4096
_HOLE = re.compile(rb"\0{64,}")


class KilledError(asyncio.CancelledError):
    """The process is dead, so that none of its code may handle this."""


class Failure(enum.StrEnum):
    """How a volume fails."""

    DEAD = "dead"  # every call fails with EIO
    READ_ONLY = "read-only"  # the kernel has remounted it after an error
    SYNC = "sync"  # one sync fails and drops the unsynced data; later syncs succeed


def _error(number: int, path: str) -> OSError:
    return OSError(number, os.strerror(number), path)


def _parent(path: str) -> str:
    return path.rpartition("/")[0]


@lru_cache(4096)
def mount_point(path: str) -> str:
    return ROOT + path.removeprefix(ROOT).partition("/")[0]


class File(_File):
    """A file, which keeps its identity through power losses."""

    __eq__, __hash__ = object.__eq__, object.__hash__

    def __init__(self) -> None:
        super().__init__()
        self.bad_sectors: set[int] = set()
        self.rotten_ledger: object = None  # the last ledger of which an entry has rotted here
        self.is_cached = False  # whether the page cache still has the content of the bad sectors

    def rewrite_pages(self, offset: int, size_bytes: int, path: str) -> None:
        """Prepare a write. The disk remaps the bad sectors in its pages, unless they must be read first."""
        pages = range(offset // _PAGE_BYTES, (offset + size_bytes - 1) // _PAGE_BYTES + 1)
        touched = {bad for bad in self.bad_sectors if bad * SECTOR_BYTES // _PAGE_BYTES in pages}
        if touched and not self.is_cached:
            raise _error(errno.EIO, path)
        self.bad_sectors -= touched

    def readable(self) -> bytes:
        """Return the content with zeros for each page with a bad sector, because reads fetch whole pages."""
        data = self.data[:]
        for bad in self.bad_sectors:
            start = bad * SECTOR_BYTES // _PAGE_BYTES * _PAGE_BYTES
            data[start : start + _PAGE_BYTES] = bytes(_PAGE_BYTES)
        return bytes(data)

    def lose_unsynced(self, loss: Loss, rng: random.Random) -> None:
        if self.unsynced:
            self.data = self.survivor(loss, rng).data
            self.sync()

    def tear(self, rng: random.Random) -> None:
        """Lose power. Each page, or each sector, keeps any one of its contents since the last sync."""
        if not self.unsynced:
            return
        unit, share = rng.choice((_PAGE_BYTES, _PAGE_BYTES, SECTOR_BYTES)), rng.choice((0.5, 0.7, 0.9))
        cached, left = _File(bytearray(self.durable)), _File(bytearray(self.durable))
        for offset, data in self.unsynced:
            cached.apply(offset, data)
            for start in range(offset - offset % unit, offset + len(data), unit) if data else ():
                if rng.random() < share:
                    left.apply(start, bytes(cached.data[start : start + unit]))
            if rng.random() < share:
                left.apply(len(cached.data), None)
        self.data = left.data
        self.sync()

    def copy(self) -> "File":
        file = copy(self)
        file.data, file.unsynced, file.bad_sectors = self.data[:], self.unsynced[:], set(self.bad_sectors)
        return file

    def flip(self, offset: int, mask: int) -> None:
        """Change bits of a synced byte."""
        self.data[offset] ^= mask
        self.durable = self.durable[:offset] + self.data[offset : offset + 1] + self.durable[offset + 1 :]


class Volume:
    """One file system. Its names are absolute, so only a copy can be mounted elsewhere than at `path`."""

    def __init__(self, path: str, device: int, rng: random.Random) -> None:
        self.path = path
        self.device = device
        self.failure: Failure | None = None
        self.files: dict[str, File] = {}
        self.directories = {path}
        self.indexes: dict[str, _Table] = {}
        self._chance = rng
        self._durable: dict[str, File] = {}
        self._unsynced: list[dict[str, File | None]] = []

    def check(self, path: str) -> None:
        """Raise OSError if the volume cannot be read."""
        if self.failure is Failure.DEAD:
            raise _error(errno.EIO, path)

    def change(self, kind: str, path: str) -> None:
        """Raise OSError if this change fails."""
        self.check(path)
        if self.failure is Failure.READ_ONLY:
            raise _error(errno.EROFS, path)
        if self.failure is Failure.SYNC and kind == "sync":
            self.failure = None
            if path in self.files:
                self.files[path].lose_unsynced(Loss.SOME, self._chance)
            raise _error(errno.EIO, path)

    def name(self, changes: dict[str, File | None]) -> None:
        """Create or remove names atomically."""
        _apply(self.files, changes)
        self._unsynced.append(changes)

    def sync_names(self) -> None:
        for changes in self._unsynced:
            _apply(self._durable, changes)
        self._unsynced.clear()

    def lose_power(self, loss: Loss, *, tear: bool = False) -> None:
        rng, pending = self._chance, len(self._unsynced)
        del self._unsynced[{Loss.ALL: 0, Loss.NOTHING: pending}.get(loss, rng.randint(0, pending)) :]
        self.sync_names()
        self.files = dict(self._durable)
        for file in self.files.values():
            file.tear(rng) if tear else file.lose_unsynced(loss, rng)
        self.indexes = {path: table.survivor(self, loss, rng) for path, table in self.indexes.items()}

    def copy(self, path: str, device: int, loss: Loss) -> "Volume":
        """Return what a power loss would leave of this volume, for a mount at `path`."""
        other, copied = Volume(path, device, self._chance), cache(File.copy)  # which keeps hard links

        def moved(name: str) -> str:
            return path + name.removeprefix(self.path)

        other._durable, *other._unsynced = (
            {moved(name): file and copied(file) for name, file in names.items()}
            for names in (self._durable, *self._unsynced)
        )
        other.directories = set(map(moved, self.directories))
        other.indexes = {moved(name): table for name, table in self.indexes.items()}
        other.lose_power(loss)  # which copies the indexes
        return other

    def contents(self) -> dict[str, object]:
        files = {name: bytes(file.data) for name, file in self.files.items()}
        return files | {name: dict(table.values) for name, table in self.indexes.items()}

    def listdir(self, path: str) -> list[str]:
        self.check(path)
        if path not in self.directories:
            raise _error(errno.ENOENT, path)
        names = (name.rpartition("/") for name in (*self.files, *self.directories, *self.indexes))
        return sorted(name for parent, _, name in names if parent == path)

    def has(self, path: str) -> bool:
        return path in self.files or path in self.directories or path.removesuffix("/CURRENT") in self.indexes


def _apply(names: dict[str, File], changes: dict[str, File | None]) -> None:
    for path, file in changes.items():
        if file is None:
            names.pop(path, None)
        else:
            names[path] = file


class Mounts(dict[str, Volume]):
    """The mounted volumes of all machines, by mount point. Each begins with `ROOT`."""

    def __init__(self, rng: random.Random) -> None:
        self._chance = rng
        self._devices = count(1 << 44)  # beyond the numbers of real devices

    def new_device(self) -> int:
        return next(self._devices)

    def mount_empty(self, path: str) -> Volume:
        """Mount a new volume. It also stands for the empty mount point that an unmount uncovers."""
        self[path] = Volume(path, self.new_device(), self._chance)
        return self[path]

    def copy_of(self, path: str, loss: Loss = Loss.NOTHING) -> Volume:
        """Return a copy of a volume on a new device."""
        return self[path].copy(path, self.new_device(), loss)

    def swap(self, first: str, second: str) -> None:
        """Exchange two volumes that no process uses."""
        for volume, path in ((self[first], second), (self[second], first)):
            self[path] = volume.copy(path, volume.device, Loss.NOTHING)

    def of(self, path: str) -> Volume:
        return self[mount_point(path)]

    @contextmanager
    def visible(self) -> Iterator[None]:
        """Serve the calls with which a bookie inspects its directories without an `Fs`."""

        def routed(real: Callable[..., Any], simulated: Callable[..., Any]) -> Callable[..., Any]:
            def call(path: Any, *arguments: Any, **named: Any) -> Any:
                if (name := str(path)).startswith(ROOT):
                    return simulated(self.of(name), name, *arguments, **named)
                return real(path, *arguments, **named)

            return call

        calls = {
            "stat": _stat,
            "listdir": Volume.listdir,
            "access": _access,
            "mkdir": _mkdir,
            "statvfs": _statvfs,
        }
        with (
            patch.multiple(os, **{name: routed(getattr(os, name), call) for name, call in calls.items()}),
            patch.object(Path, "read_bytes", routed(Path.read_bytes, read_bytes)),
        ):
            yield


def _stat(volume: Volume, path: str, **_options: Any) -> Any:
    volume.check(path)
    if not volume.has(path):
        raise _error(errno.ENOENT, path)
    file = volume.files.get(path)
    mode, size_bytes = (stat.S_IFDIR, 0) if file is None else (stat.S_IFREG, len(file.data))
    sizes = {"st_size": size_bytes, "st_blocks": -(-size_bytes // SECTOR_BYTES)}
    return SimpleNamespace(st_dev=volume.device, st_ino=len(path), st_mode=mode | 0o700, **sizes)


def _access(volume: Volume, path: str, _mode: int) -> bool:
    return volume.has(path) and volume.failure not in (Failure.DEAD, Failure.READ_ONLY)


def _mkdir(volume: Volume, path: str, _mode: int = 0) -> None:
    volume.check(path)
    if volume.has(path):
        raise _error(errno.EEXIST, path)
    volume.change("create", path)
    volume.directories.add(path)


def _statvfs(volume: Volume, path: str) -> Any:
    volume.check(path)
    return SimpleNamespace(f_blocks=_DISK_BYTES, f_bavail=_DISK_BYTES // 2, f_frsize=1)


def read_bytes(volume: Volume, path: str) -> bytes:
    volume.check(path)
    if path not in volume.files:
        raise _error(errno.ENOENT, path)
    return bytes(volume.files[path].data)


class VolumeFs:
    """The `Fs` of one process. Open files and pinned directories stay on their volume when it is unmounted.

    `before_io` is called before every read and change, and may inject a fault.
    """

    def __init__(self, mounts: Mounts, before_io: Callable[[], None]) -> None:
        self.killed = False
        self._mounts = mounts
        self._before_io = before_io
        self._open: dict[int, tuple[Volume, File, str]] = {}
        self._descriptors = count(1000)
        self._pinned: dict[str, Volume] = {}

    def enter(self) -> None:
        """Begin a call. Raises KilledError if the process is dead, or dies now."""
        if not self.killed:
            self._before_io()
        if self.killed:
            raise KilledError

    def _find(self, path: Path) -> tuple[Volume, str]:
        self.enter()
        volume = self._volume_of(name := str(path))
        volume.check(name)
        return volume, name

    def _existing(self, path: Path) -> tuple[Volume, str]:
        volume, name = self._find(path)
        if not volume.has(name):
            raise _error(errno.ENOENT, name)
        return volume, name

    def _changed(self, fd: int, kind: str) -> File:
        self.enter()
        volume, file, name = self._open[fd]
        volume.change(kind, name)
        return file

    def _write(self, fd: int, offset: int, data: bytes | None) -> None:
        file = self._changed(fd, "write")
        if file.bad_sectors and data is not None:
            file.rewrite_pages(offset, len(data), self._open[fd][2])
        file.apply(offset, data)
        file.unsynced.append((offset, data))

    def _volume_of(self, name: str) -> Volume:
        directory, current, _ = name.partition("/current")
        return self._pinned.get(directory + current) or self._mounts.of(name)

    def pin(self, directory: Path) -> None:
        volume = self._mounts.of(name := str(directory))
        _stat(volume, name)
        self._pinned[name] = volume

    def unpin(self, directory: Path) -> None:
        self._pinned.pop(str(directory), None)

    def locate(self, path: Path) -> AbstractContextManager[Path]:
        """Return the path unchanged. The simulated calls that receive it only measure the directory."""
        return nullcontext(path)

    def open(self, path: Path, flags: int) -> int:
        volume, name = self._find(path)
        if flags & (os.O_WRONLY | os.O_RDWR):
            volume.change("open", name)
        if name not in volume.files:
            if not flags & os.O_CREAT or _parent(name) not in volume.directories:
                raise _error(errno.ENOENT, name)
            volume.name({name: File()})
        elif flags & os.O_EXCL:
            raise _error(errno.EEXIST, name)
        self._open[fd := next(self._descriptors)] = volume, volume.files[name], name
        if flags & os.O_TRUNC and self.size(fd):
            self.truncate(fd, 0)
        return fd

    def close(self, fd: int) -> None:
        del self._open[fd]

    def read(self, fd: int, size_bytes: int, offset: int) -> bytes:
        self.enter()
        volume, file, name = self._open[fd]
        volume.check(name)
        if any(
            offset // SECTOR_BYTES <= bad < (offset + size_bytes) / SECTOR_BYTES for bad in file.bad_sectors
        ):
            raise _error(errno.EIO, name)
        return bytes(file.data[offset : offset + size_bytes])

    def read_uncached(self, fd: int, buffer: memoryview, offset: int) -> int:
        data = self.read(fd, len(buffer), offset)
        buffer[: len(data)] = data
        return len(data)

    def read_parts(self, parts: list[tuple[int, int, int]]) -> list[bytes | OSError]:
        found: list[bytes | OSError] = []
        for part in parts:
            try:
                found.append(self.read(*part))
            except OSError as error:
                found.append(error)
        return found

    def write(self, fd: int, data: Buffer, offset: int) -> None:
        self._write(fd, offset, bytes(data))

    def write_all(self, fd: int, buffers: Sequence[Buffer], offset: int) -> None:
        self._write(fd, offset, b"".join(buffers))

    def write_sliced(self, fd: int, buffers: list[Buffer], offset: int) -> None:
        self.write_all(fd, buffers, offset)

    def write_synced(self, fd: int, buffers: list[Buffer], offset: int) -> int:
        self.write_all(fd, buffers, offset)
        try:
            self.fsync(fd)
        except OSError as error:
            raise SyncFailedError(error) from error
        return time.monotonic_ns()

    def size(self, fd: int) -> int:
        return len(self._open[fd][1].data)

    def allocated_bytes(self, fd: int) -> int:
        """Count the long runs of zeros after a log's header as holes."""
        return self.size(fd) - sum(map(len, _HOLE.findall(self._open[fd][1].data, HEADER_BYTES)))

    def link_count(self, fd: int) -> int:
        volume, file, _ = self._open[fd]
        return [*volume.files.values()].count(file)

    def punch_hole(self, fd: int, offset: int, size_bytes: int) -> bool:
        if offset < self.size(fd):
            self._write(fd, offset, bytes(min(size_bytes, self.size(fd) - offset)))
        return True

    def truncate(self, fd: int, size_bytes: int) -> None:
        self._write(fd, size_bytes, None)

    def allocate(self, fd: int, offset: int, size_bytes: int) -> None:
        if offset + size_bytes > self.size(fd):
            self._write(fd, offset + size_bytes, None)

    def fsync(self, fd: int) -> None:
        self._changed(fd, "sync").sync()

    fdatasync = fsync

    def write_back(self, fd: int) -> None:
        self._changed(fd, "sync")

    def prefetch(self, fd: int, offset: int, size_bytes: int) -> None: ...

    def drop_cached(self, fd: int, offset: int, size_bytes: int) -> None: ...

    def fsync_dir(self, path: Path) -> None:
        volume, name = self._existing(path)
        volume.change("sync", name)
        volume.sync_names()

    def exists(self, path: Path) -> bool:
        volume = self._volume_of(name := str(path))
        return volume.failure is not Failure.DEAD and volume.has(
            name
        )  # as os.path.exists, which never raises

    def listdir(self, path: Path) -> list[str]:
        volume, name = self._find(path)
        return volume.listdir(name)

    def mkdir(self, path: Path) -> None:
        volume, name = self._find(path)
        if name not in volume.directories:
            _mkdir(volume, name)

    def rename(self, old: Path, new: Path) -> None:
        volume, name = self._existing(old)
        volume.change("rename", name)
        volume.name({name: None, str(new): volume.files[name]})

    def link(self, old: Path, new: Path) -> None:
        volume, name = self._existing(old)
        if str(new) in volume.files:
            raise _error(errno.EEXIST, str(new))
        volume.change("link", name)
        volume.name({str(new): volume.files[name]})

    def unlink(self, path: Path) -> None:
        volume, name = self._existing(path)
        volume.change("unlink", name)
        volume.name({name: None})

    discard = unlink

    def usable_bytes(self, path: Path) -> int:
        return self.total_bytes(path) // 2

    def total_bytes(self, path: Path) -> int:
        self._existing(path)
        return _DISK_BYTES

    def open_index(self, kind: Callable[..., Any], path: Path) -> Any:
        """Open or create one of the indexes of `tests.sim.disk`."""
        volume, parent = self._existing(path.parent)
        volume.change("open", parent)
        return _Index(kind(volume, str(path)), volume, self)


class _Index:
    """An index whose every call is I/O on its volume."""

    def __init__(self, index: Any, volume: Volume, fs: VolumeFs) -> None:
        self._index, self._volume, self._fs = index, volume, fs
        self._closed = False

    def __getattr__(self, name: str) -> Any:
        method = getattr(self._index, name)
        self._fs.enter()
        self._volume.check(self._volume.path)
        if self._closed:
            raise OSError(errno.EBADF, "the index is closed")
        return method

    def close(self) -> None:
        self._closed = True

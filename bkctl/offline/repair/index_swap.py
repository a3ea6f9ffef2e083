"""Replaces a RocksDB index by building a new one next to it, and swapping the two atomically.

    locations.TEMP-<time>  ->  locations  ->  locations.BACKUP-<time>

Invariants:

1. The new database is durable before it is installed: first every file, then their directory.
2. The two names are exchanged in one system call, so either the old or the new database is always in place.
   File systems that cannot do this, such as NFS, need two renames. After a crash between them there is no
   database, and the bookie refuses to start with an explanation.
3. Nothing is deleted except a new database that was not installed.

Source: upstream LocationsIndexRebuildOp, LedgersIndexRebuildOp. Upstream moves the locations index away
before it starts, and installs the ledgers index with two renames.
"""

import ctypes
import errno
import os
import shutil
from datetime import datetime
from pathlib import Path

from bkctl.errors import RefusedError
from bkctl.runtime.paths import is_directory
from bkctl.storage import modes
from bkctl.storage.fs import Fs, sync_file

_BACKUP_SUFFIXES = {"ledgers": "PREV", "locations": "BACKUP"}  # upstream's names
_FREE_BYTES_MIN = 16 << 20
_AT_FDCWD = -100
_RENAME_EXCHANGE = 2
_CANNOT_EXCHANGE = (errno.EINVAL, errno.ENOSYS, errno.ENOTSUP)


def timestamp() -> str:
    """Format the current time as upstream does in file names."""
    now = datetime.now().astimezone()
    return f"{now:%Y-%m-%dT%H:%M:%S}.{now.microsecond // 1000:03d}{now:%z}"


def required_space(current: Path, guess_bytes: int) -> int:
    """Estimate the space needed to rebuild `current`, assuming at least `guess_bytes` of data."""
    old_bytes = sum(path.stat().st_size for path in current.iterdir()) if is_directory(current) else 0
    return max(old_bytes, guess_bytes) * 3 // 2 + _FREE_BYTES_MIN  # 50% extra for RocksDB's compactions


def check_free_space(current: Path, wanted_bytes: int, fs: Fs) -> None:
    """Raise RefusedError unless `wanted_bytes` are free next to `current`. Also raises OSError."""
    free_bytes = fs.usable_bytes(current.parent)
    if free_bytes < wanted_bytes:
        raise RefusedError(
            f"{current.parent} has {free_bytes >> 20} MiB free, and a new index needs about"
            f" {wanted_bytes >> 20} MiB beside the old one; free some space first"
        )


class IndexSwap:
    """A context manager for a replacement of the database `current`, which the caller writes at `path`.

    On exit the new database is deleted, unless it was installed.
    """

    def __init__(self, current: Path, stamp: str, fs: Fs) -> None:
        self.path = current.with_name(f"{current.name}.TEMP-{stamp}")
        self._current = current
        self._backup = current.with_name(f"{current.name}.{_BACKUP_SUFFIXES[current.name]}-{stamp}")
        self._fs = fs
        self._kept = False  # set once the old database may have the temporary name

    def __enter__(self) -> "IndexSwap":
        """Create the temporary directory. Raises OSError if it already exists."""
        os.mkdir(self.path, modes.directory_mode(self.path))
        return self

    def __exit__(self, *_: object) -> None:
        if not self._kept:
            shutil.rmtree(self.path, ignore_errors=True)

    def install(self) -> Path | None:
        """Install the closed new database at `current`.

        Return the old one's new path, or None if there was none.

        Raises OSError, after which the complete old or new database is at `current`.
        """
        fs, parent = self._fs, self._current.parent
        for name in fs.listdir(self.path):
            sync_file(self.path / name, self._fs)
        fs.fsync_dir(self.path)
        fs.fsync_dir(parent)
        exists = fs.exists(self._current)
        self._kept = True
        if exists and self._try_exchange():
            fs.rename(self.path, self._backup)
        else:
            self._rename(exists)
        fs.fsync_dir(parent)
        return self._backup if exists else None

    def _rename(self, exists: bool) -> None:
        """Install the new database with plain renames, first moving the old one away if it exists."""
        if exists:
            self._fs.rename(self._current, self._backup)
        try:
            self._fs.rename(self.path, self._current)
        except OSError:
            if exists:
                self._fs.rename(self._backup, self._current)
            raise

    def _try_exchange(self) -> bool:
        """Exchange the names atomically. Return False if the file system does not support that."""
        try:
            exchange(self.path, self._current)
        except OSError as error:
            if error.errno in _CANNOT_EXCHANGE:
                return False
            self._kept = False
            raise
        self._fs.fsync_dir(self._current.parent)
        return True


def exchange(one: Path, other: Path) -> None:
    """Atomically exchange two paths with renameat2(2). Raises OSError."""
    libc = ctypes.CDLL(None, use_errno=True)
    if not hasattr(libc, "renameat2"):
        raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))
    if libc.renameat2(_AT_FDCWD, os.fsencode(one), _AT_FDCWD, os.fsencode(other), _RENAME_EXCHANGE):
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number), str(one), None, str(other))

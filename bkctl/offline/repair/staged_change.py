"""Replaces files of a stopped bookie in several directories as one all-or-nothing change.

    <current>/index.NEW-<time>/    holds the new files, and LEAVING, which lists the files to retire
    VERSION -> VERSION.CHANGING    in the first directory; this is the commit point
    <name> -> index.BACKUP-<time>/<name>, then index.NEW-<time>/<name> -> <name>, in each directory
    VERSION.CHANGING -> VERSION

Invariants:

1. All new files are durable before VERSION is renamed. An earlier crash leaves only `index.NEW-…`, which the
   next change deletes.
2. After that, `finish` completes the change, however often it is interrupted.
3. Neither bkctl nor Apache BookKeeper starts while VERSION is missing, so no bookie sees a partial change.
4. Nothing else is deleted: retired files are kept as a backup.

Source: upstream LegacyCookieValidation, for invariant 3.
"""

import ctypes
import os
import shutil
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from bkctl.offline.cookies import VERSION_NAME
from bkctl.runtime.paths import is_directory, path_exists
from bkctl.storage import modes
from bkctl.storage.fs import Fs, read_file, sync_file, write_file
from bkctl.storage.storage_class import CHANGING_NAME

_NEW, _BACKUP = "index.NEW-", "index.BACKUP-"
_LEAVING = "LEAVING"
_LEAVING_BYTES_MAX = 16 << 20


class StagedChange:
    """Stages a change to the directories `currents`. Use it as a context manager, and call `commit` last."""

    def __init__(self, currents: Iterable[Path], stamp: str, fs: Fs) -> None:
        self._stamp = stamp
        self._fs = fs
        self._retiring: dict[Path, list[str]] = {current: [] for current in currents}
        self._committed = False
        self._opened: dict[Path, int] = {}

    def __enter__(self) -> "StagedChange":
        """Create the staging directories. Raises OSError."""
        for current in self._retiring:
            staging = self.staging_directory(current)
            os.mkdir(staging, modes.directory_mode(staging))
            self._opened[current] = os.open(current, os.O_RDONLY)
        return self

    def __exit__(self, *_: object) -> None:
        for descriptor in self._opened.values():
            os.close(descriptor)
        if not self._committed:
            for current in self._retiring:
                shutil.rmtree(self.staging_directory(current), ignore_errors=True)

    def staging_directory(self, current: Path) -> Path:
        """Return the staging directory for the new files of `current`."""
        return current / f"{_NEW}{self._stamp}"

    def retire(self, current: Path, names: Iterable[str]) -> None:
        """Schedule files and directories of `current` to be moved to the backup. They need not exist."""
        self._retiring[current] += names

    def commit(self) -> list[Path]:
        """Make the staged files durable, install them, and return the backups.

        Raises OSError, after which either nothing has changed, or `finish` must complete the change.
        """
        for current, names in self._retiring.items():
            staying = set(self._fs.listdir(current)).difference(names)
            assert not staying.intersection(self._fs.listdir(self.staging_directory(current))), (
                "nothing is overwritten"
            )
            text = "".join(f"{name}\n" for name in names).encode()
            write_file(self._fs, self.staging_directory(current) / _LEAVING, text, sync=False)
        for current, descriptor in self._opened.items():
            if not _sync_file_system(descriptor):
                for path in _tree(self.staging_directory(current)):
                    _force(path, self._fs)
                self._fs.fsync_dir(current)
        first = next(iter(self._retiring))
        self._committed = True
        self._fs.rename(first / VERSION_NAME, first / CHANGING_NAME)
        self._fs.fsync_dir(first)
        return finish(list(self._retiring), self._fs)


def interrupted(currents: Sequence[Path]) -> bool:
    """Return whether a committed change of these directories still has to be finished."""
    return path_exists(currents[0] / CHANGING_NAME)


def finish(currents: Sequence[Path], fs: Fs) -> list[Path]:
    """Install the remaining files of a committed change, and return the backups. Raises OSError."""
    backups = []
    for current in dict.fromkeys(currents):
        for name in _staged(current, fs):
            staging, backup = current / name, current / name.replace(_NEW, _BACKUP, 1)
            _move_to_backup(current, staging, backup, fs)
            backups += [backup] if fs.exists(backup) else []
            for new in fs.listdir(staging):
                fs.rename(staging / new, current / new)
            fs.fsync_dir(current)
            fs.fsync_dir(staging)
            os.rmdir(staging)
    fs.rename(currents[0] / CHANGING_NAME, currents[0] / VERSION_NAME)
    fs.fsync_dir(currents[0])
    return backups


def abandon(currents: Iterable[Path], fs: Fs) -> None:
    """Delete the leftovers of a change that was interrupted before its commit. Raises OSError."""
    for current in currents:
        for name in _staged(current, fs):
            shutil.rmtree(current / name)


def _staged(current: Path, fs: Fs) -> list[str]:
    return [name for name in fs.listdir(current) if name.startswith(_NEW)]


def _move_to_backup(current: Path, staging: Path, backup: Path, fs: Fs) -> None:
    """Move the retired files to the backup. Their list is deleted last, so that this can be repeated."""
    if not fs.exists(staging / _LEAVING):
        return
    names = read_file(fs, staging / _LEAVING, _LEAVING_BYTES_MAX).decode().splitlines()
    there = [name for name in names if fs.exists(current / name)]
    if there:
        fs.mkdir(backup)
        for name in there:
            fs.rename(current / name, backup / name)
        fs.fsync_dir(backup)
        fs.fsync_dir(current)
    fs.unlink(staging / _LEAVING)


def _sync_file_system(descriptor: int) -> bool:
    """Sync the whole file system with syncfs(2), and return False if that is unavailable.

    This flushes the drive's cache once, instead of once for each of possibly millions of `.idx` files. From
    Linux 5.8 on, it raises OSError if any write has failed since the descriptor was opened.
    """
    libc = ctypes.CDLL(None, use_errno=True)
    if not hasattr(libc, "syncfs"):
        return False
    if libc.syncfs(descriptor):
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return True


def _tree(directory: Path) -> Iterator[Path]:
    """Yield every file and directory below `directory`, and finally the directory itself."""
    for entry in os.scandir(directory):
        if entry.is_dir(follow_symlinks=False):
            yield from _tree(Path(entry.path))
        else:
            yield Path(entry.path)
    yield directory


def _force(path: Path, fs: Fs) -> None:
    if is_directory(path):
        fs.fsync_dir(path)
    else:
        sync_file(path, fs)

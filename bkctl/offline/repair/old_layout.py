"""Upgrades a bookie from directory layouts 1 and 2, which have no `current`, and rolls that back.

    upgrade    links or copies all files into `current.NEW-<time>`, which is then renamed to `current`
    finalize   deletes the old names; the files remain in `current`
    rollback   deletes `current`; the files remain under their old names

Invariants:

1. An upgrade only adds files. After a crash it continues with the directories that have no `current` yet.
2. Files that a bookie modifies in place are copied, so a rollback restores their state before the upgrade.
3. A directory is rolled back only if it still has its old files.

Source: upstream FileSystemUpgrade. Upstream links all files, so a bookie's writes after the upgrade also
change the old ones. It also rolls back when there is nothing to return to.
"""

import re
import shutil
from collections.abc import Iterator
from pathlib import Path

from bkctl.errors import ConflictError
from bkctl.offline.cookies import VERSION_NAME
from bkctl.offline.directories import CURRENT
from bkctl.runtime.advice import Command
from bkctl.runtime.paths import is_directory, is_regular_file, path_exists
from bkctl.storage import modes
from bkctl.storage.fs import Fs, copy_file, sync_file, write_file

_NEVER_CHANGED = (".txn", ".log")
_FILE = re.compile(r"[0-9a-f]+\.(txn|log|idx)|lastId|lastMark.*")
_DIRECTORY = re.compile(r"[0-9a-f]{1,2}")  # of `.idx` files
_NEW, _GONE = f"{CURRENT}.NEW-", f"{CURRENT}.GONE-"


def old_files(directory: Path) -> list[Path]:
    """Return the bookie's files in an old layout, relative to the directory."""
    return sorted(path.relative_to(directory) for path in _files(directory))


def _files(directory: Path) -> Iterator[Path]:
    for path in directory.iterdir() if is_directory(directory) else ():
        if is_directory(path) and _DIRECTORY.fullmatch(path.name):
            yield from _files(path)
        elif is_regular_file(path) and _FILE.fullmatch(path.name):
            yield path


def is_current(directory: Path) -> bool:
    """Return whether the directory has been upgraded to the current layout."""
    return path_exists(directory / CURRENT / VERSION_NAME)


def upgrade(directory: Path, cookie: bytes, stamp: str, fs: Fs) -> int:
    """Create `current` for a directory that has none, and return the number of its files.

    Raises ConflictError if `current` exists with other content, or OSError.
    """
    current = directory / CURRENT
    if is_directory(current) and fs.listdir(current):
        raise ConflictError(
            f"{current} has files but no {VERSION_NAME}; move them away if they are not needed"
        )
    fs.mkdir(directory)
    _delete(directory, _NEW, fs)  # left by an interrupted upgrade
    new = directory / f"{_NEW}{stamp}"
    new.mkdir(modes.directory_mode(new))
    files = old_files(directory)
    for path in files:
        fs.mkdir((new / path).parent)
        if path.suffix in _NEVER_CHANGED:
            fs.link(directory / path, new / path)
        else:
            copy_file(directory / path, new / path)
            sync_file(new / path, fs)
    write_file(fs, new / VERSION_NAME, cookie, sync=True)
    for parent in [path for path in new.rglob("*") if is_directory(path)]:
        fs.fsync_dir(parent)
    fs.fsync_dir(new)
    fs.rename(new, current)
    fs.fsync_dir(directory)
    return len(files)


def finalize(directory: Path, fs: Fs) -> int:
    """Delete the old names and return their number. Raises ConflictError without `current`, or OSError."""
    if not is_current(directory):
        raise ConflictError(f"{directory} was not upgraded; run '{Command('bookie layout upgrade')}' first")
    files = old_files(directory)
    for path in files:
        fs.unlink(directory / path)
    for name in fs.listdir(directory):
        if _DIRECTORY.fullmatch(name):
            shutil.rmtree(directory / name)
    (directory / VERSION_NAME).unlink(missing_ok=True)
    fs.fsync_dir(directory)
    return len(files)


def newer_files(directory: Path) -> int:
    """Return how many files a bookie has created in `current` since the upgrade.

    Raises ConflictError if there are no old files to roll back to.
    """
    here, old = set(old_files(directory / CURRENT)), set(old_files(directory))
    if here and not old:
        raise ConflictError(
            f"{directory} has no files of an old layout: there is nothing to roll back to; nothing was"
            " changed"
        )
    return len(here - old)


def roll_back(directory: Path, stamp: str, fs: Fs) -> None:
    """Delete `current`, if there is one. Raises OSError."""
    if is_directory(directory / CURRENT):
        fs.rename(directory / CURRENT, directory / f"{_GONE}{stamp}")
        fs.fsync_dir(directory)
    _delete(directory, _GONE, fs)


def _delete(directory: Path, prefix: str, fs: Fs) -> None:
    for name in fs.listdir(directory):
        if name.startswith(prefix):
            shutil.rmtree(directory / name)

"""Tests a bookie's configured directories for content, and empties them.

Each may be the root of a volume, whose `lost+found` belongs to the file system and is left alone.
"""

import os
import shutil
import stat
from collections.abc import Iterator, Sequence
from pathlib import Path

from bkctl.errors import RefusedError
from bkctl.formats.small_files import LOST_AND_FOUND
from bkctl.runtime.paths import is_directory, path_exists


def has_content(directory: Path) -> bool:
    """Return whether the directory contains anything but an empty `current`. Raises OSError."""
    return path_exists(directory) and any(
        any(child.iterdir()) if child.name == "current" and is_directory(child) else True
        for child in directory.iterdir()
        if child.name != LOST_AND_FOUND
    )


def check_erasable(directories: Sequence[Path]) -> None:
    """Raise RefusedError if permissions or mounts would prevent `erase` from finishing."""
    try:
        for path in _contents(directories):
            _check_deletable(path)
    except OSError as error:
        raise _refusal(error.filename, error.strerror) from error


def erase(directories: Sequence[Path]) -> None:
    """Delete the contents of the directories. Raises OSError."""
    for path in _contents(directories):
        if _is_directory(path):
            shutil.rmtree(path)
        else:
            path.unlink()


def _contents(directories: Sequence[Path]) -> list[Path]:
    """Return the paths to delete. A configured directory stays even if it is inside another one."""
    roots = dict.fromkeys(directory.resolve() for directory in directories)

    def below(directory: Path) -> Iterator[Path]:
        for child in directory.iterdir():
            if child.name != LOST_AND_FOUND and child not in roots:
                yield from below(child) if any(child in root.parents for root in roots) else (child,)

    return [path for root in roots for path in below(root)]


def _check_deletable(path: Path) -> None:
    parent = path.parent.stat()
    if not os.access(path.parent, os.W_OK | os.X_OK):
        raise _refusal(path, "its directory is not writable")
    if parent.st_mode & stat.S_ISVTX and os.geteuid() not in (0, parent.st_uid, path.lstat().st_uid):
        raise _refusal(path, "it belongs to another user")
    if _is_directory(path):
        if os.path.ismount(path):
            raise _refusal(path, "it is a mount point")
        for child in path.iterdir():
            _check_deletable(child)


def _is_directory(path: Path) -> bool:
    return stat.S_ISDIR(path.lstat().st_mode)


def _refusal(path: Path, reason: str | None) -> RefusedError:
    return RefusedError(
        f"cannot delete {path}: {reason}; nothing was deleted; correct its owner, mode or mount, and retry"
    )

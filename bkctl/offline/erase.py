"""Tests a bookie's configured directories for content, and empties them.

Each may be the root of a volume, whose `lost+found` belongs to the file system and is left alone.
"""

import os
import shutil
import stat
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from bkctl.errors import BkctlError, RefusedError
from bkctl.formats.bookie_history import IDS_BYTES_MAX, RETAINED_NAME, decode_ids
from bkctl.formats.small_files import LOST_AND_FOUND
from bkctl.offline import journals
from bkctl.offline.cookies import version_source
from bkctl.types import BookieId

_ENTRY_FILES = (".log", ".compacted", ".idx", ".sst")  # entry logs, and the indexes that locate entries


@dataclass(frozen=True, slots=True)
class StoredData:
    """Whose data some directories hold.

    Attributes:
        owners: The distinct bookie ids and instance ids of their readable cookies.
        may_have_entries: False only if they are known to hold no entry.
        may_retain_ledgers: Whether they may hold ledgers that the metadata store has lost.
    """

    owners: Sequence[tuple[BookieId, str | None]]
    may_have_entries: bool
    may_retain_ledgers: bool


def identify_data(directories: Sequence[Path]) -> StoredData:
    """Examine everything that `erase` would delete, which may include the directories of other bookies."""
    owners: dict[tuple[BookieId, str | None], None] = {}
    errors: list[OSError] = []
    has_entries = retains = False
    for directory in directories:
        for parent, children, names in os.walk(directory, onerror=errors.append):
            children[:] = [name for name in children if name != LOST_AND_FOUND]
            has_entries = has_entries or any(_may_have_entries(Path(parent, name)) for name in names)
            has_entries = has_entries or Path(parent, "current").is_symlink()
            retains = retains or (RETAINED_NAME in names and _may_list_ledgers(Path(parent, RETAINED_NAME)))
            with suppress(OSError):  # a bad sector must not prevent a format
                if "current" in children and (cookie := version_source(parent).cookie):
                    owners[BookieId(cookie.bookie_id), cookie.instance_id] = None
    return StoredData(list(owners), has_entries or bool(errors), retains)


def _may_list_ledgers(file: Path) -> bool:
    try:
        with file.open("rb") as opened:
            return decode_ids(opened.read(IDS_BYTES_MAX)).size > 0
    except (OSError, BkctlError):
        return True


def _may_have_entries(file: Path) -> bool:
    try:
        if file.suffix == ".txn":
            return file.stat().st_size > 0 and any(True for _ in journals.records(file))
        return file.suffix in _ENTRY_FILES and file.stat().st_size > 0
    except (OSError, BkctlError):
        return True


def has_content(directory: Path) -> bool:
    """Return whether the directory contains anything but an empty `current`. Raises OSError."""
    return directory.exists() and any(
        any(child.iterdir()) if child.name == "current" and child.is_dir() else True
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

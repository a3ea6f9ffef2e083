"""Distinguishes a failed disk from an unreadable sector, a full disk and a problem of the process."""

import errno
import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from bkctl.config.bookie import BookieSettings
from bkctl.formats.directory_label import Positions, Role
from bkctl.formats.small_files import SMALL_FILE_BYTES_MAX
from bkctl.storage.fs import NO_SPACE, Fs, open_file

# An operator can correct these without losing data, and most would affect all directories alike.
_NOT_THE_DISK = NO_SPACE | {errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.EACCES, errno.EPERM}


def is_disk_failure(error: BaseException) -> bool:
    """Return whether the error may mean that a disk has failed. RocksDB gives the cause only as text."""
    return not any(
        getattr(error, "errno", None) == number or os.strerror(number) in str(error)
        for number in _NOT_THE_DISK
    )


def paths_of(settings: BookieSettings, number: int) -> list[str]:
    """Return a ledger directory, followed by its index directory if that is a separate one."""
    indexes = settings.index_directories or settings.ledger_directories
    return [*dict.fromkeys((settings.ledger_directories[number], indexes[number]))]


def directories_by_role(settings: BookieSettings) -> dict[Role, Sequence[str]]:
    return {
        Role.JOURNAL: settings.journal_directories,
        Role.LEDGER: settings.ledger_directories,
        Role.INDEX: settings.index_directories or settings.ledger_directories,
    }


def positions_of(settings: BookieSettings, path: str) -> Positions:
    """Return the roles and positions that the configuration gives to a directory."""
    return {role: paths.index(path) for role, paths in directories_by_role(settings).items() if path in paths}


def is_separable(settings: BookieSettings, number: int) -> bool:
    """Return whether the bookie has other ledger directories, and nothing else uses this one's paths."""
    others = [n for n in range(len(settings.ledger_directories)) if n != number]
    used = {*settings.journal_directories, *(path for n in others for path in paths_of(settings, n))}
    return bool(others) and {*map(Path, used)}.isdisjoint(map(Path, paths_of(settings, number)))


def probe(fs: Fs, path: str) -> OSError | None:
    """Sync a directory's cookie and read it from the device. Return the error if its disk has failed.

    Opening the file for writing detects a file system that was remounted read-only. Nothing is written.
    """
    try:
        with open_file(fs, Path(path, "current", "VERSION"), os.O_RDWR) as fd:
            with suppress(OSError):  # of these calls, only a write blocks on a frozen file system
                fs.write(fd, b"", 0)
            fs.fsync(fd)
            fs.drop_cached(fd, 0, 0)
            fs.read(fd, SMALL_FILE_BYTES_MAX, 0)
    except OSError as error:
        return error.with_traceback(None) if is_disk_failure(error) else None
    return None


def describe(path: str, error: OSError) -> str:
    """Return why a directory failed its probe."""
    if isinstance(error, FileNotFoundError):
        return f"{path} is missing or empty"
    return f"{path} is unusable: {error.strerror or error}"


def mount_point(path: str) -> str:
    """Return the mount point of the file system that holds `path`. Raises OSError."""
    found = Path(os.path.realpath(path))
    device = os.stat(found).st_dev
    while found.parent != found and os.stat(found.parent).st_dev == device:
        found = found.parent
    return str(found)

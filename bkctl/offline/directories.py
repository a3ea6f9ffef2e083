"""Locates a bookie's directories on this machine, and the processes that use them.

Source: upstream LedgerDirsManager, BookieImpl.getCurrentDirectories.
"""

import os
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from bkctl.errors import NotFoundError
from bkctl.runtime.file_locks import lock_holder
from bkctl.runtime.paths import is_directory

if TYPE_CHECKING:
    from bkctl.formats.directory_record import DirectoryRecord

CURRENT = "current"


@dataclass(frozen=True, slots=True)
class BookieDirectories:
    """The `current` directories of a bookie. `indexes` and `ledgers` are paired by position."""

    journals: tuple[Path, ...]
    ledgers: tuple[Path, ...]
    indexes: tuple[Path, ...]

    @classmethod
    def of(
        cls, journals: Sequence[str], ledgers: Sequence[str], indexes: Sequence[str] = ()
    ) -> "BookieDirectories":
        """Find the directories by their configured names, with or without `current`.

        Raises NotFoundError if a directory does not exist.
        """
        named = [tuple(_current(name) for name in names) for names in (journals, ledgers, indexes or ledgers)]
        return cls(*named)

    def all_directories(self) -> tuple[Path, ...]:
        """Return every journal, ledger and index directory once."""
        return tuple(dict.fromkeys((*self.journals, *self.ledgers, *self.indexes)))

    def storage_directories(self) -> tuple[Path, ...]:
        """Return every ledger and index directory once."""
        return tuple(dict.fromkeys((*self.ledgers, *self.indexes)))

    def record(self) -> "DirectoryRecord":
        """Return the newest readable record of the ledger directories' states; see `server.directories`."""
        from bkctl.storage.directory_record import newest_copy
        from bkctl.storage.fs import OsFs

        return newest_copy(OsFs(), self.all_directories(), [])

    def users(self) -> list[str]:
        """Describe each directory that a running process uses, as far as this process can see."""
        return [f"{directory} is in use by process {pid}" for directory, pid in self.processes().items()]

    def processes(self) -> dict[Path, int]:
        """Map each directory in use to the pid that uses it, as far as this process can see."""
        open_paths = dict(_open_paths())
        found = {}
        for directory in self.all_directories():
            prefix = os.path.join(directory, "")  # as text, because a busy machine has many open files
            pid = _lock_holder(directory) or next(
                (pid for path, pid in open_paths.items() if path.startswith(prefix)), None
            )
            if pid is not None:
                found[directory] = pid
        return found


def _current(name: str) -> Path:
    path = Path(name)
    if path.name != CURRENT and is_directory(path / CURRENT):
        path /= CURRENT
    if not is_directory(path):
        raise NotFoundError(f"no bookie directory {path.absolute()}; specify one that a bookie has written")
    return path.resolve()


def _lock_holder(directory: Path) -> int | None:
    """Return the pid that has locked the directory (bkctl's bookies) or a RocksDB in it (any bookie)."""
    return lock_holder(directory, directory / "ledgers" / "LOCK", directory / "locations" / "LOCK")


def _open_paths() -> Iterator[tuple[str, int]]:
    """Yield (path, pid) for the open files of the other processes that this one may inspect."""
    own = os.getpid()
    for pid in _numbers(Path("/proc")):
        if pid != own:
            for number in _numbers(Path(f"/proc/{pid}/fd")):
                try:
                    yield os.readlink(f"/proc/{pid}/fd/{number}"), pid
                except OSError:
                    continue


def _numbers(directory: Path) -> Iterable[int]:
    try:
        return [int(name) for name in os.listdir(directory) if name.isdigit()]
    except OSError:
        return ()

"""The stand-in for a ledger directory that is offline. It has no files and no ledgers."""

import errno
import mmap
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NoReturn, cast

from bkctl.formats import index as fmt
from bkctl.storage.directory_files import DirectoryFiles, DirectorySettings
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.disk_executor import NewPool


class _NoFiles:
    """Replaces the indexes and entry logs. It lists no ledger, and every other call raises OSError."""

    def __init__(self, current: Path) -> None:
        self._current = current

    def states(self) -> Iterator[tuple[int, fmt.LedgerData]]:
        return iter(())

    def tombstones(self) -> list[int]:
        return []

    def __getattr__(self, name: str) -> NoReturn:
        raise OSError(errno.ENODEV, "the directory is offline", str(self._current))


class OfflineDirectory(DirectoryStorage):
    """Keeps a directory's position, because a ledger's id determines its directory.

    A ledger that is absent here may still have been stored, so callers must check `offline` before they deny
    anything. `replayed_fences` holds the ledgers whose fences a journal replay could not apply.
    `records_retained` is set once a log mark may pass its journal records; see `retained_journals`. Its
    storage thread closes the directory that it has replaced, and prepares the next one.
    """

    offline = True
    accepts_adds = accepts_recovery_adds = confirms_recovery_adds = False

    def __init__(self, current: Path, new_pool: NewPool) -> None:
        settings = DirectorySettings(
            current,
            write_cache_bytes=2 * mmap.PAGESIZE,
            read_cache_bytes=0,
            read_ahead_count=0,
            entry_log_bytes_max=0,
        )
        absent = cast(Any, _NoFiles(current))
        files = DirectoryFiles(
            fs=absent, ledgers=absent, locations=absent, writer=absent, reader=absent, journal_logs=None
        )
        super().__init__(settings, files, new_pool)
        self.read_pool.abandon()
        self.replayed_fences: set[int] = set()
        self.records_retained = False

    def create_ledger(self, ledger_id: int, master_key: bytes, identity: bytes | None = None) -> NoReturn:
        raise OSError(errno.ENODEV, "the directory is offline", str(self.directory))

    def close(self) -> None:
        self.thread.shutdown()

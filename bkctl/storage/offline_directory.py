"""The stand-in for a ledger directory that is offline. It has no files and no ledgers."""

import errno
import mmap
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NoReturn, cast

from bkctl.formats import index as fmt
from bkctl.storage.corruption_reports import CorruptionReports
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.disk_executor import DiskExecutor
from bkctl.storage.ledger_states import LedgerStates
from bkctl.storage.read_cache import ReadCache
from bkctl.storage.write_cache import WriteCache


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
    `records_retained` is set once a log mark may pass its journal records; see `retained_journals`.
    """

    offline = True

    def __init__(self, current: Path) -> None:
        no_files = cast(Any, _NoFiles(current))
        LedgerStates.__init__(self, no_files)
        self._ledgers = self._locations = self._writer = self._reader = self._fs = no_files
        self.directory = current
        self.read_pool = DiskExecutor(0, "read")
        self.read_pool.abandon()
        self.journal_logs = self.flushing = self._frozen = self._open_logs = None
        self.corruption = CorruptionReports()
        self.read_cache = ReadCache(0)
        self.active = WriteCache(mmap.PAGESIZE)
        self.flush_errors = []
        self.accepts_adds = self.accepts_recovery_adds = False
        self.write_cache_hits = 0
        self.fill_limit = 1.0
        self.replayed_fences: set[int] = set()
        self.records_retained = False

    def create_ledger(self, ledger_id: int, master_key: bytes) -> NoReturn:
        raise OSError(errno.ENODEV, "the directory is offline", str(self.directory))

    def close(self) -> None:
        pass

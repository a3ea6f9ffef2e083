"""The resources that a bookie takes from its machine: files, memory, a port, locks, threads and indexes."""

import asyncio
import socket
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from bkctl.config.bookie import BookieSettings
from bkctl.runtime.cpu_limit import CpuLimit, find_cpu_limit
from bkctl.runtime.memory_limit import MemoryLimit, find_memory_limit
from bkctl.runtime.servers import stop_accepting
from bkctl.server.identity import DirectoryLocks, bind_port, lock_directories
from bkctl.server.requests.listener import reject_connections
from bkctl.storage.disk_executor import DiskExecutor
from bkctl.storage.fs import Fs
from bkctl.storage.gc.log_usage import EntryLogMetadataStore
from bkctl.storage.index import open_log_metadata
from bkctl.storage.journal.settings import JournalSettings
from bkctl.storage.journal.writer import Journal
from bkctl.storage.ledger_storage import LedgerStorage, StorageSettings


@dataclass(frozen=True, slots=True)
class Port:
    """The bookie's listening socket, which rejects connections during the startup."""

    number: int
    _socket: socket.socket
    _rejecting: asyncio.Server

    async def hand_over(self) -> socket.socket:
        """Stop rejecting connections, and return the socket for the listener."""
        await stop_accepting(self._rejecting)
        return self._socket

    async def close(self) -> None:
        with self._socket:
            await stop_accepting(self._rejecting)


class Environment:
    """The real machine. The simulators override its methods, and so run the whole bookie in virtual time."""

    def __init__(self, fs: Fs) -> None:
        self.fs = fs

    def memory_limit(self) -> MemoryLimit:
        return find_memory_limit()

    def cpu_limit(self) -> CpuLimit:
        return find_cpu_limit()

    async def open_port(self, settings: BookieSettings) -> Port:
        """Bind the bookie's port. Raises BookieStartError if it is in use or not permitted."""
        bound = bind_port(settings)
        try:
            return Port(bound.getsockname()[1], bound, await reject_connections(bound))
        except BaseException:
            bound.close()
            raise

    def lock_directories(self, settings: BookieSettings) -> AbstractContextManager[DirectoryLocks]:
        """Return the locks of the journal and ledger directories. Entering it blocks."""
        return lock_directories(settings)

    def new_pool(self, threads_max: int, name: str) -> DiskExecutor:
        return DiskExecutor(threads_max, name)

    def new_storage(self, settings: StorageSettings) -> LedgerStorage:
        """Return the storage with its indexes, which is not open yet."""
        return LedgerStorage(settings, self.fs, new_pool=self.new_pool)

    def new_journal(self, settings: JournalSettings, **callbacks: Callable[..., Any]) -> Journal:
        """Return a journal that is not started yet. `Journal` describes the callbacks."""
        return Journal(settings, self.fs, **callbacks)

    def open_log_metadata(self, current: Path, index_current: Path) -> EntryLogMetadataStore:
        """Open the garbage collector's cache for a ledger directory and its index directory. Blocks."""
        return open_log_metadata(current, index_current, self.fs.locate)

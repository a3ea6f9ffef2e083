"""A whole bookie, `BookieServer`, on a temporary directory and with indexes in memory.

A crash keeps every entry that the bookie has accepted, and a random prefix of the unsynced index batches.
"""

import asyncio
import os
import shutil
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from bkctl.client.factory import open_store
from bkctl.client.repair.peers import ClientPeers
from bkctl.config.bookie import BookieSettings
from bkctl.formats.index import entry_key
from bkctl.runtime.cpu_limit import CpuLimit
from bkctl.runtime.memory_limit import MemoryLimit
from bkctl.server.component import BookieView
from bkctl.server.environment import Environment
from bkctl.server.gc.status import GcPhase
from bkctl.server.identity import DirectoryLocks
from bkctl.server.start_stop import BookieServer, start_bookie
from bkctl.storage.fs import OsFs
from bkctl.storage.journal.settings import JournalSettings
from bkctl.storage.ledger_storage import LedgerStorage, StorageSettings
from bkctl.types import BookieId
from tests.sim.disk import Disk, Loss, SimEntryLogMetadataIndex, SimLedgersIndex, SimLocationsIndex
from tests.sim.operator.processes import URI, Machines, Process
from tests.sim.storage_node import InlineExecutor, SteppedJournal

_PORT = 3181
_CACHE_BYTES = 64 << 10
_DISK_BYTES = 1 << 40
_HOUR_MS = 3_600_000


class SimFs(OsFs):
    """Real files without syncs or threads. After a crash it refuses to open or change anything."""

    def __init__(self, usage: float = 0.5) -> None:
        self._usage = usage
        self._descriptors: set[int] = set()
        self._crashed = False

    def crash(self) -> None:
        self._crashed = True
        for descriptor in self._descriptors:
            os.close(descriptor)
        self._descriptors.clear()

    def _check(self) -> None:
        if self._crashed:
            raise asyncio.CancelledError

    def open(self, path: Path, flags: int) -> int:
        self._check()
        self._descriptors.add(descriptor := super().open(path, flags))
        return descriptor

    def close(self, fd: int) -> None:
        if not self._crashed:
            self._descriptors.remove(fd)
            super().close(fd)

    def write(self, *arguments: Any) -> None:
        self._check()
        super().write(*arguments)

    def write_all(self, *arguments: Any) -> None:
        self._check()
        super().write_all(*arguments)

    def truncate(self, *arguments: Any) -> None:
        self._check()
        super().truncate(*arguments)

    def allocate(self, fd: int, offset: int, size_bytes: int) -> None:
        if self.size(fd) < offset + size_bytes:
            self.truncate(fd, offset + size_bytes)

    def punch_hole(self, *arguments: Any) -> bool:
        self._check()
        return super().punch_hole(*arguments)

    def unlink(self, path: Path) -> None:
        self._check()
        super().unlink(path)

    discard = unlink

    def fsync(self, _file: Any) -> None:
        self._check()

    fdatasync = fsync_dir = write_back = fsync

    def usable_bytes(self, path: Path) -> int:
        return int(_DISK_BYTES * (1 - self._usage))

    def total_bytes(self, path: Path) -> int:
        return _DISK_BYTES


class SimJournal(SteppedJournal):
    """Commits its queue a moment after the first append, as the journal's thread would."""

    preallocate_bytes = 4096
    _due = False

    def __init__(self, settings: Any, *rest: Any, **calls: Any) -> None:
        super().__init__(replace(settings, preallocate_bytes=self.preallocate_bytes), *rest, **calls)

    def append(self, *arguments: Any, **named: Any) -> None:
        super().append(*arguments, **named)
        self._schedule()

    def release_appends(self) -> None:
        super().release_appends()
        self._schedule()

    def _schedule(self) -> None:
        if not self._due and not self._queue.empty():
            self._due = True
            asyncio.get_running_loop().call_later(0.001, self._commit_queue)

    def _commit_queue(self) -> None:
        self._due = False
        self.step()
        self._schedule()  # one group may not take the whole queue


class _NoLocks(DirectoryLocks):
    def acquire(self, current: Path) -> None:
        """Do nothing, because a killed process could not release its locks."""


class SimEnvironment(Environment):
    """A simulated machine. Its jobs finish at once, and its indexes are in `indexes`."""

    journal_class: Any = SimJournal
    cache_bytes = _CACHE_BYTES

    def __init__(self, fs: Any, indexes: Disk | None = None) -> None:
        super().__init__(fs)
        self._indexes = indexes

    def memory_limit(self) -> MemoryLimit:
        return MemoryLimit(2 << 30)

    def cpu_limit(self) -> CpuLimit:
        return CpuLimit()

    async def open_port(self, settings: BookieSettings) -> Any:
        async def nothing() -> None:
            """The simulated network needs no socket."""

        async def hand_over() -> Any:
            return SimpleNamespace(setsockopt=lambda *_option: None, getsockopt=lambda *_option: 0)

        return SimpleNamespace(number=_PORT, hand_over=hand_over, close=nothing)

    def lock_directories(self, settings: BookieSettings) -> Any:
        return nullcontext(_NoLocks())

    def new_pool(self, threads_max: int, name: str) -> Any:
        return InlineExecutor()

    def new_storage(self, settings: StorageSettings) -> LedgerStorage:
        small = replace(
            settings, write_cache_bytes=self.cache_bytes, write_cache_bytes_max=8 * self.cache_bytes
        )
        return _Storage(small, self.fs, open_indexes=self._open_indexes, new_pool=self.new_pool)

    def new_journal(self, settings: JournalSettings, **callbacks: Any) -> Any:
        return self.journal_class(settings, self.fs, **callbacks)

    def open_log_metadata(self, current: Path, index_current: Path) -> Any:
        return self.open_index(SimEntryLogMetadataIndex, current / "metadata-cache")

    def open_index(self, kind: Callable[..., Any], path: Path) -> Any:
        return kind(self._indexes, path)

    def _open_indexes(self, current: Path, _block_cache: object) -> tuple[Any, Any]:
        ledgers = self.open_index(SimLedgersIndex, current / "ledgers")
        return ledgers, self.open_index(SimLocationsIndex, current / "locations")


class _Storage(LedgerStorage):
    def check_files(self, current: Path, index_current: Path) -> None:
        """Accept entry logs without the files of an index, because the indexes are in memory."""


class _Observer:
    """A component that gives the simulation access to a bookie that is still starting."""

    view: BookieView | None = None

    async def open(self, view: BookieView) -> list[Any]:
        self.view = view
        return []

    async def serving(self, yes: bool) -> None: ...

    async def close(self) -> None: ...


class SimBookie:
    """A machine with a bookie's directories. `server` is None while no bookie serves there."""

    environment_class = SimEnvironment

    def __init__(self, machines: Machines, name: str, directory: Path, ledger_directories: int = 1) -> None:
        self.name = name
        self.bookie_id = BookieId(f"{name}:{_PORT}")
        self.process: Process | None = None
        self.server: BookieServer | None = None
        self.retired = False  # it never starts again
        self.starts = 0
        self.disk_usage = 0.5  # from the next start on
        self._started_at = self._earlier_running_us = 0
        self._observer = _Observer()
        self._machines = machines
        self._directory = directory / name
        self._indexes = Disk()
        self._fs = SimFs()
        self._stored: dict[tuple[int, int], bytes] = {}  # what it had when it stopped
        self._identified: set[int] = set()  # the ledgers that it had identified and journaled by then
        self._generation_was_behind = False
        self.settings = BookieSettings(
            metadata_uri=URI,
            advertised_address=name,
            journal_directories=(str(self._directory / "journal"),),
            ledger_directories=tuple(str(self._directory / f"ledgers{n}") for n in range(ledger_directories)),
            journal_piece_bytes_min=0,
            read_cache_mib=0,
            scrub_enabled=False,  # the oracle's reads would repair what a simulation corrupts
            flush_interval_ms=_HOUR_MS,
            disk_check_interval_ms=_HOUR_MS,
            gc_wait_ms=_HOUR_MS,
            gc_over_replicated_wait_ms=1,
        )

    def start(self, **changed: Any) -> None:
        """Start the bookie with these settings, unless it is running. It may refuse to start."""
        if self.process is not None or self.retired:
            return
        self.process = process = Process(self._machines, self.name)
        self._fs, self._observer = self._new_fs(), _Observer()
        self.starts, self._started_at = self.starts + 1, process.world.now
        process.call(self._start(process, replace(self.settings, **changed)))

    def _new_fs(self) -> SimFs:
        return SimFs(self.disk_usage)

    async def _start(self, process: Process, settings: BookieSettings) -> None:
        environment, observer = self.environment_class(self._fs, self._indexes), self._observer
        try:
            store = await open_store(URI)
            server = await start_bookie(
                settings, store, environment, observer, ClientPeers(store), host=self.name
            )
        except Exception:
            process.world.covered["bookie refuses to start"] += 1
            process.world.after(0, partial(self._exit, process))
            raise
        self.server = server
        process.log("serves")
        self._check_identities(server)
        server.failed.add_done_callback(lambda _: process.world.after(0, partial(self._exit, process)))

    def _check_identities(self, server: BookieServer) -> None:
        """Check that no identity was lost, because `gc release` would delete such a ledger if it returns."""
        for ledger_id, entry_id in self._stored:
            ledger = server.storage.ledger(ledger_id)
            if ledger_id in self._identified and ledger is not None and ledger.identity is None:
                is_stored = self.entry(ledger_id, entry_id) is not None
                assert not is_stored, f"I21: {self.name} has lost the identity of ledger {ledger_id}"

    @property
    def _listening(self) -> BookieServer | None:
        """The server that accepts adds. It does so before `start` returns, while it is still registering."""
        return self._observer.view.server if self.name in self._machines.listening else None

    def _exit(self, process: Process) -> None:
        if self.process is process:
            self.crash()

    @property
    def running_us(self) -> int:
        """The time for which its processes have run, in total."""
        current_us = 0 if self.process is None else self._machines.world.now - self._started_at
        return self._earlier_running_us + current_us

    def stop(self) -> None:
        """Begin a clean shutdown. The caller ends the process afterwards."""
        if (server := self.server) is not None:
            self._remember_entries()
            self.server = None
            del self._machines.listening[self.name]
            self.process.call(server.stop())

    def _remember_entries(self) -> None:
        self._stored = {key: entry for key in self._keys() if (entry := self.entry(*key)) is not None}
        self._identified = {
            ledger_id
            for ledger_id, _ in self._stored
            if (ledger := self._listening.storage.ledger(ledger_id)) is not None
            and ledger.identity is not None
            and ledger.writer_checked
            and ledger.key_journaled
        }

    def crash(self) -> None:
        if self.process is None:
            return
        if (server := self._listening) is not None:
            with self.process.running():
                server.bookie.release_appends()
                server.journals[0].step()  # the oracle counts what is queued there as stored
            self._generation_was_behind = self.generation_is_behind
            self._remember_entries()
        rng = self._machines.world.stream(f"crash {self.name} {self._machines.world.now}")
        self._indexes = self._indexes.after_power_loss(Loss.TAIL, rng)
        self.power_off()

    def power_off(self) -> None:
        if self.process is not None:
            self._earlier_running_us = self.running_us
            self._fs.crash()
            self.process.kill()
            self.process = self.server = None

    def wipe(self) -> None:
        """Replace the disks with empty ones."""
        self.power_off()
        shutil.rmtree(self._directory, ignore_errors=True)
        self._indexes, self._stored = Disk(), {}

    @property
    def collecting(self) -> bool:
        return self.server is not None and self.server.collector.phase is not GcPhase.IDLE

    @property
    def generation_is_behind(self) -> bool:
        """Whether it has received a ledger and has not yet recorded the generation that follows from it."""
        if (server := self._listening) is None:
            return self._generation_was_behind
        return server.guard._raise_wanted or server.guard._lock.locked()

    @property
    def has_ledgers(self) -> bool:
        assert self.server is not None
        stores = any(directory.ledgers for directory in self.server.storage.directories)
        return stores or bool(self.server.guard.history.handed_off.size)

    def _keys(self) -> list[tuple[int, int]]:
        assert self._listening is not None
        return [
            (ledger_id, entry_id)
            for directory in self._listening.storage.directories
            if not directory.offline
            for ledger_id in (*directory.ledger_ids().tolist(), *directory.retained)
            for entry_id in directory.loader.load_entry_ids(ledger_id).tolist()
        ]

    def entry(self, ledger_id: int, entry_id: int) -> bytes | None:
        """Return the stored replica of an entry, intact or not."""
        if (server := self._listening) is None:
            return self._stored.get((ledger_id, entry_id))
        directory = server.storage.directory_for(ledger_id)
        if ledger_id not in directory.ledgers and ledger_id not in directory.retained:
            return None
        found = directory.cached(entry_key(ledger_id, entry_id))
        if found is None:
            (found,) = directory.loader.load_entries([(ledger_id, entry_id)])
        return found if isinstance(found, bytes) else None

    def corrupt(self, payload: bytes) -> None:
        """Overwrite the first byte of this payload in the running bookie's write caches and files."""
        assert self.server is not None
        (directory,) = self.server.storage.directories
        for cache in filter(None, (directory.active, directory.flushing)):
            cache.view[: cache.used] = bytes(cache.view[: cache.used]).replace(payload, b"?" + payload[1:])
        for path in (*self._directory.glob("*/current/*.log"), *self._directory.glob("*/current/*.txn")):
            with path.open("r+b") as file:
                data = file.read(_CACHE_BYTES * 2).replace(payload, b"?" + payload[1:])
                file.seek(0)
                file.write(data)

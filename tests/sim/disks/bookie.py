"""A machine with volumes and a whole `BookieServer`, whose threads are events in virtual time."""

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

from bkctl.client.factory import open_store
from bkctl.client.repair.peers import ClientPeers
from bkctl.config.bookie import BookieSettings
from bkctl.errors import BkctlError
from bkctl.formats.entry_log import file_name
from bkctl.formats.index import entry_key
from bkctl.formats.small_files import decode_last_mark
from bkctl.server.start_stop import BookieServer, start_bookie
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.disk_executor import offline_error
from bkctl.storage.gc.directory import DirectoryCollector
from bkctl.storage.journal.settings import JournalSettings
from bkctl.types import BookieId
from tests.sim.disk import Loss
from tests.sim.disks.plans import Layout, Phase
from tests.sim.disks.volumes import ROOT, File, KilledError, Mounts, Volume, VolumeFs, mount_point
from tests.sim.operator.bookie import SimEnvironment
from tests.sim.operator.processes import URI, Machines, Process
from tests.sim.storage_node import InlineExecutor
from tests.sim.world import MS

_CACHE_BYTES = 96 << 10
_LOG_BYTES_MAX = 2048  # the header and seven entries
_JOURNAL_BYTES_MAX = 2048
_NEVER_MS = 1 << 40
_POLL_S = 0.02
_JOB_US_MAX = 600
_PAUSE_US_MAX = 6 * MS


@dataclass(slots=True)
class _Trap:
    phase: Phase
    calls: int  # the I/O calls in that phase that pass first
    strike: Callable[[], None]


class _BlockedError(Exception):
    """The job must wait for a thread that is paused further up the stack. It runs again later."""


class _Pool(InlineExecutor):
    """A `DiskExecutor`. With one thread, its jobs run in order and never overlap.

    Simulated disks do not hang, but a job may be abandoned while it is paused.
    """

    def __init__(self, threads_max: int, _name: str) -> None:
        self.ordered = threads_max == 1
        self.jobs: deque[Callable[[], None]] = deque()
        self.busy = False
        self.stalled_until = 0  # no job starts by itself before this time
        self._closed = False
        self._awaited: list[asyncio.Future[Any]] = []

    def submit(self, fn: Callable[..., Any], /, *arguments: Any, **named: Any) -> "Future[Any]":
        """Run a job for which another thread waits. The rest of the world may continue first."""
        process = asyncio.get_running_loop()
        assert isinstance(process, BookieProcess)
        process.pause_thread()
        self._drain()
        return super().submit(self.call, partial(fn, *arguments, **named))

    def accept(self, future: asyncio.Future[Any]) -> None:
        self._awaited = [*(each for each in self._awaited if not each.done()), future]
        if self._closed:
            future.set_exception(offline_error())

    def call(self, fn: Callable[..., Any], /, *arguments: Any) -> Any:
        if self._closed:
            raise offline_error()
        return fn(*arguments)

    def tick(self) -> None:
        """Do nothing, because no job lasts as long as a tick."""

    note_progress = tick

    def abandon(self) -> None:
        self._closed = True
        for future in self._awaited:
            if not future.done():
                future.set_exception(offline_error())

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        self._closed = True
        if wait:
            if self.busy:
                raise _BlockedError
            self._drain()

    def _drain(self) -> None:
        while self.jobs:
            self.jobs.popleft()()


class BookieProcess(Process):
    """One incarnation of a bookie."""

    def __init__(self, machines: Machines, name: str, mounts: Mounts, before_io: Callable[[], None]) -> None:
        super().__init__(machines, name)
        self.fs = VolumeFs(mounts, before_io)
        self._in_job = False

    def _iterate(self) -> None:
        with suppress(KilledError):
            super()._iterate()

    def _failure(self) -> BaseException | None:
        """Ignore the errors of a disk. If a background task does not handle one, the bookie exits."""
        errors = (task.exception() for task in self._tasks if task.done() and not task.cancelled())
        return next((each for each in errors if not isinstance(each, BkctlError | OSError | None)), None)

    def run_in_executor(self, executor: Any, func: Callable[..., Any], *args: Any) -> asyncio.Future[Any]:
        """Run the job a little later, and deliver its result later again."""
        future, thread = self.create_future(), executor or _Pool(1, "")
        thread.accept(future)
        thread.jobs.append(partial(self._run_job, thread, future, partial(func, *args)))
        self._soon(partial(self._next_job, thread))
        return future

    def _soon(self, event: Callable[[], None]) -> None:
        self.world.after(int(self.machines.random() * _JOB_US_MAX), event)

    def _next_job(self, thread: _Pool) -> None:
        if self.world.now < thread.stalled_until:
            self.world.after(thread.stalled_until - self.world.now, partial(self._next_job, thread))
        elif thread.busy:
            self._soon(partial(self._next_job, thread))
        elif thread.jobs:
            (thread.jobs.popleft if thread.ordered or self.machines.random() < 0.5 else thread.jobs.pop)()()

    def _run_job(self, thread: _Pool, future: asyncio.Future[Any], job: Callable[[], Any]) -> None:
        if self.over or future.done():
            return
        outer, thread.busy, self._in_job = self._in_job, thread.ordered, True
        try:
            with self.running():
                settle = partial(future.set_result, job())
        except KilledError:
            return
        except _BlockedError:
            thread.jobs.append(partial(self._run_job, thread, future, job))
            self._soon(partial(self._next_job, thread))
            return
        except Exception as error:
            settle = partial(future.set_exception, error)
        finally:
            thread.busy, self._in_job = False, outer
        self._soon(lambda: self.post_event(lambda: future.done() or settle()))

    def pause_thread(self) -> None:
        """Let the world continue in the middle of a job, such as a compaction."""
        if self._in_job:
            self.world.run(self.world.now + int(self.machines.random() ** 3 * _PAUSE_US_MAX))
            self.fs.enter()


class Machine:
    """A bookie's volumes, and its process. `server` is None while the bookie does not serve."""

    def __init__(self, machines: Machines, mounts: Mounts, name: str, layout: Layout) -> None:
        self.name = name
        self.bookie_id = BookieId(f"{name}:3181")
        self.process: BookieProcess | None = None
        self.server: BookieServer | None = None
        self.journals: list[Any] = []  # of every process that has served
        self.refusal: Exception | None = None  # why the last process did not start
        self.replayed = False  # a journal was replayed in this round
        self.traps: list[_Trap] = []
        self.replacing = 0  # calls of `bring_online` in progress
        self._stopping = False
        self._machines = machines
        self._mounts = mounts
        numbers = range(layout.directories)
        self.settings = BookieSettings(
            metadata_uri=URI,
            advertised_address=name,
            journal_directories=(
                f"{ROOT}{name}-{'journal' if layout.directories > 1 else 'ledgers0/journal'}",
            ),
            journal_piece_bytes_min=1,
            ledger_directories=tuple(f"{ROOT}{name}-ledgers{n}" for n in numbers),
            index_directories=tuple(f"{ROOT}{name}-index{n}" for n in numbers if layout.separate_indexes),
            journal_backups_max=0,
            entry_log_bytes_max=_LOG_BYTES_MAX,
            read_cache_mib=layout.read_cache,
            check_first_adds=bool(layout.check_first_adds),
            reserve_file_bytes=0,
            scrub_period_s=0,
            flush_interval_ms=_NEVER_MS,
            disk_check_interval_ms=_NEVER_MS,
            gc_wait_ms=_NEVER_MS,
            major_compaction_ratio=0.99,
            compaction_entries_per_s=100 if name == "b1" else 0,  # so that other work overtakes them
        )
        self.create_directories()

    def create_directories(self) -> None:
        settings, mounts = self.settings, self._mounts
        for path in (
            *settings.ledger_directories,
            *settings.index_directories,
            *settings.journal_directories,
        ):
            volume = mounts.get(mount_point(path)) or mounts.mount_empty(path)
            volume.directories |= {path, f"{path}/current"}

    def directory_of(self, ledger_id: int) -> int:
        return ledger_id % len(self.settings.ledger_directories)

    def paths(self, number: int) -> list[str]:
        """Return the mount points of a ledger directory and of its separate index directory."""
        return [
            self.settings.ledger_directories[number],
            *self.settings.index_directories[number : number + 1],
        ]

    @property
    def volumes(self) -> list[Volume]:
        return [volume for path, volume in self._mounts.items() if path.startswith(f"{ROOT}{self.name}-")]

    @property
    def journal_writes(self) -> tuple[int, int]:
        """The numbers of appends that its journals have synced, and received."""
        return sum(each.written for each in self.journals), sum(each.appended for each in self.journals)

    def journal_id_of(self, file: File) -> int | None:
        """Return the journal id of an entry log that is still a journal file."""
        files = self._mounts.of(self.settings.journal_directories[0]).files
        names = [Path(name) for name, each in files.items() if name.endswith(".txn") and each is file]
        return int(names[0].stem, 16) if names else None

    def may_replay(self, journal_id: int, position: int) -> bool:
        """Return whether the durable log mark has yet to pass a position that may be indexed already."""
        path = f"{self.settings.ledger_directories[0]}/current/lastMark"
        mark = self._mounts.of(path).files.get(path)
        if self.server is None or self.is_in(Phase.FLUSH) or mark is None or not mark.durable:
            return True
        return decode_last_mark(mark.durable) <= (journal_id, position)

    # -- the process ---------------------------------------------------------------------------------

    def start(self, done: Callable[[], None] = lambda: None, **changed: Any) -> None:
        """Start the bookie with these settings, unless it is running. Call `done` if it serves or refuses."""
        if self.process is None:
            self.refusal, self.replayed, self._stopping = None, True, False
            self.process = BookieProcess(self._machines, self.name, self._mounts, self._before_io)
            self.process.call(self._start(self.process, replace(self.settings, **changed), done))

    async def _start(
        self, process: BookieProcess, settings: BookieSettings, done: Callable[[], None]
    ) -> None:
        store = await open_store(URI)
        environment = _Environment(process.fs)
        try:
            server = await start_bookie(
                settings, store, environment, None, ClientPeers(store), host=self.name
            )
        except (BkctlError, OSError) as error:
            if self.process is process:
                process.log(f"refuses to start: {error}")
                self.refusal = error
                self.crash(None)
                done()
            return
        self.server = server
        self.journals += server.journals
        process.log("serves")
        done()
        server.failed.add_done_callback(lambda failed: self._exit(process, failed.result()))

    def _exit(self, process: BookieProcess, error: BaseException) -> None:
        if self.process is process:  # journals never fail here
            violation = AssertionError(f"expect that {self.name} survives its ledger directories: {error!r}")
            violation.__cause__ = error
            process.fail(violation)

    async def serve(self, request: Coroutine[Any, Any, Any]) -> None:
        """Run an operator's request, which a shutdown may break off with any error."""
        server = self.server
        try:
            await request
        except Exception:
            if server is not None and not server.view.stopping:
                raise

    async def stop(self) -> None:
        """Shut down in order. Run this in the bookie's process."""
        server, self.server = self.server, None
        if server is not None:
            self._stopping = True
            with suppress(OSError):  # the daemon reports it and exits
                await server.stop()
            self.crash(None)

    def crash(self, loss: Loss | None, *, tear: bool = False) -> None:
        """Kill the process, even in the middle of a call. With `loss`, the machine also loses power."""
        process, self.process, self.server, self.replacing = self.process, None, None, 0
        if process is not None:
            process.fs.killed = True
            self._machines.listening.pop(self.name, None)
            for transport in process.transports:
                transport.abort()
            process.world.after(0, process.kill)
        if loss is not None:
            for volume in self.volumes:
                volume.lose_power(loss, tear=tear)

    # -- the running bookie --------------------------------------------------------------------------

    def check_disks(self) -> None:
        """Let the periodic disk check run now."""
        self.process.post_event(self.server.disk_checks.request)

    @property
    def offline(self) -> list[int]:
        """The numbers of the offline directories."""
        directories = () if self.server is None else self.server.storage.directories
        return [number for number, directory in enumerate(directories) if directory.offline]

    def is_exchanged(self, path: str) -> bool:
        """Return whether the volume that the bookie has opened was unmounted, even if only for a moment."""
        monitor = self.server.directories.disks.monitor
        opened = monitor._at_start[path]
        return opened is None or opened[0] != self._mounts[path].device or path in monitor._gone

    def is_in_limbo(self, ledger_id: int) -> bool:
        descriptor = self.server.storage.ledger(ledger_id)
        return descriptor is not None and descriptor.limbo

    def unflushed(self, ledger_id: int, entry_id: int) -> bytes | None:
        directory, key = self.server.storage.directory_for(ledger_id), entry_key(ledger_id, entry_id)
        return directory.cached(key) if directory.is_unflushed(key) else None

    def unrepaired(self, ledger_id: int) -> set[int]:
        """Return the entries that the scrubber's status names, and `health` with it."""
        reports = self.server.scrubber.status().unrepaired
        return {entry_id for each in reports if each.ledger_id == ledger_id for entry_id in each.entry_ids}

    @property
    def open_logs(self) -> set[str]:
        """The entry logs that still receive entries."""
        online = (each for each in self.server.storage.directories if not each.offline)
        logs = [(each.directory, log_id) for each in online for log_id in _open_log_ids(each)]
        return {f"{directory}/{file_name(log_id)}" for directory, log_id in logs}

    async def bring_online(self, number: int, *, keep_data: bool) -> None:
        process = self.process
        self.replacing += 1
        self.replayed |= keep_data  # the retained journal files are applied to the old disk
        try:
            await self.server.directory_manager.bring_online(number, keep_data=keep_data)
        finally:
            self.replacing -= self.process is process

    async def scrub(self) -> None:
        """Scrub every directory once."""
        await self.server.scrubber.start()
        while self.is_in(Phase.SCRUB):
            await asyncio.sleep(_POLL_S)

    async def release_retained(self) -> None:
        """Give up the deleted ledgers that an old disk has brought back, as `gc release` does."""
        if count := len(self.server.retained.releasable):
            await self.server.deletions.release(count)

    async def collect(self) -> None:
        """Flush, and force a garbage collection."""
        await self.server.flush()
        while not await self.server.collector.run_now(force=True):
            await asyncio.sleep(_POLL_S)

    # -- faults at a chosen call ---------------------------------------------------------------------

    def set_trap(self, phase: Phase, calls: int, strike: Callable[[], None]) -> None:
        """Call `strike` before an I/O call in this phase, after `calls` others have passed."""
        self.traps.append(_Trap(phase, calls, strike))

    def _before_io(self) -> None:
        for trap in self.traps[:]:
            if self.is_in(trap.phase):
                trap.calls -= 1
                if trap.calls < 0:
                    self.traps.remove(trap)
                    trap.strike()

    def is_in(self, phase: Phase) -> bool:
        """Return whether the bookie's own state shows this phase."""
        if (server := self.server) is None:
            return phase is (Phase.STOP if self._stopping else Phase.START) and self.process is not None
        match phase:
            case Phase.ADD:
                queued = server.journals[0].queued_bytes > 0
                return queued and not any(map(self.is_in, (Phase.FENCE, Phase.REPAIR, Phase.REFILL)))
            case Phase.COMMIT:
                files = self._mounts.of(self.settings.journal_directories[0]).files
                writes = (each for name in files if name.endswith(".txn") for each in files[name].unsynced)
                return any(offset and data and any(data) for offset, data in writes)
            case Phase.FENCE:
                return bool(server.bookie._fencing)
            case Phase.FLUSH:
                return server.checkpointer._lock.locked()
            case Phase.COMPACTION:
                return any(each.collector.sources for each in server.collector._directories.workers)
            case Phase.HOLES:
                return any(each.collector._punched_ids for each in server.collector._directories.workers)
            case Phase.RELOCATION:
                return any(
                    self._has_published(each.collector) for each in server.collector._directories.workers
                )
            case Phase.REMOVAL:
                collectors = (each.collector for each in server.collector._directories.workers)
                return any(not each._exists(source) for each in collectors for source in each.sources)
            case Phase.SCRUB:
                return any(each.progress.running for each in server.scrubber._directories.values())
            case Phase.REPAIR:
                repairs = (each.repair for each in server.scrubber._directories.values())
                return any(repair._lock.locked() and repair._unrepaired for repair in repairs)
            case Phase.OFFLINE:
                return not server.directories._recorded and not self.replacing
            case Phase.REPLACEMENT:
                return self.replacing > 0
            case Phase.REFILL:
                return server.integrity.status.running

    def _has_published(self, collector: DirectoryCollector) -> bool:
        outputs = collector._compactor.outputs if collector.sources else ()
        paths = (f"{collector.directory}/{file_name(log_id)}" for log_id in outputs)
        return any(path in self._mounts.of(path).files for path in paths)


def _open_log_ids(directory: DirectoryStorage) -> set[int]:
    journals, log = directory.journal_logs, directory._writer._log
    return (journals.log_ids if journals else set()) | ({log.log_id} if log else set())


class _Environment(SimEnvironment):
    """A machine whose indexes are on its volumes, and whose jobs are delayed."""

    cache_bytes = _CACHE_BYTES

    def new_pool(self, threads_max: int, name: str) -> Any:
        return _Pool(threads_max, name)

    def new_journal(self, settings: JournalSettings, **callbacks: Any) -> Any:
        return super().new_journal(replace(settings, size_bytes_max=_JOURNAL_BYTES_MAX), **callbacks)

    def open_index(self, kind: Callable[..., Any], path: Path) -> Any:
        return self.fs.open_index(kind, path)

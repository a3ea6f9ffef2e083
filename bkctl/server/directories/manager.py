"""Takes a running bookie's ledger directories offline, and brings them back online.

A ledger directory and its index directory change state together. Invariants:

1. A directory goes offline only while another one works. Otherwise the bookie becomes read-only, because a
   failure that affects every disk is more likely to be temporary.
2. An offline directory accepts nothing and denies nothing. No log mark advances, and no store history is
   written, until the directory record says so durably. After an earlier crash the journal still completes it.
3. The record keeps the directory's fences and tombstones, and the next disk receives them.
4. Files of a directory that was offline are served only if an operator asks for it, and only in limbo.
5. Its unflushed journal records are retained before a log mark passes them; see `retention`.
6. Nothing waits for an offline directory, except the closing of its files; see `threads`.

Source: none. Upstream becomes read-only or shuts down.
"""

import asyncio
import errno
import logging
from array import array
from collections.abc import Awaitable, Callable, Collection, Coroutine, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any, Protocol, TypeVar

from bkctl.config.bookie import BookieSettings
from bkctl.errors import BadInputError, BkctlError, BookieStartError, CorruptDataError, RefusedError
from bkctl.formats import cookie as cookie_format
from bkctl.formats.cookie import Cookie
from bkctl.formats.directory_record import DirectoryEntry, DirectoryRecord, ServiceState
from bkctl.runtime.timestamps import now_ms
from bkctl.server.directories import join
from bkctl.server.directories.labels import LabelWriter
from bkctl.server.directories.markers import ReplicaMarkers
from bkctl.server.directories.probe import (
    describe,
    is_disk_failure,
    is_separable,
    mount_point,
    paths_of,
    probe,
)
from bkctl.server.directories.retention import JournalRetention
from bkctl.server.directories.startup import check_position, offline_paths, without_offline
from bkctl.server.directories.threads import TICK_S, DirectoryThreads
from bkctl.server.disk_monitor import DiskMonitor
from bkctl.server.identity import DirectoryLocks, check_separate_disks, current_directories
from bkctl.server.integrity.unclean_shutdown import mark_dirty
from bkctl.server.store_guard import StoreGuard
from bkctl.storage.checkpoint import wait_for_disks
from bkctl.storage.directory_record import write_copy, write_to_journals
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.fs import Fs, suppress_no_space, write_file
from bkctl.storage.journal.files import read_last_marks, write_last_mark
from bkctl.storage.ledger_ids import ascending_ids
from bkctl.storage.ledger_storage import LedgerStorage, flush_now
from bkctl.storage.offline_directory import OfflineDirectory
from bkctl.storage.pools import Cancel, run_in, start_in
from bkctl.storage.unchecked import UNCHECKED

log = logging.getLogger(__name__)

_FLUSH_FAILURES_MAX = 2  # in succession; a second attempt writes to a new entry log
_PROBE_PAUSE_S = 1.0
_RETRY_S = 5.0
_CLOSE_WAIT_S = 10.0
_REASON_CHARS_MAX = 1000

_Result = TypeVar("_Result")


class Host(Protocol):
    """The part of `BookieServer` that depends on the directories."""

    guard: StoreGuard
    labels: LabelWriter

    async def flush(self) -> None: ...

    def directories_changed(self) -> None:
        """Apply a change of `storage.directories`."""

    async def prepare_directory(self, directory: DirectoryStorage) -> None:
        """Load what background work needs from a directory that is about to serve."""

    async def release_directory(self, number: int) -> None:
        """Wait until background work has stopped using the former storage at this position."""

    async def check_integrity(self) -> None:
        """Restore the entries of the ledgers in limbo, if an integrity check is due."""


@dataclass(frozen=True, slots=True)
class DirectoryStatus:
    """The state of one ledger directory. `released` is False while an offline one still has open files."""

    number: int
    paths: Sequence[str]
    state: ServiceState
    reason: str
    since_ms: int
    released: bool


class DirectoryManager:
    """Manages the states of one bookie's ledger directories, on the event loop.

    `failures` counts the directories that went offline since startup without an operator's request.
    """

    def __init__(
        self,
        host: Host,
        settings: BookieSettings,
        fs: Fs,
        record: DirectoryRecord,
        *,
        cookie: Cookie,
        storage: LedgerStorage,
        monitor: DiskMonitor,
        threads: DirectoryThreads,
        locks: DirectoryLocks,
        spawn: Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]],
    ) -> None:
        """`record` is the result of `plan_start`, and `spawn` runs a task until the bookie stops."""
        self.record = record
        self.failures = 0
        self.retention = JournalRetention(
            fs, threads.control, settings.journal_directories, lambda: self.record
        )
        self._host = host
        self._settings = settings
        self._fs = fs
        self._cookie = cookie
        self._storage = storage
        self._monitor = monitor
        self._threads = threads
        self._locks = locks
        self._spawn = spawn
        self._recorded = True
        self._lock = asyncio.Lock()  # for changes of `record`
        self._commands = asyncio.Lock()
        self._mounts: dict[int, tuple[str, ...]] = {}
        # The offline directories whose ledgers are not in `record` yet, and whether they know all of them.
        self._unlisted: dict[int, tuple[DirectoryStorage, bool]] = {}
        self._closing: dict[int, asyncio.Task[None]] = {}
        self._unclosed: set[int] = set()
        self._timed_out: set[int] = set()  # the unclosed directories that went offline because they hang
        self._suspected = self._probing = self._running = self._stopped = False
        self._has_several = len(record.entries) > 1
        self._probes: dict[int, asyncio.Future[str | None]] = {}
        self._tasks: list[asyncio.Task[None]] = []
        self._markers: ReplicaMarkers | None = None

    @property
    def statuses(self) -> list[DirectoryStatus]:
        return [
            DirectoryStatus(
                n, paths_of(self._settings, n), e.state, e.reason, e.since_ms, n not in self._unclosed
            )
            for n, e in enumerate(self.record.entries)
        ]

    def number_of(self, path: str) -> int:
        """Return the position of a ledger directory, given its path or its index's. Raises BadInputError."""
        for number in range(len(self.record.entries)):
            if Path(path) in map(Path, paths_of(self._settings, number)):
                return number
        known = ", ".join(self._settings.ledger_directories)
        raise BadInputError(f"{path} is not a ledger or index directory of this bookie, which has {known}")

    def require_recorded(self) -> None:
        """Raise OSError if a change of state is not durable yet (any thread)."""
        if not self._recorded:
            raise OSError(errno.EAGAIN, "the state of the ledger directories is not recorded yet")

    def recorded_offline_paths(self) -> list[str]:
        """Return the directories that are durably offline. Raises as `require_recorded`."""
        self.require_recorded()
        return offline_paths(self._settings, self.record)

    def check_writable(self) -> None:
        """Raise OSError unless the set of directories is the recorded one, on the same disks (any thread)."""
        self.require_recorded()
        self._monitor.check_identity()

    # -- startup and shutdown ----------------------------------------------------------------------

    async def open(self, replaced: Collection[Path]) -> None:
        """Make the record durable, before anything else is written. Raises OSError.

        `replaced` are the `current` directories that join empty, and whose former disks are therefore stale.
        """
        for number, entry in enumerate(self.record.entries if self._has_several else ()):
            if entry.state is ServiceState.OFFLINE:
                log.error("%s is offline: %s", self._settings.ledger_directories[number], entry.reason)
            else:
                self._mounts[number] = await run_in(
                    self._threads.control, self._find_mounts, number, on_cancel=Cancel.ABANDON
                )
                if any(current in replaced for current in self._currents(number)):
                    self.record = self.record.with_joined(number, entry, now_ms())
        if self.record.epoch:
            await self._save()
        if self._has_several and await run_in(
            self._threads.control, self._storage.needs_integrity_check, on_cancel=Cancel.ABANDON
        ):
            with suppress_no_space():  # other versions set it in the first directory only
                await run_in(
                    self._threads.control,
                    self._storage.set_needs_integrity_check,
                    True,
                    on_cancel=Cancel.ABANDON,
                )

    async def record_replayed_fences(self) -> None:
        """Add the fences that the replay could not apply to the record. Raises OSError."""
        epoch = self.record.epoch
        for number, directory in enumerate(self._storage.directories):
            if isinstance(directory, OfflineDirectory):
                entry = self.record.entries[number]
                fenced = ascending_ids(entry.fenced, array("q", directory.replayed_fences))
                if len(fenced) > len(entry.fenced):
                    self.record = self.record.with_entry(number, replace(entry, fenced=fenced))
        if self.record.epoch > epoch:
            await self._save()

    async def start(self) -> None:
        """Start the background work. With `accept_empty`, offline directories that are empty come online."""
        self._running = True
        guard = self._host.guard
        self._markers = ReplicaMarkers(guard.store, guard.bookie_id, lambda: self.record)
        self._restart_tasks()
        if self._has_several:
            self._spawn(self.retention.run(guard))
        if self._settings.integrity_checking and self._settings.accept_empty:
            for number in self.record.numbers(ServiceState.OFFLINE):
                try:
                    await self.bring_online(number)
                except RefusedError as error:
                    log.warning("a directory stays offline: %s", error)

    async def stop(self) -> None:
        """Start no more background work, and give offline directories a moment to close unless they hang."""
        self._running, self._stopped = False, True
        closing = [task for number, task in self._closing.items() if number not in self._timed_out]
        await wait_for_disks(closing, _CLOSE_WAIT_S)

    @property
    def blocked(self) -> bool:
        """Whether a thread may be waiting for a hung disk, so that closing the storage would hang too."""
        errors = [error for each in self._storage.directories for error in each.flush_errors[-1:]]
        return (
            any(task.cancelled() or not task.done() for task in self._closing.values())
            or any(not probed.done() for probed in self._probes.values())
            or any(isinstance(error, TimeoutError) for error in errors)
        )

    def rejected(self, ledger_id: int) -> None:
        """Note that a request for a ledger of an offline directory was rejected."""
        if self._markers is not None:
            self._markers.watch(ledger_id)

    def _restart_tasks(self) -> None:
        """Restart the work that depends on the directories, so that no step spans a change."""
        for task in self._tasks:
            task.cancel()
        if self._running:
            self._tasks = [self._spawn(self._restore())]
            # The markers depend on the list of stored ledgers, so they wait until `_save` has made it.
            if self._markers is not None and self.record.numbers(ServiceState.OFFLINE) and not self._unlisted:
                self._tasks.append(self._spawn(self._markers.run()))

    # -- failures ----------------------------------------------------------------------------------

    async def watch(self) -> None:
        """Detect hung disks, until cancelled.

        Reads and short calls have a timeout. A compaction has none, so the directories are also probed.
        """
        for ticks in count(1) if self._has_several else ():
            await asyncio.sleep(TICK_S)
            self._threads.tick()
            for number, directory in enumerate(self._storage.directories):
                directory.read_pool.tick()
                if directory.offline and number in self._threads.hung:  # it was about to come online
                    self._threads.abandon(number)
                elif self._is_hung(number) or ticks % self._settings.directory_timeout_s == 0:
                    self._start_probing()

    def _is_hung(self, number: int) -> bool:
        directory = self._storage.directories[number]
        return (
            number in self._threads.hung
            or self._threads.is_overdue(directory.read_pool)
            or any(isinstance(error, TimeoutError) for error in directory.flush_errors)
        )

    def suspect(self) -> None:
        """Probe the directories soon, because an I/O error occurred."""
        if self._running and self._has_several:
            self._start_probing()

    def _start_probing(self) -> None:
        self._suspected = True
        if not self._probing:
            self._probing = True
            self._spawn(self._probe_suspects())

    async def _probe_suspects(self) -> None:
        try:
            while self._suspected:
                self._suspected = False
                await self.isolate_failures()
                await asyncio.sleep(_PROBE_PAUSE_S)
        finally:
            self._probing = False

    async def checkpoint(self, checkpoint: Callable[[], Awaitable[None]]) -> None:
        """Run `checkpoint`. If it fails, isolate the failed directories and retry at once.

        Raises OSError or CorruptDataError if that does not help.
        """
        retried = False
        while True:
            epoch = self.record.epoch
            try:
                return await checkpoint()
            except (OSError, CorruptDataError):
                await self.isolate_failures()
                if not self._has_several or (retried and self.record.epoch == epoch):
                    raise
            retried = True

    async def isolate_failures(self) -> None:
        """Probe the directories, and take those that have failed offline."""
        if self._has_several and not self._stopped:
            await self._uninterrupted(self._isolate_failures)

    async def _isolate_failures(self) -> None:
        async with self._lock:
            reasons = await self._probe_all()
            if None in reasons.values():
                for number, reason in reasons.items():
                    if reason is not None and is_separable(self._settings, number):
                        self.failures += 1
                        self._retire(number, reason)
            if not self._recorded:
                try:
                    await self._save()
                except OSError as error:
                    log.error("cannot record the state of the ledger directories: %s", error)

    async def _probe_all(self) -> dict[int, str | None]:
        """Return why each directory in service has failed, or None for one that works."""
        reasons: dict[int, str | None] = {}
        probes: dict[int, asyncio.Future[str | None]] = {}
        for number, directory in enumerate(self._storage.directories):
            if directory.offline:
                continue
            errors = [*filter(is_disk_failure, directory.flush_errors)]
            if len(errors) >= _FLUSH_FAILURES_MAX or any(isinstance(e, TimeoutError) for e in errors):
                reasons[number] = f"flushing {self._settings.ledger_directories[number]} failed: {errors[-1]}"
            else:
                if number not in self._probes or self._probes[number].done():  # one hung thread is enough
                    self._probes[number] = self._on_disk(number, self._probe, number)
                probes[number] = self._probes[number]
        for _ in range(self._settings.directory_timeout_s):
            pending = [probed for n, probed in probes.items() if not (probed.done() or self._is_hung(n))]
            if not pending:
                break
            await asyncio.wait(pending, timeout=TICK_S)
        for number, probed in probes.items():
            path = " or ".join(paths_of(self._settings, number))
            responds = probed.done() and not self._is_hung(number)
            reasons[number] = probed.result() if responds else f"{path} does not respond"
        return reasons

    def _probe(self, number: int) -> str | None:
        for path in paths_of(self._settings, number):
            if (error := probe(self._fs, path)) is not None:
                return describe(path, error)
            if self._monitor.is_gone(path):
                return f"{path} was unmounted or replaced"
        return None

    # -- offline -----------------------------------------------------------------------------------

    async def take_offline(self, number: int, reason: str, *, dry_run: bool = False) -> None:
        """Flush a directory, take it offline and close its files. Nothing happens if it is offline already.

        Raises:
            RefusedError: The bookie cannot do without this directory.
            OSError: The directory is offline, but that is not durable yet.
        """
        async with self._commands:
            directory, path = self._storage.directories[number], self._settings.ledger_directories[number]
            if directory.offline:
                await self.isolate_failures()  # this retries a record that is not durable
                self.require_recorded()
                return
            self._require_another(number)
            if not is_separable(self._settings, number):
                raise RefusedError(f"{path} also holds a journal, or files of another ledger directory")
            if dry_run:
                return
            directory.draining = True
            directory.accepts_adds = directory.accepts_recovery_adds = False
            try:
                with suppress(OSError, CorruptDataError):  # a failing disk must not prevent its replacement
                    await self._host.flush()
                await self._uninterrupted(partial(self._retire_on_request, number, reason))
            finally:
                directory.draining = False
                self._host.directories_changed()
            await self._await_closing(number)

    def _require_another(self, number: int) -> None:
        if all(each.offline for n, each in enumerate(self._storage.directories) if n != number):
            raise RefusedError(
                f"{self._settings.ledger_directories[number]} is the bookie's last ledger directory in"
                " service: stop or decommission the bookie instead"
            )

    async def _retire_on_request(self, number: int, reason: str) -> None:
        async with self._lock:
            if not self._storage.directories[number].offline:
                self._require_another(number)
                self._retire(number, reason)
            await self._save()

    def _retire(self, number: int, reason: str) -> None:
        """Replace a directory by its stand-in. The caller holds the lock, and must save the record."""
        reason = reason[:_REASON_CHARS_MAX]
        log.error("%s goes offline: %s", self._settings.ledger_directories[number], reason)
        self._recorded = False
        if self._is_hung(number) or (number in self._probes and not self._probes[number].done()):
            self._timed_out.add(number)
        # If the disk vanished during startup, the bookie may have opened an empty index on its mount point.
        self._unlisted[number] = self._storage.retire(number), self._running or self._stopped
        self._unclosed.add(number)
        self._monitor.ignore(paths_of(self._settings, number))
        self._threads.abandon(number)
        entry = DirectoryEntry(ServiceState.OFFLINE, 0, now_ms(), reason, self._mounts.get(number, ()))
        self.record = self.record.with_entry(number, entry)
        self._host.directories_changed()
        self._restart_tasks()

    async def _close(self, number: int, directory: DirectoryStorage) -> None:
        await self._host.release_directory(number)
        # The position's new storage thread is idle, and a thread of a shared pool might never return.
        thread = self._storage.directories[number].thread
        await run_in(thread, self._close_files, number, directory, on_cancel=Cancel.ABANDON)
        directory.forget_ledgers()
        self._unclosed.discard(number)
        self._timed_out.discard(number)

    def _close_files(self, number: int, directory: DirectoryStorage) -> None:
        self._threads.release(number)
        self._storage.close_directory(directory)
        self._locks.release(self._currents(number)[0])

    async def _await_closing(self, number: int) -> None:
        async with self._lock:  # its holder may be about to start closing the directory
            pass
        if number in self._closing:
            await wait_for_disks([self._closing[number]], _CLOSE_WAIT_S)

    async def _save(self) -> None:
        """Make `record` durable. The caller holds the lock, except during startup. Raises OSError."""
        for number, (directory, complete) in list(self._unlisted.items()):
            stored, fenced = await run_in(
                self._threads.control, directory.stored_and_fenced, on_cancel=Cancel.ABANDON
            )
            entry = replace(self.record.entries[number], stored=stored, fenced=fenced, complete=complete)
            self.record = self.record.with_entry(number, entry)
            del self._unlisted[number]
            self._closing[number] = self._spawn(self._close(number, directory))
            self._restart_tasks()
        await self._write(self.record)
        self._recorded = True
        if self._running:
            self._host.labels.request_update()
            self._spawn(self._host.guard.save_pending())

    async def _write(self, record: DirectoryRecord) -> None:
        writes = [
            start_in(directory.thread, self._write_copies, number, record)
            for number, directory in enumerate(self._storage.directories)
            if not directory.offline
        ]
        await wait_for_disks(writes, self._settings.directory_timeout_s)
        errors = [write.exception() if write.done() else TimeoutError("timed out") for write in writes]
        if all(errors):
            raise OSError(
                getattr(errors[0], "errno", errno.EIO), f"no ledger directory is writable: {errors[0]}"
            )
        journals = [Path(path, "current") for path in self._settings.journal_directories]
        await run_in(
            self._threads.control, write_to_journals, self._fs, journals, record, on_cancel=Cancel.ABANDON
        )

    def _write_copies(self, number: int, record: DirectoryRecord) -> None:
        for path in paths_of(self._settings, number):
            if self._monitor.is_gone(path):  # a copy would make a stale disk look current
                raise OSError(errno.ENOENT, "it was unmounted or replaced", path)
            write_copy(self._fs, Path(path, "current"), record)

    # -- online ------------------------------------------------------------------------------------

    async def bring_online(
        self, number: int, *, keep_data: bool = False, force: bool = False, dry_run: bool = False
    ) -> None:
        """Return an offline directory to service. Nothing happens if it is not offline.

        It must be empty unless `keep_data` is set. Unless `force` is set, it must be on its former mount
        point, and a kept index must belong to the kept entry logs.

        Raises:
            RefusedError: The directory is not suitable, or cannot be used.
            MetadataStoreError: The metadata store is unusable.
        """
        async with self._commands:
            path = self._settings.ledger_directories[number]
            if not self._storage.directories[number].offline:
                return
            await self._await_closing(number)
            if number in self._unclosed or self._threads.is_blocked(number):
                raise RefusedError(
                    f"the old files of {path} are still open, because its disk or a garbage collection does"
                    " not respond: try again later, or restart the bookie"
                )
            entry = self.record.entries[number]
            check = partial(join.check_replacement, keep_data=keep_data, any_mount=force)
            try:
                await run_in(self._threads.control, self._threads.reset, number, on_cancel=Cancel.ABANDON)
                await self._on_disk(number, check, self._settings, number, entry, self._cookie)
                await self._on_disk(number, check_position, self._settings, self._fs, number)
                if keep_data and not force:
                    await self._on_disk(number, join.check_same_disks, self._settings, number, self._fs)
                if not dry_run:
                    await self._uninterrupted(partial(self._join, number, entry, keep_data))
            except (OSError, CorruptDataError, BookieStartError) as error:
                raise RefusedError(f"{path} stays offline: {error}") from error

    async def _join(self, number: int, entry: DirectoryEntry, keep_data: bool) -> None:
        guard = self._host.guard
        await self._host.flush()  # retains the records from before the failure, and no replay applies them
        thread, directory = self._storage.directories[number].thread, None
        try:
            await self._on_disk(number, self._prepare_files, number, keep_data)
            directory = await run_in(thread, self._storage.open_directory, number, on_cancel=Cancel.ABANDON)
            gone, unknown = await join.reconcile(
                directory,
                number,
                len(self.record.entries),
                entry,
                guard,
                fs=self._fs,
                retention=self.retention,
                thread=thread,
                keep_data=keep_data,
            )
            await run_in(thread, self._complete_files, number, directory, on_cancel=Cancel.ABANDON)
            await self._host.prepare_directory(directory)
            await guard.adopt_directory(directory, number, gone, unknown)
            async with self._lock:
                await self._commit(number, directory, entry)
        except (BkctlError, OSError):
            if directory is not None:
                await run_in(thread, self._storage.close_directory, directory, on_cancel=Cancel.ABANDON)
            await run_in(thread, self._locks.release, self._currents(number)[0], on_cancel=Cancel.ABANDON)
            raise
        log.warning("%s is online again, and its entries are being restored", directory.directory.parent)

    def _prepare_files(self, number: int, keep_data: bool) -> None:
        paths = paths_of(self._settings, number)
        currents = current_directories(paths)
        check_separate_disks(
            without_offline(self._settings, self.record.with_entry(number, DirectoryEntry()))
        )
        self._locks.acquire(currents[0])
        self._monitor.expect(paths)
        self._mounts[number] = self._find_mounts(number)
        for current in () if keep_data else currents:
            write_file(self._fs, current / UNCHECKED, b"", sync=True)
            self._fs.fsync_dir(current.parent)

    def _complete_files(self, number: int, directory: DirectoryStorage) -> None:
        fs, journals = self._fs, len(self._settings.journal_directories)
        directory.set_needs_integrity_check(True)
        flush_now(directory)
        for journal in range(journals):
            mark = read_last_marks(self._threads.fs, self._storage.online_directories, journal, journals)
            write_last_mark(fs, [directory.directory], journal, journals, mark)
        mark_dirty([directory.directory], fs, synced=self._settings.journal_sync)
        for current in self._currents(number):
            if fs.exists(current / UNCHECKED):
                write_file(fs, current / "VERSION", cookie_format.encode(self._cookie), sync=True)

    async def _commit(self, number: int, directory: DirectoryStorage, old: DirectoryEntry) -> None:
        entry = DirectoryEntry(ServiceState.RESTORING, since_ms=now_ms(), reason=old.reason)
        record = self.record.with_joined(number, entry, entry.since_ms)
        self._recorded = False
        try:
            await self._host.guard.copy_history(directory.directory)
            await self._host.labels.admit(number)
            await self._on_disk(number, self._write_copies, number, record)
            await self._write(record)
            await self._on_disk(number, self._remove_unchecked, number)
        except BaseException:  # some copies may have been written, so the old state needs a newer epoch
            self.record = record.with_entry(number, old)
            raise
        self.record, self._recorded = record, True
        self._storage.install(number, directory)
        self._probes.pop(number, None)
        self._monitor.watch(paths_of(self._settings, number))
        self._host.directories_changed()
        self._restart_tasks()

    def _remove_unchecked(self, number: int) -> None:
        for current in self._currents(number):
            if self._fs.exists(current / UNCHECKED):
                self._fs.unlink(current / UNCHECKED)
                self._fs.fsync_dir(current)

    async def _restore(self) -> None:
        """Run the integrity check, until the directories that are being restored are complete."""
        while True:
            try:
                restoring = self.record.numbers(ServiceState.RESTORING)
                if restoring:
                    await run_in(
                        self._threads.control,
                        self._storage.set_needs_integrity_check,
                        True,
                        on_cancel=Cancel.ABANDON,
                    )
                await self._host.check_integrity()
                if not restoring or await self._end_restoration(restoring):
                    return
            except (OSError, CorruptDataError) as error:
                log.warning("the data integrity check failed and will be retried: %s", error)
                self.suspect()
            await asyncio.sleep(_RETRY_S)

    async def _end_restoration(self, numbers: Sequence[int]) -> bool:
        # The flag is not sufficient, because a cancelled check may have cleared it late.
        if await run_in(self._threads.control, self._storage.needs_integrity_check, on_cancel=Cancel.ABANDON):
            return False
        if (
            await run_in(self._threads.control, self._storage.ledgers_in_limbo, on_cancel=Cancel.ABANDON)
        ).size:
            return False
        async with self._lock:
            record = self.record
            for number in numbers:
                entry = DirectoryEntry(joined=record.entries[number].joined, since_ms=now_ms())
                record = record.with_entry(number, entry)
            self.record = replace(self.record, epoch=record.epoch + 1)  # in case only some copies are written
            await self._write(record)
            self.record = record
        self.retention.request_release()
        for number in numbers:
            log.info("%s has been restored", self._settings.ledger_directories[number])
        return True

    # -- helpers -----------------------------------------------------------------------------------

    def _currents(self, number: int) -> list[Path]:
        return [Path(path, "current") for path in paths_of(self._settings, number)]

    def _find_mounts(self, number: int) -> tuple[str, ...]:
        return tuple(map(mount_point, paths_of(self._settings, number)))

    async def _uninterrupted(self, work: Callable[[], Awaitable[None]]) -> None:
        """Do `work`, which only a shutdown interrupts. A cancelled caller waits for it, keeping its lock."""
        if self._stopped:  # the shutdown has cancelled its tasks, and would not wait for a new one
            raise RefusedError("the bookie is shutting down; repeat the command after it has restarted")
        errors: list[Exception] = []

        async def run() -> None:
            try:
                await work()
            except (BkctlError, OSError) as error:
                errors.append(error)

        task = self._spawn(run())
        try:
            await asyncio.shield(task)
        except asyncio.CancelledError:
            await asyncio.wait([task])
            raise
        if errors:
            raise errors.pop()

    def _on_disk(
        self, number: int, call: Callable[..., _Result], *arguments: object
    ) -> asyncio.Future[_Result]:
        return self._threads.start(self._settings.ledger_directories[number], call, *arguments)

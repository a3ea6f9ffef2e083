"""The bookie's garbage collector: schedules, sequences and pauses ledger deletion and compaction.

Each run deletes the ledgers that the metadata store no longer places on this bookie, and takes a checkpoint.
Then, for each ledger directory, it recovers interrupted compactions, updates the usage of the entry logs,
deletes dead logs, and compacts sparse ones. Logs with records that the index cannot account for are collected
only after `clearance` has examined their ledgers.

A failed step is logged and retried in the next run; it never stops the bookie. Slow work runs on the
directory's GC thread, or in short batches on its storage thread. A run skips a directory as soon as it goes
offline, even if these threads are blocked.

Source: upstream GarbageCollectorThread, GarbageCollectionStatus. Unlike upstream, one listing of the metadata
store serves all directories.
"""

import asyncio
import enum
import logging
import os
import threading
from collections.abc import Callable, Coroutine, Generator, Iterator, Sequence
from concurrent.futures import Executor
from contextlib import aclosing, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import TypeVar

import numpy as np
from numpy.typing import NDArray

from bkctl.config.bookie import MIB, BookieSettings
from bkctl.errors import BkctlError, MetadataStoreError
from bkctl.formats.pause_reasons import DISK_FULL
from bkctl.runtime.text import count_of
from bkctl.server.bookie import Bookie
from bkctl.server.gc.clearance import ClearedLedgers
from bkctl.server.gc.ledgers import GarbageLedgerFinder
from bkctl.storage.checkpoint import Checkpointer, VolumeLabels
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.fs import NO_SPACE, Fs
from bkctl.storage.gc.compaction import CompactionResult
from bkctl.storage.gc.directory import (
    RESERVE_BYTES,
    CompactionRateLimiter,
    CompactionStoppedError,
    CompactionThreshold,
    DirectoryCollector,
)
from bkctl.storage.gc.log_usage import EntryLogMetadataStore, LogUsage
from bkctl.storage.gc.reserve import ReserveFiles
from bkctl.storage.pools import Cancel, run_in, start_in

log = logging.getLogger(__name__)

_FORCED_PAUSE_S = 60  # minimum interval between runs that a full disk forces
_DELETIONS_MAX = 50_000  # ledgers deleted per checkpoint, which bounds the pending deletions in memory
# Pause after a deletion that scans a full write cache, which takes 3 to 17 ms. A request needs several event
# loop iterations, and would otherwise wait for one deletion in each.
_AFTER_CACHE_S = 0.005
_RETRY_S = 5.0  # first retry delay after a metadata store failure or a full disk; doubles each time
_INDEX_RESERVE_BYTES = 8 * MIB

_Result = TypeVar("_Result")


class GcPhase(enum.StrEnum):
    """The current step of a garbage collection run."""

    IDLE = "idle"
    DELETING_LEDGERS = "deleting ledgers"
    READING_LOGS = "reading entry logs"
    DELETING_LOGS = "deleting entry logs"
    COMPACTING = "compacting"


class CompactionType(enum.StrEnum):
    """The two kinds of compaction, each with its own threshold and interval."""

    MINOR = "minor"
    MAJOR = "major"


@dataclass(slots=True)
class GcCounters:
    """The garbage collector's totals since startup."""

    runs: int = 0
    minor_compactions: int = 0
    major_compactions: int = 0
    deleted_ledgers: int = 0
    deleted_logs: int = 0
    compacted_logs: int = 0
    copied_entries: int = 0
    copied_bytes: int = 0
    reclaimed_bytes: int = 0
    compaction_reclaimed_bytes: int = 0  # the part of reclaimed_bytes that compactions freed


@dataclass(frozen=True, slots=True)
class ClosedLogs:
    """The closed entry logs of a directory after its last collection. Byte counts cover only entries."""

    count: int = 0
    total_bytes: int = 0
    live_bytes: int = 0
    usage_histogram: tuple[int, ...] = (0,) * 10  # the number of logs by live share, in buckets of 10 %

    @classmethod
    def of(cls, logs: list[LogUsage]) -> "ClosedLogs":
        """Summarize the usage of a directory's closed logs."""
        histogram = [0] * 10
        for usage in logs:
            histogram[min(int(10 * usage.ratio), 9)] += 1
        total, live = sum(usage.total_bytes for usage in logs), sum(usage.live_bytes for usage in logs)
        return cls(len(logs), total, live, tuple(histogram))


@dataclass(frozen=True, slots=True)
class GcStatus:
    """A snapshot of the garbage collector's state. Times are seconds ago, or None for never.

    Attributes:
        paused: The reasons for which each kind of compaction is paused in at least one directory.
        damaged: The corrupt entry logs, which are left untouched, with the reason for each.
        logs: One summary per ledger directory, in the configured order.
        error: The error of the last run, or None.
        skipped: Why the last requested compaction was skipped in whole or in part, or None.
    """

    phase: GcPhase
    compaction: CompactionType | None
    current_log: Path | None
    counters: GcCounters
    last_run_s: float | None
    last_minor_s: float | None
    last_major_s: float | None
    paused: dict[CompactionType, list[str]]
    damaged: dict[Path, str]
    logs: list[ClosedLogs]
    error: str | None
    retained_ledgers: int = 0  # see server.rollback.retained
    skipped: str | None = None
    kept_logs: tuple[str, ...] = ()  # a warning for each directory; see storage.gc.unindexed


@dataclass(slots=True)
class _CompactionSchedule:
    """The schedule of minor or major compactions. Times are on the event loop's clock."""

    kind: CompactionType
    threshold: CompactionThreshold
    interval_s: float
    last: list[float]  # for each directory
    ran: float | None = None
    paused: set[str] = field(default_factory=set)
    full: set[int] = field(default_factory=set)  # the directories in which it runs only on request

    @property
    def periodic(self) -> bool:
        return self.interval_s > 0 and self.threshold.ratio > 0

    @property
    def pause_reasons(self) -> list[str]:
        return sorted(self.paused | {DISK_FULL} if self.full else self.paused)


@dataclass(slots=True)
class _Worker:
    """A directory's GC thread. `stop` aborts its work at the next batch."""

    thread: Executor
    stop: threading.Event
    offline: asyncio.Future[None]


class GarbageCollector:
    """Runs garbage collection for one bookie. Call its methods on the event loop.

    `run` is its background task, and `close` stops its threads.
    """

    def __init__(
        self,
        settings: BookieSettings,
        bookie: Bookie,
        garbage: GarbageLedgerFinder,
        checkpointer: Checkpointer,
        fs: Fs,
        *,
        open_metadata: Callable[[Path, Path], EntryLogMetadataStore],
        shared_fs: Fs,
        labels: VolumeLabels,
    ) -> None:
        """`open_metadata` opens an entry log metadata cache, given a ledger directory and its index.

        `shared_fs` is for work that spans directories, and does not wait for one that is offline.
        """
        self._settings = settings
        self._bookie = bookie
        self._shared_pool = bookie.storage.shared_pool
        self._garbage = garbage
        self._checkpointer = checkpointer
        self._labels = labels
        self._workers: dict[DirectoryCollector, _Worker] = {}
        self._closing = False
        self._lock = asyncio.Lock()
        self._forced_run: asyncio.Task[bool] | None = None
        self._forced_at = -_FORCED_PAUSE_S * 1.0
        self._phase = GcPhase.IDLE
        self._compaction: CompactionType | None = None
        self._counters = GcCounters()
        self._error: str | None = None
        self._requested: Sequence[CompactionType] = ()  # for the current run
        self._skipped: str | None = None
        self._number = 0  # of the directory that is being collected
        self._retry_soon = asyncio.Event()  # set by a failure in the last run
        self._retry_s = _RETRY_S
        now = self._now()
        self._last_run: float | None = None
        self._last_over_replicated = now
        self._kinds = _kinds(settings, now)
        self._shared_fs = shared_fs
        self._fs = fs
        self._open_metadata = open_metadata
        self._cleared: dict[Path, ClearedLedgers] = {}
        self._directories = [*map(self._new_collector, range(len(bookie.storage.directories)))]
        self._reserve = _reserve_files(settings, shared_fs, bookie.storage.directories)
        self._may_use_reserve = False
        self._durable_deletions = 0
        self._closed_logs = {collector.directory: ClosedLogs() for collector in self._directories}

    def _new_collector(self, number: int) -> DirectoryCollector:
        settings, storage = self._settings, self._bookie.storage
        current = storage.current_directories[number]
        index_current = Path((settings.index_directories or settings.ledger_directories)[number], "current")
        cleared = self._cleared[current] = ClearedLedgers()
        by_bytes, stop = settings.compaction_by_bytes, threading.Event()
        entries_per_s = settings.compaction_entries_per_s or settings.compaction_rate
        per_second = settings.compaction_bytes_per_s if by_bytes else entries_per_s
        collector = DirectoryCollector(
            current,
            self._fs,
            storage.directories[number],
            open_metadata=partial(self._open_metadata, current, index_current),
            is_cleared=cleared.__contains__,
            limiter=CompactionRateLimiter(per_second, by_bytes=by_bytes, stopped=stop),
            log_bytes_max=settings.entry_log_bytes_max,
            reserve_bytes=RESERVE_BYTES
            if settings.entry_log_room_bytes < 0
            else settings.entry_log_room_bytes,
            usable_bytes_min_when_full=settings.entry_log_usable_bytes_min,
            separate_index=index_current != current,
        )
        offline = asyncio.get_running_loop().create_future()
        self._workers[collector] = _Worker(storage.new_pool(1, f"gc-{number}"), stop, offline)
        return collector

    @property
    def _stop(self) -> threading.Event:
        """The event that aborts the work in the directory that is being collected."""
        return self._workers[self._directories[self._number]].stop

    def directories_changed(self) -> None:
        """Follow directories that went offline or online. Their compaction stops, without losing data."""
        directories = self._bookie.storage.directories
        self._reserve = _reserve_files(self._settings, self._shared_fs, directories)
        for number, old in enumerate(self._directories):
            if old.storage is not directories[number]:
                self._directories[number] = self._new_collector(number)
                self._closed_logs[old.directory] = ClosedLogs()
                self._workers[old].stop.set()
                self._workers[old].offline.set_result(None)

    async def close_replaced(self, number: int) -> None:
        """Wait for the GC thread of the directory that has gone offline here, and close its files."""
        current = self._directories[number]
        for collector in [*self._workers]:
            if collector is not current and collector.directory == current.directory:
                await self._close(collector)

    async def _close(self, collector: DirectoryCollector) -> None:
        thread = self._workers[collector].thread
        await run_in(thread, collector.close, on_cancel=Cancel.ABANDON)
        if collector not in self._directories:
            del self._workers[collector]
        thread.shutdown(wait=False)

    # -- scheduling --------------------------------------------------------------------------------

    async def run(self) -> None:
        """Collect every `gcWaitTime` ms, and sooner after a retriable failure, until cancelled."""
        wait_s = self._settings.gc_wait_ms / 1000
        await run_in(self._shared_pool, self._replenish_reserve, on_cancel=Cancel.ABANDON)
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(wait_s):
                    await self._retry_soon.wait()
                    await asyncio.sleep(self._retry_s)
            self._retry_s = min(self._retry_s * 2, wait_s)
            await self.run_next()
            if not self._retry_soon.is_set():
                self._retry_s = _RETRY_S

    async def run_now(self, *, minor: bool = False, major: bool = False, force: bool = False) -> bool:
        """Run a collection as `run_next` does, or return False if another is in progress."""
        if self._lock.locked():
            return False
        await self.run_next(force=force, minor=minor, major=major)
        return True

    def pause(self, *, minor: bool = True, major: bool = True, reason: str = "asked to") -> None:
        """Suspend these kinds of compaction until `resume`. A running one stops soon, without losing data."""
        for kind in self._chosen(minor, major):
            self._kinds[kind].paused.add(reason)
            if self._compaction is kind:
                self._stop.set()

    def resume(self, *, minor: bool = True, major: bool = True, reason: str = "asked to") -> None:
        """Cancel a `pause` that had the same reason."""
        for kind in self._chosen(minor, major):
            self._kinds[kind].paused.discard(reason)

    def update_disk_usage(self, usage: Sequence[float]) -> None:
        """React to the usage of each directory (0 to 1). A full one pauses its own periodic compactions.

        Compactions need free space. With isForceGCAllowWhenNoSpace, a collection is forced instead.
        """
        settings = self._settings
        if not settings.gc_forced_when_full:
            limits = {
                CompactionType.MINOR: settings.disk_usage_max,
                CompactionType.MAJOR: settings.disk_usage_warn,
            }
            for kind, limit in limits.items():
                self._kinds[kind].full = {number for number, used in enumerate(usage) if used > limit}
            if self._compaction is not None and self._is_paused(self._compaction):
                self._stop.set()
        elif max(usage) > settings.disk_usage_warn and self._now() - self._forced_at >= _FORCED_PAUSE_S:
            self._forced_at = self._now()
            self._forced_run = asyncio.get_running_loop().create_task(self.run_now(force=True))

    def status(self) -> GcStatus:
        """Return a snapshot of the collector's state."""
        now = self._now()
        minor, major = self._kinds[CompactionType.MINOR], self._kinds[CompactionType.MAJOR]
        current = [
            d.directory / f"{d.current_log:x}.log" for d in self._directories if d.current_log is not None
        ]
        return GcStatus(
            phase=self._phase,
            compaction=self._compaction,
            current_log=current[0] if current else None,
            counters=self._counters,
            last_run_s=None if self._last_run is None else now - self._last_run,
            last_minor_s=None if minor.ran is None else now - minor.ran,
            last_major_s=None if major.ran is None else now - major.ran,
            paused={kind: state.pause_reasons for kind, state in self._kinds.items() if state.pause_reasons},
            damaged={
                collector.directory / f"{log_id:x}.log": reason
                for collector in self._directories
                if collector.usage is not None
                for log_id, reason in list(collector.usage.damaged.items())
            },
            logs=list(self._closed_logs.values()),
            error=self._error,
            skipped=self._skipped,
            kept_logs=tuple(filter(None, (each.unindexed.warning for each in self._directories))),
            retained_ledgers=sum(len(each.retained) for each in self._bookie.storage.directories),
        )

    async def close(self) -> None:
        """Stop the GC threads at their next batch, and close the entry log metadata caches."""
        self._closing = True
        self._stop.set()
        if self._forced_run is not None:
            self._forced_run.cancel()
        for collector in [*self._workers]:
            await self._close(collector)

    # -- one run -----------------------------------------------------------------------------------

    async def run_next(self, *, minor: bool = False, major: bool = False, force: bool = False) -> None:
        """Run a collection after the one in progress, if any.

        `force` requests both kinds of compaction, of which major is preferred. A requested compaction also
        runs on a full disk, as far as its output fits, but not after `pause`.
        """
        async with self._lock:
            self._requested = self._chosen(minor or force, major or force)
            if self._requested:
                self._skipped = None
                if all(obstacles := [*map(self._obstacle, self._requested)]):
                    self._note_skipped(obstacles[-1])
            self._error = None
            self._retry_soon.clear()
            try:
                # Without garbage, keep the reserve: the program that filled the disk would just consume it.
                deleted_before, self._may_use_reserve = self._counters.deleted_ledgers, True
                await self._attempt("ledgers", self._delete_ledgers)
                self._may_use_reserve = force or self._counters.deleted_ledgers > deleted_before
                await self._collect_directories(force=force)
                if self._error is None:
                    await run_in(self._shared_pool, self._replenish_reserve, on_cancel=Cancel.ABANDON)
            finally:
                self._phase, self._compaction = GcPhase.IDLE, None
            self._counters.runs += 1
            self._last_run = self._now()

    async def _collect_directories(self, *, force: bool) -> None:
        now, ran = self._now(), set[CompactionType]()
        for number, collector in enumerate(self._directories):
            if collector.storage.offline or self._closing:
                continue
            if force and collector.usage is not None:
                collector.usage.retry_corrupt()
                collector.unindexed.kept.clear()
            self._number = number
            self._stop.clear()
            kind = self._due(now)
            self._compaction = None if kind is None else kind.kind
            if self._requested and kind is None:
                self._note_skipped(self._obstacle(self._requested[0]))
            work = partial(
                self._collect_logs, collector, None if kind is None else kind.threshold, force=force
            )
            if failure := await self._attempt(str(collector.directory), work):
                self._note_skipped(failure)
            elif collector.too_large:
                self._note_skipped(
                    f"{collector.directory} has too little free space to compact"
                    f" {count_of(len(collector.too_large), 'entry log')}; delete ledgers, remove foreign"
                    " files, or grow the disk"
                )
            self._cleared[collector.directory].trim()
            if kind is not None:
                # A major compaction does a minor one's work, too.
                kind.ran = kind.last[number] = self._kinds[CompactionType.MINOR].last[number] = now
                ran.add(kind.kind)
        self._counters.major_compactions += CompactionType.MAJOR in ran
        self._counters.minor_compactions += CompactionType.MINOR in ran

    async def _attempt(self, what: str, work: Callable[[], Coroutine[None, None, None]]) -> str | None:
        """Do `work`, and return why it did not finish, or None."""
        try:
            await self._with_reserve(work)
        except CompactionStoppedError:
            log.info("the garbage collection of %s was stopped; the next run continues it", what)
            return f"the garbage collection of {what} was stopped"
        except (BkctlError, OSError) as error:
            self._error = f"{what}: {error}"
            # BlockingIOError means that another directory is going offline or online.
            if isinstance(error, MetadataStoreError | BlockingIOError) or _is_disk_full(error):
                self._retry_soon.set()
            log.error("garbage collection of %s failed, the next run retries: %s", what, error)
            return self._error
        return None

    async def _with_reserve(self, work: Callable[[], Coroutine[None, None, None]]) -> None:
        """Do `work`. If the disk is too full for it, release the reserve files and do it again."""
        try:
            await work()
        except (BkctlError, OSError) as error:
            wanted = self._may_use_reserve and _is_disk_full(error)
            if not (
                wanted and await run_in(self._shared_pool, self._reserve.release, on_cancel=Cancel.ABANDON)
            ):
                raise
            await work()

    def _replenish_reserve(self) -> None:
        with suppress(OSError):  # nothing may be written to a directory that was replaced
            self._checkpointer.check_directories()
            self._reserve.replenish()

    async def _delete_ledgers(self) -> None:
        """Delete the garbage ledgers durably, even if the metadata store fails midway."""
        self._phase = GcPhase.DELETING_LEDGERS
        before = self._counters.deleted_ledgers
        failure: BkctlError | OSError | None = None
        try:
            await self._delete_garbage()
        except (BkctlError, OSError) as error:
            failure = error
        deleted = self._counters.deleted_ledgers - before
        if deleted:
            log.info("deleted %s", count_of(deleted, "ledger"))
        if self._counters.deleted_ledgers > self._durable_deletions:
            await self._checkpointer.checkpoint(self._bookie.resume_writers)
            self._durable_deletions = self._counters.deleted_ledgers
        if failure is not None:
            raise failure

    async def _delete_garbage(self) -> None:
        local = await self._local_ledgers()
        async with aclosing(self._garbage.deleted(local)) as groups:
            async for group in groups:
                for ledger_id in group:
                    await self._delete(ledger_id)
        await self._garbage.forget_returned(local)
        wait_s = self._settings.gc_over_replicated_wait_ms / 1000
        if wait_s > 0 and self._now() - self._last_over_replicated >= wait_s:
            async with aclosing(self._garbage.over_replicated(await self._local_ledgers())) as ledger_ids:
                async for ledger_id in ledger_ids:
                    await self._delete(ledger_id, handed_off=True)
            self._last_over_replicated = self._now()

    async def _local_ledgers(self) -> NDArray[np.int64]:
        return await run_in(self._shared_pool, self._bookie.storage.ledger_ids, on_cancel=Cancel.ABANDON)

    async def _delete(self, ledger_id: int, *, handed_off: bool = False) -> None:
        if ledger_id not in self._bookie.pending_deletion or self._bookie.storage.ledger(ledger_id) is None:
            return
        directory = self._bookie.storage.directory_for(ledger_id)
        cached = ledger_id in directory.active.last_entry
        self._bookie.delete_ledger(ledger_id)
        if not handed_off:  # a hand-off has verified only the entries that the index knows
            self._cleared[directory.directory].add(ledger_id)
        self._counters.deleted_ledgers += 1
        if self._counters.deleted_ledgers % _DELETIONS_MAX == 0:
            await self._checkpointer.checkpoint(self._bookie.resume_writers)
        elif cached:
            await asyncio.sleep(_AFTER_CACHE_S)

    async def _collect_logs(
        self, collector: DirectoryCollector, threshold: CompactionThreshold | None, *, force: bool
    ) -> None:
        self._phase = GcPhase.READING_LOGS
        await run_in(self._shared_pool, self._checkpointer.check_directories, on_cancel=Cancel.ABANDON)
        # A full directory receives no new entries, so its current log would never be closed and collected.
        end_newest = force or not collector.storage.accepts_adds
        journal_logs = collector.storage.journal_logs
        if end_newest and journal_logs is not None:
            lacks_any = partial(journal_logs.has_deleted_ledgers, collector.storage.ledgers)
            if await self._in_directory(collector, lacks_any, collector.storage.thread):
                await self._checkpointer.end_journal_logs(self._bookie.resume_writers)
        closed = await self._in_directory(
            collector,
            partial(collector.storage.closed_log_ids, end_newest=end_newest),
            collector.storage.thread,
        )
        if closed is None:
            self._note_skipped(f"{collector.directory} cannot be flushed; see 'bkctl bookie why-readonly'")
            return  # the next checkpoint completes the index
        await self._commit_changes(collector)  # the refresh may point the index to an interrupted compaction
        await self._in_directory(collector, partial(collector.refresh, closed))
        await self._commit_changes(collector)  # a log is dead because the index has deleted its ledgers
        try:
            # Dead logs go first, because the compaction may need their space.
            await self._with_clearance(
                collector,
                partial(self._delete_logs, collector),
                partial(self._compact_logs, collector, threshold),
            )
        finally:
            if collector.usage is not None and not collector.storage.offline:
                self._closed_logs[collector.directory] = ClosedLogs.of(list(collector.usage.logs.values()))

    async def _delete_logs(self, collector: DirectoryCollector) -> None:
        self._phase = GcPhase.DELETING_LOGS
        await self._run_steps(collector, collector.delete_dead(), self._delete_dead)

    async def _compact_logs(
        self, collector: DirectoryCollector, threshold: CompactionThreshold | None
    ) -> None:
        if collector.storage.corruption.rewritable_logs and not self._is_paused(CompactionType.MINOR):
            self._phase, due = GcPhase.COMPACTING, self._compaction
            self._compaction = due or CompactionType.MINOR  # so that a pause stops it
            await self._run_steps(collector, collector.rewrite_repaired(), self._compact)
            self._compaction = due
        if threshold is not None:
            self._phase = GcPhase.COMPACTING
            await self._run_steps(collector, collector.compact(threshold), self._compact)

    async def _run_steps(
        self,
        collector: DirectoryCollector,
        steps: Generator[_Result, None, None],
        run: Callable[[Iterator[_Result]], bool],
    ) -> None:
        """Call `run` on the GC thread until it returns False, and commit the labels between the calls."""
        counters = self._counters
        removed = counters.deleted_logs + counters.compacted_logs
        try:
            while await self._in_directory(collector, partial(run, steps)):
                self._labels.note_change()
                try:
                    await self._labels.commit_changes()
                except OSError:
                    steps.close()  # as after a crash, the next run finishes the compaction
                    raise
        finally:
            if counters.deleted_logs + counters.compacted_logs > removed:
                self._labels.note_change()

    async def _commit_changes(self, collector: DirectoryCollector) -> None:
        if collector.separate_index:
            await self._labels.commit_changes()

    async def _with_clearance(
        self, collector: DirectoryCollector, *steps: Callable[[], Coroutine[None, None, None]]
    ) -> None:
        """Run the steps in order, and repeat each one if it kept logs for ledgers that can be cleared."""
        cleared, unindexed = self._cleared[collector.directory], collector.unindexed
        obstacle, examined = "", np.empty(0, np.int64)
        for step in steps:
            await step()
            while unindexed.kept and not collector.storage.offline:
                waiting = await self._in_directory(collector, unindexed.ledger_ids)
                new = await run_in(
                    self._shared_pool,
                    partial(np.setdiff1d, waiting, examined, assume_unique=True),
                    on_cancel=Cancel.ABANDON,
                )
                if not new.size:
                    break
                examined = np.append(examined, new)
                self._may_use_reserve = True  # deletions may have to be recorded
                garbage, reason = await self._garbage.clear(new)
                obstacle = obstacle or reason
                if garbage.size:
                    cleared.update(garbage)
                    await step()
        unindexed.warning = ""
        if obstacle and collector.usage is not None:
            unindexed.warning = message = (
                f"{collector.directory}: {count_of(len(unindexed.kept), 'entry log is', 'entry logs are')}"
                f" kept because the index does not account for all their entries ({obstacle}); if this"
                " persists, check the mount of the index directory, or run 'bkctl index rebuild'"
            )
            log.warning("%s", message)
            self._note_skipped(message)
            await self._in_directory(collector, partial(collector.usage.drop_records, unindexed.kept))

    async def _in_directory(
        self, collector: DirectoryCollector, call: Callable[[], _Result], thread: Executor | None = None
    ) -> _Result:
        """Run a call on a directory's GC thread, or on `thread`.

        Raises CompactionStoppedError as soon as the directory is offline.
        """
        if collector.storage.offline or self._closing:
            raise CompactionStoppedError
        worker = self._workers[collector]
        job = start_in(thread or worker.thread, call)
        try:
            await asyncio.wait((job, worker.offline), return_when=asyncio.FIRST_COMPLETED)
            if not job.done():
                raise CompactionStoppedError
            return job.result()
        finally:
            job.cancel()
            del job  # its error would form a cycle with this frame

    def _delete_dead(self, deletions: Iterator[int | None]) -> bool:
        """Continue these deletions, and return whether they wait for the labels."""
        # Check again, because the refresh may have been slow, and on another disk every log would look dead.
        self._checkpointer.check_directories()
        for size_bytes in deletions:
            if size_bytes is None:
                return True
            self._counters.deleted_logs += 1
            self._counters.reclaimed_bytes += size_bytes
        return False

    def _compact(self, compactions: Iterator[CompactionResult | None]) -> bool:
        """Continue these compactions, and return whether they wait for the labels."""
        for done in compactions:
            if done is None:
                return True
            counters = self._counters
            counters.compacted_logs += len(done.deleted_ids)
            counters.copied_entries += done.copied_entries
            counters.copied_bytes += done.copied_bytes
            counters.reclaimed_bytes += done.reclaimed_bytes
            counters.compaction_reclaimed_bytes += done.reclaimed_bytes
        return False

    # -- compactions -------------------------------------------------------------------------------

    def _due(self, now: float) -> _CompactionSchedule | None:
        """Return the compaction that is due in the current directory, preferring major to minor."""
        for name in (CompactionType.MAJOR, CompactionType.MINOR):
            kind = self._kinds[name]
            if name in self._requested:
                if not self._obstacle(name):
                    return kind
            elif (
                kind.periodic
                and not self._is_paused(name)
                and now - kind.last[self._number] >= kind.interval_s
            ):
                return kind
        return None

    def _is_paused(self, name: CompactionType) -> bool:
        """Return whether this kind of compaction is paused in the current directory."""
        kind = self._kinds[name]
        return bool(kind.paused) or (self._number in kind.full and name not in self._requested)

    def _obstacle(self, name: CompactionType) -> str:
        """Return why a request for this kind of compaction cannot be met, or ""."""
        kind = self._kinds[name]
        if kind.paused:
            return f"{name} compactions are paused; run 'bkctl gc resume'"
        if kind.periodic or (self._settings.compaction_forced_allowed and 0 < kind.threshold.ratio < 1):
            return ""
        return f"{name} compactions are disabled; check {name}CompactionThreshold and forceAllowCompaction"

    def _note_skipped(self, reason: str) -> None:
        if self._requested and self._skipped is None:
            self._skipped = reason
            log.warning("a requested compaction is skipped: %s", reason)

    @staticmethod
    def _chosen(minor: bool, major: bool) -> Sequence[CompactionType]:
        return [*[CompactionType.MINOR] * minor, *[CompactionType.MAJOR] * major]

    @staticmethod
    def _now() -> float:
        return asyncio.get_running_loop().time()


def _is_disk_full(error: Exception) -> bool:
    """Return whether the message reports a full disk; a failure to open an index has no errno."""
    return any(os.strerror(number) in str(error) for number in NO_SPACE)


def _reserve_files(settings: BookieSettings, fs: Fs, directories: Sequence[DirectoryStorage]) -> ReserveFiles:
    size_bytes = settings.reserve_file_bytes
    if size_bytes < 0:
        size_bytes = settings.write_cache_mib * MIB // len(directories) + _INDEX_RESERVE_BYTES
    ledger_currents = (directory.directory for directory in directories if not directory.offline)
    indexes = enumerate(settings.index_directories)
    index_currents = (Path(path, "current") for number, path in indexes if not directories[number].offline)
    return ReserveFiles(fs, [*dict.fromkeys((*ledger_currents, *index_currents))], size_bytes)


def _kinds(settings: BookieSettings, now: float) -> dict[CompactionType, _CompactionSchedule]:
    small = settings.entry_log_bytes_max if settings.compaction_of_small_logs else 0
    return {
        CompactionType.MINOR: _CompactionSchedule(
            CompactionType.MINOR,
            CompactionThreshold(
                settings.minor_compaction_ratio, settings.minor_compaction_ms_max / 1000, small
            ),
            settings.minor_compaction_interval_s,
            [now] * len(settings.ledger_directories),
        ),
        CompactionType.MAJOR: _CompactionSchedule(
            CompactionType.MAJOR,
            CompactionThreshold(
                settings.major_compaction_ratio, settings.major_compaction_ms_max / 1000, small
            ),
            settings.major_compaction_interval_s,
            [now] * len(settings.ledger_directories),
        ),
    }

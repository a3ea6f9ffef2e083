"""Checkpoints: flush the write caches to entry logs and indexes, then delete old journal files.

    take log marks  ->  rotate every directory  ->  flush each  ->  commit the labels  ->  write lastMark
      ->  commit the labels if a journal file has ended  ->  delete journals

Invariants:

1. The log marks are taken before the rotation, in the same event loop iteration. Every record before a mark
   was applied to a write cache or to a ledger's state before it was appended, so the flush includes it.
2. A mark is persisted only after every directory has flushed since it was taken. If an earlier flush failed,
   its directory is flushed before new marks are taken. For a directory that is durably offline, the journal
   files after the last persisted mark are retained instead.
3. A write cache is flushed and reused only after the journals have written all records that they hold from
   it.
4. A crash between any two steps lengthens the replay but loses no data, because each step only duplicates
   data that the journal still holds, until lastMark releases that part of the journal.
5. A mark relies on the flushes and on the journals, and the deletion of a journal file on the mark. These may
   all be on different volumes, so the labels are committed in between. A volume that goes back to an earlier
   step is then recognized. A checkpoint that changes nothing writes no label.
6. Only a few flushes in a row leave the marks behind, so that a replay stays short.

A checkpoint waits for a directory until that goes offline. The deadlines are those of the threads on which
its steps run; see `server.directories.slot` and `server.disk_watchdog`.

Source: upstream SyncThread, CheckpointSourceList.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Protocol

from bkctl.formats.small_files import LogMark
from bkctl.runtime.tasks import cancel
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.fs import Fs
from bkctl.storage.journal.files import write_last_mark
from bkctl.storage.ledger_storage import LedgerStorage
from bkctl.storage.offline_directory import OfflineDirectory
from bkctl.storage.pools import Cancel, run_in, start_in

_JOURNAL_POLL_SECONDS = 0.001
_UNMARKED_FLUSHES_MAX = 3  # a replay then covers up to five write caches
_DUE_POLL_SECONDS = 0.01
_FLUSH_POLL_SECONDS = 0.1
_SLOW_SECONDS = 1.0  # after this, directories stop waiting for each other's flushes
_STEP_SECONDS_MAX = 1.0  # the longest delay in noticing that a directory has gone offline


class CheckpointedJournal(Protocol):
    """The part of `storage.journal.writer.Journal` that checkpoints use."""

    @property
    def appended(self) -> int: ...

    @property
    def written(self) -> int: ...

    @property
    def ending(self) -> bool: ...

    def end_file(self) -> None: ...

    def mark(self) -> LogMark: ...

    def delete_before(self, mark: LogMark) -> list[int]: ...


class VolumeLabels(Protocol):
    """The part of `server.directories.labels.LabelWriter` that orders changes across volumes."""

    def note_change(self) -> None: ...

    async def commit_changes(self) -> None: ...


class Checkpointer:
    """Runs the checkpoints of one bookie, one at a time."""

    def __init__(
        self,
        storage: LedgerStorage,
        journals: Sequence[CheckpointedJournal],
        fs: Fs,
        require_recorded: Callable[[], None] = lambda: None,
        *,
        retain: Callable[[int, Sequence[LogMark]], Awaitable[None]] | None = None,
        persisted: Sequence[LogMark] = (),
        labels: VolumeLabels | None = None,
        wanted: asyncio.Event | None = None,
    ) -> None:
        """`require_recorded` must raise OSError if a directory is offline and that is not durable yet.

        `retain` is required if a directory can go offline. It must keep the journal records of the directory
        at the given position from the given marks on. It needs the marks that are `persisted` so far.

        `wanted` requests a checkpoint. Each rotation clears it, because it serves all earlier requests.
        """
        self._wanted = wanted or asyncio.Event()
        self._labels = labels
        self._retain = retain
        self._persisted = persisted
        self._storage = storage
        self._require_recorded = require_recorded
        self._journals = journals
        self._fs = fs
        self._lock = asyncio.Lock()
        self._appended = [0 for _ in journals]  # `Journal.appended` at the last rotation
        self._unmarked_flushes = 0  # begun since the marks last advanced

    @property
    def can_defer_marks(self) -> bool:
        """Whether `flush_caches` suffices, because a replay stays short and no journal file has ended."""
        current = [journal.mark().journal_id for journal in self._journals]
        marked = [mark.journal_id for mark in self._persisted]
        return self._unmarked_flushes < _UNMARKED_FLUSHES_MAX and current == marked

    async def checkpoint(self, resume_writers: Callable[[], None] = lambda: None) -> None:
        """Flush everything that the journals have synced so far to entry logs and indexes, durably.

        `resume_writers` is called whenever the write caches may have free capacity again. If a checkpoint is
        cancelled, the next one finishes its work.

        Raises:
            OSError, CorruptDataError: A directory could not be flushed or labelled, or none could store the
                log mark. No data is lost: the journal files remain, and the next checkpoint retries.
        """
        async with self._running(resume_writers):
            marks = await self._rotate_and_flush(resume_writers)
            await self._keep_flushing(partial(self._advance_marks, marks), resume_writers)
            self._unmarked_flushes = 0

    async def flush_caches(self, resume_writers: Callable[[], None] = lambda: None) -> None:
        """Free the write caches as `checkpoint` does, but write neither labels nor log marks."""
        async with self._running(resume_writers):
            await self._rotate_and_flush(resume_writers)

    @asynccontextmanager
    async def _running(self, resume_writers: Callable[[], None]) -> AsyncIterator[None]:
        """Exclude other checkpoints, and pace the adds meanwhile."""

        def resume_unless_journals_lag() -> None:
            if not self._journals_lag():
                resume_writers()

        async with self._lock:
            pacing = asyncio.ensure_future(self._pace_adds(resume_unless_journals_lag))
            for directory in self._storage.directories:
                directory.io.set_checkpointing(True)
            try:
                yield
            finally:
                pacing.cancel()
                self._apply_limits(lambda: None)
                for directory in self._storage.directories:
                    directory.held_bytes = 0  # a flush that has failed holds back no capacity
                    directory.io.set_checkpointing(False)
                resume_unless_journals_lag()
            if any(directory.is_flush_due for directory in self._storage.directories):
                self._wanted.set()  # the limits may have fallen since the last add
            while any(directory.trim_cache() for directory in self._storage.directories):
                await asyncio.sleep(0)

    async def _pace_adds(self, resume_writers: Callable[[], None]) -> None:
        """Poll the progress of the flushes, because a stalled thread reports nothing."""
        while True:
            await asyncio.sleep(_DUE_POLL_SECONDS)
            self._apply_limits(resume_writers, only_if_risen=True)

    def _apply_limits(self, resume_writers: Callable[[], None], *, only_if_risen: bool = False) -> None:
        """Update the limits of the write caches, and resume the adds if all have free capacity."""
        now_s, may_resume = asyncio.get_running_loop().time(), not only_if_risen
        for directory in self._storage.directories:
            before_bytes = directory.fill_limit_bytes
            directory.adjust_cache(now_s)
            may_resume |= directory.fill_limit_bytes > before_bytes
        if may_resume and all(directory.can_resume_adds for directory in self._storage.directories):
            resume_writers()

    async def _rotate_and_flush(self, resume_writers: Callable[[], None]) -> list[LogMark]:
        """Flush every directory, and return the marks before which that has covered all records."""
        self._unmarked_flushes += 1
        self._require_recorded()
        await self._flush(resume_writers)
        marks = [journal.mark() for journal in self._journals]
        self._appended = [journal.appended for journal in self._journals]
        for directory in self._storage.directories:
            frozen = directory.offline or directory.rotate()
            assert frozen, "rotated only when clean"
        self._wanted.clear()
        await self._flush(resume_writers)
        return marks

    async def _advance_marks(self, marks: list[LogMark]) -> None:
        has_several, before = len(self._storage.directories) > 1, [*self._persisted]
        if has_several:
            await self._retain_unflushed()
        if marks != before:
            self._note_change()
        await self._commit_changes()
        if has_several:
            await self._write_marks(marks)
        await run_in(self._storage.mark_thread, self._persist, marks, on_cancel=Cancel.ABANDON)
        self._persisted = marks
        if marks != before:
            self._note_change()
        if [mark.journal_id for mark in marks] != [mark.journal_id for mark in before]:
            await self._commit_changes()
        await run_in(self._storage.mark_thread, self._release_journals, marks, on_cancel=Cancel.ABANDON)

    def _note_change(self) -> None:
        if self._labels is not None:
            self._labels.note_change()

    async def _commit_changes(self) -> None:
        if self._labels is not None:
            await self._labels.commit_changes()

    def _release(self, directory: DirectoryStorage) -> None:
        if directory.release():
            self._note_change()

    async def _keep_flushing(
        self, step: Callable[[], Awaitable[None]], resume_writers: Callable[[], None]
    ) -> None:
        """Run a step that accesses every disk. While one delays it, flush the write caches that fill up."""
        if len(self._storage.directories) == 1:
            await step()
            return
        flushing = asyncio.ensure_future(self._flush_meanwhile(resume_writers))
        try:
            await step()
        finally:
            await cancel([flushing])
        await self._flush(resume_writers)

    async def _flush_meanwhile(self, resume_writers: Callable[[], None]) -> None:
        await asyncio.sleep(_SLOW_SECONDS)
        await self._await_journals()
        flushes = self._start_flushes()
        try:
            while True:
                await self._flush_others(flushes, resume_writers)
                await asyncio.sleep(_DUE_POLL_SECONDS)
        finally:
            for flush in flushes.values():
                flush.cancel()  # the next `_flush` completes it

    async def _retain_unflushed(self) -> None:
        """Retain the journal records of the directories that have gone offline."""
        self._require_recorded()
        for number, directory in enumerate(self._storage.directories):
            if isinstance(directory, OfflineDirectory) and not directory.records_retained:
                assert self._retain is not None
                self._appended = [journal.appended for journal in self._journals]
                await self._await_journals()  # a queued record may go to a file that does not exist yet
                await self._retain(number, self._persisted)
                directory.records_retained = True
                self._note_change()
                for journal in self._journals:
                    journal.end_file()  # so that the retained files do not grow

    async def end_journal_logs(self, resume_writers: Callable[[], None] = lambda: None) -> None:
        """Turn journal files that double as entry logs into ordinary entry logs. Raises as `checkpoint`."""
        for journal in self._journals:
            journal.end_file()
        while any(journal.ending for journal in self._journals):
            await asyncio.sleep(_JOURNAL_POLL_SECONDS)
        await self.checkpoint(resume_writers)

    async def last_checkpoint(self) -> None:
        """Run the final checkpoint before shutdown, leaving only entry logs that any bookie can use."""
        await self.checkpoint()
        if any(
            directory.journal_logs and directory.journal_logs.log_ids
            for directory in self._storage.directories
        ):
            await self.end_journal_logs()

    async def _flush(self, resume_writers: Callable[[], None]) -> None:
        """Flush and release every rotated directory. A directory that fails keeps its frozen data."""
        await self._await_journals()
        flushes = self._start_flushes()
        if not flushes:
            return
        try:
            self._apply_limits(resume_writers)
            await self._await_flushes(flushes, resume_writers)
            errors = [self._conclude(directory, flush) for directory, flush in flushes.items()]
            self._apply_limits(resume_writers)
        finally:
            for flush in flushes.values():
                flush.cancel()  # its thread continues, but its result is no longer reported
        for error in filter(None, errors):
            raise error

    def _start_flushes(self) -> dict[DirectoryStorage, asyncio.Future[None]]:
        return {
            directory: start_in(directory.thread, directory.flush)
            for directory in self._storage.directories
            if directory.flushing is not None
        }

    def _journals_lag(self) -> bool:
        return any(j.written < count for j, count in zip(self._journals, self._appended, strict=True))

    async def _await_journals(self) -> None:
        while self._journals_lag():
            await asyncio.sleep(_JOURNAL_POLL_SECONDS)  # takes one or two group commits

    def _conclude(self, directory: DirectoryStorage, flush: asyncio.Future[None]) -> BaseException | None:
        """Release a directory if its flush succeeded. Return the error if it is in service and has one."""
        error = flush.exception() if flush.done() else None
        if directory.offline:
            return None
        if error is None:
            self._release(directory)
        directory.flush_errors = [] if error is None else [*directory.flush_errors[-1:], error]
        return error

    async def _await_flushes(
        self, flushes: dict[DirectoryStorage, asyncio.Future[None]], resume_writers: Callable[[], None]
    ) -> None:
        """Wait until each flush has finished, or its directory has gone offline."""
        loop = asyncio.get_running_loop()
        slow_s, first = loop.time() + _SLOW_SECONDS, [*flushes.values()]
        while running := {
            directory: flush
            for directory, flush in flushes.items()
            if not (flush.done() or directory.offline)
        }:
            has_idle = loop.time() >= slow_s and len(running) < len(self._storage.directories)
            poll_s = _DUE_POLL_SECONDS if has_idle else _FLUSH_POLL_SECONDS
            await asyncio.wait(running.values(), timeout=poll_s)
            # A later flush starts no further ones unless it hangs, because the checkpoint must end.
            is_delayed = any(
                not flush.done() and (flush in first or each.unresponsive) for each, flush in running.items()
            )
            if loop.time() >= slow_s and is_delayed:
                await self._flush_others(flushes, resume_writers)

    async def _flush_others(
        self, flushes: dict[DirectoryStorage, asyncio.Future[None]], resume_writers: Callable[[], None]
    ) -> None:
        """Flush the directories that have finished and are filling up again, while a slow one continues."""

        def is_flushed(directory: DirectoryStorage) -> bool:
            flush = flushes.get(directory)
            return directory.flushing is None if flush is None else flush.done() and not flush.exception()

        in_service = (directory for directory in self._storage.directories if not directory.offline)
        again = [directory for directory in in_service if directory.is_flush_due and is_flushed(directory)]
        if not again:
            return
        self._appended = [journal.appended for journal in self._journals]
        for directory in again:
            self._release(directory)
            directory.rotate()
        resume_writers()
        await self._await_journals()
        for directory in again:
            if not directory.offline:
                flushes[directory] = start_in(directory.thread, directory.flush)

    async def _write_marks(self, marks: Sequence[LogMark]) -> None:
        """Write lastMark on each directory's own thread, so that a hung disk blocks no other directory."""
        self._require_recorded()
        writes = {
            directory: start_in(directory.thread, self._write_marks_of, directory, marks)
            for directory in self._storage.directories
            if not directory.offline
        }
        while pending := [write for each, write in writes.items() if not (write.done() or each.offline)]:
            await asyncio.wait(pending, timeout=_STEP_SECONDS_MAX)

    def _write_marks_of(self, directory: DirectoryStorage, marks: Sequence[LogMark]) -> None:
        for number, mark in enumerate(marks):
            with suppress(OSError):  # `_persist` raises it if no directory has the mark
                write_last_mark(self._fs, [directory.directory], number, len(marks), mark)

    def _persist(self, marks: Sequence[LogMark]) -> None:
        """Write lastMark. Runs on `mark_thread`."""
        self._require_recorded()
        count = len(self._journals)
        for number, mark in enumerate(marks):
            write_last_mark(self._fs, self._storage.online_directories, number, count, mark)

    def _release_journals(self, marks: Sequence[LogMark]) -> None:
        """Seal or delete the journal files before these marks. Runs on `mark_thread`."""
        for journal, mark in zip(self._journals, marks, strict=True):
            for directory in self._storage.directories:
                if directory.journal_logs:
                    directory.thread.call(directory.journal_logs.seal_before, mark)
            journal.delete_before(mark)

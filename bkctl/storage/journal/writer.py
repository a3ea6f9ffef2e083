"""The bookie's journal: one thread per journal directory writes and syncs records in group commits.

Each append carries a *token*, an opaque object of the caller. The token *completes* when the journal passes
it to the `completed` callback, after which the caller may respond to its client. The compiled queue can also
complete a token by sending its responses itself; see `native/outbox.c`.

Invariants:

- A token completes after the fdatasync that covers its bytes, or after the write if it is deferred. Within
  one call of `completed`, tokens are in append order.
- Only one group is in flight, so after a crash only the last group of a file can be incomplete.
- A failed sync is fatal. The kernel may have dropped the pages and marked them clean, so a successful retry
  would prove nothing. `failed` is called once, and no further token completes. The same applies to every
  other failure except a full disk.
- On a full disk the journal waits, because that error occurs before any data is lost. It rewrites the group
  at the same offset once there is space. Until then, `stalled` receives the tokens of that group and of later
  appends, in order. Their records are still written, because later records depend on them.
- Nothing is appended to a file after its journal has stopped, and no file at or after the mark is deleted.

Source: upstream Journal, JournalChannel. Unlike upstream, this thread never waits for a group to grow. The
next group accumulates while the current one is written and synced; see also `server.requests.add_coalescer`.
"""

import logging
import queue
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from bkctl.formats import journal as journal_format
from bkctl.formats.small_files import ZERO_MARK, LogMark
from bkctl.native import extension
from bkctl.storage.fs import NO_SPACE, Buffer, Fs, NativeFs, SyncFailedError, suppress_errno
from bkctl.storage.journal.channel import JournalChannel
from bkctl.storage.journal.files import journal_ids
from bkctl.storage.journal.settings import JournalSettings
from bkctl.storage.journal.statistics import JournalStatistics

if TYPE_CHECKING:
    from bkctl.native._loops import GroupQueue

log = logging.getLogger(__name__)

Token = Any  # the caller's object, returned unchanged
PlacementCallback = Callable[[int, int], None]  # called with the journal id and the offset in that file

_NO_SPACE_RETRY_S = 0.1
_GroupQueue = extension.GroupQueue


class _Append(NamedTuple):
    """One call of `Journal.append`."""

    parts: Sequence[Buffer]
    size_bytes: int
    token: Token | None
    deferred: bool  # the token completes without a sync
    placed: PlacementCallback | None
    copied: bool = False  # `parts` is the journal's own copy, and `written` already counts this append


_Queued = tuple[Sequence[Buffer], int, Token | None, bool, PlacementCallback | None]
"""An `_Append` in the queue, where a plain tuple is cheaper."""


class _PythonQueue(queue.SimpleQueue[_Queued | None]):
    """Stands in for the compiled queue, and leaves all groups to `Journal._commit`."""

    committed = committed_bytes = 0

    def put_all(self, appends: list[_Queued]) -> None:
        # Unlike a Python loop, this keeps the GIL, so the journal thread cannot take only some of them.
        deque(map(self.put, appends), maxlen=0)


type _Queue = _PythonQueue | GroupQueue[_Queued]


class Journal:
    """One journal directory and the thread that writes it.

    `append`, `mark` and the counters are used on the event loop and never block. The callbacks run on the
    journal thread.

    Args:
        completed: Receives a group's tokens after its sync; the list may be empty. Deferred tokens arrive in
            an earlier call.
        failed: Receives the error that stopped the journal. It is called at most once, and no token completes
            afterwards.
        stalled: Receives the tokens whose records cannot be written because the disk is full; the first call
            passes []. These tokens never complete. To wait for their records, append them again with no
            parts.
        resumed: Called once the disk has space again and the stalled group has been written.
        may_respond: Returns whether the compiled queue may send responses until the next `completed`.
    """

    def __init__(
        self,
        settings: JournalSettings,
        fs: Fs,
        *,
        completed: Callable[[list[Token]], None],
        failed: Callable[[BaseException], None],
        stalled: Callable[[list[Token]], None] = lambda _tokens: None,
        resumed: Callable[[], None] = lambda: None,
        may_respond: Callable[[], bool] = lambda: False,
    ) -> None:
        self._settings = settings
        self._fs = fs
        self._completed = completed
        self._failed = failed
        self._stalled = stalled
        self._resumed = resumed
        self._may_respond = may_respond
        self._held: list[_Append] = []  # dequeued while the disk was full; forms the next group
        self._compiled: GroupQueue[_Queued] | None = None
        if _GroupQueue is not None and isinstance(fs, NativeFs) and settings.sync_data:
            self._compiled = _GroupQueue()
        self._queue: _Queue = self._compiled or _PythonQueue()
        self._withheld: list[_Queued] = []  # see `hold_appends`
        self._put: Callable[[_Queued], None] = self._queue.put
        self._settling = threading.RLock()
        self._unanswered: list[Token] = []  # found by `settle`, and waiting for the journal thread
        self._settle_error: BaseException | None = None
        self._thread: threading.Thread | None = None
        self._file: JournalChannel | None = None
        self._group_bytes_max = min(settings.group_bytes_max, settings.size_bytes_max)
        self._mark: tuple[int, int] = ZERO_MARK
        self._unsynced = False  # data was written after the mark
        self._unsynced_appends = 0
        self._synced_s = 0.0  # monotonic time of the last sync
        self._appended_bytes = 0  # each of these counters has a single writing thread
        self._done_bytes = self._written_appends = self._synced_appends = 0  # of the Python path
        self._needed_id = 0  # earlier files are backups
        self._statistics = JournalStatistics()
        self.file_bytes_max = settings.size_bytes_max  # this and the next are adapted to the disk
        self.free_bytes_min = 0
        self.ending = False  # roll the file after the next group, whatever its size
        self.appended = 0  # calls of `append`
        self.waits_for_space = False

    @property
    def directory(self) -> Path:
        return self._settings.directory

    @property
    def is_compiled(self) -> bool:
        """Whether plain groups are committed in C."""
        return self._compiled is not None

    @property
    def queued_bytes(self) -> int:
        """The bytes appended but not yet committed. The bookie applies backpressure if there are too many."""
        return self._appended_bytes - self._done_bytes - self._queue.committed_bytes

    @property
    def unwritten(self) -> int:
        """The number of appends that wait for their write."""
        return self.appended - self._written_appends - self._queue.committed

    @property
    def written(self) -> int:
        """The number of appends that are in the file and placed, so that their buffers may be reused."""
        count = self._written_appends + self._queue.committed
        self.settle()
        return count

    @property
    def synced(self) -> int:
        """The number of appends that are durable."""
        return self._synced_appends + self._queue.committed

    @property
    def statistics(self) -> JournalStatistics:
        self.settle()
        return self._statistics

    @property
    def unreleased_files(self) -> int:
        """The number of ended files that the next checkpoint would release; too high before the first."""
        return self._mark[0] - self._needed_id

    def mark(self) -> LogMark:
        """Return the position before which all records are durable, or ZERO_MARK if there is no file yet."""
        self.settle()
        return LogMark(*self._mark)

    def settle(self) -> None:
        """Update the placements, the mark and the statistics for the groups that were committed in C.

        The journal thread does that only every 20 ms, so a reader calls this first. Any thread may do so.
        """
        if self._compiled is None:
            return
        with self._settling:
            statistics, journal_id = self._statistics, self._mark[0]
            try:
                groups, size_bytes, end = self._compiled.collect(
                    journal_id, statistics.write, statistics.sync, self._unanswered
                )
            except BaseException as error:  # placements or tokens are lost, so the journal must stop
                self._settle_error = error
                raise
            if groups:
                self._mark = journal_id, end
                statistics.size_bytes += size_bytes
                statistics.groups += groups

    def start(self, now_ms: int, after_id: int = 0) -> None:
        """Open a new file and start the thread. The wall time `now_ms` names a directory's first file.

        The file's id is above `after_id`. If the disk is too full for the file, the journal still starts, and
        waits for space.

        Raises:
            OSError: The file cannot be created for another reason.
            CorruptDataError: The name of a `.txn` file is not a journal id.
        """
        assert self._thread is None, "started twice"
        ids = journal_ids(self._fs, self._settings.directory)
        first_id = max(ids[-1] if ids else now_ms, after_id) + 1
        with suppress_errno(NO_SPACE):
            self._open_file(first_id)
        name = f"journal {self._settings.directory}"
        self._thread = threading.Thread(target=self._run, args=(first_id,), name=name, daemon=True)
        self._thread.start()

    def append(
        self,
        parts: Sequence[Buffer],
        token: Token | None,
        *,
        deferred: bool = False,
        placed: PlacementCallback | None = None,
    ) -> None:
        """Queue complete records. Their buffers must not change until `written` counts this call.

        Args:
            parts: The bytes of any number of records. If empty, nothing is written, and the token completes
                once all earlier appends are synced.
            token: Completes after the sync, or is None if no completion is needed.
            deferred: Complete the token after the write, without waiting for the sync.
            placed: Receives the journal id and the offset of the first record. It is called after the
                write, and before `written` counts the append. The calls are in order, but on any thread.
        """
        size_bytes = len(parts[0]) if len(parts) == 1 else sum(map(len, parts))
        self.appended += 1
        self._appended_bytes += size_bytes
        self._put((parts, size_bytes, token, deferred, placed))

    def hold_appends(self) -> None:
        """Keep appends from the journal thread until `release_appends`, so that they form one group."""
        self._put = self._withheld.append

    def release_appends(self) -> None:
        appends, self._withheld, self._put = self._withheld, [], self._queue.put
        self._queue.put_all(appends)

    def end_file(self) -> None:
        """Roll the file after the queued appends. `ending` is True until then, or until the disk is full."""
        self.ending = True
        self.append((), None)

    def stop(self) -> None:
        """Write and sync the queued appends, and stop the thread. Nothing may be appended afterwards."""
        if self._thread is not None:
            self._queue.put(None)
            self._thread.join()
            self._thread = None

    def delete_before(self, mark: LogMark) -> list[int]:
        """Release the files before that of `mark`, which must already be in lastMark, and `trim_backups`."""
        self._needed_id = mark.journal_id
        return self.trim_backups()

    def trim_backups(self) -> list[int]:
        """Delete the oldest released files, and return their ids. Blocks.

        At most `backups_max` remain, and only as many as leave `free_bytes_min` free.
        """
        directory, deleted = self._settings.directory, list[int]()
        old_ids = [i for i in journal_ids(self._fs, directory) if i < self._needed_id]
        for journal_id in old_ids:
            path = directory / journal_format.file_name(journal_id)
            if self.free_bytes_min and self._fs.usable_bytes(directory) < self.free_bytes_min:
                self._fs.unlink(path)  # `discard` would free the space too late
            elif len(old_ids) - len(deleted) > self._settings.backups_max:
                self._fs.discard(path)
            else:
                break
            deleted.append(journal_id)
        return deleted

    # -- journal thread --------------------------------------------------------------------------

    def _run(self, first_id: int) -> None:
        try:
            running = True
            if self._file is None:
                running = self._retry_while_full(lambda: self._open_file(first_id), [])
            while running:
                self._write_plain_groups()
                appends, running = self._take()
                running = self._commit(appends, last=not running) and running
        except SyncFailedError as failure:
            self._failed(failure.error)
        except BaseException as error:  # after any error, nothing may be acknowledged
            self._failed(error)
        finally:
            if self._file is not None:
                self._file.close()

    def _write_plain_groups(self) -> None:
        """Commit groups on the fast path, until one needs special handling or more space in the file.

        That group stays queued for `_take` and `_commit`.
        """
        file, compiled = self._file, self._compiled
        if compiled is None or file is None or self._held or self._unsynced:
            return
        continues = True
        while continues:
            limits = self._group_bytes_max, self.file_bytes_max
            continues = file.write_queued(compiled.write_groups, *limits, may_respond=self._may_respond())
            with self._settling:
                self.settle()
                tokens, self._unanswered = self._unanswered, []
            if self._settle_error is not None:
                raise self._settle_error
            if tokens or continues:
                self._completed(tokens)
            file.drop_cached()

    def _take(self) -> tuple[list[_Append], bool]:
        """Wait for the next group. Return it, and whether the journal continues after it.

        The group is empty if only a sync is due.
        """
        if self._held:
            group, self._held = self._held, []
            return group, True
        timeout_s = self._settings.sync_interval_ms / 1000 if self._unsynced else None
        try:
            append = self._queue.get(timeout=timeout_s)
        except queue.Empty:
            return [], True
        group = []
        size_bytes = 0
        while append is not None:
            group.append(_Append(*append))
            size_bytes += group[-1].size_bytes
            if size_bytes >= self._group_bytes_max or self._queue.empty():
                return group, True
            append = self._queue.get()
        return group, False

    def _commit(self, group: list[_Append], *, last: bool) -> bool:
        """Write the group, sync it if necessary, complete its tokens, and roll the file if it is full.

        `last` means that the journal stops after this group. Returns False if the journal was stopped while
        the disk was full.
        """
        settings, file = self._settings, self._file
        assert file is not None
        position, size_bytes, sync = file.position, 0, settings.sync_data
        for append in group:
            size_bytes += append.size_bytes
            # Write and sync in one call, unless a token completes in between.
            sync = sync and not append.deferred
        if size_bytes:
            self._unsynced = True
            if not self._retry_while_full(lambda: self._write(file, group, size_bytes, sync=sync), group):
                return False
        early, late = self._written(group, file.journal_id, position)
        if early:
            self._completed(early)
        ending = self.ending  # read once, so that a later `end_file` applies to the next group
        full = file.position > self.file_bytes_max or ending
        if self._unsynced and (settings.sync_data or late or full or last or self._sync_is_due()):
            started_ns = time.monotonic_ns()
            file.sync()
            self._synced(file, started_ns)
        self._done_bytes += size_bytes
        self._unsynced_appends += len(group)
        if not self._unsynced:
            self._synced_appends += self._unsynced_appends
            self._unsynced_appends = 0
        if group:
            self._completed(late)
        if not self._unsynced:
            file.drop_cached()
        if full and not last:
            with suppress_errno(NO_SPACE):  # without space for a new file, the old one keeps growing
                self._open_file(file.journal_id + 1)
                file.close()
        if ending:
            self.ending = False
        return True

    def _synced(self, file: JournalChannel, started_ns: int) -> None:
        """Advance the mark after a sync that started at `started_ns`."""
        synced_ns = time.monotonic_ns()
        self._statistics.sync.record(synced_ns - started_ns)
        self._unsynced = False
        self._synced_s = synced_ns / 10**9
        self._mark = file.journal_id, file.position

    def _write(self, file: JournalChannel, group: list[_Append], size_bytes: int, *, sync: bool) -> None:
        """Write the group, and optionally sync it. Raises SyncFailedError."""
        started_ns = time.monotonic_ns()
        parts = [part for append in group for part in append.parts]
        written_ns = file.write(parts, size_bytes, sync=sync)
        self._statistics.write.record(written_ns - started_ns)
        if sync:
            self._synced(file, written_ns)
        self._statistics.size_bytes += size_bytes
        self._statistics.groups += 1

    def _written(
        self, group: list[_Append], journal_id: int, position: int
    ) -> tuple[list[Token], list[Token]]:
        """Report a group written at `position`. Return the tokens that need no sync, and the others."""
        early: list[Token] = []
        late: list[Token] = []
        count = 0
        for parts, size_bytes, token, deferred, placed, copied in group:
            if placed is not None:
                placed(journal_id, position)
            position += size_bytes
            count += not copied
            if token is not None:
                needs_sync = not parts or (self._settings.sync_data and not deferred)
                (late if needs_sync else early).append(token)
        self._written_appends += count
        return early, late

    def _retry_while_full(self, work: Callable[[], None], group: list[_Append]) -> bool:
        """Run `work`, which writes `group`, retrying while the disk is full. Return False if stopped.

        Until there is space, `stalled` receives the tokens of the records in `group` and of later appends.
        The journal copies their bytes, updating `group` in place. This releases the callers' buffers, so that
        checkpoints can proceed and possibly free space.
        """
        while True:
            try:
                work()
                break
            except OSError as error:
                if error.errno not in NO_SPACE:
                    raise
                if not self.waits_for_space:
                    log.error("no room for the journal in %s: %s", self._settings.directory, error)
                    self._stalled([])
                self.waits_for_space, self.ending = True, False
            group[:] = self._copied(group)
            try:
                append = self._queue.get(timeout=_NO_SPACE_RETRY_S)
            except queue.Empty:
                continue
            if append is None:
                return False
            self._held += self._copied([_Append(*append)])
        if self.waits_for_space:
            self.waits_for_space = False
            self._resumed()
        return True

    def _copied(self, appends: list[_Append]) -> list[_Append]:
        """Return the appends with private copies of their bytes, and pass record tokens to `stalled`."""
        tokens = [append.token for append in appends if append.parts and append.token is not None]
        if tokens:
            self._stalled(tokens)
        self._written_appends += sum(not append.copied for append in appends)
        return [
            append._replace(
                parts=append.parts if append.copied else [bytes(part) for part in append.parts],
                token=None if append.parts else append.token,
                copied=True,
            )
            for append in appends
        ]

    def _sync_is_due(self) -> bool:
        return (time.monotonic() - self._synced_s) * 1000 >= self._settings.sync_interval_ms

    def _open_file(self, journal_id: int) -> None:
        settings = self._settings
        if self.file_bytes_max < settings.size_bytes_max:  # on a small disk, each step counts
            settings = replace(
                settings, preallocate_bytes=min(settings.preallocate_bytes, self.file_bytes_max // 4)
            )
        self._file = JournalChannel(settings, self._fs, journal_id, previous_end=self._mark[1])
        with self._settling:  # a running `settle` must not meet the new file's groups with the old id
            self._mark = journal_id, self._file.position

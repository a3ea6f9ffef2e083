"""Fetches the records of a stream's reader; the asyncio driver of `streams.reader_state`.

One task does all I/O, so a caller that is cancelled or times out interrupts no request, and its next call
repeats none. Callers decode the fetched entries, which moves the position. The task itself moves it only
after a caller has taken everything and asked for more.
"""

import asyncio
import logging
from collections import deque
from collections.abc import AsyncGenerator, Iterator
from contextlib import aclosing, suppress
from operator import length_hint

from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.reader import LedgerReader
from bkctl.errors import (
    BkctlError,
    BookieHandleNotAvailableError,
    BookKeeperError,
    ClientClosedError,
    DataUnknownError,
    EntryGivenUpError,
    NoSuchEntryError,
    NoSuchLedgerError,
    NoSuchLedgerOnMetadataServerError,
    ReadError,
    RequestTimeoutError,
    TooManyRequestsError,
)
from bkctl.formats.dlsn import Dlsn
from bkctl.formats.log_segment import LogSegment, Truncation
from bkctl.formats.loss_record import LossRecord
from bkctl.metadata.retry import STORE_UNAVAILABLE, RetryPolicy
from bkctl.metadata.watcher import event_watcher
from bkctl.quorum.reads import Entry
from bkctl.runtime.tasks import wait_for
from bkctl.streams.positions import Positions
from bkctl.streams.reader_state import LogRecord, Pause, ReaderState, ReadSegment
from bkctl.streams.small_segments import SmallSegments
from bkctl.streams.statistics import NamespaceCounters
from bkctl.streams.store import StreamStore
from bkctl.streams.stream_end import StreamEnd

_FETCHED_BYTES_MAX = 64 << 10  # enough small entries that a switch of tasks costs little for each
RETRY_S = 0.5
_GONE_CHECKS = 10
_GONE = (NoSuchLedgerOnMetadataServerError, NoSuchLedgerError, NoSuchEntryError)
TRANSIENT = (
    BookieHandleNotAvailableError,
    DataUnknownError,
    ReadError,
    RequestTimeoutError,
    TooManyRequestsError,
    *STORE_UNAVAILABLE,
)

log = logging.getLogger(__name__)


class RecordSource:
    """Owns the task, the watch and the open ledger of one `LogReader`, to which it does not refer.

    Attributes:
        unread: The decoded records that were not returned yet. All iterations share this iterator, which
            tracks their progress without any work for each record.
        ended: Whether the last record of an ended stream was returned.
    """

    def __init__(
        self,
        store: StreamStore,
        client: BookKeeper,
        name: str,
        password: bytes,
        state: ReaderState,
        counters: NamespaceCounters,
    ) -> None:
        self.name = name
        self.ended = False
        self._store = store
        self._client = client
        self._password = password
        self._counters = counters
        self._state = state
        self._end = StreamEnd(store, client, name, password)
        self._segments: list[LogSegment] = []
        self._changed = asyncio.Event()  # set if the segments may have changed
        self._changed.set()
        self._records: list[LogRecord] = []
        self.unread: Iterator[LogRecord] = iter(self._records)
        self._fetched: deque[Entry] = deque()
        self._task: asyncio.Task[None] | None = None
        self._tasks: set[asyncio.Task[None]] = set()  # including those that are being cancelled
        self._wanted = asyncio.Event()  # set from a caller's request until there are records
        self._progress = asyncio.Event()  # set for each fetched entry, and when the task ends
        self._follows = False  # whether the task waits at the current end
        self._finite_callers = 0  # those that wait now, and stop at the current end
        self._has_ledger = self._is_lac_stale = self._is_start_checked = False
        self._read_singly = self._is_closed = False

    @property
    def position(self) -> Dlsn:
        unread = length_hint(self.unread)
        return self._records[-unread].dlsn if unread else self._state.position

    # -- callers ---------------------------------------------------------------------------------

    def begin(self) -> None:
        """Make a new iteration or poll see what has changed since the last one."""
        task, self._is_lac_stale = self._task, self._has_ledger
        if task is None:
            return
        if task.done():
            if task.cancelled() or task.exception() is None:
                self._discard_task()
        elif self._changed.is_set() and (self._has_ledger or self._fetched):
            self._discard_task()

    async def fill(self, *, follows: bool) -> bool:
        """Wait until `unread` has records, or return False at the end. A cancellation loses nothing."""
        while not self.decode():
            if (task := self._task) is not None and task.done():
                self._task = None
                if not task.cancelled():
                    try:
                        task.result()
                    finally:
                        del task  # its error would otherwise keep the reader in a reference cycle
                    if self.ended or not follows:
                        return False
            self._finite_callers += not follows
            try:
                self._request(follows=not self._finite_callers)
                await self._progress.wait()
            finally:
                self._finite_callers -= not follows
        return True

    def decode(self) -> bool:
        """Decode fetched entries until `unread` has records, and return whether it has."""
        if self._is_closed:
            raise ClientClosedError(f"the reader of stream {self.name} is closed")
        if length_hint(self.unread):
            return True
        fetched = self._fetched
        while fetched:
            records = self._state.entry(fetched[0].entry_id, fetched[0].payload)
            fetched.popleft()  # not before, so that every further attempt raises the same error
            if records:
                self._records, self.unread = records, iter(records)
                self._counters.records_read += len(records)
                self._wanted.clear()
                return True
        return False

    def _request(self, *, follows: bool) -> None:
        if follows != self._follows:
            self._discard_task()
            self._follows = follows
        if self._task is None:
            self._task = asyncio.create_task(self._fetch(), name=f"read stream {self.name}")
            self._tasks.add(self._task)
            self._task.add_done_callback(self._task_ended)
        self._wanted.set()
        self._progress.clear()

    def _task_ended(self, task: "asyncio.Task[None]") -> None:
        self._tasks.discard(task)
        if not task.cancelled():
            task.exception()  # there may never be another caller to receive it
        self._progress.set()

    def _discard_task(self) -> None:
        if self._task is not None:
            self._task.cancel()
        self._task, self._has_ledger = None, False
        self._fetched.clear()

    def stop(self) -> None:
        """Fail the present and future calls, and cancel the task."""
        self._is_closed = True
        self._discard_task()
        self._progress.set()

    async def release(self) -> None:
        """Stop, wait until the task has closed its ledger, and remove the watch."""
        self.stop()
        try:
            if self._tasks:
                await asyncio.wait(self._tasks)
        finally:
            self._store.tree.unwatch(event_watcher(self._changed))

    # -- the task --------------------------------------------------------------------------------

    async def _fetch(self) -> None:
        """Fetch entries until the stream ends, or without `follows` up to its current end."""
        if discarded := self._tasks - {asyncio.current_task()}:
            await asyncio.wait(discarded)
        async with aclosing(SmallSegments(self._client, self._password)) as ahead:
            await self._fetch_segments(ahead)

    async def _fetch_segments(self, ahead: SmallSegments) -> None:
        while True:
            try:
                await self._refresh()
                step = self._state.listed(self._segments)
                if isinstance(step, ReadSegment):
                    if await self._read_segment(step, ahead):
                        return
                elif step is Pause.END or not self._follows:
                    self.ended = step is Pause.END
                    return
                else:
                    await self._changed.wait()
            except TRANSIENT as error:
                if not self._follows or isinstance(error, EntryGivenUpError):
                    raise
                await self._pause(error)

    async def _await_request(self) -> None:
        """Wait until a caller has taken all fetched entries, and asks for more."""
        while self._fetched or not self._wanted.is_set():
            self._wanted.clear()
            await self._wanted.wait()

    async def _refresh(self) -> None:
        """Update the segments, but only after a change, because a stream may have thousands."""
        state = self._state
        if self._changed.is_set():
            self._segments = await self._list(state.next.segment - 1)
        if not self._is_start_checked:
            await self._end.require_reached(state.position, self._segments, follows=self._follows)
            self._is_start_checked = True
        if state.needs_count(self._segments):
            positions = Positions(self._store, self._client, self.name, self._password)
            with suppress(BookKeeperError, *STORE_UNAVAILABLE):  # then the gap is reported without a count
                state.expected = await positions.records_before(self._segments, state.position)

    async def _list(self, first_number: int) -> list[LogSegment]:
        watcher = event_watcher(self._changed)
        self._store.tree.unwatch(watcher)
        self._changed.clear()
        try:
            return await self._store.segments(self.name, first_number, watcher)
        except BaseException:
            self._changed.set()  # the next attempt must not use the old list
            raise

    async def _pause(self, error: BkctlError) -> None:
        log.warning("stream %s: reader is retrying after an error: %s", self.name, error)
        if isinstance(error, STORE_UNAVAILABLE):
            await RetryPolicy(self._store.tree, None).wait(error)
        else:
            await asyncio.sleep(RETRY_S)

    async def _read_segment(self, step: ReadSegment, ahead: SmallSegments) -> bool:
        """Fetch a segment's entries, and return whether the task has reached the current end."""
        state, singly, self._read_singly = self._state, self._read_singly, False
        try:
            if (small := await ahead.take(step.segment, self._segments)) is not None:
                reader = small.reader
                await self._pass_on(small.entries_from(step.entry_id))
            else:
                async with await self._client.open_ledger_no_recovery(
                    step.segment.ledger_id, self._password, follows=self._follows
                ) as reader:
                    await self._pass_on(self._entries(reader, step, singly=singly))
        except EntryGivenUpError as error:
            if not singly:  # a whole batch failed, so find the entry
                self._read_singly = True
            elif not state.skip_entry(str(error)):
                raise
        except _GONE as error:
            await self._await_truncation(step.segment, error)
        else:
            if reader.closed:
                if state.next.entry_id > reader.last_add_confirmed:  # otherwise it has grown meanwhile
                    state.ended(end_given_up=LossRecord.of(reader.metadata).end_ms is not None)
            elif reader.deleted:
                await self._await_truncation(step.segment)
            else:
                return not (self._follows or self._is_lac_stale or singly)
        return False

    def _entries(self, reader: LedgerReader, step: ReadSegment, *, singly: bool) -> AsyncGenerator[Entry]:
        """Yield entries until the ledger is closed or gone, or without `follows` up to its current end."""
        first = step.entry_id
        if singly:
            return _one_by_one(reader, first)
        if reader.closed:  # `tail` would keep waiting for an unreadable entry that a truncation has removed
            return reader.entries(first)
        return reader.tail(first) if self._follows else self._end.entries(reader, step.segment, first)

    async def _pass_on(self, source: AsyncGenerator[Entry]) -> None:
        """Pass on entries to the callers. This returns or raises only after they have all been taken."""
        self._has_ledger, self._is_lac_stale = True, False
        fetched, size = self._fetched, 0
        try:
            async with aclosing(source) as entries:
                async for entry in entries:
                    if not fetched:
                        size = 0
                        self._progress.set()
                    fetched.append(entry)
                    size += len(entry.payload)
                    if size >= _FETCHED_BYTES_MAX or not self._wanted.is_set():
                        await self._await_request()
            await self._await_request()
        except BkctlError:
            await self._await_request()
            raise
        finally:
            self._has_ledger = False

    async def _await_truncation(self, segment: LogSegment, error: BookKeeperError | None = None) -> None:
        """Handle a deleted ledger by waiting briefly for its segment to be truncated or deleted too.

        If the segment remains, its records are lost. This then raises `error`, or
        NoSuchLedgerOnMetadataServerError.
        """
        for _ in range(_GONE_CHECKS):
            self._segments = await self._list(segment.number - 1)
            there = [s for s in self._segments if s.ledger_id == segment.ledger_id]
            if not there or there[0].truncation is Truncation.TRUNCATED:
                return
            await wait_for(self._changed, RETRY_S)
        raise error or NoSuchLedgerOnMetadataServerError(
            f"stream {self.name}: ledger {segment.ledger_id} of segment {segment.number} was deleted"
        )


async def _one_by_one(reader: LedgerReader, first: int) -> AsyncGenerator[Entry]:
    for entry_id in range(first, reader.last_add_confirmed + 1):
        yield (await reader.read(entry_id, entry_id))[0]

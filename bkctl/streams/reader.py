"""The reader of a stream; the asyncio driver of `streams.reader_state`."""

import asyncio
import logging
from collections.abc import AsyncGenerator, AsyncIterator, Coroutine, Iterator
from contextlib import AsyncExitStack, aclosing, suppress
from operator import length_hint
from types import TracebackType
from typing import Any, Self, TypeVar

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
from bkctl.streams.reader_state import Gap, LogRecord, Pause, ReaderState, ReadSegment
from bkctl.streams.start import ReaderPosition
from bkctl.streams.store import StreamStore
from bkctl.types import EntryId

_LIST_AGAIN_S = 120  # in case a watch was lost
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

T = TypeVar("T")


class LogReader:
    """An asynchronous iterable over the records of a stream, returned by `LogNamespace.reader`.

    With `follows`, the reader waits for new records until the stream is ended, and retries transient
    failures. Otherwise, it stops when it reaches the current end. An iteration may be left or cancelled at
    any time, and the next one resumes at the first record that was not returned.

    Iterating raises `RecordsGoneError` if unread records were truncated and `skip_gaps` is not set,
    `CorruptDataError` for an entry that cannot be decoded, and `BookKeeperError` if a ledger cannot be read.
    Use the reader as an async context manager, or call `close`.

    Attributes:
        name: The name of the stream.
    """

    def __init__(
        self,
        store: StreamStore,
        client: BookKeeper,
        name: str,
        password: bytes,
        state: ReaderState,
        *,
        follows: bool,
    ) -> None:
        self.name = name
        self._store = store
        self._client = client
        self._password = password
        self._state = state
        self._follows = follows
        self._segments: list[LogSegment] = []
        self._changed = asyncio.Event()  # set if the segments may have changed
        self._changed.set()
        self._at_end = False  # whether the current end was reached
        # All iterations share the list iterator. It tracks their progress without any work for each record.
        self._records: list[LogRecord] = []
        self._unread: Iterator[LogRecord] = iter(self._records)
        self._ledgers: set[LedgerReader] = set()
        self._deadlines: set[asyncio.Timeout] = set()  # `close` expires them
        self._read_singly = False
        self._closed = False

    @property
    def position(self) -> Dlsn:
        """The position after the last record that was returned.

        Pass it to `LogNamespace.reader` or `LogNamespace.commit` to resume there later.
        """
        unread = length_hint(self._unread)
        return ReaderPosition(*(self._records[-unread].dlsn if unread else self._state.position))

    @property
    def gaps(self) -> list[Gap]:
        """The gaps that the reader has skipped because of `skip_gaps`, oldest first."""
        return self._state.gaps

    async def __aiter__(self) -> AsyncIterator[LogRecord]:
        """Iterate over the records one by one."""
        async with aclosing(self.record_iterators()) as batches:
            async for records in batches:
                for record in records:
                    yield record

    async def batches(self) -> AsyncGenerator[list[LogRecord], None]:
        """Iterate over the records in batches, which is faster than one by one.

        Yields:
            A non-empty list of the records of one ledger entry. All of them count as read once it is yielded.
        """
        async with aclosing(self.record_iterators()) as batches:
            async for records in batches:
                yield list(records)

    async def close(self) -> None:
        """Close the reader. Running and later iterations raise `ClientClosedError`."""
        self._closed = True
        while self._deadlines:
            if not (deadline := self._deadlines.pop()).expired():
                deadline.reschedule(0)
        self._changed.set()
        for ledger in list(self._ledgers):
            await ledger.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    def _require_open(self) -> None:
        if self._closed:
            raise ClientClosedError(f"the reader of stream {self.name} is closed")

    async def _unless_closed(self, work: Coroutine[Any, Any, T]) -> T:
        """Run `work`, which may wait for an unavailable metadata store, until the reader is closed."""
        try:
            async with asyncio.timeout(0 if self._closed else None) as deadline:
                self._deadlines.add(deadline)
                try:
                    return await work
                finally:
                    self._deadlines.discard(deadline)
        except TimeoutError:
            self._require_open()
            raise

    async def record_iterators(self) -> AsyncGenerator[Iterator[LogRecord], None]:
        """Iterate over the records in batches, while tracking the position record by record.

        Yields:
            An iterator over the records of one ledger entry. A record counts as read once it is consumed.
        """
        state = self._state
        while True:
            self._require_open()
            if length_hint(self._unread):
                yield self._unread
                continue
            await self._refresh()
            if length_hint(self._unread):
                continue
            step = state.listed(self._segments)
            if isinstance(step, ReadSegment):
                self._at_end = False
                async with aclosing(self._entries(step)) as entries:
                    async for entry in entries:
                        if records := state.entry(entry.entry_id, entry.payload):
                            self._records, self._unread = records, iter(records)
                            at = state.next
                            yield self._unread
                            if state.next is not at or length_hint(self._unread) or self._closed:
                                self._at_end = False
                                break
                if self._at_end:
                    return
            elif step is Pause.END or not self._follows:
                return
            else:
                await self._wait(_LIST_AGAIN_S)

    async def _refresh(self) -> None:
        """Update the segments, but only after a change, because a stream may have thousands."""
        state = self._state
        if self._changed.is_set():
            self._segments = await self._list(state.next.segment - 1)
        if state.needs_count(self._segments):
            positions = Positions(self._store, self._client, self.name, self._password)
            with suppress(BookKeeperError, *STORE_UNAVAILABLE):  # then the gap is reported without a count
                state.expected = await positions.records_before(self._segments, state.position)

    async def _list(self, first_number: int) -> list[LogSegment]:
        while True:
            self._require_open()
            self._changed.clear()
            try:
                listing = self._store.segments(self.name, first_number, event_watcher(self._changed))
                segments = await self._unless_closed(listing)
            except BaseException as error:
                self._changed.set()  # the next attempt must not use the old list
                if not isinstance(error, STORE_UNAVAILABLE):
                    raise
                await self._pause(error)
            else:
                return segments

    async def _wait(self, seconds: float) -> None:
        """Wait up to `seconds` for the segments to change, and mark them for reloading in any case."""
        self._require_open()
        await wait_for(self._changed, seconds)
        self._changed.set()

    async def _pause(self, error: BkctlError) -> None:
        """Back off after a transient error if the reader follows the stream, and otherwise raise it."""
        self._require_open()
        if not self._follows:
            raise error
        log.warning("stream %s: reader is retrying after an error: %s", self.name, error)
        if isinstance(error, STORE_UNAVAILABLE):
            await self._unless_closed(RetryPolicy(self._store.tree, None).wait(error))
        else:
            await asyncio.sleep(RETRY_S)

    async def _entries(self, step: ReadSegment) -> AsyncGenerator[Entry, None]:
        """Yield a segment's entries until its ledger is closed or gone, or without `follows` to its LAC.

        It stops early if another iteration has moved the position meanwhile.
        """
        segment, first = step.segment, EntryId(step.entry_id)
        state = self._state
        at = state.next
        singly, self._read_singly = self._read_singly, False
        try:
            async with AsyncExitStack() as exits:
                reader = await self._open(segment, exits)
                # `tail` would keep waiting for an unreadable entry after a truncation has removed it.
                source = reader.tail(first) if self._follows and not reader.closed else reader.entries(first)
                async with aclosing(_one_by_one(reader, first) if singly else source) as entries:
                    async for entry in entries:
                        if state.next is not at:
                            return
                        yield entry
                        at = state.next
                if state.next is not at:
                    return
                if reader.closed:
                    if state.next.entry_id > reader.last_add_confirmed:  # otherwise it has grown meanwhile
                        state.ended(end_given_up=LossRecord.of(reader.metadata).end_ms is not None)
                elif reader.deleted:
                    await self._await_truncation(segment)
                else:
                    self._at_end = not self._follows
        except EntryGivenUpError as error:
            if not singly:  # a whole batch failed, so find the entry
                self._read_singly = True
            elif state.next is at and not state.skip_entry(str(error)):
                raise
        except _GONE as error:
            await self._await_truncation(segment, error)
        except TRANSIENT as error:
            await self._pause(error)

    async def _open(self, segment: LogSegment, exits: AsyncExitStack) -> LedgerReader:
        """Open the segment's ledger until `exits` ends, so that `close` can interrupt a `tail` on it.

        This is not an asynchronous generator, because a loop that shuts down closes those in any order.
        """
        opening = self._client.open_ledger_no_recovery(
            segment.ledger_id, self._password, follows=self._follows
        )
        reader = await exits.enter_async_context(await self._unless_closed(opening))
        self._require_open()
        self._ledgers.add(reader)
        exits.callback(self._ledgers.discard, reader)
        return reader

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
            await self._wait(RETRY_S)
        raise error or NoSuchLedgerOnMetadataServerError(
            f"stream {self.name}: ledger {segment.ledger_id} of segment {segment.number} was deleted"
        )


async def _one_by_one(reader: LedgerReader, first: int) -> AsyncGenerator[Entry, None]:
    for entry_id in range(first, reader.last_add_confirmed + 1):
        yield (await reader.read(entry_id, entry_id))[0]

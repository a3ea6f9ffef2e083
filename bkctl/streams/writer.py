"""The writer of a stream; the asyncio driver of `streams.writer_state`.

The records that are appended in one event loop iteration are sent together. A full entry is sent immediately,
so that the bookies store it while the iteration continues. While many entries are in flight, new records wait
and share entries.
"""

import asyncio
import logging
from collections.abc import Sequence
from types import TracebackType
from typing import Any, Self

from bkctl.client.arguments import payload_bytes, payload_list
from bkctl.client.writer import LedgerWriter
from bkctl.errors import (
    BadInputError,
    BkctlError,
    ClientClosedError,
    ConflictError,
    LedgerFencedError,
    MetadataVersionError,
    NotEnoughBookiesError,
    StreamTakenError,
    TooManyRequestsError,
)
from bkctl.formats.dlsn import Dlsn
from bkctl.formats.log_record import TXID_MAX, payload_sizes
from bkctl.metadata.retry import STORE_UNAVAILABLE
from bkctl.native.outcome import new_outcome
from bkctl.quorum.add_pipeline import Payload
from bkctl.runtime.tasks import cancel, supervised
from bkctl.runtime.timestamps import now_ms
from bkctl.streams.lock import WriterLock
from bkctl.streams.options import WriterOptions as WriterOptions  # a released name
from bkctl.streams.outcomes import settle_records
from bkctl.streams.recovery import StreamLedgers
from bkctl.streams.store import stream_taken_error
from bkctl.streams.writer_state import NextAction, WriterState
from bkctl.types import EntryId

_WAITING_BYTES_MAX = 32 * 1024 * 1024
_ROLL_RETRY_S = 5.0
_LOCK_RETRY_S = 1.0
_COMMIT_AFTER_S = 0.1

log = logging.getLogger(__name__)


class LogWriter:
    """The single writer of a stream, returned by `LogNamespace.writer`.

    Records are stored in the order in which they are submitted. When a record is acknowledged, it and all
    earlier records are durable. A failed write ends the writer, and its record may or may not be in the
    stream. Open a new writer to settle that.

    Use the writer as an async context manager, or call `close`.

    Attributes:
        name: The name of the stream.
    """

    def __init__(
        self, ledgers: StreamLedgers, lock: WriterLock, options: WriterOptions, *, first_number: int
    ) -> None:
        self.name = ledgers.name
        self._ledgers = ledgers
        self._lock = lock
        self._options = options
        self._first_number = first_number
        self._state = WriterState(
            ledgers.max_txid,
            options.codec,
            segment_bytes=options.segment_bytes,
            segment_ms=options.segment_ms,
        )
        self._buffer = self._state.buffer
        self._take = self._buffer.take
        self._loop = asyncio.get_running_loop()
        self._ledger: LedgerWriter | None = None
        self._flush_scheduled = False
        self._roll_after_s = 0.0  # in event loop time; set while a roll is postponed
        self._changing: asyncio.Task[None] | None = None  # rolls the segment, or waits out backpressure
        self._lac_timer: asyncio.TimerHandle | None = None
        self._commit_timer: asyncio.TimerHandle | None = None
        self._lac_sent_again = False  # since `_commit_timer` was set
        self._retaining: asyncio.Task[None] | None = None
        self._awaiting_bookies: asyncio.Task[None] | None = None
        self._settled = asyncio.Event()  # set when some records have succeeded or failed
        self._error: BkctlError | None = None
        self._stopped = asyncio.Event()  # set together with `_error`
        self._closing = False  # no more records are accepted
        self._ending = False  # `close` was called

    @property
    def last_txid(self) -> int:
        """The highest transaction id so far. Later records must not have a lower one."""
        return self._buffer.last_txid

    @property
    def closed(self) -> bool:
        """Whether the writer has stopped accepting records, because it was closed or has failed."""
        return self._closing or self._error is not None

    # -- writing -------------------------------------------------------------------------------------

    def append(self, payload: Payload, txid: int | None = None) -> "asyncio.Future[Dlsn]":
        """Submit a record without waiting for it to be stored.

        Args:
            payload: The content of the record, as a bytes-like object of at most about 1 MB.
            txid: An application-defined transaction id, which must not be lower than `last_txid`. Defaults to
                the current time in milliseconds since the epoch, or to `last_txid` if that is higher.

        Returns:
            A future that resolves to the position of the record once it is durable, or fails with the error
            that ended the writer.

        Raises:
            BadInputError: The record is too large, `txid` is out of range, or the stream has ended. This does
                not end the writer.
            TooManyRequestsError: Too much data is outstanding. Await `wait_writable` first.
            StreamTakenError: Another writer has taken over the stream.
            ConflictError: The writer is closed, or an earlier write has failed.
        """
        outcome: asyncio.Future[Dlsn] | None = self._take(self._loop, payload, txid)
        return self._take_checked(payload, txid) if outcome is None else outcome

    def _take_checked(self, payload: Payload, txid: int | None) -> "asyncio.Future[Dlsn]":
        """Append with all checks. This slow path handles an entry's first record and invalid ones."""
        self._require_capacity()
        self._wake()
        outcome: asyncio.Future[Dlsn] = new_outcome(self._loop)
        self._state.take(payload_bytes(payload), txid, self._buffer.now_ms, outcome)
        self._send_full()
        return outcome

    def append_many(
        self, payloads: Sequence[Payload], txid: int | None = None, *, atomic: bool = False
    ) -> "asyncio.Future[tuple[Dlsn, Dlsn]]":
        """Submit consecutive records without waiting for them to be stored.

        The errors are those of `append`. An empty `payloads` raises `BadInputError`.

        Args:
            payloads: The contents of the records.
            txid: The transaction id of all the records; see `append`.
            atomic: Store the records as one record set, so that readers see all or none of them even if the
                writer crashes. Their total size is then limited to about 1 MB.

        Returns:
            A future that resolves to the positions of the first and the last record once all are durable.
        """
        if type(payloads) is not list:
            payloads = payload_list(payloads)  # a generator can be consumed only once
        if not payloads:
            raise BadInputError("no record to write")
        if payload_sizes(payloads) is None:
            payloads = list(map(payload_bytes, payloads))
        self._require_capacity()
        self._wake()
        outcome: asyncio.Future[tuple[Dlsn, Dlsn]] = self._loop.create_future()
        take = self._state.take_set if atomic else self._state.take_many
        take(payloads, txid, self._buffer.now_ms, outcome)  # type: ignore[arg-type]  # all are bytes by now
        self._send_full()
        return outcome

    async def write(self, payload: Payload, txid: int | None = None) -> Dlsn:
        """Write a record and wait until it is durable.

        If too much data is outstanding, this waits instead of raising `TooManyRequestsError`.

        Args:
            payload: The content of the record, as a bytes-like object of at most about 1 MB.
            txid: The transaction id; see `LogWriter.append`.

        Returns:
            The position of the record.

        Raises:
            BadInputError: The record is too large, `txid` is out of range, or the stream has ended.
            StreamTakenError: Another writer has taken over the stream.
            ConflictError: The writer is closed, or an earlier write has failed.
            BkctlError: The record could not be stored, which ends the writer.
        """
        await self.wait_writable()
        return await self.append(payload, txid)

    async def wait_writable(self) -> None:
        """Wait until the writer can accept more records.

        Raises:
            StreamTakenError: Another writer has taken over the stream.
            ConflictError: The writer is closed, or a write has failed.
        """
        self._require_open()
        while self._buffer.waiting_bytes >= _WAITING_BYTES_MAX:
            await self._some_settled()
            self._require_open()

    async def flush(self) -> None:
        """Wait until all submitted records are durable.

        Raises:
            BkctlError: The writer has failed or is closed.
        """
        while self._state.busy:
            await self._some_settled()
        if self._error is not None:
            raise self._error

    async def wait_closed(self) -> None:
        """Wait until the writer is closed or has failed.

        While this waits, the writer watches the stream's lock, so that it notices a takeover even if it is
        idle. Otherwise, only its next write does.

        Raises:
            StreamTakenError: Another writer has taken over the stream.
            BkctlError: A write has failed.
        """
        async with supervised(self._fail_on_eviction):
            await self._stopped.wait()
        assert self._error is not None
        if not (self._closing and isinstance(self._error, ClientClosedError)):
            raise self._error

    async def _fail_on_eviction(self) -> None:
        await self._lock.wait_evicted()
        self._fail(stream_taken_error(self.name))

    async def _some_settled(self) -> None:
        self._settled.clear()
        await self._settled.wait()

    def _require_open(self) -> None:
        if self._error is not None:
            kind = StreamTakenError if isinstance(self._error, StreamTakenError) else ConflictError
            raise kind(f"stream {self.name} accepts no more records from this writer: {self._error}")
        if self._closing:
            raise ConflictError(f"this writer of stream {self.name} is closed")

    def _require_capacity(self) -> None:
        self._require_open()
        if self._buffer.waiting_bytes >= _WAITING_BYTES_MAX:
            raise TooManyRequestsError(
                f"stream {self.name}: {self._buffer.waiting_bytes} bytes are not stored yet; "
                "await wait_writable() before writing more"
            )

    # -- sending -------------------------------------------------------------------------------------

    def _wake(self) -> None:
        """Schedule a flush for the end of this event loop iteration."""
        if not self._flush_scheduled:
            self._flush_scheduled = True
            self._buffer.now_ms = now_ms()
            self._loop.call_soon(self._flush_buffer)

    def _flush_buffer(self) -> None:
        self._flush_scheduled = False
        self._buffer.waiting_bytes_max = 0
        try:
            self._send_waiting()
        except Exception as error:  # nothing else would settle the buffered records
            self._fail(error)

    def _send_full(self) -> None:
        """Send the buffered records if they fill an entry, and reopen the buffer for the next one."""
        if self._state.full:
            self._send_waiting()
            if self._ledger is not None and not self._state.full:
                self._ledger.send()
        if self._error is None:
            self._state.open_buffer(_WAITING_BYTES_MAX)

    def _send_waiting(self) -> None:
        if self._changing is not None or self._error is not None:
            return
        may_roll = self._ledgers.store_is_connected and self._loop.time() >= self._roll_after_s
        match self._state.next(self._buffer.now_ms, may_roll=may_roll):
            case NextAction.SEND:
                self._send(self._state.entries())
            case NextAction.BEGIN | NextAction.ROLL:
                self._change(self._next_segment())

    def _change(self, work: Any) -> None:
        """Run `work` in a task, and hold back all further records until it completes."""

        async def change() -> None:
            try:
                await work
            except asyncio.CancelledError:
                self._fail(self._closed_error())
            except Exception as error:
                self._fail(error)
            finally:
                self._changing = None
                self._wake()

        self._changing = asyncio.create_task(change(), name=f"stream {self.name}")

    def _send(self, entries: list[bytes]) -> None:
        assert self._ledger is not None
        ledger = self._ledger
        try:
            ledger.append_many(entries).add_done_callback(self._stored)
        except TooManyRequestsError:

            async def later() -> None:
                await ledger.wait_writable()
                ledger.append_many(entries).add_done_callback(self._stored)

            self._change(later())
        except BkctlError as error:
            self._fail(error)

    def _stored(self, adding: "asyncio.Future[tuple[EntryId, EntryId]]") -> None:
        if self._error is not None:
            adding.cancelled() or adding.exception()  # mark the exception as retrieved
            return
        error = self._closed_error() if adding.cancelled() else adding.exception()
        if error is not None:
            self._fail(error)
            return
        try:
            for outcomes, first, last in self._state.stored(*adding.result()):
                if last is None:
                    settle_records(outcomes, first)
                elif not outcomes[0].done():
                    outcomes[0].set_result((first, last))
        except Exception as defect:
            self._fail(defect)
            return
        self._settled.set()
        if self._state.busy:
            self._wake()
        elif self._lac_timer is None:
            self._lac_timer = self._loop.call_later(self._options.visible_after_ms / 1000, self._send_lac)

    def _send_lac(self) -> None:
        """Send an explicit LAC, because no further entry tells readers that the last one is confirmed."""
        self._lac_timer = None
        if self._ledger is None or self.closed or self._state.busy:
            return
        self._ledger.tell_readers()
        self._lac_sent_again = self._commit_timer is not None
        if self._commit_timer is None:
            self._commit_timer = self._loop.call_later(_COMMIT_AFTER_S, self._commit)

    def _commit(self) -> None:
        """Write a control record, because a bookie may forget an explicit LAC when it restarts.

        This is postponed while records keep arriving, since the next entry has the same effect.
        """
        self._commit_timer = None
        if self._lac_sent_again:
            self._lac_sent_again = False
            self._commit_timer = self._loop.call_later(_COMMIT_AFTER_S, self._commit)
            return
        if self._changing is not None or self.closed or self._ledger is None or self._state.busy:
            return
        entry = self._state.commit()
        if entry is not None:
            try:
                self._ledger.append(entry).add_done_callback(self._committed)
            except BkctlError as error:
                self._fail(error)

    def _committed(self, adding: "asyncio.Future[EntryId]") -> None:
        if not adding.cancelled() and (error := adding.exception()) is not None and self._error is None:
            self._fail(error)

    def _fail(self, error: BaseException) -> None:
        """Fail all pending records, and stop the writer from making further changes."""
        if self._error is not None:
            return
        if isinstance(error, LedgerFencedError | MetadataVersionError | StreamTakenError):
            self._error = stream_taken_error(self.name)
            self._error.__cause__ = error
        elif isinstance(error, BkctlError):
            self._error = error
        else:
            self._error = ConflictError(f"stream {self.name}: internal error: {error!r}")
            log.error("stream %s: internal error", self.name, exc_info=error)
        for outcome in self._state.failed():
            if not outcome.done():
                outcome.set_exception(self._error)
        self._stopped.set()
        self._settled.set()

    def _closed_error(self) -> ClientClosedError:
        return ClientClosedError(f"the writer of stream {self.name} was closed")

    # -- segments ------------------------------------------------------------------------------------

    async def _next_segment(self) -> None:
        """Start the next segment, or keep the current one if too few bookies are writable."""
        if self._state.segment is not None:
            try:
                await self._ledgers.allocate()
            except NotEnoughBookiesError as error:
                if not self._roll_after_s:
                    log.warning("stream %s: continuing in the current log segment: %s", self.name, error)
                self._roll_after_s = self._loop.time() + _ROLL_RETRY_S
                return
            self._roll_after_s = 0.0
        if self._awaiting_bookies is not None:
            await cancel([self._awaiting_bookies])
        await self._complete()
        state = self._state
        segment, self._ledger = await self._ledgers.begin(state.first_waiting_txid, self._first_number)
        state.begin(segment, now_ms())
        if self._options.retention_hours is not None and (self._retaining is None or self._retaining.done()):
            self._retaining = asyncio.create_task(self._ledgers.retain(self._options.retention_hours))
        if self._ledgers.has_shortfall:
            self._awaiting_bookies = asyncio.create_task(self._roll_when_bookies_return())

    async def _roll_when_bookies_return(self) -> None:
        await self._ledgers.wait_for_more_bookies()
        self._state.roll_requested = True

    async def _complete(self) -> None:
        """Complete the current segment, if there is one. All its records must be stored.

        A control record first advances the LAC on the bookies. A Java reader that opens the ledger while it
        is being closed trusts the bookies' LAC over the metadata, and would miss the last records (upstream
        LedgerOpenOp).
        """
        segment, ledger = self._state.segment, self._ledger
        if segment is not None and ledger is not None:
            last, commit = self._state.last, self._state.commit()
            self._state.rolled()
            if commit is not None:
                await ledger.add(commit)
            self._ledger = None
            await self._ledgers.complete(segment, ledger, last)

    async def session_lost(self) -> None:
        """Reacquire the lock after the metadata session has expired, or fail if another writer has it.

        The namespace calls this automatically.
        """
        while not self.closed:
            try:
                await self._lock.check()
                return
            except STORE_UNAVAILABLE as error:  # no other writer can acquire it meanwhile
                log.info(
                    "stream %s: waiting for the metadata store to reacquire its lock: %s", self.name, error
                )
                await asyncio.sleep(_LOCK_RETRY_S)
            except Exception as error:
                self._fail(error)

    # -- closing -------------------------------------------------------------------------------------

    async def end_stream(self) -> None:
        """Mark the stream as permanently ended, and close the writer.

        Pending records are stored first. Readers stop at the marker, and no writer can add further records.

        Raises:
            StreamTakenError: Another writer has taken over the stream.
            BkctlError: A record or the marker could not be stored, or the writer is closed.
        """
        await self.flush()
        self._require_open()
        self._closing = True
        try:
            if self._state.segment is None:
                segment, self._ledger = await self._ledgers.begin(TXID_MAX, self._first_number)
                self._state.begin(segment, now_ms())
            assert self._ledger is not None
            self._state.ended(await self._ledger.add(self._state.end()))
            await self._complete()
        except BkctlError as error:
            self._fail(error)
            assert self._error is not None
            raise self._error from error
        finally:
            await self.abandon()

    async def close(self) -> None:
        """Wait for all pending records, complete the current log segment, and release the stream's lock.

        Further calls have no effect.

        Raises:
            StreamTakenError: Another writer has taken over the stream.
            BkctlError: The writer had failed, or the segment could not be completed.
        """
        if self._closing or self._ending:
            return
        self._ending, failure = True, None
        try:
            while self._state.busy:
                await self._some_settled()
            self._closing = True
            for task in (self._changing, self._retaining):
                if task is not None:
                    await asyncio.wait([task])
            if self._error is None:
                await self._complete()
        except BkctlError as error:
            self._fail(error)
        finally:
            failure = self._error
            await self.abandon()
        if failure is not None:
            raise failure

    async def abandon(self) -> None:
        """Stop the writer and release the lock, without completing the current log segment.

        Pending records fail with `ClientClosedError`. The stream's next writer recovers the segment.
        """
        self._closing = True
        for timer in (self._lac_timer, self._commit_timer):
            if timer is not None:
                timer.cancel()
        self._fail(self._closed_error())
        tasks = (self._changing, self._retaining, self._awaiting_bookies)
        await cancel([task for task in tasks if task is not None])
        if self._ledger is not None:
            await self._ledger.abort()
        await self._lock.release()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if error is not None and not isinstance(error, Exception):  # KeyboardInterrupt or cancellation
            await self.abandon()
            return
        try:
            await self.close()
        except BkctlError:
            if error is None:
                raise

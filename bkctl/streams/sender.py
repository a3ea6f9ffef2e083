"""Sends a writer's records to the ledgers of its stream; the asyncio driver of `streams.writer_state`.

The records that are appended in one event loop iteration are sent together. A full entry is sent immediately,
so that the bookies store it while the iteration continues. While many entries are in flight, new records wait
and share entries.

Records are *visible* once an ack quorum has stored a later entry whose LAC covers them. Every reader that
opens the ledger hears from one of those bookies. If no record follows, that entry holds a control record.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine, Iterable
from contextlib import suppress
from functools import partial
from typing import Any

from bkctl.client.writer import LedgerWriter
from bkctl.errors import (
    BkctlError,
    ClientClosedError,
    ConflictError,
    LedgerFencedError,
    MetadataVersionError,
    NotEnoughBookiesError,
    StreamTakenError,
)
from bkctl.formats.log_record import TXID_MAX
from bkctl.metadata.api import MetadataTree
from bkctl.runtime.tasks import cancel
from bkctl.runtime.timestamps import now_ms
from bkctl.streams.continuation import Continuation
from bkctl.streams.lock import WriterLock
from bkctl.streams.options import WriterOptions
from bkctl.streams.outcomes import settle_records
from bkctl.streams.recovery import StreamLedgers
from bkctl.streams.statistics import NamespaceCounters, WriterMeter
from bkctl.streams.store import stream_taken_error
from bkctl.streams.writer_state import NextAction, StoredCalls, WriterState
from bkctl.types import EntryId

WAITING_BYTES_MAX = 32 * 1024 * 1024
_ROLL_RETRY_S = 5.0
_COMMIT_AFTER_S = 0.1

log = logging.getLogger(__name__)


class RecordSender:
    """Stores the records that are buffered in `state`, makes them visible, and rolls the log segments.

    Attributes:
        continuation: Decides whether a failure stops the sender, and limits an outage.
        error: Why the sender has stopped, or None while it runs.
        stopped: Set together with `error`.
        on_stop: Called once, when the sender has stopped.
        is_finishing: Whether `finish` was called, so that no more records may be buffered.
        is_finished: Whether all records are stored and the last log segment is completed.
    """

    def __init__(
        self,
        ledgers: StreamLedgers,
        lock: WriterLock,
        options: WriterOptions,
        *,
        first_number: int,
        counters: NamespaceCounters,
    ) -> None:
        self.name = ledgers.name
        self.state = WriterState(
            ledgers.max_txid,
            options.codec,
            segment_bytes=options.segment_bytes,
            segment_ms=options.segment_ms,
            resends=options.max_outage_ms > 0,
        )
        self.meter = WriterMeter(counters, self.state)
        self.error: BkctlError | None = None
        self.stopped = asyncio.Event()
        self.on_stop: Callable[[], object] | None = None
        self.is_finishing = self.is_finished = False
        self._ends_stream = False
        self._ends_if_stalled = options.max_outage_ms > 0  # a stall is an outage too
        self._limited_store: MetadataTree | None = None
        self.continuation = Continuation(self.name, options.max_outage_ms / 1000, self.stop)
        ledgers.continuation = self.continuation
        self._needs_recovery = False  # from a tolerated failure until its log segment is completed
        self._ledgers = ledgers
        self._lock = lock
        self._options = options
        self._first_number = first_number
        self._buffer = self.state.buffer
        self._loop = asyncio.get_running_loop()
        self._ledger: LedgerWriter | None = None
        self._flush_scheduled = False
        self._roll_after_s = 0.0  # in event loop time; set while a roll is postponed
        self._changing: asyncio.Task[None] | None = None  # rolls the segment, or waits out backpressure
        self._lac_timer: asyncio.TimerHandle | None = None
        self._commit_timer: asyncio.TimerHandle | None = None
        self._lac_sent_again = False  # since `_commit_timer` was set
        self._wanted_visible = 0  # the number of records that must become visible without a delay
        self._retaining: asyncio.Task[None] | None = None
        self._awaiting_bookies: asyncio.Task[None] | None = None
        self._progress = asyncio.Event()

    async def wait_progress(self) -> None:
        """Wait until more records are stored or visible, or the sender stops."""
        self._progress.clear()
        await self._progress.wait()

    def is_progressing(self) -> bool:
        """Return whether a backlog of records is being stored."""
        return self._ledger is not None and self._ledger._is_progressing()

    def end_if_stalled(self, store: MetadataTree | None = None) -> None:
        """Treat it as a failure if the ledger's adds make no progress; see `StallMonitor.limit`."""
        self._ends_if_stalled = True
        if store is not None:
            self._limited_store = store
        if self._ledger is not None:
            self._ledger._end_if_stalled(self._limited_store)

    # -- sending -------------------------------------------------------------------------------------

    def wake(self) -> None:
        """Schedule a flush for the end of this event loop iteration."""
        if not self._flush_scheduled:
            self._flush_scheduled = True
            self._buffer.now_ms = now_ms()
            self.meter.begin_batch()
            self._loop.call_soon(self._flush_buffer)

    def _flush_buffer(self) -> None:
        self._flush_scheduled = False
        self._buffer.waiting_bytes_max = 0
        try:
            self._send_waiting()
        except Exception as error:  # nothing else would settle the buffered records
            self.stop(error)

    def send_full(self) -> None:
        """Send the buffered records if they fill an entry, and reopen the buffer for the next one."""
        if self.state.full:
            self._send_waiting()
            if self._ledger is not None and not self.state.full:
                self._ledger.send()
        if self.error is None:
            self.state.open_buffer(WAITING_BYTES_MAX)

    def _send_waiting(self) -> None:
        if self._changing is not None or self.error is not None:
            return
        if self._needs_recovery:
            self._change(self._continue())
            return
        may_roll = self._ledgers.store_is_connected and self._loop.time() >= self._roll_after_s
        match self.state.next(self._buffer.now_ms, may_roll=may_roll):
            case NextAction.SEND:
                self._send()
            case NextAction.BEGIN | NextAction.ROLL:
                self._change(self._next_segment())
            case NextAction.WAIT if not self.state.busy:
                if self.is_finishing:
                    self._change(self._finish())
                elif self.state.visible_count < self._wanted_visible:
                    self._commit()

    def _change(self, work: Coroutine[Any, Any, None]) -> None:
        """Run `work` in a task, and hold back all further records until it completes."""
        self._changing = self._loop.create_task(work, name=f"stream {self.name}")
        self._changing.add_done_callback(self._changed)

    def _changed(self, task: "asyncio.Task[None]") -> None:
        self._changing = None
        if self._has_succeeded(task):
            self.wake()

    def _has_succeeded(self, work: "asyncio.Future[Any]") -> bool:
        """Handle the failure of an add or a change, and return whether the sender continues normally."""
        if work.cancelled():
            self.stop()
        elif (error := work.exception()) is not None:
            self._write_failed(error)
        else:
            return self.error is None
        return False

    def _write_failed(self, error: BaseException) -> None:
        """Handle any failure of an add, or of the start or the completion of a log segment."""
        if self._needs_recovery and isinstance(error, BkctlError):
            self.wake()  # all later adds to a ledger fail with the first one
        elif self.continuation.tolerates(error):
            self._needs_recovery = True
            self.wake()
        else:
            self.stop(error)

    def _writable_ledger(self) -> LedgerWriter | None:
        """Return the ledger if it accepts an add now. Otherwise, hold back all records until it does."""
        assert self._ledger is not None
        if self._ledger.writable:
            return self._ledger
        self._change(self._ledger.wait_writable())
        return None

    def _send(self) -> None:
        if (ledger := self._writable_ledger()) is not None:
            stored = partial(self._stored, self.state.stored_count)
            try:
                ledger.append_many(self.state.entries()).add_done_callback(stored)
            except BkctlError as error:
                self._write_failed(error)

    def _stored(self, confirmed: int, adding: "asyncio.Future[tuple[EntryId, EntryId]]") -> None:
        """Acknowledge the records of stored entries, whose LAC covers the first `confirmed` records."""
        if not self._has_succeeded(adding):
            return
        state, waiting_bytes = self.state, self._buffer.waiting_bytes
        try:
            _acknowledge(state.stored(*adding.result()))
        except Exception as defect:
            self.stop(defect)
            return
        self.meter.count_stored(waiting_bytes - self._buffer.waiting_bytes)
        if not self._needs_recovery:
            self.continuation.end_outage()
        self._mark_visible(confirmed)
        if state.busy or self.is_finishing or state.visible_count < self._wanted_visible:
            self.wake()
        elif self._lac_timer is None:
            self._lac_timer = self._loop.call_later(self._options.visible_after_ms / 1000, self._send_lac)

    # -- visibility ----------------------------------------------------------------------------------

    def request_visible(self, count: int) -> None:
        """Make the first `count` records visible as soon as they are stored."""
        if count > self._wanted_visible:
            self._wanted_visible = count
            self.wake()

    def _mark_visible(self, count: int) -> None:
        self.state.visible_count = max(self.state.visible_count, count)
        self._progress.set()

    def _send_lac(self) -> None:
        """Send an explicit LAC, because no further entry tells readers that the last one is confirmed."""
        self._lac_timer = None
        if self._ledger is None or self.is_finishing or self.state.busy:
            return
        self._ledger.tell_readers()
        self._lac_sent_again = self._commit_timer is not None
        if self._commit_timer is None:
            self._commit_timer = self._loop.call_later(_COMMIT_AFTER_S, self._commit_if_idle)

    def _commit_if_idle(self) -> None:
        """Request a control record, because a bookie may forget an explicit LAC when it restarts.

        This is postponed while records keep arriving, since the next entry has the same effect.
        """
        self._commit_timer = None
        if self._lac_sent_again:
            self._lac_sent_again = False
            self._commit_timer = self._loop.call_later(_COMMIT_AFTER_S, self._commit_if_idle)
        else:
            self.request_visible(self.state.stored_count)

    def _commit(self) -> None:
        """Send a control record, unless one already follows the last record."""
        if (ledger := self._writable_ledger()) is not None and (entry := self.state.commit()) is not None:
            ledger.append(entry).add_done_callback(partial(self._committed, self.state.stored_count))

    def _committed(self, confirmed: int, adding: "asyncio.Future[EntryId]") -> None:
        if self._has_succeeded(adding):
            self._mark_visible(confirmed)

    # -- segments ------------------------------------------------------------------------------------

    async def _next_segment(self) -> None:
        """Start the next segment, or keep the current one if too few bookies are writable."""
        if self.state.segment is not None:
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
        if self.error is None:
            await self._begin(self.state.first_waiting_txid)
        if self.error is not None:
            return
        if self._options.retention_hours is not None and (self._retaining is None or self._retaining.done()):
            self._retaining = asyncio.create_task(self._ledgers.retain(self._options.retention_hours))
        if self._ledgers.has_shortfall:
            self._awaiting_bookies = asyncio.create_task(self._roll_when_bookies_return())

    async def _begin(self, first_txid: int) -> None:
        segment, self._ledger = await self._ledgers.begin(first_txid, self._first_number)
        self.state.begin(segment, now_ms())
        if self._ends_if_stalled:
            self.end_if_stalled()

    async def _roll_when_bookies_return(self) -> None:
        await self._ledgers.wait_for_more_bookies()
        self.state.roll_requested = True

    async def _complete(self) -> None:
        """Complete the current segment, if there is one. All its records must be stored.

        A control record first advances the LAC on the bookies. A Java reader that opens the ledger while it
        is being closed trusts the bookies' LAC over the metadata, and would miss the last records (upstream
        LedgerOpenOp).
        """
        segment, ledger = self.state.segment, self._ledger
        if segment is not None and ledger is not None:
            last, commit = self.state.last, self.state.commit()
            self.state.rolled()
            if commit is not None:
                await ledger.add(commit)
                self._mark_visible(self.state.stored_count)
            await self._ledgers.complete(segment, ledger, last)
            self._ledger = None

    # -- continuing after a failure ------------------------------------------------------------------

    async def _continue(self) -> None:
        """Settle the entries in flight, and wait until the next segment can start. A failure is final."""
        try:
            if self._ledger is not None:
                with suppress(BkctlError):  # this needs no bookie, and shows readers the acknowledged records
                    await self._ledger.close()
                await self._ledger.abort()
                self._ledger = None
            await self.continuation.delay_segment()
            await self.continuation.retry(self._recover)
        except BkctlError as error:
            self.stop(error)
        self._needs_recovery = False

    async def _recover(self) -> None:
        state, ledgers = self.state, self._ledgers
        await ledgers.recover_own(self._lock)
        if self.error is not None:
            return
        if state.segment is not None:
            assert ledgers.newest is not None
            waiting_bytes = self._buffer.waiting_bytes
            _acknowledge(state.recovered(ledgers.newest.last_entry_id))
            if stored_bytes := waiting_bytes - self._buffer.waiting_bytes:
                self.meter.count_stored(stored_bytes)
        self._mark_visible(state.stored_count)
        if state.busy or self._lacks_end_marker:
            await ledgers.allocate_reachable()
        else:
            self.continuation.end_outage()

    # -- stopping ------------------------------------------------------------------------------------

    def finish(self, *, ends_stream: bool = False) -> None:
        """Store the buffered records, complete the log segment, and then stop. Only the first call counts."""
        if not self.is_finishing and self.error is None:
            self.is_finishing, self._ends_stream = True, ends_stream
            self.end_if_stalled()
            self._progress.set()
            self._flush_buffer()

    @property
    def _lacks_end_marker(self) -> bool:
        return self._ends_stream and self._ledgers.max_txid != TXID_MAX

    async def _finish(self) -> None:
        if self._lacks_end_marker:
            if self.state.segment is None:
                await self._begin(TXID_MAX)
            assert self._ledger is not None
            self.state.ended(await self._ledger.add(self.state.end()))
        if self._retaining is not None and not self._retaining.done():
            if self._ledger is not None and (commit := self.state.commit()) is not None:
                await self._ledger.add(commit)  # readers must not wait for the deletions
                self._mark_visible(self.state.stored_count)
            await asyncio.wait([self._retaining])
        await self._complete()
        self.is_finished = True
        self.stop()

    def stop(self, cause: BaseException | None = None) -> None:
        """Fail all pending records, and send no more. Without a `cause`, the writer counts as closed."""
        if self.error is not None:
            return
        self.error = self._public_error(cause)
        self.continuation.stop()
        for work in (self._lac_timer, self._commit_timer, self._retaining, self._awaiting_bookies):
            if work is not None:
                work.cancel()
        self.meter.stop(self.error)
        for outcome in self.state.failed():
            if not outcome.done():
                outcome.set_exception(self.error)
        self.stopped.set()
        self._progress.set()
        on_stop, self.on_stop = self.on_stop, None
        if on_stop is not None:
            on_stop()

    def _public_error(self, cause: BaseException | None) -> BkctlError:
        if cause is None:
            return ClientClosedError(f"the writer of stream {self.name} was closed")
        if isinstance(cause, LedgerFencedError | MetadataVersionError | StreamTakenError):
            taken = stream_taken_error(self.name)
            taken.__cause__ = cause
            return taken
        if isinstance(cause, BkctlError):
            return cause
        log.error("stream %s: internal error", self.name, exc_info=cause)
        return ConflictError(f"stream {self.name}: internal error: {cause!r}")

    async def publish(self) -> None:
        """Make the acknowledged records visible after `stop`."""
        ledger, state = self._ledger, self.state
        if ledger is None or state.visible_count == state.stored_count:
            return
        try:
            await ledger.add(state.control_entry())
        except BkctlError:  # after a failed add, the ledger closes at its last acknowledged entry
            with suppress(BkctlError):  # it is fenced, or `release_ledger` sends an explicit LAC
                await ledger.close()
        else:
            self._mark_visible(state.stored_count)

    @property
    def tasks(self) -> "list[asyncio.Task[None]]":
        """The unfinished tasks. `stop` lets a roll continue, because cancelling it could orphan a ledger."""
        tasks = (self._changing, self._retaining, self._awaiting_bookies)
        return [task for task in tasks if task is not None and not task.done()]

    async def release_ledger(self) -> None:
        """End the writer of the current ledger after `stop`, and leave that ledger as it is."""
        if self._ledger is not None:
            await self._ledger.abort()


def _acknowledge(calls: Iterable[StoredCalls]) -> None:
    for outcomes, first, last in calls:
        if last is None:
            settle_records(outcomes, first)
        elif not outcomes[0].done():
            outcomes[0].set_result((first, last))

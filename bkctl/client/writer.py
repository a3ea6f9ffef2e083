"""The handle for writing a ledger; the asyncio driver of `quorum.adds`.

The state machine `_adds` makes all decisions. `_perform` reports events to it and executes the actions that
it returns, such as sending adds and completing the callers' futures. `_actions` runs the actions that need
the metadata store.

An append takes the following steps:

1. `_enqueue` puts it into the AppendQueue for this event loop iteration.
2. `_flush` passes the whole queue to the state machine, which packs it into a few blocks.
3. `_send` sends the blocks to the bookies, whose responses arrive at `adds_stored`.
4. `_settle` completes the futures of the entries that an ack quorum has stored.

Small batches on a healthy ledger take a fast path instead: AppendQueue accepts them, AddBatcher packs and
sends them together with those of other ledgers, and BookieChannel settles them.

The only per-entry work in Python is the future of an `append`. `append_many` has one future per call.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from operator import countOf
from types import TracebackType
from typing import Any, Self

from bkctl.client.arguments import payload_bytes, payload_list
from bkctl.client.ensemble.actions import ActionRunner
from bkctl.client.ensemble.bookie_watcher import BookieWatcher
from bkctl.client.ensemble.join_check import JoinCheck
from bkctl.client.repair.backfill import Backfill
from bkctl.client.settings import ClientSettings
from bkctl.client.statistics import ClientCounters, count_error
from bkctl.client.transport.append_queue import AppendQueue, WriterCallbacks
from bkctl.client.transport.pool import BookiePool, LedgerChannels
from bkctl.client.write.batcher import AddBatcher, Route
from bkctl.client.write.bookie_retry import RETRY_S_MAX as RETRY_S_MAX  # a released name of this module
from bkctl.client.write.bookie_retry import BookieRetry
from bkctl.client.write.explicit_lac import ExplicitLac
from bkctl.client.write.flow_control import POLL_MS, FlowControl
from bkctl.client.write.slow_bookies import SlowBookies
from bkctl.client.write.timeouts import BookieMonitor, QuorumMonitor, SharedTimer
from bkctl.errors import (
    BkctlError,
    BookKeeperError,
    ClientClosedError,
    IncorrectParameterError,
    LedgerClosedError,
    LedgerFencedError,
    MetadataUnreachableError,
    TooManyRequestsError,
    UnexpectedConditionError,
    WriterFencedError,
)
from bkctl.formats.entry import Digester
from bkctl.metadata.api import MetadataTree
from bkctl.metadata.ledgers import LedgerManager
from bkctl.quorum.actions import (
    Acked,
    Action,
    ChooseReplacements,
    CloseDone,
    EnsembleChanged,
    Failed,
    SendAdds,
    WriteMetadata,
)
from bkctl.quorum.add_pipeline import ACCEPTING_ADDS, Payload, WriterState
from bkctl.quorum.adds import LedgerAdds
from bkctl.quorum.pending import entries_in
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.runtime import running_time
from bkctl.runtime.ending import Ending, twin, when_dropped
from bkctl.runtime.tasks import shielded
from bkctl.types import BookieId, EntryId, LedgerId, LedgerMetadata, Versioned

# A block of entries is packed, sent and resent as a unit.
BLOCK_ENTRIES_MAX = 1_000
BLOCK_BYTES_MAX = 512 * 1024  # 128 KiB lowers the throughput of three bookies by a tenth

_HELD_S = 0.25  # how long an ensemble change holds back the acknowledgements that do not need it
_LOOKUP_SHARE = 0.2  # of an end's time limit; the rest is left for the bookies

log = logging.getLogger(__name__)

Outcome = asyncio.Future[Any]
"""The future that `append` and `append_many` return."""


class LedgerWriter:
    """The write handle of a ledger, returned by `BookKeeper.create_ledger`.

    Adds are pipelined, and succeed in the order of their entry ids. A bookie that fails is replaced
    automatically by an ensemble change. If an add fails, all later adds fail too, and the writer accepts no
    more. A failed entry may still become part of the ledger if the ledger is recovered.

    Use the writer as an async context manager, or call `close`. A writer that the program drops stores its
    pending adds, and then ends as in `abort`.

    Attributes:
        ledger_id: The id of the ledger.
    """

    _advanced = False  # whether the caller chooses the entry ids

    def __init__(
        self,
        ledger_id: LedgerId,
        metadata: Versioned[LedgerMetadata],
        digester: Digester,
        *,
        pool: BookiePool,
        ledgers: LedgerManager,
        chooser: BookieWatcher,
        copies: Backfill,
        turn: AddBatcher,
        rounds: SharedTimer,
        settings: ClientSettings,
        deferred_sync: bool = False,
        counters: ClientCounters | None = None,
        may_reuse_id: bool = False,
    ) -> None:
        self.ledger_id = ledger_id
        self._digester = digester
        self._pool = pool
        self._backfill = copies
        self._batcher = turn
        self._settings = settings
        self._deferred_sync = deferred_sync
        self._adds = LedgerAdds(
            ledger_id,
            metadata,
            digester,
            advanced=self._advanced,
            deferred_sync=deferred_sync,
            ensemble_changes_max=settings.ensemble_changes_max,
            delay_ensemble_change=settings.delay_ensemble_change,
            frame_bytes_max=settings.frame_bytes_max,
        )
        self._payload_bytes_max = digester.payload_bytes_max(settings.frame_bytes_max)
        self._pending = self._adds.pending
        self._counters = counters or ClientCounters()
        self._counted_ensemble = self._adds.ensemble
        self._loop = asyncio.get_running_loop()
        self._actions = ActionRunner(
            self._adds,
            ledger_id,
            ledgers,
            chooser,
            self._perform,
            crashed=self._crashed,
            is_optional=lambda: self._adds.change_is_optional,
            join_check=JoinCheck(
                pool, ledger_id, metadata.value, chooser.report_failure, is_chosen=may_reuse_id
            ),
        )
        self._guard = self._actions.guard
        self._holds: list[asyncio.TimerHandle] = []  # the timers of `_HELD_S`, oldest first
        steps = WriterCallbacks(partial(self._guard, self._flush), self._send_failed, self._wake_waiters)
        self._appends = AppendQueue(
            self._loop, self._adds.fast_path, digester, turn.joined, steps, self._counters.adds
        )
        self._appends.payload_bytes_max = self._payload_bytes_max
        self._channels = LedgerChannels(pool, ledger_id, self, self._appends)
        self._flow_control = FlowControl(self._appends, self._adds, self._channels, settings)
        self._closed: asyncio.Future[BkctlError | None] = self._loop.create_future()
        lac_interval_ms = settings.explicit_lac_interval_ms
        self._explicit_lac = ExplicitLac(self._adds, digester, pool, self._actions, lac_interval_ms)
        self._monitor = BookieMonitor(
            self._adds,
            BookieRetry(self._adds, chooser, self._channels, settings.lagging_bytes_max),
            SlowBookies(
                self._adds,
                chooser,
                self._actions,
                self._perform,
                settings.slow_bookie_ms,
                settings.add_timeout_ms,
                self._channels,
            ),
            self._actions,
            rounds,
            settings.add_timeout_ms,
            channels=self._channels,
            perform=self._perform,
            lost=self.channel_lost,
            start_backfill=self._start_backfill,
            resumed=self._explicit_lac.schedule,
        )
        self._quorum_monitor = QuorumMonitor(
            self._adds, self._actions, settings.add_quorum_timeout_ms, self._perform
        )
        self._published = -1  # the highest explicit LAC that an ack quorum has stored
        self._is_sealed = False  # whether `close` accepts no more adds
        self._ending = Ending(
            f"the writer of ledger {ledger_id}", settings.add_timeout_ms / 1000, self._is_progressing
        )
        self._client: object = None  # keeps a dropped client open
        self._unwatch: Callable[[], object] = lambda: None

    def _handle_for(self, client: object) -> Self:
        """Return the object for the program, whose loss ends this writer."""
        handle = twin(self)
        self._client, self._unwatch = client, when_dropped(handle, self._dropped)
        return handle

    def _is_progressing(self) -> bool:
        return self._monitor.stalls.is_progressing()

    def _end_if_stalled(self, store: MetadataTree | None = None) -> None:
        """Fail the adds if they make no progress; see `StallMonitor.limit`."""
        self._monitor.stalls.limit(store)

    @property
    def metadata(self) -> LedgerMetadata:
        """The ledger's metadata as last read from or written to the metadata store."""
        return self._adds.metadata

    @property
    def last_add_confirmed(self) -> EntryId:
        """The last entry that readers may see, or -1. With deferred sync, it advances only in `force`."""
        return self._adds.last_add_confirmed

    @property
    def last_add_pushed(self) -> EntryId:
        """The highest entry id that was submitted to the bookies, acknowledged or not, or -1."""
        return self._adds.last_add_pushed

    @property
    def length(self) -> int:
        """The total payload size in bytes of all submitted adds that have not failed."""
        return self._adds.length

    @property
    def ensemble_changes(self) -> int:
        """The number of ensemble changes that this writer has attempted."""
        return self._adds.ensemble_changes

    @property
    def closed(self) -> bool:
        """Whether the writer has stopped accepting adds, because it was closed, was fenced or has failed."""
        return self._adds.state not in ACCEPTING_ADDS

    # -- adding ----------------------------------------------------------------------------------

    def append(self, payload: Payload) -> "asyncio.Future[EntryId]":
        """Submit an entry without waiting for it to be stored.

        Use this to pipeline adds. A mutable payload is copied, so the caller may reuse its buffer at once.

        Args:
            payload: The content of the entry, as a bytes-like object.

        Returns:
            A future that resolves to the entry id once an ack quorum has stored the entry, or fails with the
            error that ended the writer.

        Raises:
            TooManyRequestsError: Too many adds are outstanding. Await `wait_writable` first.
            LedgerClosedError: The writer is closed, or an earlier add has failed.
            WriterFencedError: Another client has fenced the ledger.
            IncorrectParameterError: The payload does not fit into a frame (`frame_bytes_max`).
        """
        outcome: Outcome | None = self._appends.take(payload)
        if outcome is not None:
            return outcome
        payload = payload_bytes(payload)
        return self._enqueue((payload,), len(payload), single=True)

    def append_many(self, payloads: Sequence[Payload]) -> "asyncio.Future[tuple[EntryId, EntryId]]":
        """Submit consecutive entries without waiting for them to be stored.

        This is the fastest way to write. All entries are sent at once, and bookies may reject more than a few
        thousand. The call is not atomic: if the future fails, some of the entries may still be stored.

        Args:
            payloads: The contents of the entries.

        Returns:
            A future that resolves to the ids of the first and the last entry once all are acknowledged, and
            fails if any of them fails.

        Raises:
            TooManyRequestsError: Too many adds are outstanding. Await `wait_writable` first.
            LedgerClosedError: The writer is closed, or an earlier add has failed.
            WriterFencedError: Another client has fenced the ledger.
            IncorrectParameterError: `payloads` is empty, or a payload does not fit into a frame.
        """
        if type(payloads) is not list:
            payloads = payload_list(payloads)  # a generator can be consumed only once
        if not payloads:
            raise IncorrectParameterError("no payload to add")
        if countOf(map(type, payloads), bytes) < len(payloads):
            payloads = list(map(payload_bytes, payloads))
        size = sum(map(len, payloads))
        if size > self._payload_bytes_max and (largest := max(map(len, payloads))) > self._payload_bytes_max:
            raise self._too_large(largest)
        return self._enqueue(payloads, size, single=False)

    async def add(self, payload: Payload) -> EntryId:
        """Add an entry and wait until an ack quorum has stored it.

        If too many adds are outstanding, this waits instead of raising `TooManyRequestsError`.

        Args:
            payload: The content of the entry, as a bytes-like object.

        Returns:
            The id of the entry.

        Raises:
            LedgerClosedError: The writer is closed, or an earlier add has failed.
            LedgerFencedError: Another client has fenced the ledger.
            IncorrectParameterError: The payload does not fit into a frame (`frame_bytes_max`).
            NotEnoughBookiesError: Failed bookies could not be replaced, and no ack quorum is left.
            BkctlError: The add failed for another reason, which also ends the writer.
        """
        if not self._appends.has_capacity():
            await self.wait_writable()
        return await self.append(payload)

    def _enqueue(self, payloads: Sequence[Payload], size: int, *, single: bool) -> Outcome:
        appends = self._appends
        if not appends.has_capacity():
            self._require_capacity()
        if single and size > self._payload_bytes_max:
            raise self._too_large(size)
        outcome: Outcome = self._loop.create_future()
        if not appends.payloads:
            self._batcher.join(appends)
        first = self._pending.last_pushed + len(appends.payloads) + 1
        appends.payloads.extend(payloads)  # type: ignore[arg-type]  # all are bytes by now
        appends.payload_bytes += size
        last = self._pending.last_pushed + len(appends.payloads)
        began_ns = appends.meter.submit(count := len(payloads), size)
        appends.calls.append((last, outcome, first if single else (first, last), began_ns, count, size))
        return outcome

    def _too_large(self, size: int) -> IncorrectParameterError:
        return IncorrectParameterError(
            f"entry of {size} bytes: at most {self._payload_bytes_max} fit a frame"
        )

    def _flush(self) -> None:
        """Pass the appends of this event loop iteration to the state machine, block by block."""
        appends = self._appends
        if not appends.payloads:
            return
        self._monitor.begin()
        if appends.routes is None:
            appends.routes = self._routes()
        if self._batcher.add(appends):
            return
        queue, size_bytes = appends.payloads.copy(), appends.payload_bytes
        appends.payloads.clear()
        appends.payload_bytes = 0
        block_entries = max(1, min(BLOCK_ENTRIES_MAX, len(queue) * BLOCK_BYTES_MAX // max(1, size_bytes)))
        try:
            for start in range(0, len(queue), block_entries):
                self._perform(self._add, queue[start : start + block_entries])
        except BookKeeperError as error:  # the writer was closed after the append
            self._fail_outcomes(self._adds.error or error)
        self._flow_control.check_lag()

    def send(self) -> None:
        """Send the submitted entries now instead of at the end of the current event loop iteration."""
        self._batcher.flush()
        for channel in self._channels.values():
            channel.flush()

    def _routes(self) -> tuple[Route, ...] | None:
        """Return the route of each stripe, or None if a channel is unavailable, which `_send` reports."""
        ensemble, count = self._pending.ensemble, RoundRobinSchedule.of(self.metadata).stripe_count
        groups = [ensemble[stripe::count] for stripe in range(count)]
        try:
            return tuple(Route(frozenset(group), tuple(self._channels[b] for b in group)) for group in groups)
        except BookKeeperError:
            return None

    def _add(self, payloads: Sequence[bytes], entry_id: EntryId | None = None) -> list[Action]:
        _first, actions = self._adds.add(payloads, entry_id)
        return actions

    def tell_readers(self) -> None:
        """Let tailing readers see the last confirmed entry without waiting for another add.

        This sends an explicit LAC, in the background, to the one bookie that readers poll first. The bookie
        may forget it when it restarts.
        """
        self._explicit_lac.send_to_polled_bookie()

    async def publish_last_add_confirmed(self) -> None:
        """Make all confirmed entries visible to readers without closing the ledger.

        This sends an explicit LAC, and returns when an ack quorum has stored it. Unlike `wait_visible`, it
        does not cover adds that are still in flight.

        Raises:
            LedgerClosedError: The writer is closed, or an add has failed.
            WriterFencedError: The writer has found that another client fenced the ledger.
            BookKeeperError: Too few bookies stored the explicit LAC.
        """
        self._require_open()
        await self._publish()

    async def _publish(self) -> None:
        lac = self.last_add_confirmed
        await self._explicit_lac.publish()
        self._published = max(self._published, lac)

    async def flush(self) -> None:
        """Wait until the adds that were submitted before this call are acknowledged.

        Raises:
            BkctlError: One of those adds has failed.
        """
        await self._await_ack(self._last_submitted)

    async def wait_visible(self) -> None:
        """Wait until every new reader sees the entries that were submitted before this call.

        This combines `flush`, `force` and `publish_last_add_confirmed`.

        Raises:
            BkctlError: One of those adds has failed, or too few bookies stored the explicit LAC.
        """
        await self.flush()
        if self._deferred_sync and self.last_add_confirmed < self._pending.acked:
            await self.force()
        if self.closed or self._is_sealed:
            await self._ending.wait()
        if not self._is_visible:
            await self.publish_last_add_confirmed()

    @property
    def _is_visible(self) -> bool:
        return self.metadata.closed or self._published >= self.last_add_confirmed

    @property
    def _last_submitted(self) -> int:
        return self._pending.last_pushed + len(self._appends.payloads)

    async def _await_ack(self, entry_id: int) -> None:
        """Wait for all adds up to `entry_id`, or raise their error. Unresponsive bookies are replaced."""
        while self._pending.acked < entry_id:
            if self._adds.error is not None:
                raise self._adds.error
            await self._flow_control.wait()

    # -- backpressure ----------------------------------------------------------------------------

    @property
    def writable(self) -> bool:
        """Whether `append` would accept an entry now. `wait_writable` waits for this."""
        return self._appends.has_capacity() or (not self.closed and self._flow_control.has_capacity)

    async def wait_writable(self) -> None:
        """Wait until the writer can accept another add.

        Raises:
            LedgerClosedError: The writer is closed, or an add has failed.
            WriterFencedError: Another client has fenced the ledger.
        """
        while self._adds.state in ACCEPTING_ADDS and not self._is_sealed:
            if self._flow_control.has_capacity:
                return
            await self._flow_control.wait()
        self._require_open()

    def _require_open(self) -> None:
        if self.closed or self._is_sealed:
            error = self._adds.error
            kind = WriterFencedError if isinstance(error, LedgerFencedError) else LedgerClosedError
            raise kind(f"ledger {self.ledger_id} accepts no more adds{f': {error}' if error else ''}")

    def _require_capacity(self) -> None:
        self._require_open()
        if not self._flow_control.has_capacity:
            raise TooManyRequestsError(
                f"ledger {self.ledger_id}: {self._flow_control.describe_limit()}; "
                "await wait_writable() before adding more"
            )

    # -- add responses (AddSink) -----------------------------------------------------------------

    def adds_stored(self, bookie_id: BookieId, first_entry_id: int, last_entry_id: int) -> None:
        """Handle adds that a bookie has stored. Only the bookie's channel calls this."""
        try:
            acked = self._adds.stored_next(bookie_id, first_entry_id, last_entry_id)
            if acked is None:
                self._perform(self._adds.stored, bookie_id, first_entry_id, last_entry_id)
            elif acked >= 0:
                self._settle(acked)
        except Exception as error:  # as `_guard` does, without its call on this hot path
            self._crashed(error)

    def add_failed(self, bookie_id: BookieId, entry_id: int, error: BookKeeperError) -> None:
        """Handle an add that a bookie has rejected. Only the bookie's channel calls this."""
        self._guard(self._perform, self._adds.failed, bookie_id, entry_id, error)

    def channel_lost(self, bookie_id: BookieId, error: BookKeeperError) -> None:
        """Handle a lost connection or a timeout. This is internal to the client."""
        if isinstance(error, ClientClosedError):
            self._guard(self._perform, self._adds.abandon, error)
        else:
            self._guard(self._perform, self._adds.bookie_failed, bookie_id, error)

    # -- actions ---------------------------------------------------------------------------------

    def _perform(self, step: Callable[..., list[Action]], *arguments: Any) -> None:
        """Run one step of the state machine, and execute the actions that it returns."""
        try:
            actions = step(*arguments)
        except AssertionError as error:
            self._crashed(error)
            return
        resent_to: tuple[BookieId, ...] = ()
        for action in actions:
            match action:
                case SendAdds():
                    self._send(action)
                case Acked():
                    self._settle(action.last_entry_id)
                case Failed():
                    self._fail_outcomes(action.error)
                case EnsembleChanged():
                    self._appends.routes = None
                    first, ensemble = action.first_entry_id, action.ensemble
                    if ensemble != self._counted_ensemble:  # otherwise a bookie was reinstated
                        self._counted_ensemble = ensemble
                        self._counters.ensemble_changes += 1
                    log.info("ledger %d: ensemble from entry %d: %s", self.ledger_id, first, ensemble)
                    resent_to += action.resent_to
                case ChooseReplacements():
                    self._actions.choose_replacements(action)
                    self._holds.append(
                        self._actions.call_later(_HELD_S, self._end_hold, self._adds.ensemble_changes)
                    )
                case WriteMetadata():
                    self._actions.write_metadata(action)
                case CloseDone():
                    self._closed.set_result(action.error)
                case _:
                    raise AssertionError(f"not an action of a writer: {action}")
        if resent_to:
            self._monitor.timeouts.resent_to(resent_to, self._loop.time())
        if self.closed:
            self._release()

    def _end_hold(self, attempt: int) -> None:
        del self._holds[:1]
        self._perform(self._adds.resume_acks, attempt)

    def _crashed(self, cause: BaseException) -> None:
        """End this writer after an unexpected error, so that no caller waits. The ledger stays open."""
        error: BkctlError
        if isinstance(cause, asyncio.CancelledError):  # as when the event loop shuts down
            error = ClientClosedError(f"ledger {self.ledger_id}: a task of its writer was cancelled")
        else:
            log.error("ledger %d: its writer has failed unexpectedly", self.ledger_id, exc_info=cause)
            error = UnexpectedConditionError(f"ledger {self.ledger_id}: internal error: {cause}")
            error.__cause__ = cause
        self._actions.stop()
        try:
            self._adds.crashed(error)
        finally:
            self._fail_outcomes(error)
            if not self._closed.done():
                self._closed.set_result(error)
            self._release()

    def _send(self, action: SendAdds) -> None:
        try:
            channel = self._channels[action.bookie_id]
            if not self._deferred_sync:
                channel.send_adds(self.ledger_id, action.frames)
                return
            for entry_id, body in entries_in(action.frames):
                channel.send_deferred_adds(self.ledger_id, entry_id, [body], self._digester.master_key)
        except BookKeeperError as error:
            self._send_failed(error)

    def _send_failed(self, error: BookKeeperError) -> None:
        self._loop.call_soon(self._guard, self._perform, self._adds.abandon, error)

    def _settle(self, last: EntryId) -> None:
        """Complete the futures of the acknowledged entries up to `last`."""
        if self._appends.settle(last):
            self._wake_waiters()

    def _wake_waiters(self) -> None:
        """Wake the blocked callers if the writer has capacity, has drained, or is closed."""
        if self._flow_control.has_capacity or not self._adds.pending_entries or self.closed:
            self._flow_control.wake()

    def _fail_outcomes(self, error: BkctlError) -> None:
        meter = self._appends.meter
        pending, outcomes = meter.pending, self._appends.drain()
        count_error(meter, error, pending - meter.pending)
        for outcome in outcomes:
            if not outcome.done():
                outcome.set_exception(error)

    def _start_backfill(self) -> None:
        """Start sending bookies the replicas that they missed."""
        if self.closed or not self._deferred_sync:
            self._backfill.send(self.ledger_id, self._adds.missing_replicas, self._digester)

    def _release(self) -> None:
        """Stop the timers, detach from the channels, wake all waiters, and start the writer's end."""
        self._flow_control.wake()
        self._monitor.stop()
        self._quorum_monitor.stop()
        while self._holds:
            self._holds.pop().cancel()
        self._explicit_lac.stop()
        self._channels.detach()
        self._start_backfill()
        is_closing = self._adds.state is WriterState.CLOSING
        self._ending.start(self._leave, finish=self._await_closed if is_closing else None)

    # -- force and close -------------------------------------------------------------------------

    async def force(self) -> None:
        """Make all acknowledged adds durable, and confirm them so that readers may see them.

        This is only needed for a ledger that was created with `deferred_sync`. Every bookie of the ensemble
        must respond.

        Raises:
            LedgerClosedError: The writer is closed, or an add has failed.
            BookKeeperError: A bookie failed to sync the ledger.
        """
        point = self._adds.force_point()
        if point is None:
            return
        await asyncio.gather(*(self._pool.channel(b).force_ledger(self.ledger_id) for b in point.ensemble))
        self._adds.forced(point)

    async def close(self) -> None:
        """Wait for the pending adds, and then close the ledger at its last add confirmed.

        The call also waits up to `close_linger_ms` for the replicas beyond the ack quorum. With deferred
        sync, call `force` first, because entries that were not forced are excluded from the ledger.

        If the caller is interrupted, the close continues in the background as in `close_soon`.

        Raises:
            LedgerFencedError: Another client is recovering the ledger, and determines its end.
            MetadataVersionError: Another client has closed the ledger at a different entry.
            MetadataUnreachableError: The metadata store was unavailable for `open_timeout_ms`. If this client
                is still running when the store returns, it closes the ledger then.
            MetadataStoreError: The ledger could not be closed. It stays open until it is recovered.
            NotEnoughBookiesError: All replacements of failed bookies have failed too, for a minute.
            BkctlError: An add that was still pending has failed. The ledger is closed without it.
        """
        is_repeated, awaited = self._ending.done, self._start_close()
        await self._ending.wait()
        if not (is_repeated or self._ending.error is None or self._was_cut_short):
            raise self._ending.error
        await self._await_closed()
        await self._await_ack(awaited)

    def _start_close(self) -> int:
        """Start closing the ledger, and return the last entry whose failure the caller must report."""
        awaited = -1 if self.closed else self._last_awaited
        self._end_if_stalled()
        self._ending.start(self._leave, finish=partial(self._close_ledger, awaited))
        return awaited

    @property
    def _last_awaited(self) -> int:
        return self._last_submitted

    @property
    def _was_cut_short(self) -> bool:
        return isinstance(self._ending.error, ClientClosedError)

    async def _close_ledger(self, awaited: int) -> None:
        with suppress(BkctlError):
            await self._await_ack(awaited)
            self._is_sealed, self._appends.entries_max = True, 0
            await self._await_ack(self._last_awaited)  # those that were accepted meanwhile
        await self._await_replicas()
        self._guard(self._perform, self._adds.close)
        await self._await_closed()

    async def _await_closed(self) -> None:
        if self._adds.state is WriterState.WITHDRAWN:
            assert self._adds.error is not None
            raise self._adds.error
        limit_ms = self._settings.store_patience_ms
        if not self._closed.done():
            try:
                async with running_time.timeout(None if limit_ms is None else limit_ms / 1000):
                    await shielded(self._closed)
            except TimeoutError:
                raise MetadataUnreachableError(
                    f"ledger {self.ledger_id} is not closed yet: metadata store unavailable for {limit_ms} ms"
                ) from None
        if (error := self._closed.result()) is not None:
            raise error

    async def _await_replicas(self) -> None:
        """Wait up to `close_linger_ms` for the bookies beyond the ack quorum, and longer for a narrow link.

        A program often exits after a close, and then no client is left to send them the missing entries.
        """
        linger_s = self._settings.close_linger_ms / 1000
        clock = running_time.Clock(running_time.step_of(linger_s))
        started_s = clock.read(self._loop.time())
        deadline_s = started_s + linger_s
        while self._adds.lacking:
            if clock.read(self._loop.time()) >= deadline_s:
                if not (linger_s and self._monitor.stalls.waits_for_link(started_s, linger_s)):
                    return
                deadline_s += linger_s
            await asyncio.sleep(POLL_MS / 1000)

    async def _leave(self) -> None:
        """Stop the writer, and make its entries visible if its ledger stays open. Every end leads here."""
        self._abandon()
        self._unwatch()
        self._client = None
        # The LAC must not reach another ledger that has reused the id.
        timeout_s = self._settings.add_timeout_ms / 1000 * _LOOKUP_SHARE
        if not self._is_visible and await self._actions.may_be_unclosed(timeout_s):
            await self._publish()

    def _abandon(self) -> None:
        if not self.closed:
            error = ClientClosedError(f"ledger {self.ledger_id}: its writer or the client was closed")
            self._perform(self._adds.abandon, error)

    def _dropped(self) -> None:
        async def end() -> None:
            await self.flush()  # the program may still hold their futures
            self._abandon()

        if not self._ending.started:
            self._end_if_stalled()
            self._actions.start(end(), expected=(BkctlError,))

    async def abort(self) -> None:
        """Fail the pending adds with `ClientClosedError` and stop the writer, leaving the ledger open.

        The call spends up to `add_timeout_ms` making the confirmed entries visible to readers.
        """
        self._ending.interrupt()
        self._abandon()
        await self._end_soon()

    async def _end_soon(self) -> None:
        """Let a close that has started finish within the time limit, and otherwise abort."""
        if not self._ending.started:
            self._abandon()
        self._ending.hurry()
        await self._ending.wait()
        if not self._closed.done():
            self._closed.set_result(ClientClosedError(f"ledger {self.ledger_id}: the client was closed"))
        await self._actions.cancel()

    async def close_soon(self) -> None:
        """Close the ledger, or `abort` if that makes no progress for `add_timeout_ms`.

        This is for callers that were interrupted and cannot wait for the metadata store or a bookie. The
        errors are those of `close`.
        """
        awaited = self._start_close()
        await self._end_soon()
        if not self._was_cut_short:
            await self._await_closed()
            await self._await_ack(awaited)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        # KeyboardInterrupt or cancellation.
        interrupted = error is not None and not isinstance(error, Exception)
        try:
            await (self.close_soon() if interrupted else self.close())
        except BkctlError:
            if error is None:
                raise

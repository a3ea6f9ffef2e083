"""The state machine of a ledger's writer: pipelined adds, ordered acknowledgement, ensemble changes, close.

    OPEN ──bookie failure──▶ CHANGING ──metadata written, all pending adds moved──▶ OPEN
      │                         │
      ├── close, terminal error ┴──▶ CLOSING ──metadata written or refused──▶ CLOSED
      └── fenced, or metadata IN_RECOVERY ──▶ WITHDRAWN

Invariants:

- An add is assigned its entry ids and its ensemble in one step.
- The new segment of an ensemble change starts at the first unacknowledged entry. Acknowledgements are held
  back at first, so that the new ensemble receives all entries of that segment.
- If the change takes long, they resume (`resume_acks`). An entry then needs an ack quorum in every ensemble
  that the store may hold, so a position that is being replaced does not count, except in a `handover`.
- The writer uses a new ensemble only after the metadata store has accepted the change.
- A fenced writer stops, and leaves the metadata to the client that fenced it.
- Every add has exactly one outcome, and successes are reported in the order of the entry ids.

A failed bookie is replaced immediately if an unacknowledged entry needs it, and otherwise with the next add.
With `delay_ensemble_change`, it is replaced as late as possible. `failed_bookies` lists its possible states.
This module performs no I/O and reads no clock.

Source: upstream LedgerHandle, PendingAddOp. Difference: if no replacement is available, the writer continues
without the bookie as long as every write set keeps an ack quorum. Upstream does so only with delayed ensemble
changes. Without an ack quorum, the writer tries the failed bookies once more before it gives up.
"""

from collections.abc import Callable, Collection, Mapping

from bkctl.errors import (
    AddEntryQuorumTimeoutError,
    BkctlError,
    BookKeeperError,
    IllegalOperationError,
    LedgerClosedError,
    LedgerFencedError,
    MetadataVersionError,
    NotEnoughBookiesError,
    UnauthorizedAccessError,
    WriteError,
    WriteOnReadOnlyBookieError,
)
from bkctl.formats.announced_spare import without_spare
from bkctl.formats.entry import Digester
from bkctl.formats.frame import FRAME_BYTES_MAX
from bkctl.quorum.actions import (
    Action,
    CloseDone,
    EnsembleChanged,
    WriteMetadata,
)
from bkctl.quorum.add_pipeline import ACCEPTING_ADDS, AddPipeline, WriterState
from bkctl.quorum.ensemble import differing_indexes, with_ensemble
from bkctl.quorum.handover import Handover
from bkctl.quorum.metadata_update import MetadataUpdate
from bkctl.types import (
    BookieId,
    BookieIndex,
    EntryId,
    LedgerId,
    LedgerMetadata,
    MetadataState,
    Versioned,
)

# These errors end the writer. All others count as a failure of one bookie.
_TERMINAL = (UnauthorizedAccessError, IllegalOperationError)


class LedgerAdds(AddPipeline):
    """The state machine behind the writer of a new ledger.

    The driver calls a method for each event, and executes the returned actions in order.

    Args:
        advanced: The caller chooses the entry ids.
        deferred_sync: Acknowledged adds are durable and confirmed only after a force.
        ensemble_changes_max: The limit of ensemble changes, or None for no limit.
        delay_ensemble_change: Replace a failed bookie only if an entry cannot reach its ack quorum otherwise,
            or if the bookie is read-only.
    """

    def __init__(
        self,
        ledger_id: LedgerId,
        metadata: Versioned[LedgerMetadata],
        digester: Digester,
        *,
        advanced: bool = False,
        deferred_sync: bool = False,
        ensemble_changes_max: int | None = None,
        delay_ensemble_change: bool = False,
        frame_bytes_max: int = FRAME_BYTES_MAX,
    ) -> None:
        super().__init__(
            ledger_id,
            metadata,
            digester,
            advanced=advanced,
            deferred_sync=deferred_sync,
            frame_bytes_max=frame_bytes_max,
        )
        self._changes_max = ensemble_changes_max
        self._delay_change = delay_ensemble_change
        self.ensemble_changes = 0
        self._ensemble_before: tuple[BookieId, ...] = ()  # before the current ensemble change
        self._chosen: Mapping[BookieIndex, BookieId] = {}  # the replacements of that change
        self._proposed: set[BookieIndex] = set()  # the positions that any of its writes replaces
        self._first_unacked = self._changes_before = 0  # when that change began
        self._update: MetadataUpdate | None = None  # the metadata write in flight
        self._close_begun = False  # from then on, all metadata writes close the ledger
        self._error: BkctlError | None = None  # why the writer accepts no more adds
        self._last_failure: BookKeeperError | None = None  # the most recent bookie failure

    # -- failures and ensemble changes -----------------------------------------------------------

    def failed(self, bookie_id: BookieId, entry_id: int, error: BookKeeperError) -> list[Action]:
        """Handle an add that a bookie rejected, or whose outcome on that bookie is unknown."""
        self.ordinary = False
        if self.state not in ACCEPTING_ADDS:
            return []
        if isinstance(error, LedgerFencedError):
            return self._withdraw(error)
        if self.handover is not None and bookie_id in (
            self.handover.spare,
            self.ensemble[self.handover.index],
        ):
            self.end_handover()
        index = self._index_of(bookie_id)
        if index is None or index in self.absent:
            return []
        self._last_failure = error
        if isinstance(error, _TERMINAL):
            return self._give_up(error)
        if self._deferred_sync:
            return self._give_up(WriteError(f"bookie {bookie_id} failed under deferred sync: {error}"))
        self._pending.stop_waiting((index,))
        if self.state is WriterState.CHANGING:
            self._failures.join_change(index, bookie_id)
            return []
        if self._delay_change:
            tolerable = self._failures.tolerate(index, entry_id, self.ensemble, self._pending.acked)
            if tolerable and not isinstance(error, WriteOnReadOnlyBookieError):
                return []
            return self._begin_change({**self._failures.end_tolerance(), index: bookie_id})
        if entry_id <= self._pending.acked:
            self._failures.delayed[index] = bookie_id
            return []
        return self._begin_change({index: bookie_id})

    def bookie_failed(self, bookie_id: BookieId, error: BookKeeperError) -> list[Action]:
        """Handle a lost connection or a timeout, after which the bookie's adds in flight are in doubt.

        With deferred sync, its acknowledged adds are in doubt too, because it may have lost them in a restart
        and would still acknowledge a force.
        """
        index = self._index_of(bookie_id)
        if index is None:
            if self.handover is not None and bookie_id == self.handover.spare:
                self.end_handover()
            return []
        if self._deferred_sync:
            if self.last_add_pushed > self.last_add_confirmed:
                return self.failed(bookie_id, self.last_add_pushed, error)
            self.missing_replicas.add(bookie_id, self._forced_below[index], self.last_add_confirmed + 1)
        outstanding = self._pending.first_outstanding(index)
        if outstanding is None:  # the bookie has stored its share of all pending entries
            self._pending.stop_waiting((index,))
            return []
        if self._delay_change or outstanding <= self._pending.acked < self._pending.last_pushed:
            outstanding = self._pending.last_pushed  # the bookie failed for the pending entries, too
        return self.failed(bookie_id, outstanding, error)

    def _begin_change(self, failed: Mapping[BookieIndex, BookieId]) -> list[Action]:
        """Start an ensemble change for these bookies and the delayed ones."""
        assert self.state is WriterState.OPEN
        assert not self.ordinary
        self.state = WriterState.CHANGING
        self._ensemble_before, self._first_unacked = self._pending.ensemble, self._pending.acked + 1
        self._changes_before, self.handover = self.ensemble_changes, None
        self._failures.begin_change(failed)
        return self._choose_replacements()

    def _choose_replacements(self) -> list[Action]:
        assert self.state is WriterState.CHANGING
        self.ensemble_changes += 1
        if self._changes_max is not None and self.ensemble_changes > self._changes_max:
            return self._give_up(WriteError(f"more than {self._changes_max} ensemble changes"))
        return [self._failures.choose_replacements(self.metadata.last_segment.ensemble)]

    def replacements_chosen(self, chosen: Mapping[BookieIndex, BookieId]) -> list[Action]:
        """Handle the result of ChooseReplacements. A position missing from `chosen` has no replacement."""
        if self.state is not WriterState.CHANGING or self._update is not None:
            return []  # the writer has ended meanwhile
        if not chosen:
            return self._change_stored()
        self._chosen = chosen
        self._proposed.update(chosen)
        self._discount_replaced()
        return self._write(MetadataUpdate(self._metadata, self._with_replacements))

    def resume_acks(self, attempt: int) -> list[Action]:
        """Acknowledge the entries that do not need the current ensemble change, because it takes long.

        The new bookies receive those entries later, as missing replicas. `attempt` is the value that
        `ensemble_changes` had when the caller began to wait.
        """
        if (
            self.state is not WriterState.CHANGING
            or self._uncounted is not None
            or attempt <= self._changes_before
        ):
            return []
        self._uncounted = set()
        self._discount_replaced()
        return self._drain()

    def _discount_replaced(self) -> None:
        """Stop counting the positions at which the store holds another bookie, or may come to hold one."""
        if self._uncounted is not None:
            replaced = self._proposed | differing_indexes(self.ensemble, self._stored_ensemble)
            if self.handover is not None:
                replaced.discard(self.handover.index)
            self._pending.discard_responses(replaced - self._uncounted)
            self._uncounted |= replaced

    @property
    def change_is_optional(self) -> bool:
        """Whether an ensemble change is in progress, and every entry reaches its ack quorum without it."""
        is_changing = self.state is WriterState.CHANGING
        return is_changing and self._schedule.keeps_ack_quorum_without(self._skipped_indexes())

    def replacements_unknown(self, error: BkctlError) -> list[Action]:
        """Handle a ChooseReplacements that failed because the bookies could not be listed."""
        if self.state is not WriterState.CHANGING:
            return []  # the writer has ended meanwhile, and is closing
        assert self._update is None
        return self._give_up(error)

    def _with_replacements(self, metadata: LedgerMetadata) -> LedgerMetadata | None:
        if metadata.state is MetadataState.CLOSED:
            raise LedgerClosedError(f"ledger {self.ledger_id} was closed by another client")
        if metadata.state is MetadataState.IN_RECOVERY:
            raise LedgerFencedError(f"ledger {self.ledger_id} is being recovered by another client")
        before = metadata.last_segment.ensemble
        ensemble = self._failures.replaced(before, self._chosen)
        if ensemble == before:
            return None
        first = EntryId(self._pending.acked + 1)
        return without_spare(metadata).with_segments(with_ensemble(metadata.segments, first, ensemble))

    def _change_stored(self) -> list[Action]:
        """Switch to the stored ensemble, or first replace any bookies that failed in the meantime."""
        assert self.state is WriterState.CHANGING
        ensemble = self.metadata.last_segment.ensemble
        if self._failures.has_new_failures(ensemble):
            self._discount_replaced()
            return self._choose_replacements()
        self._record_unsent()
        self.handover = self._uncounted = None
        self._proposed.clear()
        waiting = self._pending.acked + 1 if self._pending.entries else None
        reinstated = self._failures.end_change(ensemble, waiting)
        if reinstated is None:
            names = ", ".join(sorted(self.absent.values()))
            return self._give_up(
                NotEnoughBookiesError(f"no bookie is left to replace {names}; {self._last_failure}")
            )
        self.state = WriterState.OPEN
        return self._move_to(ensemble, differing_indexes(self._ensemble_before, ensemble) | reinstated)

    def _record_unsent(self) -> None:
        """Record the entries that were acknowledged during the change as missing on the new bookies."""
        end, handover = self._pending.acked + 1, self.handover
        for segment in self.metadata.segments if self._uncounted is not None else ():
            for index in differing_indexes(self.ensemble, segment.ensemble):
                bookie_id, first = segment.ensemble[index], max(segment.first_entry_id, self._first_unacked)
                if handover is None or bookie_id != handover.spare:
                    self.missing_replicas.add(bookie_id, first, end)

    def _move_to(self, ensemble: tuple[BookieId, ...], resend: Collection[BookieIndex]) -> list[Action]:
        """Resend all pending adds to the positions in `resend`, and only then resume acknowledging."""
        actions: list[Action] = []
        if resend:
            first = EntryId(self._pending.acked + 1)
            actions.append(EnsembleChanged(first, ensemble, tuple(ensemble[i] for i in sorted(resend))))
            actions += self._pending.replace(ensemble, resend)
        return [*actions, *self._drain()]

    def retry(self, writable: Collection[BookieId]) -> list[Action]:
        """Reinstate the absent bookies that are `writable` again, and try to replace the others.

        The driver calls this periodically.
        """
        if self.state is not WriterState.OPEN or not self.absent:
            return []
        back = self._failures.reinstate(writable)
        actions = self._move_to(self.ensemble, back) if back else []
        if self.absent and set(writable).difference(self.ensemble):
            actions += self._begin_change(self.absent)
        return actions

    @property
    def may_replace_slow(self) -> bool:
        """Whether no bookie has failed, and the writer's options permit an ensemble change without need."""
        is_restricted = self._deferred_sync or self._delay_change or self._changes_max is not None
        is_busy = self.state is not WriterState.OPEN or self.handover is not None
        return not (is_restricted or is_busy or self._failures.skipped_indexes())

    def replace_slow(
        self, bookie_id: BookieId, spare: BookieId, announced: Versioned[LedgerMetadata]
    ) -> list[Action]:
        """Start the handover from a working member to `spare`. This requires `may_replace_slow`.

        `announced` is the stored metadata that announces the spare.
        """
        assert self.may_replace_slow
        assert announced.value.last_segment == self.metadata.last_segment
        self._learn(announced)
        self.ordinary = False
        index = self._pending.index_of[bookie_id]
        self.handover = Handover(self._schedule, index, spare, self._pending.acked)
        return [send._replace(bookie_id=spare) for send in self._pending.sends_to((index,))]

    def _propose_spare(self, handover: Handover) -> list[Action]:
        if not self._failures.delayed:  # otherwise the next add starts another change
            self._begin_change({handover.index: self.ensemble[handover.index]})  # it only asks for a spare
            self.handover, self._uncounted, handover.proposed = handover, set(), True
            return self.replacements_chosen({handover.index: handover.spare})
        return []

    def end_handover(self) -> None:
        """Stop sending adds to the spare. If it was proposed, its position no longer counts."""
        self.handover = None
        self._discount_replaced()

    # -- metadata --------------------------------------------------------------------------------

    def _write(self, update: MetadataUpdate) -> list[Action]:
        assert self._update is None
        self._update = update
        return self._proceed(update.start)

    def metadata_written(self, version: int) -> list[Action]:
        """Handle the success of the last WriteMetadata."""
        update = self._update
        assert update is not None
        update.written(version)
        return self._update_done()

    def metadata_conflict(self, current: Versioned[LedgerMetadata]) -> list[Action]:
        """Handle a WriteMetadata that conflicted or has an unknown outcome. The store holds `current`."""
        update = self._update
        assert update is not None
        if self.state is WriterState.CHANGING or self._close_begun:
            return self._proceed(lambda: update.conflict(current))
        update.current = current  # the writer has ended, so the new ensemble is no longer needed
        return self._update_done()

    def metadata_failed(self, error: BkctlError) -> list[Action]:
        """Handle a WriteMetadata that failed or cannot be resolved, or whose ledger was deleted."""
        self._update = None
        if self.state is WriterState.CHANGING:
            return self._give_up(error)
        if self.state is WriterState.CLOSING:
            return self._closed(error) if self._close_begun else self._start_close()
        return []

    def _proceed(self, step: Callable[[], WriteMetadata | None]) -> list[Action]:
        try:
            write = step()
        except BookKeeperError as error:
            return self._update_rejected(error)
        return [write] if write is not None else self._update_done()

    def _update_done(self) -> list[Action]:
        update, self._update = self._update, None
        assert update is not None
        self._learn(update.current)
        if self.state is WriterState.CHANGING:
            return self._change_stored()
        self._record_unsent()
        if self.state is WriterState.CLOSING:
            return self._closed(None) if self._close_begun else self._start_close()
        return []

    def _update_rejected(self, error: BookKeeperError) -> list[Action]:
        update, self._update = self._update, None
        assert update is not None
        self._learn(update.current)
        self._record_unsent()
        if self.state is WriterState.CLOSING:
            return self._closed(error)
        return self._withdraw(error) if isinstance(error, LedgerFencedError) else self._give_up(error)

    # -- closing ---------------------------------------------------------------------------------

    def close(self) -> list[Action]:
        """Fail the pending adds, and close the ledger at its last add confirmed. CloseDone follows.

        A second call has no effect. A withdrawn writer does not close the ledger, and `error` gives the
        reason.
        """
        if self.state in ACCEPTING_ADDS:
            return self._give_up(LedgerClosedError(f"ledger {self.ledger_id} was closed"))
        return []

    def quorum_timed_out(self) -> list[Action]:
        """End the writer because an add did not reach its ack quorum in time."""
        if self.state in ACCEPTING_ADDS:
            entry_id = self._pending.acked + 1
            return self._give_up(
                AddEntryQuorumTimeoutError(
                    f"ledger {self.ledger_id} entry {entry_id}: timed out waiting for the ack quorum"
                )
            )
        return []

    def stalled(self, seconds: float) -> list[Action]:
        """End the writer because its ensemble changes have not led to an acknowledgement for so long."""
        if self.state in ACCEPTING_ADDS:
            return self._give_up(NotEnoughBookiesError(self.describe_stall(seconds)))
        return []

    def describe_stall(self, seconds: float) -> str:
        return (
            f"ledger {self.ledger_id}: no entry was stored for {seconds:.0f} s, because the replacements of"
            f" failed bookies fail too; {self._last_failure}"
        )

    def abandon(self, error: BkctlError) -> list[Action]:
        """Fail the pending adds and end the writer without changing the metadata."""
        if self.state in ACCEPTING_ADDS:
            return self._withdraw(error)
        return []

    def crashed(self, error: BkctlError) -> None:
        """End the writer at once. Its driver has failed, and itself reports `error` to all callers."""
        self._update = None
        if self.state is WriterState.CLOSING:
            self._closed(error)
        self.abandon(error)

    @property
    def error(self) -> BkctlError | None:
        """The reason why the writer accepts no more adds, or None while it does."""
        return self._error

    def _withdraw(self, error: BkctlError) -> list[Action]:
        """End the writer without closing the ledger."""
        self.state, self.ordinary = WriterState.WITHDRAWN, False
        return self._fail_pending(error)

    def _give_up(self, error: BkctlError) -> list[Action]:
        """End the writer and close the ledger."""
        self.state, self.ordinary = WriterState.CLOSING, False
        actions = self._fail_pending(error)
        if self._update is not None:  # only one metadata write may be in flight
            return actions
        return [*actions, *self._start_close()]

    def _fail_pending(self, error: BkctlError) -> list[Action]:
        self._error, self.handover = error, None
        self._pending.stop_waiting(self._pending.index_of.values())
        if self._deferred_sync:  # a bookie may lose entries that it acknowledged but did not force
            for bookie_id, first in zip(self.ensemble, self._forced_below, strict=True):
                self.missing_replicas.add(bookie_id, first, self.last_add_confirmed + 1)
            self.missing_replicas.cut(self.last_add_confirmed + 1)
        self.length -= self._pending.payload_bytes()
        if not self._deferred_sync:
            self._confirmed_length = self.length
        return list(self._pending.fail_all(error))

    def _start_close(self) -> list[Action]:
        self._close_begun = True
        return self._write(MetadataUpdate(self._metadata, self._as_closed))

    def _as_closed(self, metadata: LedgerMetadata) -> LedgerMetadata | None:
        last, length = self.last_add_confirmed, self._confirmed_length
        if metadata.closed:
            if (metadata.last_entry_id, metadata.length) == (last, length):
                return None
            raise MetadataVersionError(
                f"ledger {self.ledger_id} was closed by another client at entry {metadata.last_entry_id} "
                f"(length {metadata.length}); this writer's end is entry {last} (length {length})"
            )
        return without_spare(metadata).with_closed(last, length)

    def _closed(self, error: BkctlError | None) -> list[Action]:
        assert self.state is WriterState.CLOSING
        self.state = WriterState.CLOSED
        self.length = self._confirmed_length
        return [CloseDone(error)]

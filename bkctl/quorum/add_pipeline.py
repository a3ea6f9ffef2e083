"""The failure-free part of the writer's state machine: from assigning entry ids to acknowledging adds.

`adds` extends it with bookie failures, ensemble changes and closing. It performs no I/O.

Source: upstream LedgerHandle, PendingAddOp.
"""

import enum
from collections.abc import Collection, Iterable, Mapping, Sequence

from bkctl.errors import (
    DuplicateEntryIdError,
    IllegalOperationError,
    IncorrectParameterError,
    LedgerClosedError,
)
from bkctl.formats.entry import Digester
from bkctl.formats.frame import FRAME_BYTES_MAX
from bkctl.quorum.actions import Action, ForcePoint
from bkctl.quorum.failed_bookies import FailedBookies
from bkctl.quorum.fast_path import AddCounts, add_few
from bkctl.quorum.handover import Handover
from bkctl.quorum.pending import PendingAdds
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.types import (
    INVALID_ENTRY_ID,
    BookieId,
    BookieIndex,
    EntryId,
    LedgerId,
    LedgerMetadata,
    MetadataState,
    Versioned,
)

Payload = bytes | bytearray | memoryview


class WriterState(enum.Enum):
    """The lifecycle state of a ledger's writer; see the diagram in `adds`."""

    OPEN = "open"
    CHANGING = "changing"  # an ensemble change is in progress, which may hold back acknowledgements
    CLOSING = "closing"
    CLOSED = "closed"
    WITHDRAWN = "withdrawn"  # fenced or abandoned, without closing the ledger


ACCEPTING_ADDS = (WriterState.OPEN, WriterState.CHANGING)


class AddPipeline(AddCounts):
    """Assigns entry ids and write sets to adds, and acknowledges them in order.

    Args:
        advanced: The caller chooses the entry ids.
        deferred_sync: Acknowledged adds are durable and confirmed only after a force.
    """

    def __init__(
        self,
        ledger_id: LedgerId,
        metadata: Versioned[LedgerMetadata],
        digester: Digester,
        *,
        advanced: bool = False,
        deferred_sync: bool = False,
        frame_bytes_max: int = FRAME_BYTES_MAX,
    ) -> None:
        assert metadata.value.state is MetadataState.OPEN, metadata
        self.ledger_id = ledger_id
        self.state = WriterState.OPEN
        self._digester = digester
        self._advanced = advanced
        self._deferred_sync = deferred_sync
        self._frame_bytes_max = frame_bytes_max
        self.ordinary = self.watched = False
        self.last_add_confirmed = INVALID_ENTRY_ID
        self.length = 0
        self._confirmed_length = 0  # the length at the last add confirmed
        # With deferred sync: for each bookie, the id below which a force has made its entries durable.
        self._forced_below = (0,) * metadata.value.ensemble_size
        self.lac_sent = INVALID_ENTRY_ID
        self._schedule = RoundRobinSchedule.of(metadata.value)
        # Whether the adds are durable and in order, as the fast path requires.
        self._plain = not (advanced or deferred_sync)
        self._failures = FailedBookies(self._schedule)
        self.handover: Handover | None = None
        # While adds are acknowledged during an ensemble change, the positions whose responses do not count.
        self._uncounted: set[BookieIndex] | None = None
        self._pending = PendingAdds(
            self._schedule,
            metadata.value.last_segment.ensemble,
            INVALID_ENTRY_ID,
            digester,
            advanced=advanced,
        )
        # With deferred sync, this is complete only once the writer has ended.
        self.missing_replicas = self._pending.missing_replicas
        self.fast_path = self._pending.fast_path(self)
        self._learn(metadata)

    def _learn(self, metadata: Versioned[LedgerMetadata]) -> None:
        """Adopt the metadata that the store now holds."""
        self._metadata = metadata
        self._stored_ensemble = metadata.value.last_segment.ensemble
        self.missing_replicas.update_metadata(metadata)

    @property
    def metadata(self) -> LedgerMetadata:
        """The ledger's metadata as last read from or written to the store."""
        return self._metadata.value

    @property
    def ensemble(self) -> tuple[BookieId, ...]:
        return self._pending.ensemble

    @property
    def last_add_pushed(self) -> EntryId:
        return self._pending.last_pushed

    @property
    def last_acked(self) -> EntryId:
        """The last entry whose add has succeeded."""
        return self._pending.acked

    @property
    def pending(self) -> PendingAdds:
        """The queue of pending adds, which callers must not modify."""
        return self._pending

    @property
    def pending_entries(self) -> int:
        return self._pending.entries

    @property
    def pending_bytes(self) -> int:
        return self._pending.bytes

    @property
    def admitted(self) -> int:
        """The number of adds so far, for use with `behind`."""
        return self._pending.admitted

    def behind(self, admitted: int) -> list[BookieId]:
        """Return the live bookies that have not stored all of the first `admitted` adds."""
        return self._expected(self._pending.behind(admitted))

    @property
    def lacking(self) -> list[BookieId]:
        """The live bookies that lack a pending or acknowledged entry, and may store it shortly."""
        return self.behind(self.admitted) or self._expected(self.missing_replicas.by_bookie)

    def _expected(self, bookies: Iterable[BookieId]) -> list[BookieId]:
        """Return those of `bookies` that are in the ensemble and are expected to respond."""
        if not self._acknowledging:
            return []
        not_expected = {None, *(self.absent if self.state is WriterState.OPEN else self._skipped_indexes())}
        if not self.pending_entries:  # otherwise a pending add may still need the delayed bookies
            not_expected |= self._failures.delayed.keys()
        return [b for b in bookies if self._index_of(b) not in not_expected]

    @property
    def _acknowledging(self) -> bool:
        return self.state is WriterState.OPEN or (
            self.state is WriterState.CHANGING and self._uncounted is not None
        )

    @property
    def needs_monitoring(self) -> bool:
        """Whether an open writer has adds in flight, missing replicas or failed bookies to monitor."""
        return self.state in ACCEPTING_ADDS and bool(
            self.state is WriterState.CHANGING
            or self.absent
            or self.missing_replicas.by_bookie
            or self._pending.behind(self._pending.admitted)
        )

    @property
    def absent(self) -> Mapping[BookieIndex, BookieId]:
        """The failed bookies that have no replacement. They receive no adds until `retry`."""
        return self._failures.absent

    @property
    def skipped_bookies(self) -> set[BookieId]:
        """The bookies that receive no adds, because they have failed."""
        return {self.ensemble[index] for index in self._skipped_indexes()}

    def _skipped_indexes(self) -> Collection[BookieIndex]:
        skipped = self._failures.skipped_indexes()
        return skipped if self.handover is None else set(skipped) - {self.handover.index}

    def _index_of(self, bookie_id: BookieId) -> BookieIndex | None:
        return self._pending.index_of.get(bookie_id)

    # -- adds ------------------------------------------------------------------------------------

    def add(
        self, payloads: Sequence[bytes], first_entry_id: EntryId | None = None
    ) -> tuple[EntryId, list[Action]]:
        """Add consecutive entries, and return the id of the first one with the resulting actions.

        `first_entry_id` is only for advanced writers, which add one entry at a time.

        Raises:
            LedgerClosedError: The writer is closed, has failed or was fenced. Nothing was added.
            DuplicateEntryIdError: An advanced writer has already added this id.
            IllegalOperationError: `first_entry_id` is missing for an advanced writer, or set for another.
            IncorrectParameterError: There is no payload, or one does not fit into a frame.
        """
        if self.state not in ACCEPTING_ADDS:
            raise LedgerClosedError(f"ledger {self.ledger_id} is not open for adds")
        first = self._admit(payloads, first_entry_id)
        frames, length = self._digester.pack_block(
            self.ledger_id,
            first,
            self.last_add_confirmed,
            self.length,
            payloads,
            frame_bytes_max=self._frame_bytes_max,
        )
        self.length = length
        self.lac_sent = self.last_add_confirmed
        actions: list[Action] = [*self._pending.push(first, len(payloads), frames, self._skipped_indexes())]
        if (handover := self.handover) is not None:
            sends = self._pending.sends_of(first, handover.index)
            actions += [send._replace(bookie_id=handover.spare) for send in sends]
        if self._failures.delayed and self.state is WriterState.OPEN:
            actions += self._begin_change({})
        return first, actions

    def _admit(self, payloads: Sequence[bytes], first_entry_id: EntryId | None) -> EntryId:
        if not payloads:
            raise IncorrectParameterError("no payload to add")
        if not self._advanced:
            if first_entry_id is not None:
                raise IllegalOperationError("this writer assigns entry ids itself; use create_ledger_adv")
            return EntryId(self._pending.last_pushed + 1)
        if first_entry_id is None:
            raise IllegalOperationError("this writer requires an entry_id for every add")
        if first_entry_id <= self._pending.acked or self._pending.contains(first_entry_id):
            raise DuplicateEntryIdError(f"ledger {self.ledger_id} entry {first_entry_id} was added before")
        if len(payloads) != 1:
            raise IncorrectParameterError("only one entry can be added per explicit entry id")
        return first_entry_id

    def stored(self, bookie_id: BookieId, first_entry_id: int, last_entry_id: int) -> list[Action]:
        """Record that a bookie has stored its entries in first..last, durably unless sync is deferred.

        Responses from a bookie that was replaced are ignored, unless it has rejoined the ensemble.
        """
        self.ordinary = False
        if self.missing_replicas.by_bookie and not self._deferred_sync:
            self.missing_replicas.stored(bookie_id, first_entry_id, last_entry_id)
        if self.handover is not None and bookie_id == self.handover.spare:
            self.handover.store(first_entry_id, min(last_entry_id, self.last_add_pushed))
            return self._drain() if self.handover.proposed else self._propose_spare(self.handover)
        if self._uncounted and self._index_of(bookie_id) in self._uncounted:
            return []
        more = self._pending.store(bookie_id, first_entry_id, last_entry_id)
        return self._drain() if more and self._acknowledging else []

    def _drain(self) -> list[Action]:
        """Acknowledge the entries that have their ack quorum."""
        assert self._acknowledging
        handover = self.handover
        acked = self._pending.drain(handover.stored_through if handover and handover.proposed else None)
        if acked is None:
            return []
        self._acknowledge(acked.last_entry_id)
        return [acked]

    def _acknowledge(self, entry_id: EntryId) -> None:
        assert self.state is WriterState.CHANGING or self._pending.ensemble == self._stored_ensemble
        if not self._deferred_sync:
            self._confirm(entry_id)

    def _confirm(self, entry_id: EntryId) -> None:
        assert entry_id >= self.last_add_confirmed, (entry_id, self.last_add_confirmed)
        self.last_add_confirmed = entry_id

    # -- fast path -------------------------------------------------------------------------------
    #
    # A client that writes many ledgers makes few adds on each, so the cost per call dominates the cost per
    # entry. These two methods do the work of `add` and `stored` in the common case. Otherwise they do
    # nothing, and the caller falls back to those.
    #
    # `ordinary` caches that the writer is open, exactly its ensemble receives the adds, no replica is
    # missing, and no response is waiting behind a gap. Anything that may change one of these conditions
    # clears the flag, and the next response evaluates them again.

    def add_next(self, payloads: list[bytes]) -> list[bytes] | None:
        """Add a few payloads that fit a frame, and return the frames of each stripe.

        This is the fast path of `add`.

        Returns None, without any effect, if the caller must use `add`.
        """
        if not self.ordinary and (
            self.state is not WriterState.OPEN
            or not self._plain
            or self._failures.skipped_indexes()
            or self.handover
        ):
            return None
        return add_few(self.fast_path, self._digester, payloads)

    def stored_next(self, bookie_id: BookieId, first_entry_id: int, last_entry_id: int) -> EntryId | None:
        """Record responses as `stored` does, and return the last newly acknowledged entry, or -1.

        Returns None, without any effect, if the caller must use `stored`.
        """
        if not self.ordinary:
            if (
                self.state is not WriterState.OPEN
                or not self._plain
                or self.missing_replicas.by_bookie
                or self.handover
            ):
                return None
            assert self._pending.ensemble == self._stored_ensemble  # checked before any state changes
            self.ordinary = not (self._failures.skipped_indexes() or self._pending.acks.has_gap)
        acked = self._pending.store_next(bookie_id, first_entry_id, last_entry_id)
        if acked is not None and acked >= 0:
            self._confirm(acked)
        return acked

    def _begin_change(self, failed: Mapping[BookieIndex, BookieId]) -> list[Action]:
        """Start an ensemble change for these bookies and the delayed ones."""
        raise NotImplementedError

    def _propose_spare(self, handover: Handover) -> list[Action]:
        """Start the ensemble change of a handover, whose spare has stored an entry."""
        raise NotImplementedError

    # -- force and explicit LAC ------------------------------------------------------------------

    def force_point(self) -> ForcePoint | None:
        """Return what a force must make durable on every bookie, or None if nothing is acknowledged.

        Raises:
            LedgerClosedError: The writer no longer accepts adds.
        """
        if self.state not in ACCEPTING_ADDS:
            raise LedgerClosedError(f"ledger {self.ledger_id} is not open")
        if self._pending.acked == INVALID_ENTRY_ID:
            return None
        length = self.length - self._pending.payload_bytes()
        return ForcePoint(self._pending.acked, length, self.ensemble, self._pending.stored_below)

    def forced(self, point: ForcePoint) -> None:
        """Record that every bookie of the ensemble has synced its entries up to `point`.

        Raises:
            LedgerClosedError: The ledger was closed before `point`.
        """
        if point.entry_id > self.last_add_confirmed:
            if self.state not in ACCEPTING_ADDS:
                raise LedgerClosedError(
                    f"ledger {self.ledger_id} ends at entry {self.last_add_confirmed}; the force up to "
                    f"entry {point.entry_id} came too late"
                )
            self._confirm(point.entry_id)
            self._confirmed_length = point.length
            self._forced_below = point.stored_below

    def explicit_lac_due(self) -> EntryId | None:
        """Return the LAC and mark it as sent, or return None if the bookies have already received it."""
        if not self._acknowledging or self.lac_sent >= self.last_add_confirmed:
            return None
        self.lac_sent = self.last_add_confirmed
        return self.last_add_confirmed

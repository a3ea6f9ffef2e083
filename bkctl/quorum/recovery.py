"""The state machine of ledger recovery: fence the ledger, find its end, rewrite its tail, and close it.

    MARKING ─▶ FENCING ─▶ REWRITING ─▶ DRAINING ─▶ CLOSING ─▶ DONE
                  │ (fence only)                              ▲
                  └───────────────────────────────────────────┘

To *rewrite* an entry is to add it again to its whole write set.

Invariants:

- Entries are always read from the ensembles that the metadata listed at the start.
- No metadata is written between FENCING and CLOSING. The write that closes the ledger also records the
  replacements of failed bookies (BOOKKEEPER-355, -581).
- All rewritten entries carry the same last add confirmed. If another recovery closes the ledger first, this
  one must not have exposed entries beyond that end to readers.
- An "unknown" response never counts as "no such entry".
- Entries are rewritten in order and without gaps, starting after the last add confirmed.
- An entry is rewritten only if no ack quorum can have another version of it (`last_entries`,
  `recovery_read`). If replicas differ, the recovery starts again with a `Dispute`. It then believes no LAC,
  and rewrites the whole last segment to every bookie that has not failed, so that readers agree.
- Any number of recoveries may run concurrently. Exactly one closes the ledger, and the others adopt its end.

This module performs no I/O and reads no clock.

Source: upstream LedgerRecoveryOp, with these differences:

- Replicas are compared.
- Entries are read ahead of the adds, and from their whole write set at once unless the tail is large.
- If a failed bookie has no replacement, the recovery continues while every write set keeps an ack quorum.
- The length of the ledger is read from its last entry if that entry was not rewritten.
"""

import enum
from collections.abc import Iterable, Mapping
from copy import copy

from bkctl.errors import (
    BkctlError,
    BookKeeperError,
    DigestMatchError,
    LedgerFencedError,
    LedgerRecoveryError,
    NotEnoughBookiesError,
    UnauthorizedAccessError,
)
from bkctl.formats.entry import Digester, read_header
from bkctl.formats.frame import RESPONSE_BYTES_MAX
from bkctl.formats.request_v2 import HIGH_PRIORITY, RECOVERY_ADD
from bkctl.quorum.actions import (
    Action,
    ChooseReplacements,
    FenceBookie,
    ReadForRecovery,
    RecoveryAborted,
    RecoveryDone,
    RecoveryOutdated,
    WriteMetadata,
)
from bkctl.quorum.ensemble import replace_bookies, with_ensemble
from bkctl.quorum.lac import NEGATIVE, Coverage, LacCoverage
from bkctl.quorum.last_entries import Comparison, LastEntries
from bkctl.quorum.metadata_update import MetadataUpdate
from bkctl.quorum.missing_replicas import MissingReplicas
from bkctl.quorum.pending import PendingAdds
from bkctl.quorum.reads import entry_ids_between
from bkctl.quorum.recovery_read import Dispute, Recoverable, RecoveryRead
from bkctl.quorum.recovery_tail import READS_MAX, RecoveryTail
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.quorum.spans import Extent
from bkctl.types import (
    INVALID_ENTRY_ID,
    BookieId,
    BookieIndex,
    EntryId,
    LedgerId,
    LedgerMetadata,
    MetadataState,
    Segment,
    Versioned,
)

WINDOW_ENTRIES = 1024  # how far reads and rewrites may run ahead of the last acknowledged rewrite
REWRITE_BYTES_MAX = 8 << 20  # no read starts while the unacknowledged rewrites exceed this


class RecoveryState(enum.Enum):
    """The phases of a recovery, in order."""

    MARKING = "marking"  # setting the metadata to IN_RECOVERY
    FENCING = "fencing"
    REWRITING = "rewriting"  # the end is not known yet
    DRAINING = "draining"  # the end is known; waiting for rewrites or for the length
    CLOSING = "closing"
    DONE = "done"  # finished, aborted or outdated


class _SegmentsChangedError(Exception):
    """Another client changed the ledger's segments during the recovery."""


class LedgerRecovery:
    """The state machine of one recovery attempt. After RecoveryOutdated, the driver starts a new one.

    The driver calls a method for each event, and executes the returned actions. `window_entries` limits the
    read-ahead. So does `window_bytes`, which the driver adapts to the network. `lac_by_bookie` and
    `entries_rewritten` serve only for reporting. If `replicas_differ` is set, the next attempt needs a
    `dispute` that begins with `outvoted`.
    """

    def __init__(
        self,
        ledger_id: LedgerId,
        metadata: Versioned[LedgerMetadata],
        digester: Digester,
        *,
        fence_only: bool = False,
        window_entries: int = WINDOW_ENTRIES,
        dispute: Dispute | None = None,
    ) -> None:
        self.ledger_id = ledger_id
        self.state = RecoveryState.MARKING
        self.lac_by_bookie: dict[BookieId, EntryId | BookKeeperError] = {}
        self.entries_rewritten = 0
        self.window_bytes = REWRITE_BYTES_MAX
        self.replicas_differ = False
        self.outvoted: set[BookieIndex] = set()
        self._dispute = dispute
        self._digester = digester
        self._fence_only = fence_only
        self._window_entries = window_entries
        self._schedule = RoundRobinSchedule.of(metadata.value)
        self._metadata = metadata
        self._update: MetadataUpdate | None = None
        self._coverage = LacCoverage(self._schedule)
        self._frozen_lac = INVALID_ENTRY_ID  # the last add confirmed that all rewritten entries carry
        self._lacks_from: dict[BookieId, int] = {}  # the id after each bookie's last entry
        self._last_entry_unknown: set[BookieId] = set()  # bookies that have not reported their last entry
        self._end: EntryId | None = None  # the last entry of the ledger, once it is known
        self._lengths: dict[EntryId, int] = {}  # the length of the ledger at each entry seen
        self._reads: dict[EntryId, RecoveryRead] = {}  # in flight
        self._unrequested = EntryId(0)  # the next entry to read in order
        self._last_entries: dict[BookieIndex, Extent] = {}
        self._compared = LastEntries(self._schedule, EntryId(0), 0)  # replaced when the fencing starts
        self._tail = RecoveryTail(INVALID_ENTRY_ID, {})  # replaced when the fencing is complete
        self._segments: tuple[Segment, ...] = metadata.value.segments  # with the replacements
        self._pending: PendingAdds | None = None  # the rewritten entries, from REWRITING on
        self._failed: dict[BookieIndex, BookieId] = {}  # bookies to replace next
        self._replacing: dict[BookieIndex, BookieId] = {}  # bookies whose replacements are being chosen
        self._excluded: set[BookieId] = set()  # all bookies that have failed; none is chosen again

    @property
    def metadata(self) -> LedgerMetadata:
        """The ledger's metadata as last read from or written to the store."""
        return self._metadata.value

    @property
    def ensemble(self) -> tuple[BookieId, ...]:
        """The ensemble that receives the rewritten entries."""
        return self._segments[-1].ensemble

    # -- marking and fencing ---------------------------------------------------------------------

    def start(self) -> list[Action]:
        """Start the recovery by marking the ledger as IN_RECOVERY."""
        return self._write(MetadataUpdate(self._metadata, _in_recovery))

    def _freeze(self) -> list[Action]:
        """Fix the segments that this attempt works with, and fence the bookies of the last one."""
        if self.metadata.closed:
            return self._finish(RecoveryDone(self._metadata))
        self.state = RecoveryState.FENCING
        self._segments = self.metadata.segments
        ensemble = self.metadata.last_segment.ensemble
        first_entry_id = self.metadata.last_segment.first_entry_id
        self._compared = LastEntries(self._schedule, first_entry_id, self._digester.digest_bytes)
        self._lacks_from = dict.fromkeys(ensemble, int(first_entry_id))
        self._last_entry_unknown = set(ensemble)
        return [FenceBookie(BookieIndex(index), bookie_id) for index, bookie_id in enumerate(ensemble)]

    def fenced(self, index: BookieIndex, response: bytes | BookKeeperError) -> list[Action]:
        """Handle the response to FenceBookie, which is the bookie's last entry or an error."""
        if self.state in (RecoveryState.CLOSING, RecoveryState.DONE):
            return []
        bookie_id = self.metadata.last_segment.ensemble[index]
        lac = self._lac_of(bookie_id, response)
        self.lac_by_bookie.setdefault(bookie_id, lac)
        comparisons: list[Comparison] = []
        if not isinstance(lac, BookKeeperError) and self._dispute is None and not self._fence_only:
            body = None if isinstance(response, BookKeeperError) else response
            rewritten = range(self._frozen_lac + 1, self._frozen_lac + 1 + self.entries_rewritten)
            comparisons = self._compared.record_last(index, body, rewritten)
            if self._compared.conflict:
                return self._restart_with_dispute()
            if body is not None:
                self._last_entries[index] = last = _extent_of(body)
                self._tail.record_source(index, last.entry_id)
        if self.state is not RecoveryState.FENCING:
            return self._read_to_compare(comparisons) + self._take_entries()
        if isinstance(response, BookKeeperError):
            coverage = self._coverage.failed(index, response)
        else:  # the bookie has fenced the ledger, even if its last entry is corrupt
            known = INVALID_ENTRY_ID if isinstance(lac, BookKeeperError) else lac
            coverage = self._coverage.record_response(index, known)
        if coverage is Coverage.FAILED:
            assert self._coverage.error is not None
            return self._abort(self._coverage.error)
        return self._begin_rewriting() if coverage is Coverage.COVERED else []

    def _lac_of(self, bookie_id: BookieId, response: bytes | BookKeeperError) -> EntryId | BookKeeperError:
        """Return the LAC in a fencing response, -1 if the bookie has no entry, or else the error."""
        if isinstance(response, NEGATIVE):
            self._note_last(bookie_id, INVALID_ENTRY_ID)
            return INVALID_ENTRY_ID
        if isinstance(response, BookKeeperError):
            return response
        try:
            header = self._digester.open_last_entry(response, self.ledger_id)
        except DigestMatchError as error:
            return error
        self._lengths[EntryId(header.entry_id)] = header.length
        self._note_last(bookie_id, header.entry_id)
        return EntryId(header.lac)

    def _note_last(self, bookie_id: BookieId, entry_id: int) -> None:
        """Record a bookie's last entry, unless the response is so late that it may be a rewritten one."""
        if self._pending is None or entry_id <= self._frozen_lac:
            self._lacks_from[bookie_id] = max(entry_id + 1, self.metadata.last_segment.first_entry_id)
            self._last_entry_unknown.discard(bookie_id)

    def _begin_rewriting(self) -> list[Action]:
        if self._fence_only:
            return self._finish(RecoveryDone(self._metadata))
        self.state = RecoveryState.REWRITING
        # The bookies of a new segment may have no entry and thus no LAC, but all entries of the earlier
        # segments are acknowledged (upstream issue 2615).
        before_last = self.metadata.last_segment.first_entry_id - 1
        self._frozen_lac = EntryId(max(self._coverage.last_add_confirmed, before_last))
        if self._dispute is not None:
            self._frozen_lac = EntryId(before_last)
        self._pending = PendingAdds(self._schedule, self.ensemble, self._frozen_lac, self._digester)
        self._tail = RecoveryTail(self._frozen_lac, self._last_entries)
        self._unrequested = EntryId(self._frozen_lac + 1)
        return self._read_ahead() + self._read_to_compare(sorted(self._compared.awaited))

    def _restart_with_dispute(self) -> list[Action]:
        self.replicas_differ = True
        # The rewrites so far may have replaced the entries at which the next attempt would outvote them.
        self.outvoted = self._compared.outvoted()
        return self._finish(RecoveryOutdated(self._metadata))

    # -- reading ---------------------------------------------------------------------------------

    def _read_ahead(self) -> list[Action]:
        """Read further entries, as far as the window allows."""
        assert self._pending is not None
        pending, window_bytes = self._pending, min(self.window_bytes, REWRITE_BYTES_MAX)
        if self.state is not RecoveryState.REWRITING or pending.bytes > window_bytes:
            return []
        first = max(self._unrequested, EntryId(pending.last_pushed + 1))
        probe = self._tail.choose_probe(first) if self._window_entries > READS_MAX else None
        last = min(
            pending.acked + self._window_entries, pending.last_pushed + self._tail.reads_max(window_bytes)
        )
        self._unrequested = EntryId(max(first, last + 1))
        return self._read([*entry_ids_between(first, last), *([] if probe is None else [probe])])

    def _read(self, entry_ids: Iterable[EntryId]) -> list[Action]:
        """Start the reads of those entries that are not being read yet."""
        requests: list[tuple[EntryId, BookieIndex]] = []
        for entry_id in entry_ids:
            if entry_id not in self._reads:
                self._reads[entry_id] = read = RecoveryRead(
                    self._schedule, entry_id, self._digester.digest_bytes
                )
                read.requested = self._tail.first_replicas(entry_id, self._schedule.write_set(entry_id))
                requests += ((entry_id, index) for index in read.requested)
        return self._grouped(requests)

    def _read_to_compare(self, comparisons: Iterable[Comparison]) -> list[Action]:
        """Request the entries for `LastEntries`, unless their responses are due anyway."""
        reads = self._reads
        return self._grouped((e, i) for e, i in comparisons if e not in reads or not reads[e].awaits(i))

    def _grouped(self, requests: Iterable[tuple[EntryId, BookieIndex]]) -> list[Action]:
        wanted: dict[tuple[BookieIndex, BookieId], list[EntryId]] = {}
        for entry_id, index in requests:
            bookie_id = self.metadata.segment_at(entry_id).ensemble[index]
            wanted.setdefault((index, bookie_id), []).append(entry_id)
        return [ReadForRecovery(index, bookie, tuple(ids)) for (index, bookie), ids in wanted.items()]

    def sole_sources(self) -> dict[EntryId, BookieIndex]:
        """Return the entries that are awaited from only one of their bookies, each with that bookie."""
        return {e: read.requested[0] for e, read in self._reads.items() if self._has_other_replicas(read)}

    @property
    def comparisons(self) -> list[Comparison]:
        """The entries that are awaited for a comparison, each with its bookie. `bypass` gives them up."""
        return sorted(self._compared.awaited)

    def _has_other_replicas(self, read: RecoveryRead) -> bool:
        if len(read.requested) == self._schedule.write_quorum_size:
            return False
        return read.body is None or not self._compared.is_trusted(read.requested[0])

    def bypass(self, index: BookieIndex) -> list[Action]:
        """Handle a failed or slow bookie, by requesting what is awaited from it alone from all others."""
        self._compared.awaited -= {each for each in self._compared.awaited if each[1] == index}
        return self._ask_others(index) + self._take_entries()

    def _ask_others(self, index: BookieIndex) -> list[Action]:
        self._tail.avoid(index)
        requests: list[tuple[EntryId, BookieIndex]] = []
        for entry_id, source in self.sole_sources().items():
            if source == index:
                self._reads[entry_id].requested = write_set = self._schedule.write_set(entry_id)
                requests += ((entry_id, other) for other in write_set if other != index)
        return self._grouped(requests)

    def entry_read(
        self, index: BookieIndex, entry_id: EntryId, response: bytes | BookKeeperError
    ) -> list[Action]:
        """Handle a bookie's response for one entry of a ReadForRecovery."""
        read, is_compared = self._reads.get(entry_id), (entry_id, index) in self._compared.awaited
        if (read is None and not is_compared) or self.state in (RecoveryState.CLOSING, RecoveryState.DONE):
            return []  # the entry is already rewritten, or lies beyond the end
        if isinstance(response, bytes):
            try:
                self._digester.open_entry(response, self.ledger_id, entry_id)
            except DigestMatchError as error:
                response = copy(error)  # a copy avoids a reference cycle through this frame
        self._compared.compare(index, entry_id, response if isinstance(response, bytes) else None)
        actions = [] if read is None else self._record(index, entry_id, read, response)
        if read is not None and len(read.versions) > 1:
            self._compared.conflict = [holders for _, holders in read.versions]
        if self._dispute is None and self._compared.conflict:
            return self._restart_with_dispute()
        return actions + self._take_entries()

    def _record(
        self, index: BookieIndex, entry_id: EntryId, read: RecoveryRead, response: bytes | BookKeeperError
    ) -> list[Action]:
        """Record a verified entry or an error, and ask the other bookies if the only source has failed."""
        if isinstance(response, bytes):
            # A bypassed bookie that is still the fastest was only delayed by the network.
            if read.body is None and index in self._last_entries and self._compared.is_trusted(index):
                self._tail.record_source(index, self._last_entries[index].entry_id)
            read.found(index, response)
        else:
            read.failed(index, response)
        has_failed = read.body is None and self._has_other_replicas(read)
        actions = self._ask_others(index) if has_failed else []
        if entry_id == self._tail.probe and (read.body is not None or read.exhausted):
            is_accepted = self._tail.accept_probe(None if read.body is None else _extent_of(read.body))
            if not is_accepted and entry_id >= self._unrequested:
                del self._reads[entry_id]  # it is read again in its turn, so that probes do not accumulate
        return actions

    def _take_entries(self) -> list[Action]:
        """Rewrite the entries that exist, in order. Stop at the first one that was never acknowledged."""
        if self._pending is None or self._compared.awaited:
            return []
        if self.state is RecoveryState.DRAINING:
            return self._take_length()
        actions: list[Action] = []
        while self.state is RecoveryState.REWRITING:
            entry_id = EntryId(self._pending.last_pushed + 1)
            if (read := self._reads.get(entry_id)) is None:
                break
            dispute = self._dispute
            state = read.decide(self._compared.is_trusted) if dispute is None else read.vote(dispute)
            if state is Recoverable.PENDING:
                if read.body is not None and self._has_other_replicas(read):  # its source is not trusted
                    actions += self._ask_others(read.requested[0])
                break
            if state is Recoverable.UNKNOWN:
                assert read.error is not None
                return self._abort(read.error)
            if state is Recoverable.ABSENT:
                if len(read.versions) < 2 and self._is_confirmed(entry_id):
                    return self._abort_for_loss(entry_id, read)
                return actions + self._end_found(EntryId(entry_id - 1))
            assert read.body is not None
            del self._reads[entry_id]
            try:
                actions += self._rewrite(entry_id, read.body)
            except BookKeeperError as error:
                return self._abort(error)
        return actions + self._read_ahead()

    def _is_confirmed(self, entry_id: EntryId) -> bool:
        """Return whether a dispute has ignored a LAC that covers this entry, and that is not discredited."""
        if self._dispute is None:
            return False
        lacs = map(self.lac_by_bookie.get, self.metadata.last_segment.ensemble)
        return any(
            isinstance(lac, int) and lac >= entry_id and index not in self._dispute.outvoted
            for index, lac in enumerate(lacs)
        )

    def _rewrite(self, entry_id: EntryId, body: bytes) -> list[Action]:
        assert self._pending is not None
        payload = self._digester.open_entry(body, self.ledger_id, entry_id)
        length = read_header(body).length
        length_before = length - len(payload)
        parts, packed_length = self._digester.pack_adds(
            self.ledger_id,
            entry_id,
            self._frozen_lac,
            length_before,
            [payload],
            flags=RECOVERY_ADD | HIGH_PRIORITY,
            frame_bytes_max=RESPONSE_BYTES_MAX,
        )
        assert packed_length == length
        self._lengths[entry_id] = length
        self._tail.record_entry(Extent(entry_id, length, 1, len(payload)))
        self.entries_rewritten += 1
        actions: list[Action] = []
        if self._failed and not self._replacing:  # these failed while no add needed them
            actions += self._choose_replacements()
        return actions + list(self._pending.push(entry_id, 1, b"".join(parts), self._replacing.keys()))

    def _end_found(self, end: EntryId) -> list[Action]:
        """Record `end` as the last entry, and read it again if the ledger's length there is unknown."""
        self._end = end
        self._reads.clear()
        self.state = RecoveryState.DRAINING
        if end == INVALID_ENTRY_ID:
            self._lengths[end] = 0
        if end not in self._lengths:
            return self._read([end])
        return self._advance()

    def _take_length(self) -> list[Action]:
        """Take the ledger's length from its last entry, once a bookie has returned that."""
        assert self._end is not None
        if (read := self._reads.get(self._end)) is not None:
            if read.body is None:
                return self._abort_for_loss(self._end, read) if read.exhausted else []
            del self._reads[self._end]
            self._lengths[self._end] = read_header(read.body).length
        return self._advance()

    def _abort_for_loss(self, entry_id: EntryId, read: RecoveryRead) -> list[Action]:
        return self._abort(
            LedgerRecoveryError(f"ledger {self.ledger_id}: confirmed entry {entry_id} is lost: {read.error}")
        )

    # -- rewriting -------------------------------------------------------------------------------

    def stored(self, bookie_id: BookieId, first_entry_id: int, last_entry_id: int) -> list[Action]:
        """Record that a bookie has stored its rewritten entries in first..last."""
        if self._pending is None:
            return []
        self._pending.store(bookie_id, first_entry_id, last_entry_id)
        return self._advance()

    def _advance(self) -> list[Action]:
        """Read further entries, or close the ledger once everything is rewritten.

        Call this after entries were stored, bookies were replaced, or the end was found.
        """
        assert self._pending is not None
        if self._replacing or self.state not in (RecoveryState.REWRITING, RecoveryState.DRAINING):
            return []
        self._pending.drain(None if self._dispute is None else self._stored_by_all())
        if self.state is RecoveryState.REWRITING:
            return self._read_ahead()
        is_drained = self._pending.acked == self._pending.last_pushed and not self._compared.awaited
        if self._end not in self._lengths or not is_drained:
            return []
        assert self._pending.acked == self._end
        self.state = RecoveryState.CLOSING
        return self._write(MetadataUpdate(self._metadata, self._as_closed))

    def _stored_by_all(self) -> EntryId:
        """Return the entry up to which all bookies that have not failed have stored the rewrites."""
        assert self._pending is not None
        marks = zip(self.ensemble, self._pending.stored_below, strict=True)
        return EntryId(min(mark for bookie_id, mark in marks if bookie_id not in self._excluded) - 1)

    def failed(self, bookie_id: BookieId, entry_id: int, error: BookKeeperError) -> list[Action]:
        """Handle a rewrite that a bookie rejected, or whose outcome on that bookie is unknown."""
        if self._pending is None or self.state not in (RecoveryState.REWRITING, RecoveryState.DRAINING):
            return []
        if isinstance(error, LedgerFencedError) and self._dispute is None:  # it has another version
            return self._restart_with_dispute()
        index = self._pending.index_of.get(bookie_id)
        if index is None or self._replacing.get(index) == bookie_id or bookie_id in self._excluded:
            return []
        if isinstance(error, UnauthorizedAccessError):
            return self._abort(error)
        self._failed[index] = bookie_id
        if self._replacing or self._pending.acked == self._pending.last_pushed:
            return []  # it is replaced after the current change, or with the next add
        return self._choose_replacements()

    def bookie_failed(self, bookie_id: BookieId, error: BookKeeperError) -> list[Action]:
        """Handle a lost connection or a timeout, after which the bookie's adds in flight are in doubt."""
        if self._pending is None or bookie_id not in self._pending.index_of:
            return []
        outstanding = self._pending.first_outstanding(self._pending.index_of[bookie_id])
        return [] if outstanding is None else self.failed(bookie_id, outstanding, error)

    def behind(self, admitted: int) -> list[BookieId]:
        """Return the bookies that lack some of the first `admitted` rewritten entries."""
        if self._pending is None or self._replacing:
            return []
        return [b for b in self._pending.behind(admitted) if b not in self._excluded]

    @property
    def admitted(self) -> int:
        """The number of entries rewritten so far, for use with `behind`."""
        return self._pending.admitted if self._pending is not None else 0

    def _choose_replacements(self) -> list[Action]:
        self._replacing, self._failed = self._failed, {}
        self._excluded |= set(self._replacing.values())
        exclude = frozenset(self._excluded.union(self.ensemble))
        return [
            ChooseReplacements(dict(self._replacing), exclude, has_quorum=self._has_quorum(self.ensemble))
        ]

    def _has_quorum(self, ensemble: tuple[BookieId, ...]) -> bool:
        """Return whether every write set has an ack quorum without the failed bookies."""
        gone = [BookieIndex(i) for i, bookie_id in enumerate(ensemble) if bookie_id in self._excluded]
        return self._schedule.keeps_ack_quorum_without(gone)

    def replacements_chosen(self, chosen: Mapping[BookieIndex, BookieId]) -> list[Action]:
        """Handle the result of ChooseReplacements. A position missing from `chosen` has no replacement."""
        if self.state not in (RecoveryState.REWRITING, RecoveryState.DRAINING) or self._pending is None:
            return []
        first = EntryId(self._pending.acked + 1)
        ensemble = replace_bookies(self.ensemble, self._replacing, chosen)
        replaced = [index for index in self._replacing if ensemble[index] != self.ensemble[index]]
        if replaced:
            self._segments = with_ensemble(self._segments, first, ensemble)
        if not self._has_quorum(ensemble):
            names = ", ".join(sorted(self._replacing.values()))
            return self._abort(NotEnoughBookiesError(f"no bookie is left to replace {names}"))
        self._replacing = {}
        actions: list[Action] = list(self._pending.replace(ensemble, replaced))
        if self._failed:
            return actions + self._choose_replacements()
        return actions + self._advance()

    def replacements_unknown(self, error: BkctlError) -> list[Action]:
        """Handle a ChooseReplacements that failed because the bookies could not be listed."""
        return self._abort(error)

    # -- metadata --------------------------------------------------------------------------------

    def _write(self, update: MetadataUpdate) -> list[Action]:
        assert self.state in (RecoveryState.MARKING, RecoveryState.CLOSING), self.state
        self._update = update
        return self._proceed(update.start())

    def _proceed(self, write: WriteMetadata | None) -> list[Action]:
        return [write] if write is not None else self._update_done()

    def metadata_written(self, version: int) -> list[Action]:
        """Handle the success of the last WriteMetadata."""
        assert self._update is not None
        self._update.written(version)
        return self._update_done()

    def metadata_conflict(self, current: Versioned[LedgerMetadata]) -> list[Action]:
        """Handle a WriteMetadata that conflicted or has an unknown outcome. The store holds `current`."""
        assert self._update is not None
        try:
            return self._proceed(self._update.conflict(current))
        except _SegmentsChangedError:
            return self._finish(RecoveryOutdated(current))

    def metadata_failed(self, error: BkctlError) -> list[Action]:
        """Handle a WriteMetadata that failed or cannot be resolved, or whose ledger was deleted."""
        return self._abort(error)

    def _update_done(self) -> list[Action]:
        update, self._update = self._update, None
        assert update is not None
        self._metadata = update.current
        if self.state is RecoveryState.MARKING:
            return self._freeze()
        return self._finish(RecoveryDone(self._metadata))

    def _as_closed(self, metadata: LedgerMetadata) -> LedgerMetadata | None:
        if metadata.closed:
            return None  # adopt the end, whether a recovery or the writer closed it
        if metadata.state is not MetadataState.IN_RECOVERY or metadata.segments != self.metadata.segments:
            raise _SegmentsChangedError
        assert self._end is not None
        return metadata.with_segments(self._segments).with_closed(self._end, self._lengths[self._end])

    # -- completion ------------------------------------------------------------------------------

    def missing_replicas(self) -> MissingReplicas:
        """Return the rewritten and earlier entries that bookies lack after RecoveryDone."""
        if self._pending is None:
            return MissingReplicas()
        owed = self._pending.missing_replicas
        self._pending.stop_waiting(self._pending.index_of.values())
        for bookie_id, first_entry_id in self._lacks_from.items():
            owed.add(bookie_id, first_entry_id, self._frozen_lac + 1)
        for index in () if self._dispute is None else sorted(self._dispute.outvoted):  # in earlier segments
            owed.add(self.metadata.last_segment.ensemble[index], 0, self._frozen_lac + 1)
        owed.last_entry_unknown = dict.fromkeys(self._last_entry_unknown, self._frozen_lac)
        owed.update_metadata(self._metadata)
        return owed

    def _abort(self, error: BkctlError) -> list[Action]:
        return self._finish(RecoveryAborted(error))

    def _finish(self, outcome: RecoveryDone | RecoveryAborted | RecoveryOutdated) -> list[Action]:
        if self.state is RecoveryState.DONE:
            return []
        self.state = RecoveryState.DONE
        self._reads.clear()
        return [outcome]


def _extent_of(body: bytes) -> Extent:
    header = read_header(body)
    return Extent(header.entry_id, header.length, 1, len(body))


def _in_recovery(metadata: LedgerMetadata) -> LedgerMetadata | None:
    if metadata.state is MetadataState.OPEN:
        return metadata.with_state(MetadataState.IN_RECOVERY)
    return None

"""Checks the invariants I1 to I19 and I27, which docs/internals/invariants.md lists.

The oracle has a global view of the programs' results, the metadata store and the disks.
"""

from typing import TYPE_CHECKING

from bkctl.formats.entry import read_header
from bkctl.types import INVALID_ENTRY_ID, BookieId, EntryId, LedgerMetadata, MetadataState, Segment

if TYPE_CHECKING:
    from tests.sim.cluster import Cluster

_LEGAL = {
    (MetadataState.OPEN, MetadataState.OPEN),
    (MetadataState.OPEN, MetadataState.IN_RECOVERY),
    (MetadataState.OPEN, MetadataState.CLOSED),
    (MetadataState.IN_RECOVERY, MetadataState.CLOSED),
}
_CHANGES = {MetadataState.OPEN: "change", MetadataState.IN_RECOVERY: "mark", MetadataState.CLOSED: "close"}


class Oracle:
    """The invariant checker. `payloads` and `outcomes` have each add's data and success, by entry id."""

    def __init__(self, cluster: "Cluster", metadata: LedgerMetadata) -> None:
        self._cluster = cluster
        self.payloads: dict[int, bytes] = {}
        self.outcomes: dict[int, bool] = {}
        self.acked: EntryId = INVALID_ENTRY_ID  # highest
        self.read: dict[int, bytes] = {}  # payloads that readers were given
        self.end: tuple[int, int] | None = None  # of the closed ledger: last entry, length
        self.latest = metadata
        self.changed_at = self.closed_at = -1  # when the metadata was last changed, and closed
        self.forced: EntryId = INVALID_ENTRY_ID  # the last forced entry, with deferred sync
        self.deferred = cluster.settings.deferred_sync
        self.advanced = cluster.settings.advanced
        self.damaged: set[str] = set()  # bookies that have permanently lost or corrupted data
        self.deleted = False
        self.fenced_behind: int | None = None  # the last entry added before a fence was complete

    @property
    def promised(self) -> EntryId:
        """The last entry that may never be lost again."""
        return self.forced if self.deferred else self.acked

    # -- metadata --------------------------------------------------------------------------------

    def metadata_changed(self, before: LedgerMetadata, after: LedgerMetadata | None) -> None:
        if after is None:
            self.deleted = True
            return
        self._cluster.world.log("metadata", _describe_metadata(after))
        swaps = _swaps(before, after)
        legal = bool(swaps) or (before.state, after.state) in _LEGAL
        assert legal, f"I8: {before.state} became {after.state}"
        firsts = [segment.first_entry_id for segment in after.segments]
        assert firsts[0] == 0, f"I7: the first segment begins at {firsts[0]}"
        assert firsts == sorted(set(firsts)), f"I7: segments begin at {firsts}"
        for segment in after.segments:
            assert len(set(segment.ensemble)) == after.ensemble_size, f"I7: {segment}"
        kept = len(before.segments) - 1
        assert swaps or after.segments[:kept] == before.segments[:kept], "I7: a closed segment was changed"
        for segment, index in swaps:
            self._check_copied(after, segment, index)
        if after.closed:
            end = (int(after.last_entry_id), int(after.length))
            if self.end is None:
                self.closed_at = self._cluster.world.now
            assert self.end is None or self.end == end, f"I3: closed at {self.end}, then at {end}"
            self.end = end
            assert firsts[-1] <= end[0] + 1, f"I7: a segment begins after the end {end[0]}"
            assert end[0] >= self.promised, f"I1: acknowledged up to {self.promised}, closed at {end[0]}"
        self.latest = after
        self.changed_at = self._cluster.world.now
        self._cluster.hook(f"{'swap' if swaps else _CHANGES[after.state]} applied")

    def _check_copied(self, after: LedgerMetadata, segment: Segment, index: int) -> None:
        """Check that the new bookie at ensemble position `index` has that position's entries."""
        later = [s.first_entry_id for s in after.segments if s.first_entry_id > segment.first_entry_id]
        end = later[0] if later else after.last_entry_id + 1
        new = segment.ensemble[index]
        cluster, node = self._cluster, self._cluster.bookies[new]
        for entry_id in range(segment.first_entry_id, end):
            if index in cluster.schedule.write_set(EntryId(entry_id)):
                held = node.durable_entry(cluster.ledger_id, entry_id) is not None
                assert held or node.lost_entry(cluster.ledger_id, entry_id), (
                    f"I16: {new} has replaced another, and lacks entry {entry_id}"
                )

    # -- autorecovery ----------------------------------------------------------------------------

    def replaced(self, before: LedgerMetadata, locked_at: int) -> None:
        """Check an ensemble change by a worker that locked the ledger at `locked_at`."""
        registrations = self._cluster.registrations
        assert registrations is not None
        for segment, index in _swaps(before, self.latest):
            old = before.segment_at(segment.first_entry_id).ensemble[index]
            there = registrations.was_writable(old, locked_at)
            assert not there, f"I18: {old} was always registered, and {segment.ensemble[index]} replaced it"

    def unmarked(self, checked_at: int) -> None:
        """Check the removal of the marker, after a check of the ledger that began at `checked_at`."""
        metadata, cluster = self.latest, self._cluster
        assert cluster.registrations is not None
        cluster.world.log("metadata", "the ledger is not marked any more")
        if self.deleted or max(self.changed_at, self.closed_at) >= checked_at:
            return
        for bookie_id in {b for segment in metadata.segments for b in segment.ensemble}:
            there = bookie_id in cluster.registrations or cluster.registrations.since[bookie_id] >= checked_at
            assert there, f"I17: the marker is gone, and so is {bookie_id}"
        end = metadata.last_entry_id + 1 if metadata.closed else metadata.last_segment.first_entry_id
        lacking = [what for what in self.lacking(end) if cluster.bookies[what[0]].lost_at < checked_at]
        assert not lacking, f"I17: the marker is gone, and {describe_missing(lacking)}"

    # -- writer ----------------------------------------------------------------------------------

    def added(self, first: int, payloads: list[bytes]) -> None:
        self.payloads.update(enumerate(payloads, first))

    def acknowledged(self, entry_id: int) -> None:
        assert entry_id == self.acked + 1, f"I9: {entry_id} acknowledged after {self.acked}"
        assert entry_id not in self.outcomes, f"I9: a second outcome of {entry_id}"
        self.outcomes[entry_id] = True
        self.acked = EntryId(entry_id)
        if self.end is not None:
            assert entry_id <= self.end[0], f"I4: {entry_id} acknowledged beyond the end {self.end[0]}"
        if self.fenced_behind is not None:
            assert entry_id <= self.fenced_behind, f"I4: {entry_id} was added after a fence, and acknowledged"
        if not self.deferred and not self.deleted:
            self._check_replicated(entry_id)

    def force_done(self, last: int) -> None:
        """Check a force that has reported all entries up to `last` as durable."""
        if self.end is not None:
            assert last <= self.end[0], f"I4: {last} is durable, the ledger was closed at {self.end[0]}"
        for entry_id in range(self.forced + 1, last + 1):
            self._check_replicated(entry_id)
        self.forced = max(self.forced, EntryId(last))

    def refused(self, entry_id: int) -> None:
        assert entry_id not in self.outcomes, f"I9: a second outcome of {entry_id}"
        self.outcomes[entry_id] = False

    def _check_replicated(self, entry_id: int) -> None:
        cluster = self._cluster
        ensemble = self.latest.segment_at(EntryId(entry_id)).ensemble
        named = [ensemble[i] for i in cluster.schedule.write_set(EntryId(entry_id))]
        held = [b for b in named if cluster.bookies[b].durable_entry(cluster.ledger_id, entry_id) is not None]
        held += [b for b in named if cluster.bookies[b].lost_entry(cluster.ledger_id, entry_id)]
        assert len(held) >= cluster.schedule.ack_quorum_size, (
            f"I6: entry {entry_id} was acknowledged, of {named} only {held} hold it durably"
        )

    def fenced(self) -> None:
        """Record that fencing has completed, after which no new add may succeed."""
        if self.fenced_behind is None:
            self.fenced_behind = max(self.payloads, default=-1)

    def sent_by_writer(self, body: bytes) -> None:
        """Check the LAC that the writer sends with an add, or explicitly."""
        self.lac_sent(read_header(body).lac)

    def lac_sent(self, lac: int) -> None:
        assert lac <= self.promised, f"I5: LAC {lac} sent, {self.promised} is acknowledged and durable"

    def replica_sent(self, body: bytes) -> None:
        """Check the LAC of a confirmed entry that is sent as a new replica."""
        header = read_header(body)
        limit = self.promised if self.end is None else max(self.promised, self.end[0])
        assert header.lac <= limit, f"I5: LAC {header.lac} copied, {limit} is the last readable entry"

    # -- readers ---------------------------------------------------------------------------------

    def lac_given(self, lac: int, before: int) -> None:
        """Check a LAC that was returned to a reader."""
        assert lac >= before, f"I5: the LAC of a reader fell from {before} to {lac}"
        limit = self.promised if self.end is None else max(self.promised, self.end[0])
        assert lac <= limit, f"I5: a reader was given LAC {lac}; {limit} is the last readable entry"

    def entry_given(self, entry_id: int, payload: bytes) -> None:
        if self._cluster.second_writer.is_excused(entry_id, payload):
            return
        assert payload == self.payloads.get(entry_id), f"I2: entry {entry_id} is not what was written"
        assert self.read.setdefault(entry_id, payload) == payload, f"I2: entry {entry_id} read twice, unequal"

    # -- the end of the simulation --------------------------------------------------------------------

    def check_end(self) -> None:
        """Check that the recovered ledger has every acknowledged entry."""
        cluster, metadata = self._cluster, self.latest
        assert metadata.closed, f"I14: the ledger is {metadata.state.name}"
        end = int(metadata.last_entry_id)
        for entry_id in range(end + 1):
            ensemble = metadata.segment_at(EntryId(entry_id)).ensemble
            named = [ensemble[i] for i in cluster.schedule.write_set(EntryId(entry_id))]
            bodies = [cluster.bookies[b].durable_entry(cluster.ledger_id, entry_id) for b in named]
            copies = [body for body in bodies if body is not None]
            lost = sum(cluster.bookies[b].lost_entry(cluster.ledger_id, entry_id) for b in named)
            assert len(copies) + lost >= cluster.schedule.ack_quorum_size, (
                f"I6: {len(copies)} durable replicas of entry {entry_id} on {named}"
            )
            payloads = [cluster.digester.open_entry(body, cluster.ledger_id, entry_id) for body in copies]
            own = [each for each in payloads if not cluster.second_writer.is_excused(entry_id, each)]
            assert {*own} <= {self.payloads.get(entry_id)}, f"I2: a replica of entry {entry_id} differs"
            assert entry_id > self.promised or len(own) + lost >= cluster.schedule.ack_quorum_size, (
                f"I27: {len(own)} replicas of the acknowledged entry {entry_id} are left"
            )
        may_be_foreign = cluster.second_writer.payloads and not cluster.second_writer.is_exposed
        if not self.advanced and not may_be_foreign:  # with chosen ids, it follows the order of the adds
            assert metadata.length == sum(len(self.payloads[e]) for e in range(end + 1)), "I10: the length"
        for entry_id in self.read:
            assert entry_id <= end, f"I2: a reader was given entry {entry_id}, after the end {end}"

    def lacking(self, end: int | None = None) -> list[tuple[BookieId, EntryId]]:
        """Return each bookie's missing entries before `end`, or in the entire closed ledger."""
        cluster, metadata = self._cluster, self.latest
        return [
            (segment.ensemble[index], entry_id)
            for entry_id in map(EntryId, range(metadata.last_entry_id + 1 if end is None else end))
            for segment in (metadata.segment_at(entry_id),)
            for index in cluster.schedule.write_set(entry_id)
            if cluster.bookies[segment.ensemble[index]].durable_entry(cluster.ledger_id, entry_id) is None
        ]


def describe_missing(lacking: list[tuple[BookieId, EntryId]]) -> str:
    return ", ".join(f"{bookie_id} lacks {entry_id}" for bookie_id, entry_id in lacking)


def _swaps(before: LedgerMetadata, after: LedgerMetadata) -> list[tuple[Segment, int]]:
    """Return the new segments and ensemble positions of a re-replication, or nothing for other changes.

    A re-replication replaces bookies of closed segments, and changes nothing else (I7).
    """
    if before.closed:  # its segments may be split, so that readable entries move without the others
        starts = sorted({segment.first_entry_id for segment in (*before.segments, *after.segments)})
        before = before.with_segments(tuple(Segment(s, before.segment_at(s).ensemble) for s in starts))
    if (before.state, before.last_entry_id, before.length, len(before.segments)) != (
        after.state, after.last_entry_id, after.length, len(after.segments),
    ):  # fmt: skip
        return []
    finished = len(before.segments) - (not before.closed)
    if before.segments[finished:] != after.segments[finished:]:
        return []
    found = []
    for old, new in zip(before.segments[:finished], after.segments[:finished], strict=True):
        if old.first_entry_id != new.first_entry_id:
            return []
        pairs = enumerate(zip(old.ensemble, new.ensemble, strict=True))
        found += [(new, index) for index, (one, other) in pairs if one != other]
    return found


def _describe_metadata(metadata: LedgerMetadata) -> str:
    segments = "; ".join(f"{s.first_entry_id}: {' '.join(s.ensemble)}" for s in metadata.segments)
    end = f" at {metadata.last_entry_id}" if metadata.closed else ""
    return f"{metadata.state.name}{end} [{segments}]"

"""Assesses whether a set of bookies can be stopped together, for one ledger.

A replica *remains* if its bookie is registered, is not being stopped, and is not listed in the ledger's
under-replication marker. The bookies to stop count as gone whether or not they are running, so the verdict is
the same after they have stopped. Only write sets that include such a bookie are assessed.

- LAST_COPY: An entry has no remaining replica.
- FEW_COPIES: An entry has remaining replicas, but fewer than the ack quorum.
- UNDER_REPLICATED: An entry loses a replica, and the marker shows that another bookie already lacks it.
- ACK_QUORUM: The writer of an open ledger has too few replacements, and no ack quorum without them.
- NO_REPLACEMENT: The writer keeps an ack quorum, but has too few replacements. bkctl's writers continue, as
  do Java writers that delay ensemble changes. Other writers fail.
- SHARED_QUORUM: A write set also has a bookie in maintenance, and would lose an ack quorum or keep none.
- RECOVERY: While the bookies are down, a recovery could not determine the end of the ledger.

An acknowledged entry may be on an ack quorum only. If fewer than Qw - Qa + 1 bookies of a write set remain,
the metadata therefore proves no replica, and the remaining bookies must show that they have the entries. If
the replicas are given up permanently, they must show that for every write set (see `Proof`).

Apache BookKeeper has no such check.
"""

import enum
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from itertools import pairwise

from bkctl.errors import IncorrectParameterError
from bkctl.formats.availability import Availability
from bkctl.formats.entry_set import EntrySet, step_of
from bkctl.formats.loss_record import LossRecord
from bkctl.placement.hosts import NO_HOSTS, Hosts
from bkctl.quorum.gaps import Stripe, gaps_of
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.runtime.text import count_of
from bkctl.types import BookieId, BookieIndex, EntryId, LedgerMetadata, MetadataState, Segment


class StopRisk(enum.StrEnum):
    """The risks of stopping bookies, which the module docstring defines."""

    LAST_COPY = "last_copy"
    ACK_QUORUM = "ack_quorum"
    NO_REPLACEMENT = "no_replacement"
    UNDER_REPLICATED = "under_replicated"
    SHARED_QUORUM = "shared_quorum"
    RECOVERY = "recovery"
    FEW_COPIES = "few_copies"


class Proof(enum.Enum):
    """What shows that another replica remains. The harder a step is to reverse, the more it requires."""

    QUORUM = enum.auto()  # a member of every ack quorum remains, or else as for LIST
    LIST = enum.auto()  # a remaining bookie lists the entry
    READ = enum.auto()  # a remaining bookie returns the entry with a valid digest


@dataclass(frozen=True, slots=True)
class StopScenario:
    """The bookies to stop, all registered bookies, and the writable ones.

    `reserved` are those of `stopping` that another caller has put into maintenance. `hosts` limits which
    bookies can be replacements.
    """

    stopping: frozenset[BookieId]
    registered: frozenset[BookieId]
    writable: frozenset[BookieId]
    reserved: frozenset[BookieId] = frozenset()
    hosts: Hosts = NO_HOSTS
    proof: Proof = Proof.QUORUM
    has_moved: bool = False  # the stopping bookies store entries that the metadata now places elsewhere

    @property
    def left(self) -> frozenset[BookieId]:
        """The registered bookies that keep running."""
        return self.registered - self.stopping

    @property
    def writable_left(self) -> frozenset[BookieId]:
        return self.writable - self.stopping


@dataclass(frozen=True, slots=True)
class StopFinding:
    """The worst case of one risk: `left` of `needed` remain in the segment at `first_entry_id`.

    `left` counts replicas, or bookies for NO_REPLACEMENT and ACK_QUORUM. `entries` is the number of
    entries for which the bookies were asked and showed no replica.
    """

    reason: StopRisk
    blocks: bool
    first_entry_id: EntryId
    left: int
    needed: int
    entries: int = 0


def assess_stop(
    metadata: LedgerMetadata,
    bookies: StopScenario,
    missing: frozenset[BookieId] = frozenset(),
    *,
    for_restart: bool = False,
) -> tuple[StopFinding, ...]:
    """Return the risks of the stop for one ledger, with at most one finding per risk, blocking ones first.

    `missing` holds the bookies in the ledger's under-replication marker. With `for_restart`, the bookies
    return soon, so only the loss of an entry's last replica or of a writer's ack quorum blocks.

    Raises:
        IncorrectParameterError: The metadata has inconsistent sizes or ensembles.
    """
    schedule = RoundRobinSchedule.of(metadata)
    worst: dict[StopRisk, StopFinding] = {}
    for segment, last_entry_id in _segments(metadata):
        if bookies.stopping.isdisjoint(segment.ensemble):
            continue
        found = [*_replica_findings(schedule, segment, last_entry_id, bookies, missing, for_restart)]
        if last_entry_id is None:
            found += _unclosed_findings(schedule, metadata.state, segment, bookies, missing, for_restart)
        for finding in found:
            known = worst.get(finding.reason)
            if known is None or finding.left < known.left:
                worst[finding.reason] = finding
    return tuple(sorted(worst.values(), key=lambda finding: not finding.blocks))


def bookies_to_verify(
    metadata: LedgerMetadata, bookies: StopScenario, missing: frozenset[BookieId]
) -> set[BookieId]:
    """Return the remaining bookies of the write sets that need a proof. Raises as above."""
    return {bookie_id for *_, left in _unproven_write_sets(metadata, bookies, missing) for bookie_id in left}


def entries_to_verify(
    metadata: LedgerMetadata, bookies: StopScenario, missing: frozenset[BookieId], end: EntryId
) -> EntrySet:
    """Return the entries that need a proof. `end` is the last one that may have been acknowledged."""
    runs = [
        (first, end if last is None else last)
        for first, last, _ in _unproven_write_sets(metadata, bookies, missing)
    ]
    return EntrySet(step_of(metadata), runs) - LossRecord.of(metadata).entries


def listed_entries(
    metadata: LedgerMetadata, bookie_id: BookieId, end: EntryId, listed: Availability | None
) -> EntrySet:
    """Return the entries that belong on a bookie and are `listed`, where None means all.

    Raises CorruptDataError if the list is invalid.
    """
    schedule, found = RoundRobinSchedule.of(metadata), EntrySet(step_of(metadata))
    for segment, segment_end in _segments(metadata):
        first, last = segment.first_entry_id, end if segment_end is None else segment_end
        if bookie_id in segment.ensemble and first <= last:
            stripe = Stripe(schedule, BookieIndex(segment.ensemble.index(bookie_id)), first, last)
            gaps = () if listed is None else gaps_of(listed, stripe, stripe.entry_count).gaps
            found |= stripe.entries() - stripe.entries(gaps)
    return found


def may_hide_entries(metadata: LedgerMetadata, bookies: StopScenario, reported: Collection[BookieId]) -> bool:
    """Return whether a stopping bookie may have acknowledged entries after the known end of a ledger.

    `reported` are the bookies that have reported their last entry of this unclosed ledger.
    """
    schedule, stopping = RoundRobinSchedule.of(metadata), bookies.stopping - bookies.reserved
    unknown = (set(each).difference(reported) for each in _write_sets(schedule, metadata.last_segment, None))
    return any(len(members) >= schedule.ack_quorum_size and members & stopping for members in unknown)


def _unproven_write_sets(
    metadata: LedgerMetadata, bookies: StopScenario, missing: frozenset[BookieId]
) -> Iterator[tuple[int, EntryId | None, list[BookieId]]]:
    """Yield the first entry, segment end and remaining bookies of each write set that needs a proof."""
    schedule, readable = RoundRobinSchedule.of(metadata), bookies.left - missing
    for segment, last in _segments(metadata):
        for first, members in enumerate(_write_sets(schedule, segment, last), segment.first_entry_id):
            left = [member for member in members if member in readable]
            is_proven = bookies.proof is Proof.QUORUM and len(left) > len(members) - schedule.ack_quorum_size
            if not is_proven and (bookies.has_moved or not bookies.stopping.isdisjoint(members)):
                yield first, last, left


def _segments(metadata: LedgerMetadata) -> Iterator[tuple[Segment, EntryId | None]]:
    """Yield each segment with its last entry, or with None if it may still grow.

    The last entry of an empty segment precedes its first entry.
    """
    if not metadata.segments:
        raise IncorrectParameterError("a ledger without segments")
    for segment in metadata.segments:
        if len(segment.ensemble) != metadata.ensemble_size:
            raise IncorrectParameterError(
                f"segment {segment.first_entry_id} has {count_of(len(segment.ensemble), 'bookie')},"
                f" the ensemble size is {metadata.ensemble_size}"
            )
    for segment, after in pairwise(metadata.segments):
        yield segment, EntryId(after.first_entry_id - 1)
    yield metadata.last_segment, metadata.last_entry_id if metadata.closed else None


def _write_sets(
    schedule: RoundRobinSchedule, segment: Segment, last_entry_id: EntryId | None
) -> Iterator[list[BookieId]]:
    """Yield the distinct write sets of a segment, which repeat after `ensemble_size` entries."""
    first = segment.first_entry_id
    count = schedule.ensemble_size if schedule.striped else 1
    if last_entry_id is not None:
        count = min(count, last_entry_id - first + 1)
    for entry_id in range(first, first + count):
        yield [segment.ensemble[index] for index in schedule.write_set(EntryId(entry_id))]


def _replica_findings(
    schedule: RoundRobinSchedule,
    segment: Segment,
    last_entry_id: EntryId | None,
    bookies: StopScenario,
    missing: frozenset[BookieId],
    for_restart: bool,
) -> Iterator[StopFinding]:
    first, needed = segment.first_entry_id, schedule.ack_quorum_size
    readable = bookies.left - missing
    for members in _write_sets(schedule, segment, last_entry_id):
        if bookies.stopping.isdisjoint(members):
            continue
        left = sum(member in readable for member in members)
        if left == 0:
            yield StopFinding(StopRisk.LAST_COPY, True, first, left, 1)
        elif left < needed:
            yield StopFinding(StopRisk.FEW_COPIES, False, first, left, needed)
        # An acknowledged entry may be on an ack quorum only, so fewer bookies than that may be gone.
        quorum = max(needed, len(members) - needed + 1)
        if left < quorum and _is_shared(members, bookies):
            yield StopFinding(StopRisk.SHARED_QUORUM, True, first, left, quorum)
        if not (missing - bookies.stopping).isdisjoint(members):
            yield StopFinding(
                StopRisk.UNDER_REPLICATED, not for_restart, first, left, schedule.write_quorum_size
            )


def _is_shared(members: list[BookieId], bookies: StopScenario) -> bool:
    """Return whether a write set has both a bookie in maintenance and another one that is to stop."""
    return not bookies.reserved.isdisjoint(members) and not (bookies.stopping - bookies.reserved).isdisjoint(
        members
    )


def _unclosed_findings(
    schedule: RoundRobinSchedule,
    state: MetadataState,
    segment: Segment,
    bookies: StopScenario,
    missing: frozenset[BookieId],
    for_restart: bool,
) -> Iterator[StopFinding]:
    """Assess whether a writer can continue the last segment, and a recovery can find its end."""
    first, ensemble = segment.first_entry_id, segment.ensemble
    readable = bookies.left - missing
    responding = [BookieIndex(i) for i, bookie_id in enumerate(ensemble) if bookie_id in readable]
    if not schedule.covers_ensemble(responding):
        blocks = state is MetadataState.IN_RECOVERY and not for_restart
        yield StopFinding(StopRisk.RECOVERY, blocks, first, len(responding), schedule.ensemble_size)
    if state is MetadataState.OPEN:
        yield from _writer_findings(schedule, segment, bookies, for_restart)


def writer_risk(metadata: LedgerMetadata, bookies: StopScenario) -> StopFinding | None:
    """Return the risk for the writer of an open ledger, even if none of its own bookies stops."""
    return next(
        _writer_findings(RoundRobinSchedule.of(metadata), metadata.last_segment, bookies, False), None
    )


def takes_scarce_spare(metadata: LedgerMetadata, bookies: StopScenario) -> bool:
    """Return whether an open ledger's ensemble keeps running, but few replacements remain for it."""
    if metadata.state is not MetadataState.OPEN or not metadata.segments:
        return False
    ensemble = metadata.last_segment.ensemble
    spares = bookies.writable_left.difference(ensemble)
    return bookies.stopping.isdisjoint(ensemble) and len(spares) <= len(ensemble) == metadata.ensemble_size


def _writer_findings(
    schedule: RoundRobinSchedule, segment: Segment, bookies: StopScenario, for_restart: bool
) -> Iterator[StopFinding]:
    first, ensemble, usable = segment.first_entry_id, segment.ensemble, bookies.writable_left
    gone = [bookie_id for bookie_id in ensemble if bookie_id not in usable]
    spare = bookies.hosts.count_replaceable(ensemble, schedule.write_quorum_size, gone, usable)
    if len(gone) <= spare:
        return
    taking = min(sum(m in usable for m in members) for members in _write_sets(schedule, segment, None))
    if taking < schedule.ack_quorum_size:
        yield StopFinding(StopRisk.ACK_QUORUM, True, first, taking, schedule.ack_quorum_size)
    else:
        yield StopFinding(StopRisk.NO_REPLACEMENT, not for_restart, first, spare, len(gone))

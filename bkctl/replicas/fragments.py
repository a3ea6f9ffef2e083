"""Computes the missing fragments of a ledger from its metadata and its bookies' lists. It performs no I/O.

Source: upstream LedgerChecker, LedgerFragment. Upstream reads only the first and the last entry of a
fragment; here every entry counts if the bookie lists its entries.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import chain

from bkctl.formats.availability import Availability
from bkctl.formats.entry_set import EntrySet, Range
from bkctl.quorum.gaps import Gap, Stripe, gaps_of
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.types import BookieId, BookieIndex, EntryId, LedgerMetadata, Segment

GAPS_MAX = 10_000  # of one fragment; the next check finds the others
_KEPT_RANGES_MAX = 16  # of one segment, when it is split
_SEGMENTS_MAX = 1_000  # a ledger with more is not split further, because its metadata must fit one node


@dataclass(frozen=True, slots=True)
class LedgerFragment:
    """One ensemble position of a segment whose bookie lacks the entries of `gaps`, or is `gone`.

    `to` is the replacement bookie, or None to let the placement policy choose. The `alternatives` may take
    its place if it lacks space, or if they have a part of the fragment.
    """

    segment: Segment
    index: BookieIndex
    stripe: Stripe
    gaps: tuple[Gap, ...]
    gone: bool
    to: BookieId | None = None
    alternatives: tuple[BookieId, ...] = ()

    @property
    def bookie_id(self) -> BookieId:
        return self.segment.ensemble[self.index]

    @property
    def entries(self) -> EntrySet:
        return self.stripe.entries(self.gaps)

    def as_gone(self) -> "LedgerFragment":
        """Return the fragment as it is if its bookie leaves, with all entries missing."""
        gaps = gaps_of(Availability(), self.stripe, GAPS_MAX).gaps
        return replace(self, gaps=tuple(gaps), gone=True)

    def entry_ids(self) -> Iterator[EntryId]:
        """Iterate over the entries that the bookie or its replacement must receive."""
        stored_on = self.stripe.schedule.stored_on
        return chain.from_iterable(stored_on(self.index, gap.first, gap.last + 1) for gap in self.gaps)


def find_missing_fragments(
    metadata: LedgerMetadata, confirmed: EntryId, stored: Mapping[BookieId, Availability | None]
) -> list[LedgerFragment]:
    """Return the fragments that lack entries up to `confirmed`, or whose bookie is gone.

    `stored` has the entries of each registered bookie, where None means all. Raises CorruptDataError if a
    list is invalid.
    """
    schedule = RoundRobinSchedule.of(metadata)
    fragments = []
    for segment, last in segments_with_ends(metadata, confirmed):
        for index, bookie_id in enumerate(segment.ensemble):
            stripe = Stripe(schedule, BookieIndex(index), segment.first_entry_id, last)
            gone = bookie_id not in stored
            has = Availability() if gone else stored[bookie_id]
            gaps = () if has is None else tuple(gaps_of(has, stripe, GAPS_MAX).gaps)
            if gone or gaps:
                fragments.append(LedgerFragment(segment, BookieIndex(index), stripe, gaps, gone))
    return fragments


def fragments_to_move(
    metadata: LedgerMetadata, segment: Segment, last: int, moves: Mapping[BookieIndex, BookieId]
) -> list[LedgerFragment]:
    """Return the fragments for planned replacements in a segment that ends at entry `last`."""
    schedule = RoundRobinSchedule.of(metadata)
    stripes = {index: Stripe(schedule, index, segment.first_entry_id, last) for index in moves}
    return [
        LedgerFragment(segment, index, stripe, (), gone=True, to=moves[index]).as_gone()
        for index, stripe in stripes.items()
    ]


def segments_with_ends(metadata: LedgerMetadata, confirmed: int) -> Iterator[tuple[Segment, int]]:
    """Yield each segment with its last confirmed entry, which precedes its first one if it has none."""
    ends = [*(segment.first_entry_id - 1 for segment in metadata.segments[1:]), confirmed]
    for segment, end in zip(metadata.segments, ends, strict=True):
        yield segment, min(end, confirmed)


def current_fragment(metadata: LedgerMetadata, fragment: LedgerFragment) -> LedgerFragment | None:
    """Return all that the fragment's bookie must hand over according to `metadata`, which may be newer.

    Returns None if the bookie has left that position, or if the segment is gone or can still get entries.
    """
    last = metadata.last_segment
    end = metadata.last_entry_id if metadata.closed else last.first_entry_id - 1
    for segment, last_entry_id in segments_with_ends(metadata, end):
        if segment.first_entry_id == fragment.segment.first_entry_id:
            if segment.ensemble[fragment.index] != fragment.bookie_id or (
                segment == last and not metadata.closed
            ):
                return None
            stripe = replace(fragment.stripe, last=last_entry_id)
            return replace(fragment, segment=segment, stripe=stripe).as_gone()
    return None


def with_replacement(
    metadata: LedgerMetadata, fragment: LedgerFragment, new: BookieId
) -> LedgerMetadata | None:
    """Return the metadata with `new` in the fragment's position.

    Returns None if that position has another bookie by now, or if `new` is already in the ensemble.
    """
    segments = list(metadata.segments)
    for number, segment in enumerate(segments):
        if segment.first_entry_id == fragment.segment.first_entry_id:
            ensemble = list(segment.ensemble)
            if ensemble[fragment.index] != fragment.bookie_id or new in ensemble:
                return None
            ensemble[fragment.index] = new
            segments[number] = Segment(segment.first_entry_id, tuple(ensemble))
            return metadata.with_segments(tuple(segments))
    return None


def movable_ranges(metadata: LedgerMetadata, fragment: LedgerFragment, blocked: EntrySet) -> list[Range]:
    """Return the ranges of a fragment that can get a new bookie although the `blocked` entries cannot.

    Only a closed ledger is split, because the writer of an open one expects its segments to stay.
    """
    if not metadata.closed or len(metadata.segments) >= _SEGMENTS_MAX:
        return []
    whole = EntrySet(1, [(fragment.stripe.first, fragment.stripe.last)])
    ranges = (whole - EntrySet(1, blocked.spans(_KEPT_RANGES_MAX))).runs
    return [(first, last) for first, last in ranges if last - first + 1 >= blocked.step]


def with_replacement_in(
    metadata: LedgerMetadata, fragment: LedgerFragment, new: BookieId, ranges: Sequence[Range]
) -> LedgerMetadata:
    """Split the fragment's segment so that `new` replaces its bookie only in `ranges`."""
    old = fragment.segment.ensemble
    ensemble = tuple(new if index == fragment.index else bookie_id for index, bookie_id in enumerate(old))
    starts = {segment.first_entry_id: segment.ensemble for segment in metadata.segments}
    for first, last in ranges:
        starts[EntryId(first)] = ensemble
        if last < fragment.stripe.last:
            starts[EntryId(last + 1)] = old
    return metadata.with_segments(tuple(Segment(*start) for start in sorted(starts.items())))

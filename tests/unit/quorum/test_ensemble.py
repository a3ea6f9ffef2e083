"""Substituting bookies."""

import pytest

from bkctl.errors import UnexpectedConditionError
from bkctl.quorum.ensemble import replace_bookies, with_ensemble
from bkctl.quorum.metadata_update import MetadataUpdate
from bkctl.types import BookieId, BookieIndex, EntryId, LedgerMetadata, MetadataState, Segment, Versioned

A, B, C, D = (BookieId(name) for name in "abcd")
I1 = BookieIndex(1)


def test_a_failed_bookie_is_replaced_only_while_it_has_its_ensemble_position() -> None:
    assert replace_bookies((A, B, C), {I1: B}, {I1: D}) == (A, D, C)
    assert replace_bookies((A, B, C), {I1: D}, {I1: D}) == (A, B, C)
    assert replace_bookies((A, B, C), {I1: B}, {I1: C}) == (A, B, C)


def test_a_new_ensemble_replaces_an_empty_last_segment_or_follows_it() -> None:
    segments = (Segment(EntryId(0), (A,)), Segment(EntryId(5), (B,)))
    assert with_ensemble(segments, EntryId(5), (C,)) == (segments[0], Segment(EntryId(5), (C,)))
    assert with_ensemble(segments, EntryId(8), (C,)) == (*segments, Segment(EntryId(8), (C,)))
    with pytest.raises(UnexpectedConditionError):
        with_ensemble(segments, EntryId(4), (C,))


def test_a_metadata_update_is_repeated_after_conflicts_until_its_result_is_stored() -> None:
    """1. Refused: written again upon what is stored now.  2. Its own result is there: nothing to do."""

    def mark(metadata: LedgerMetadata) -> LedgerMetadata | None:
        if metadata.state is MetadataState.IN_RECOVERY:
            return None
        return metadata.with_state(MetadataState.IN_RECOVERY)

    metadata = LedgerMetadata(1, 1, 1, (Segment(EntryId(0), (A,)),))
    update = MetadataUpdate(Versioned(metadata, 0), mark)
    first = update.start()
    assert first is not None
    assert first.version == 0
    second = update.conflict(Versioned(metadata, 4))
    assert second is not None
    assert second.version == 4
    assert update.conflict(Versioned(second.metadata, 5)) is None
    assert update.current == Versioned(second.metadata, 5)

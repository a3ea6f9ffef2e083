"""Which bookies may stop together: the rule against a model that looks at every entry."""

from collections.abc import Iterator
from itertools import combinations, product

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from bkctl.errors import IncorrectParameterError
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.quorum.stop_safety import StopFinding, StopRisk, StopScenario, assess_stop
from bkctl.types import BookieId, BookieIndex, EntryId, LedgerMetadata, MetadataState, Segment

OPEN, IN_RECOVERY, CLOSED = MetadataState
NAMES = [BookieId(f"b{n}") for n in range(7)]
NONE: frozenset[BookieId] = frozenset()


def ids(*numbers: int) -> frozenset[BookieId]:
    return frozenset(NAMES[n] for n in numbers)


def bookies(stopping: frozenset[BookieId], count: int, lost: frozenset[BookieId] = NONE) -> StopScenario:
    registered = frozenset(NAMES[:count]) - lost
    return StopScenario(stopping, registered, registered)


def ledger(
    sizes: tuple[int, int, int], state: MetadataState, *segments: tuple[int, tuple[int, ...]], last: int = -1
) -> LedgerMetadata:
    made = tuple(Segment(EntryId(first), tuple(NAMES[n] for n in at)) for first, at in segments)
    return LedgerMetadata(*sizes, made, state=state, last_entry_id=EntryId(last))


# -- the model: every entry, every bookie ---------------------------------------------------------


def entries(metadata: LedgerMetadata) -> Iterator[tuple[int, Segment]]:
    """Every entry that may be there. For an open ledger also those that may come, two rounds of them."""
    end = metadata.last_entry_id
    if not metadata.closed:
        end = EntryId(metadata.last_segment.first_entry_id + 2 * metadata.ensemble_size - 1)
    for entry_id in range(end + 1):
        yield entry_id, metadata.segment_at(EntryId(entry_id))


def model(
    metadata: LedgerMetadata, cluster: StopScenario, missing: frozenset[BookieId], *, for_restart: bool
) -> dict[StopRisk, tuple[bool, int]]:
    """{reason: (blocks, the least that is left)}."""
    sizes = RoundRobinSchedule.of(metadata)
    found: dict[StopRisk, tuple[bool, int]] = {}

    def note(reason: StopRisk, blocks: bool, left: int) -> None:
        found[reason] = (blocks, min(left, found.get(reason, (blocks, left))[1]))

    acks_of_new_entries = []
    for entry_id, segment in entries(metadata):
        holders = {segment.ensemble[i] for i in sizes.write_set(EntryId(entry_id))}
        if segment is metadata.last_segment and cluster.stopping & set(segment.ensemble):
            acks_of_new_entries.append(len(holders & cluster.writable - cluster.stopping))
        if not holders & cluster.stopping:
            continue
        alive = {b for b in holders if b in cluster.registered and b not in cluster.stopping | missing}
        if not alive:
            note(StopRisk.LAST_COPY, True, 0)
        elif len(alive) < metadata.ack_quorum_size:
            note(StopRisk.FEW_COPIES, False, len(alive))
        if any(b in missing and b not in cluster.stopping for b in holders):
            note(StopRisk.UNDER_REPLICATED, not for_restart, len(alive))
    ensemble = metadata.last_segment.ensemble
    if metadata.closed or not cluster.stopping & set(ensemble):
        return found
    answering = [b for b in ensemble if b in cluster.registered and b not in cluster.stopping | missing]
    silent = [b for b in ensemble if b not in answering]
    if any(  # an entry that only silent bookies may have acknowledged
        sum(ensemble[i] in silent for i in sizes.write_set(EntryId(e))) >= sizes.ack_quorum_size
        for e in range(sizes.ensemble_size)
    ):
        note(StopRisk.RECOVERY, metadata.state is IN_RECOVERY and not for_restart, len(answering))
    spare = cluster.writable - cluster.stopping - set(ensemble)
    lost = [b for b in ensemble if b not in cluster.writable or b in cluster.stopping]
    if metadata.state is OPEN and len(lost) > len(spare):
        if min(acks_of_new_entries) < metadata.ack_quorum_size:
            note(StopRisk.ACK_QUORUM, True, min(acks_of_new_entries))
        else:
            note(StopRisk.NO_REPLACEMENT, not for_restart, len(spare))
    return found


def judged(found: tuple[StopFinding, ...]) -> dict[StopRisk, tuple[bool, int]]:
    assert len({finding.reason for finding in found}) == len(found)
    return {finding.reason: (finding.blocks, finding.left) for finding in found}


@pytest.mark.system
def test_the_verdict_matches_a_model_for_every_small_ledger() -> None:
    """All sizes up to four bookies, every set that stops, each bookie lost or missed, each state."""
    cases = 0
    for size in range(1, 5):
        for quorum in range(1, size + 1):
            for acks in range(1, quorum + 1):
                for state, last in ((OPEN, -1), (IN_RECOVERY, -1), (CLOSED, -1), (CLOSED, 0), (CLOSED, 6)):
                    metadata = ledger((size, quorum, acks), state, (0, tuple(range(size))), last=last)
                    sets = [ids(*c) for n in range(1, size + 1) for c in combinations(range(size), n)]
                    for stopping, lost, mark in product(sets, range(-1, size), range(-1, size)):
                        cluster = bookies(stopping, 5, NONE if lost < 0 else ids(lost))
                        missing = NONE if mark < 0 else ids(mark)
                        found = judged(assess_stop(metadata, cluster, missing))
                        assert found == model(metadata, cluster, missing, for_restart=False)
                        cases += 1
    assert cases > 10_000


@st.composite
def ledgers(draw: st.DrawFn) -> LedgerMetadata:
    size = draw(st.integers(1, 5))
    quorum = draw(st.integers(1, size))
    acks = draw(st.integers(1, quorum))
    state = draw(st.sampled_from(MetadataState))
    firsts = [0, *draw(st.lists(st.integers(1, 12), max_size=3, unique=True).map(sorted))]
    at = [
        tuple(draw(st.permutations(range(7)))[:size])  # any ensemble of distinct bookies
        for _ in firsts
    ]
    last = draw(st.integers(firsts[-1] - 1, firsts[-1] + 9)) if state is CLOSED else -1
    return ledger((size, quorum, acks), state, *zip(firsts, at, strict=True), last=last)


@pytest.mark.system
@settings(max_examples=400, deadline=None)
@given(
    ledgers(),
    st.sets(st.sampled_from(NAMES), min_size=1, max_size=4),
    st.sets(st.sampled_from(NAMES), max_size=3),
    st.sets(st.sampled_from(NAMES), max_size=3),
    st.sets(st.sampled_from(NAMES), max_size=2),
    st.booleans(),
)
def test_the_verdict_matches_a_model_for_any_segments(
    metadata: LedgerMetadata,
    stopping: set[BookieId],
    lost: set[BookieId],
    readonly: set[BookieId],
    missing: set[BookieId],
    for_restart: bool,
) -> None:
    registered = frozenset(NAMES) - lost
    cluster = StopScenario(frozenset(stopping), registered, registered - readonly)
    mark = frozenset(missing)
    found = judged(assess_stop(metadata, cluster, mark, for_restart=for_restart))
    assert found == model(metadata, cluster, mark, for_restart=for_restart)


@pytest.mark.system
@settings(max_examples=150, deadline=None)
@given(ledgers(), st.sets(st.sampled_from(NAMES), min_size=1, max_size=3), st.sampled_from(NAMES))
def test_more_bookies_that_stop_never_make_it_safe(
    metadata: LedgerMetadata, stopping: set[BookieId], more: BookieId
) -> None:
    def blocks(names: set[BookieId]) -> bool:
        return any(f.blocks for f in assess_stop(metadata, bookies(frozenset(names), 7)))

    assert blocks(stopping) <= blocks(stopping | {more})


@pytest.mark.slow
@settings(max_examples=150, deadline=None)
@given(ledgers(), st.sets(st.sampled_from(NAMES), min_size=1, max_size=3), st.sets(st.sampled_from(NAMES)))
def test_a_restart_is_never_worse_than_a_stop(
    metadata: LedgerMetadata, stopping: set[BookieId], missing: set[BookieId]
) -> None:
    cluster, mark = bookies(frozenset(stopping), 7), frozenset(missing)
    stop = {f.reason for f in assess_stop(metadata, cluster, mark) if f.blocks}
    restart = {f.reason for f in assess_stop(metadata, cluster, mark, for_restart=True) if f.blocks}
    assert restart <= stop & {StopRisk.LAST_COPY, StopRisk.ACK_QUORUM}


# -- what an operator meets -----------------------------------------------------------------------


def test_stopping_a_bookie_has_the_same_verdict_if_it_is_already_down() -> None:
    metadata = ledger((2, 2, 1), CLOSED, (0, (0, 1)), last=3)
    running = assess_stop(metadata, bookies(ids(0), 3))
    assert assess_stop(metadata, bookies(ids(0), 3, lost=ids(0))) == running


def test_the_last_replica_is_found_where_only_one_stripe_has_it() -> None:
    """E=3, Qw=2: entry 1 is on b1 and b2 alone."""
    metadata = ledger((3, 2, 2), CLOSED, (0, (0, 1, 2)), last=1)
    (finding,) = (f for f in assess_stop(metadata, bookies(ids(1, 2), 3)) if f.blocks)
    assert (finding.reason, finding.left) == (StopRisk.LAST_COPY, 0)
    only_first = ledger((3, 2, 2), CLOSED, (0, (0, 1, 2)), last=0)
    assert not any(f.blocks for f in assess_stop(only_first, bookies(ids(1, 2), 3)))


def test_an_empty_closed_ledger_never_prevents_a_stop() -> None:
    metadata = ledger((1, 1, 1), CLOSED, (0, (0,)), last=-1)
    assert assess_stop(metadata, bookies(ids(0), 2)) == ()


def test_a_writer_that_finds_replacements_blocks_nothing() -> None:
    metadata = ledger((3, 3, 2), OPEN, (0, (0, 1, 2)))
    assert assess_stop(metadata, bookies(ids(0), 4)) == ()
    (short,) = assess_stop(metadata, bookies(ids(0), 3))
    assert (short.reason, short.blocks, short.left, short.needed) == (StopRisk.NO_REPLACEMENT, True, 0, 1)
    (restart,) = assess_stop(metadata, bookies(ids(0), 3), for_restart=True)
    assert (restart.reason, restart.blocks) == (StopRisk.NO_REPLACEMENT, False)


def test_a_read_only_bookie_counts_for_replicas_but_not_for_an_ack_quorum() -> None:
    metadata = ledger((3, 3, 2), OPEN, (0, (0, 1, 2)))
    registered = frozenset(NAMES[:3])
    cluster = StopScenario(ids(0), registered, registered - ids(1))
    assert {f.reason for f in assess_stop(metadata, cluster, for_restart=True) if f.blocks} == {
        StopRisk.ACK_QUORUM
    }
    closed = ledger((3, 3, 2), CLOSED, (0, (0, 1, 2)), last=9)
    assert assess_stop(closed, cluster) == ()


def test_a_marker_counts_only_if_its_bookie_shares_entries_with_the_stopping_one() -> None:
    """E=4, Qw=2: b0 shares entries with b1 and b3, not with b2."""
    metadata = ledger((4, 2, 1), CLOSED, (0, (0, 1, 2, 3)), last=20)
    assert assess_stop(metadata, bookies(ids(0), 4), ids(2)) == ()
    assert {f.reason for f in assess_stop(metadata, bookies(ids(0), 4), ids(1))} == {
        StopRisk.LAST_COPY,
        StopRisk.UNDER_REPLICATED,
    }


@pytest.mark.parametrize(
    "metadata",
    [
        LedgerMetadata(3, 2, 2, (Segment(EntryId(0), (NAMES[0], NAMES[1])),)),
        LedgerMetadata(2, 3, 2, (Segment(EntryId(0), (NAMES[0], NAMES[1])),)),
        LedgerMetadata(2, 2, 2, ()),
    ],
)
def test_inconsistent_metadata_is_rejected_instead_of_being_judged_safe(metadata: LedgerMetadata) -> None:
    with pytest.raises(IncorrectParameterError):
        assess_stop(metadata, bookies(ids(6), 7))


def test_every_write_set_of_a_long_segment_is_checked() -> None:
    """The last entry alone decides when the segment is shorter than a round."""
    metadata = ledger((5, 1, 1), CLOSED, (0, (0, 1, 2, 3, 4)), last=4)
    for index in range(5):
        found = assess_stop(metadata, bookies(ids(index), 5))
        assert [f.reason for f in found] == [StopRisk.LAST_COPY], BookieIndex(index)

"""Each verdict of a diagnosis, from the facts that lead to it."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from itertools import pairwise

import pytest

from bkctl.formats.availability import Availability
from bkctl.formats.recovery_adds import RecoveryAdds
from bkctl.inspection.diagnosis import Diagnosis, DiagnosisCode, diagnose
from bkctl.inspection.facts import (
    BookieStatus,
    LacResponse,
    LedgerFacts,
    Replica,
    ReplicaSurvey,
    UnderreplicationMarker,
    known_end,
)
from bkctl.quorum.gaps import Stripe, gaps_of
from bkctl.quorum.reachability import Unreachable
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.types import (
    BookieId,
    BookieIndex,
    EntryId,
    LedgerId,
    LedgerMetadata,
    MetadataState,
    Segment,
)

OPEN, IN_RECOVERY, CLOSED = MetadataState.OPEN, MetadataState.IN_RECOVERY, MetadataState.CLOSED
LEDGER = LedgerId(42)


@dataclass
class Case:
    """A ledger of 100 entries on a, b, c, and of 0 more bookies, unless said otherwise."""

    state: MetadataState = CLOSED
    sizes: tuple[int, int, int] = (3, 3, 2)
    ensembles: Mapping[int, str] = field(default_factory=lambda: {0: "abc"})
    silent: str = ""
    limbo: str = ""
    unregistered: str = ""
    readonly: str = ""
    fenced: str = ""
    unlisted: str = ""
    lacks: Mapping[str, range] = field(default_factory=dict)  # by bookie
    last: int = 99  # of a closed ledger, else the LAC
    stored: int | None = None  # the last entry on each bookie; None: `last`
    moved: bool | None = None
    spare: int = 0  # writable bookies beside them
    mark: UnderreplicationMarker | None = None
    repairs_enabled: bool = True
    unreachable: Unreachable | None = None
    custom: Mapping[str, bytes] = field(default_factory=dict)

    def facts(self) -> LedgerFacts:
        metadata = LedgerMetadata(
            *self.sizes,
            tuple(Segment(EntryId(first), tuple(map(BookieId, e))) for first, e in self.ensembles.items()),
            state=self.state,
            custom_metadata=self.custom,
            last_entry_id=EntryId(self.last if self.state is CLOSED else -1),
        )
        names = dict.fromkeys("".join(self.ensembles.values()))
        answers = {BookieId(name): self.answer(name) for name in names}
        end = known_end(metadata, answers)
        away = self.silent + self.unregistered + self.readonly
        writable = {BookieId(name) for name in names if name not in away}
        writable |= {BookieId(f"spare-{n}") for n in range(self.spare)}
        survey = ReplicaSurvey(LEDGER, metadata, end, answers, self.replicas(metadata, end))
        return LedgerFacts(
            LEDGER,
            survey,
            moved=self.moved,
            writable=frozenset(writable),
            mark=self.mark,
            repairs_enabled=self.repairs_enabled,
            unreachable=self.unreachable,
        )

    def answer(self, name: str) -> BookieStatus:
        bookie_id = BookieId(name)
        registered = "lost" if name in self.unregistered else "ro" if name in self.readonly else "rw"
        if name in self.silent:
            return BookieStatus(bookie_id, registered, LacResponse.SILENT, error="refused")
        if name in self.limbo:
            return BookieStatus(bookie_id, registered, LacResponse.LIMBO, error="unknown")
        stored = self.last if self.stored is None else self.stored
        kind = LacResponse.ENTRIES if stored >= 0 else LacResponse.NOTHING
        return BookieStatus(bookie_id, registered, kind, self.last, stored, name in self.fenced)

    def replicas(self, metadata: LedgerMetadata, end: int) -> list[Replica]:
        found = []
        firsts = [segment.first_entry_id for segment in metadata.segments]
        bounds = pairwise([*firsts, end + 1])
        for number, (segment, (first, after)) in enumerate(zip(metadata.segments, bounds, strict=True)):
            for index, bookie_id in enumerate(segment.ensemble):
                stripe = Stripe(RoundRobinSchedule.of(metadata), BookieIndex(index), first, after - 1)
                if bookie_id in self.silent + self.limbo + self.unlisted:
                    found.append(Replica(number, bookie_id, stripe, error="not told"))
                    continue
                lacks = self.lacks.get(bookie_id, range(0))
                present = Availability.of(i for i in range(end + 1) if i not in lacks)
                found.append(Replica(number, bookie_id, stripe, gaps_of(present, stripe, 1_000)))
        return found

    def diagnosis(self) -> Diagnosis:
        return diagnose(self.facts())


TABLE = {
    "closed, all there": (Case(), DiagnosisCode.HEALTHY, None),
    "closed during its import": (
        Case(custom={"bkctl.importing": b""}),
        DiagnosisCode.IMPORT_UNFINISHED,
        "ledger show 42",
    ),
    "closed and empty": (Case(last=-1), DiagnosisCode.HEALTHY, None),
    "closed, a bookie is away": (Case(silent="b"), DiagnosisCode.BOOKIES_DOWN, "bookie show b"),
    "closed, two of three are away": (Case(silent="bc"), DiagnosisCode.BOOKIES_DOWN, "bookie show b"),
    "closed, a bookie is in limbo": (
        Case(limbo="b"),
        DiagnosisCode.BOOKIES_DOWN,
        "cluster wait-healthy --code DATA_INCOMPLETE --bookie b",
    ),
    "no bookie of the cluster responds": (
        Case(OPEN, silent="abc", unreachable=Unreachable(5, "a: refused")),
        DiagnosisCode.NO_BOOKIE_REACHABLE,
        "bookie ping --all",
    ),
    "closed, all are away": (Case(silent="abc"), DiagnosisCode.ENTRIES_UNREACHABLE, "bookie show a"),
    "closed, a write set is away": (
        Case(sizes=(3, 2, 2), silent="ab"),
        DiagnosisCode.ENTRIES_UNREACHABLE,
        "bookie show a",
    ),
    "closed, away but of an empty segment": (
        Case(ensembles={0: "abc", 100: "abd"}, silent="d"),
        DiagnosisCode.HEALTHY,
        None,
    ),
    "closed, a copy is missing": (
        Case(lacks={"b": range(5, 7)}),
        DiagnosisCode.REPLICAS_MISSING,
        "autorecovery replicate 42",
    ),
    "closed, nobody has an entry": (
        Case(lacks={name: range(5, 6) for name in "abc"}),
        DiagnosisCode.ENTRIES_LOST,
        "ledger accept-loss 42 --dry-run",
    ),
    "closed, two lack an entry and the third is away": (
        Case(lacks={"a": range(5, 6), "b": range(5, 6)}, silent="c"),
        DiagnosisCode.ENTRIES_UNREACHABLE,
        "bookie show c",
    ),
    "closed, two lack an entry and the third is in limbo": (
        Case(lacks={"a": range(5, 6), "b": range(5, 6)}, limbo="c"),
        DiagnosisCode.ENTRIES_UNREACHABLE,
        "ledger accept-loss 42 --dry-run",
    ),
    "closed, two lack an entry and the third does not list": (
        Case(lacks={"a": range(5, 6), "b": range(5, 6)}, unlisted="c"),
        DiagnosisCode.REPLICAS_MISSING,
        "autorecovery replicate 42",
    ),
    "open, entries come": (Case(OPEN, moved=True), DiagnosisCode.WRITER_ALIVE, "ledger tail 42"),
    "open, nothing comes": (
        Case(OPEN, moved=False),
        DiagnosisCode.WRITER_UNKNOWN,
        "ledger recover 42",
    ),
    "open, looked once": (Case(OPEN), DiagnosisCode.WRITER_UNKNOWN, "ledger recover 42"),
    "open and new": (
        Case(OPEN, last=-1, stored=-1),
        DiagnosisCode.WRITER_UNKNOWN,
        "ledger recover 42",
    ),
    "open but fenced": (
        Case(OPEN, fenced="a", moved=False),
        DiagnosisCode.RECOVERY_NEEDED,
        "ledger recover 42",
    ),
    "open, entries come, a bookie is away": (
        Case(OPEN, moved=True, silent="c"),
        DiagnosisCode.BOOKIES_DOWN,
        "bookie show c",
    ),
    "open, quiet, too few to fence": (
        Case(OPEN, moved=False, silent="bc"),
        DiagnosisCode.RECOVERY_BLOCKED,
        "bookie show b",
    ),
    "open, entries come, two bookies take none and nobody can replace them": (
        Case(OPEN, moved=True, readonly="bc"),
        DiagnosisCode.WRITE_BLOCKED,
        "bookie why-readonly b c",
    ),
    "open, entries come, two bookies take none but others do": (
        Case(OPEN, moved=True, readonly="bc", spare=1),
        DiagnosisCode.WRITER_ALIVE,
        "ledger tail 42",
    ),
    "in recovery": (
        Case(IN_RECOVERY, fenced="abc", moved=False),
        DiagnosisCode.RECOVERY_NEEDED,
        "ledger recover 42",
    ),
    "in recovery, looked once": (Case(IN_RECOVERY), DiagnosisCode.RECOVERY_NEEDED, "ledger recover 42"),
    "in recovery, the tail grows": (
        Case(IN_RECOVERY, moved=True),
        DiagnosisCode.RECOVERY_RUNNING,
        "ledger recover 42",
    ),
    "in recovery, one of three away": (
        Case(IN_RECOVERY, silent="c", stored=101),
        DiagnosisCode.RECOVERY_NEEDED,
        "ledger recover 42",
    ),
    "in recovery, two of three away": (
        Case(IN_RECOVERY, silent="bc"),
        DiagnosisCode.RECOVERY_BLOCKED,
        "bookie show b",
    ),
    "in recovery, one of three in limbo and one away": (
        Case(IN_RECOVERY, silent="b", limbo="c"),
        DiagnosisCode.RECOVERY_BLOCKED,
        "bookie show b",
    ),
    "in recovery, covered but too few to store the tail on": (
        Case(IN_RECOVERY, sizes=(3, 3, 3), silent="bc", stored=101),
        DiagnosisCode.RECOVERY_BLOCKED,
        "bookie show b",
    ),
    "in recovery, covered, and others store the tail": (
        Case(IN_RECOVERY, sizes=(3, 3, 3), silent="bc", stored=101, spare=2),
        DiagnosisCode.RECOVERY_NEEDED,
        "ledger recover 42",
    ),
    "in recovery, the last confirmed entry is in an earlier segment that is away": (
        Case(IN_RECOVERY, ensembles={0: "abc", 100: "def"}, silent="abc"),
        DiagnosisCode.RECOVERY_BLOCKED,
        "bookie show a",
    ),
    "in recovery, nobody has the last confirmed entry": (
        Case(IN_RECOVERY, lacks={name: range(99, 100) for name in "abc"}),
        DiagnosisCode.ENTRIES_LOST,
        "ledger accept-loss 42 --dry-run",
    ),
}


@pytest.mark.parametrize("name", TABLE)
def test_the_verdict_follows_from_the_facts(name: str) -> None:
    case, verdict, command = TABLE[name]
    found = case.diagnosis()
    assert (found.verdict, found.next_command) == (verdict, command and f"bkctl {command}"), found
    assert found.findings[0].code is verdict
    assert found.summary == found.findings[0].text


def test_every_verdict_is_in_the_table() -> None:
    verdicts = {verdict for _, verdict, _ in TABLE.values()}
    assert verdicts == {*DiagnosisCode} - {
        DiagnosisCode.METADATA_DAMAGED,
        DiagnosisCode.MARKED,
        DiagnosisCode.NOT_LISTED,
        DiagnosisCode.GIVEN_UP,
    }


ALL, STORED, NONE = RecoveryAdds.ALL, RecoveryAdds.STORED, RecoveryAdds.NONE


@pytest.mark.parametrize(
    ("state", "recovery_adds", "tail_entries", "spare", "cause"),
    [
        (IN_RECOVERY, ALL, 0, 0, None),
        (IN_RECOVERY, STORED, 2, 0, None),
        (IN_RECOVERY, STORED, 1, 0, "the disk of /data on b is full"),
        (OPEN, STORED, 1, 0, "the disk of /data on b is full"),
        (IN_RECOVERY, STORED, 1, 1, None),
        (IN_RECOVERY, NONE, 2, 0, "a disk of b is completely full or failing"),
        (IN_RECOVERY, None, 2, 0, "b is read-only, probably because a disk is full"),
        (OPEN, None, 2, 0, None),
    ],
)
def test_a_recovery_is_blocked_if_it_needs_a_bookie_that_rejects_the_tail(
    state: MetadataState, recovery_adds: RecoveryAdds | None, tail_entries: int, spare: int, cause: str | None
) -> None:
    facts = Case(state, (2, 2, 2), {0: "ab"}, readonly="b", stored=101, spare=spare).facts()
    survey, b = facts.survey, BookieId("b")
    assert survey is not None
    statuses = {
        **survey.statuses,
        b: replace(survey.statuses[b], recovery_adds=recovery_adds, directory="/data"),
    }
    replicas = [survey.replicas[0], replace(survey.replicas[1], beyond=tail_entries)]
    found = diagnose(replace(facts, survey=replace(survey, statuses=statuses, replicas=replicas)))
    assert (found.can_recover, found.loss_command) == (cause is None, None)
    if cause is not None:
        assert (found.verdict, found.next_command) == (DiagnosisCode.RECOVERY_BLOCKED, "bkctl bookie show b")
        assert f"{cause}; add 1 bookie" in found.summary


def test_an_unfinished_import_has_lost_nothing() -> None:
    found = Case(silent="abc", custom={"bkctl.importing": b""}).diagnosis()
    assert ([each.code for each in found.findings], found.loss_command) == (
        [DiagnosisCode.IMPORT_UNFINISHED],
        None,
    )


def test_corrupt_metadata_is_a_verdict_with_its_reason() -> None:
    found = diagnose(LedgerFacts(LEDGER, None, "/ledgers/00/L42: cut off"))
    assert (found.verdict, found.summary) == (DiagnosisCode.METADATA_DAMAGED, "/ledgers/00/L42: cut off")
    assert (found.can_read, found.can_recover, found.can_write) == (None, None, None)


def test_unreachable_entries_are_named_with_the_bookies_that_must_return() -> None:
    found = Case(sizes=(3, 2, 2), silent="ab").diagnosis().findings[0]
    assert (found.entries, found.ranges, found.bookies) == (34, ((0, 99),), ("a", "b"))
    assert not Case(sizes=(3, 2, 2), silent="ab").diagnosis().can_read


def test_lost_entries_are_named_in_their_segments() -> None:
    """Bookie a is in both ensembles, but entry 60 belongs on d, e, a."""
    case = Case(ensembles={0: "abc", 50: "dea"}, lacks={name: range(40, 61) for name in "abd"})
    found = case.diagnosis()
    assert found.verdict is DiagnosisCode.REPLICAS_MISSING
    case.lacks = {name: range(40, 61) for name in "abcde"}
    lost = case.diagnosis().findings[0]
    assert (lost.code, lost.entries, lost.ranges) == (DiagnosisCode.ENTRIES_LOST, 21, ((40, 49), (50, 60)))


@pytest.mark.parametrize(
    ("sizes", "ensemble", "silent", "text"),
    [
        ((3, 3, 2), "abc", "bc", "1 of b, c must come back"),
        ((3, 3, 2), "abc", "abc", "2 of a, b, c must come back"),
        ((3, 3, 1), "abc", "c", "c must come back"),
        ((4, 2, 2), "abcd", "abd", "a must come back"),  # c and a stand opposite each other
        ((4, 2, 1), "abcd", "ab", "a, b must come back"),
    ],
)
def test_the_bookies_that_must_come_back_are_the_fewest(
    sizes: tuple[int, int, int], ensemble: str, silent: str, text: str
) -> None:
    found = Case(IN_RECOVERY, sizes, {0: ensemble}, silent=silent).diagnosis()
    blocked = next(finding for finding in found.findings if finding.code is DiagnosisCode.RECOVERY_BLOCKED)
    assert blocked.text.endswith(text)
    assert found.can_recover is False


def test_a_marker_is_reported_with_its_worker() -> None:
    mark = UnderreplicationMarker(("b",), "host-1")
    found = Case(lacks={"b": range(9)}, mark=mark).diagnosis()
    assert [finding.code for finding in found.findings] == [
        DiagnosisCode.REPLICAS_MISSING,
        DiagnosisCode.MARKED,
    ]
    assert found.findings[1].text == (
        "it is marked as under-replicated, for replicas on b; host-1 holds the lock and repairs it"
    )


def test_a_marker_without_a_missing_replica_is_reported_but_is_not_the_verdict() -> None:
    found = Case(mark=UnderreplicationMarker(("b",)), repairs_enabled=False).diagnosis()
    assert found.verdict is DiagnosisCode.HEALTHY
    assert "autorecovery is disabled; no replica is known to be missing" in found.findings[1].text


@pytest.mark.parametrize(
    "case",
    [
        Case(ensembles={0: "cba"}, sizes=(3, 2, 2), silent="ab"),
        Case(OPEN, ensembles={0: "cba"}, silent="ab"),
        Case(OPEN, ensembles={0: "cba"}, fenced="ab"),
        Case(ensembles={0: "cba"}, lacks={"a": range(9), "b": range(9)}),
        Case(ensembles={0: "cba"}, unlisted="ab"),
        Case(ensembles={0: "cba"}, mark=UnderreplicationMarker(("b", "a"))),
    ],
    ids=["unreadable", "blocked", "fenced", "missing", "not listed", "marked"],
)
def test_bookies_are_named_in_the_order_of_their_names(case: Case) -> None:
    named = [finding.bookies for finding in case.diagnosis().findings if finding.bookies]
    assert set(named) == {("a", "b")}


def test_bookies_that_do_not_list_their_entries_are_named() -> None:
    found = Case(unlisted="ab").diagnosis()
    assert [finding.code for finding in found.findings] == [DiagnosisCode.HEALTHY, DiagnosisCode.NOT_LISTED]
    assert found.findings[1].bookies == ("a", "b")


def test_writability_depends_on_state_and_fence() -> None:
    assert Case(OPEN, moved=True).diagnosis().can_write is True
    assert Case(OPEN, fenced="b").diagnosis().can_write is False
    assert Case(CLOSED).diagnosis().can_write is False
    assert Case(IN_RECOVERY).diagnosis().can_write is False


def test_many_unreadable_ranges_are_counted_and_not_all_named() -> None:
    every_other = {name: range(0, 9_999, 2) for name in "abc"}
    lost = Case(last=9_999, lacks=every_other).diagnosis().findings[0]
    assert (lost.entries, len(lost.ranges)) == (1_000, 1_000)  # gaps kept here: 1,000
    assert lost.text.startswith("1,000 entries (0, 2, 4, 6, 8, …) are on no bookie")


@pytest.mark.parametrize(
    ("last", "stored", "told"),
    [
        (-1, -1, "readers see no entry yet"),
        (-1, 0, "readers see no entry yet, the bookies have some up to 0"),
        (4, 4, "readers see entries up to 4"),
        (4, 9, "readers see entries up to 4, the bookies have some up to 9"),
    ],
)
def test_what_readers_see_of_an_open_ledger_is_reported_with_what_is_stored(
    last: int, stored: int, told: str
) -> None:
    assert Case(OPEN, last=last, stored=stored).diagnosis().summary.endswith(f"; {told}")

"""Diagnoses the problems of one ledger from given facts, and suggests the next command.

Each rule examines the facts and may yield findings. The most severe finding is the verdict. This module
performs no I/O.
"""

import enum
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, field
from itertools import combinations, islice
from math import comb

from bkctl.formats.loss_record import LossRecord
from bkctl.formats.recovery_adds import RecoveryAdds
from bkctl.inspection.facts import BookieStatus, LacResponse, LedgerFacts, Replica, ReplicaSurvey
from bkctl.quorum.gaps import Stripe, Unreadable, find_unreadable
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.replicas.lost_entries import bookies_holding, entries_placed_on
from bkctl.runtime.advice import Command
from bkctl.runtime.connection_errors import describe_unresponsive, names
from bkctl.runtime.text import count_of, format_range
from bkctl.types import IMPORTING_KEY, BookieId, BookieIndex, EntryId, MetadataState

_RANGES_WALKED_MAX = 200_000
_COMBINED_BOOKIES_MAX = 12  # every combination is tried for up to this many bookies


class DiagnosisCode(enum.StrEnum):
    """The kinds of finding, most severe first.

    Those after HEALTHY only accompany another finding. The names appear in JSON and must not change.
    """

    METADATA_DAMAGED = "METADATA_DAMAGED"
    IMPORT_UNFINISHED = "IMPORT_UNFINISHED"
    NO_BOOKIE_REACHABLE = "NO_BOOKIE_REACHABLE"
    ENTRIES_LOST = "ENTRIES_LOST"
    RECOVERY_BLOCKED = "RECOVERY_BLOCKED"
    ENTRIES_UNREACHABLE = "ENTRIES_UNREACHABLE"
    RECOVERY_NEEDED = "RECOVERY_NEEDED"
    RECOVERY_RUNNING = "RECOVERY_RUNNING"
    WRITE_BLOCKED = "WRITE_BLOCKED"
    REPLICAS_MISSING = "REPLICAS_MISSING"
    BOOKIES_DOWN = "BOOKIES_DOWN"
    WRITER_ALIVE = "WRITER_ALIVE"
    WRITER_UNKNOWN = "WRITER_UNKNOWN"
    HEALTHY = "HEALTHY"
    MARKED = "MARKED"
    NOT_LISTED = "NOT_LISTED"
    GIVEN_UP = "GIVEN_UP"


_RANKS = {code: rank for rank, code in enumerate(DiagnosisCode)}
INTEGRITY_CODES = frozenset(
    {DiagnosisCode.METADATA_DAMAGED, DiagnosisCode.ENTRIES_LOST, DiagnosisCode.REPLICAS_MISSING}
)
HEALTHY_CODES = frozenset(
    {
        DiagnosisCode.HEALTHY,
        DiagnosisCode.WRITER_ALIVE,
        DiagnosisCode.WRITER_UNKNOWN,
        DiagnosisCode.MARKED,
        DiagnosisCode.NOT_LISTED,
        DiagnosisCode.GIVEN_UP,
    }
)
_LOSSES = (DiagnosisCode.ENTRIES_LOST, DiagnosisCode.ENTRIES_UNREACHABLE, DiagnosisCode.RECOVERY_BLOCKED)


@dataclass(frozen=True, slots=True)
class DiagnosisFinding:
    """One problem or observation about a ledger.

    `bookies` are the bookies concerned, sorted by id, such as those that must be restarted. `entries` is the
    number of affected entries, and `ranges` lists the first and last entry of each run of them.
    """

    code: DiagnosisCode
    text: str
    bookies: tuple[BookieId, ...] = ()
    entries: int | None = None
    ranges: tuple[tuple[int, int], ...] = ()


@dataclass(frozen=True, slots=True)
class Diagnosis:
    """The verdict on a ledger, with all findings and the suggested next step.

    The first of the `findings` is the verdict. A `can_*` field is None if it is unknown, and `next_command`
    is None if there is nothing to do. `loss_command` is the command to run if entries or the ledger's end
    cannot be recovered. `action` is what a person must do or decide first, if anything.
    """

    verdict: DiagnosisCode
    summary: str
    next_command: str | None
    can_read: bool | None
    can_recover: bool | None
    can_write: bool | None
    findings: tuple[DiagnosisFinding, ...] = ()
    loss_command: str | None = None
    action: str | None = None


def diagnose(facts: LedgerFacts) -> Diagnosis:
    """Apply all rules to the facts, and return the resulting diagnosis."""
    if facts.survey is None:
        text = facts.damage or "its metadata cannot be used"
        found = [DiagnosisFinding(DiagnosisCode.METADATA_DAMAGED, text)]
        verify, restore = (
            Command("metadata verify"),
            "restore its metadata from a backup, or delete the ledger",
        )
        return Diagnosis(found[0].code, text, str(verify), None, None, None, tuple(found), action=restore)
    case = _Case(facts, facts.survey)
    if facts.unreachable is not None:
        return _diagnose_from_metadata(case)
    # The entries that an unfinished import lacks are not lost, and no repair can provide them.
    findings = [*_import(case)] or (f for rule in _RULES for f in rule(case))
    found = sorted(findings, key=lambda finding: _RANKS[finding.code])
    if not found or _RANKS[found[0].code] > _RANKS[DiagnosisCode.HEALTHY]:
        found.insert(0, DiagnosisFinding(DiagnosisCode.HEALTHY, _healthy(case)))
    codes = {finding.code for finding in found}
    state = case.survey.metadata.state
    lack_of_space = _without_space(case)  # which loses nothing
    losses = [each for each in found if each.code in _LOSSES and each != lack_of_space]
    down = sorted({b for each in losses for b in each.bookies if case.is_down(b)})
    loss_command = None
    if losses:
        options = (word for bookie_id in down for word in ("--lost-bookie", bookie_id))
        loss_command = str(Command("ledger accept-loss", facts.ledger_id, *options, "--dry-run"))
    is_final = found[0] in losses and not any(map(case.is_down, found[0].bookies))
    action, command = _next_step(case, found[0])
    if is_final:
        action = "import it from an export if you have one, or else decide to give up what is lost"
    return Diagnosis(
        verdict=found[0].code,
        summary=found[0].text,
        next_command=loss_command if is_final else None if command is None else str(command),
        can_read=codes.isdisjoint(
            (DiagnosisCode.IMPORT_UNFINISHED, DiagnosisCode.ENTRIES_LOST, DiagnosisCode.ENTRIES_UNREACHABLE)
        )
        and not LossRecord.of(case.survey.metadata).entries,
        can_recover=True if case.survey.metadata.closed else DiagnosisCode.RECOVERY_BLOCKED not in codes,
        can_write=state is MetadataState.OPEN
        and codes.isdisjoint(
            (DiagnosisCode.WRITE_BLOCKED, DiagnosisCode.RECOVERY_NEEDED, DiagnosisCode.RECOVERY_RUNNING)
        )
        and not case.fenced,
        findings=tuple(found),
        loss_command=loss_command,
        action=action,
    )


def _diagnose_from_metadata(case: "_Case") -> Diagnosis:
    """Apply only the rules that need no response, because silence is no evidence about the bookies."""
    bookies = tuple(sorted(case.survey.statuses))
    verdict = DiagnosisFinding(DiagnosisCode.NO_BOOKIE_REACHABLE, str(case.facts.unreachable), bookies)
    findings = (verdict, *_import(case), *_marker(case), *_given_up(case))
    return Diagnosis(
        verdict.code, verdict.text, str(Command("bookie ping --all")), None, None, None, findings
    )


def explain_lack_of_space(facts: LedgerFacts) -> str | None:
    """Return the cause and the remedy if full bookies block the ledger's recovery."""
    finding = None if facts.survey is None else _without_space(_Case(facts, facts.survey))
    return None if finding is None else finding.text


@dataclass(slots=True)
class _Case:
    """The facts, and values that several rules derive from them."""

    facts: LedgerFacts
    survey: ReplicaSurvey
    schedule: RoundRobinSchedule = field(init=False)
    ensemble: tuple[BookieId, ...] = field(init=False)  # the last one

    def __post_init__(self) -> None:
        self.schedule = RoundRobinSchedule.of(self.survey.metadata)
        self.ensemble = self.survey.metadata.last_segment.ensemble

    def indexes(self, test: Callable[[BookieId], bool]) -> list[BookieIndex]:
        """Return the positions in the last ensemble whose bookie passes the test."""
        return [BookieIndex(i) for i, bookie_id in enumerate(self.ensemble) if test(bookie_id)]

    @property
    def deciding(self) -> list[BookieIndex]:
        return self.indexes(lambda b: self.survey.statuses[b].decides)

    @property
    def fenced(self) -> tuple[BookieId, ...]:
        return tuple(sorted(b for b in self.ensemble if self.survey.statuses[b].fenced))

    @property
    def replacements(self) -> int:
        """The number of bookies that could replace others in the last ensemble."""
        return len(self.facts.writable.difference(self.ensemble))

    def is_down(self, bookie_id: BookieId) -> bool:
        return self.survey.statuses[bookie_id].response is LacResponse.SILENT

    def lacks(self, replica: Replica) -> bool:
        """Return whether a recovery must treat the replica as missing, although it may still exist."""
        response = self.survey.statuses[replica.bookie_id].response
        reported = replica.found is not None and not replica.unknown
        return not reported and response in (LacResponse.SILENT, LacResponse.LIMBO)

    def segments(self) -> Iterator[list[Replica]]:
        """Yield the replicas of each segment that has entries."""
        by_segment: dict[int, list[Replica]] = {}
        for replica in self.survey.replicas:
            by_segment.setdefault(replica.segment, []).append(replica)
        for replicas in by_segment.values():
            if replicas[0].stripe.first <= replicas[0].stripe.last:
                yield replicas

    def unreadable(self) -> Iterator[tuple[list[Replica], Unreadable]]:
        for replicas in self.segments():
            stripe = replicas[0].stripe
            gaps = {r.stripe.index: r.gaps for r in replicas if r.gaps}
            unavailable = [r.stripe.index for r in replicas if self.lacks(r)]
            for run in find_unreadable(self.schedule, stripe.first, stripe.last, gaps, unavailable):
                yield replicas, run


# -- rules -----------------------------------------------------------------------------------------


def _entries(case: _Case) -> Iterator[DiagnosisFinding]:
    """Report entries that no bookie has, and entries whose bookies are all unavailable."""
    for lost in (True, False):
        entries, ranges, bookies = 0, [], set[BookieId]()
        for replicas, run in islice(case.unreadable(), _RANGES_WALKED_MAX):
            if run.lost is lost:
                entries += run.entries
                ranges.append((run.first, run.last))
                at = {r.stripe.index: r for r in replicas}
                bookies |= {at[i].bookie_id for i in run.indexes if lost or case.lacks(at[i])}
        if not entries:
            continue
        named, shown = tuple(sorted(bookies)), tuple(ranges)
        if lost:
            text = f"{_entries_text(entries, shown)} on no bookie that should have {_them(entries)}"
            yield DiagnosisFinding(DiagnosisCode.ENTRIES_LOST, text, named, entries, shown)
        elif not any(map(case.is_down, named)):
            text = (
                f"{_entries_text(entries, shown)} only on bookies that have lost data, or that retain the "
                f"ledger without serving it: {names(named)}"
            )
            yield DiagnosisFinding(DiagnosisCode.ENTRIES_UNREACHABLE, text, named, entries, shown)
        else:
            text = (
                f"{_entries_text(entries, shown)} only on bookies that do not respond: {names(named)}; "
                f"restart at least one bookie of each write set"
            )
            yield DiagnosisFinding(DiagnosisCode.ENTRIES_UNREACHABLE, text, named, entries, shown)


def _corruption(case: _Case) -> Iterator[DiagnosisFinding]:
    """Report entries whose replicas on the responding bookies are all corrupt."""
    if not (corrupt := case.facts.corrupt):
        return
    metadata = case.survey.metadata
    down = tuple(sorted(filter(case.is_down, bookies_holding(metadata, corrupt))))
    doubtful = entries_placed_on(metadata, corrupt, down)
    if lost := corrupt - doubtful:
        shown, named = tuple(lost.spans()), tuple(sorted(bookies_holding(metadata, lost)))
        text = f"{_entries_text(lost.count, shown)} corrupt on every bookie that has {_them(lost.count)}"
        yield DiagnosisFinding(DiagnosisCode.ENTRIES_LOST, text, named, lost.count, shown)
    if doubtful:
        shown = tuple(doubtful.spans())
        text = f"{_entries_text(doubtful.count, shown)} corrupt on the bookies that respond: "
        yield DiagnosisFinding(
            DiagnosisCode.ENTRIES_UNREACHABLE, text + _must_return_text(1, down), down, doubtful.count, shown
        )


def _import(case: _Case) -> Iterator[DiagnosisFinding]:
    if IMPORTING_KEY in case.survey.metadata.custom_metadata:
        text = "its import has not finished, so it may lack entries; wait for that import, or run it again"
        yield DiagnosisFinding(DiagnosisCode.IMPORT_UNFINISHED, text)


def _given_up(case: _Case) -> Iterator[DiagnosisFinding]:
    record = LossRecord.of(case.survey.metadata)
    if texts := record.explain_all(case.survey.last_entry_id):
        ranges = tuple(record.entries.spans())
        yield DiagnosisFinding(DiagnosisCode.GIVEN_UP, "; ".join(texts), (), record.entries.count, ranges)


def _recovery(case: _Case) -> Iterator[DiagnosisFinding]:
    """Report whether an unclosed ledger needs a recovery, and whether one is possible."""
    metadata, moved = case.survey.metadata, case.facts.moved
    if metadata.closed:
        return
    if metadata.state is MetadataState.OPEN and moved:
        return
    blocked = _blocked(case) or _without_space(case)
    if blocked is not None:
        yield blocked
    elif metadata.state is MetadataState.IN_RECOVERY and moved:
        yield DiagnosisFinding(
            DiagnosisCode.RECOVERY_RUNNING,
            "a client is recovering it: its last entries are being rewritten",
        )
    elif metadata.state is MetadataState.IN_RECOVERY:
        quiet = "" if moved is None else ", but no client seems to continue it"
        yield DiagnosisFinding(
            DiagnosisCode.RECOVERY_NEEDED, f"its recovery has begun{quiet}: it cannot be read to its end"
        )
    elif case.fenced:
        text = f"it is OPEN, but fenced on {names(case.fenced)}: its writer cannot add entries"
        yield DiagnosisFinding(DiagnosisCode.RECOVERY_NEEDED, text, case.fenced)


def _blocked(case: _Case) -> DiagnosisFinding | None:
    """Report why a recovery cannot complete, or return None if it can.

    Too few bookies may be available to fence the ledger, to store its tail, or to find its end.
    """
    schedule, deciding = case.schedule, case.deciding
    if not schedule.covers_ensemble(deciding):
        unavailable = [i for i in case.indexes(lambda b: True) if i not in deciding]
        count, of = _bookies_required(unavailable, lambda back: schedule.covers_ensemble([*deciding, *back]))
        named = tuple(sorted(case.ensemble[i] for i in of))
        text = (
            f"too few bookies of its last ensemble respond to fence it: {_shortage_text(case, count, named)}"
        )
        return DiagnosisFinding(DiagnosisCode.RECOVERY_BLOCKED, text, named)
    if _last_stored(case) > case.survey.last_entry_id:
        quorum = schedule.ack_quorum_size
        unavailable = [i for i in case.indexes(lambda b: True) if i not in deciding]
        if unavailable and not schedule.every_write_set_has(quorum, deciding):
            count, of = _bookies_required(
                unavailable, lambda back: schedule.every_write_set_has(quorum, [*deciding, *back])
            )
            if count > case.replacements:
                named = tuple(sorted(case.ensemble[i] for i in of))
                shortage = _shortage_text(case, count, named)
                text = f"too few bookies to store its tail on: {shortage}, or add bookies"
                return DiagnosisFinding(DiagnosisCode.RECOVERY_BLOCKED, text, named)
        return None
    return _unreadable_end(case)


def _without_space(case: _Case) -> DiagnosisFinding | None:
    """Report the running bookies that reject the tail of the ledger, if a recovery depends on them."""
    if case.survey.metadata.closed:
        return None
    rejecting = [index for index in case.deciding if _rejects_tail(case, index)]
    usable = [index for index in case.deciding if index not in rejecting]

    def suffice(others: Collection[BookieIndex]) -> bool:
        return case.schedule.every_write_set_has(case.schedule.ack_quorum_size, [*usable, *others])

    if not rejecting or suffice([]):
        return None
    unusable = [index for index in case.indexes(lambda b: True) if index not in usable]
    missing = _bookies_required(unusable, suffice)[0] - case.replacements
    if missing <= 0:
        return None
    named = tuple(sorted(case.ensemble[index] for index in rejecting))
    reasons = ", ".join(_rejection_text(case.survey.statuses[bookie_id]) for bookie_id in named)
    text = (
        f"too few bookies accept its last entries: {reasons}; add {count_of(missing, 'bookie')}, or delete "
        f"ledgers and run '{Command('gc run', *named, '--major', '--wait')}', or lower "
        "minUsableSizeForHighPriorityWrites if it exceeds the free space; then repeat the recovery"
    )
    return DiagnosisFinding(DiagnosisCode.RECOVERY_BLOCKED, text, named)


def _rejects_tail(case: _Case, index: BookieIndex) -> bool:
    """Return whether a bookie rejects a recovery add of an entry after the last confirmed one."""
    survey = case.survey
    status = survey.statuses[case.ensemble[index]]
    tail_count = Stripe(case.schedule, index, survey.last_entry_id + 1, _last_stored(case)).entry_count
    if status.recovery_adds is None:  # a read-only bookie may still have space, unless a recovery has stalled
        has_stalled = survey.metadata.state is MetadataState.IN_RECOVERY and not case.facts.moved
        return has_stalled and status.registered == "ro" and tail_count > 0
    if status.recovery_adds is RecoveryAdds.STORED:
        return tail_count > sum(each.beyond for each in survey.replicas if each.bookie_id == status.bookie_id)
    return status.recovery_adds is RecoveryAdds.NONE and tail_count > 0


def _rejection_text(status: BookieStatus) -> str:
    if status.recovery_adds is RecoveryAdds.STORED:
        return f"the disk of {status.directory} on {status.bookie_id} is full"
    if status.recovery_adds is RecoveryAdds.NONE:
        return f"a disk of {status.bookie_id} is completely full or failing"
    return f"{status.bookie_id} is read-only, probably because a disk is full"


def _last_stored(case: _Case) -> int:
    """Return the highest entry id that a bookie of the last ensemble has reported, or -1."""
    last_ids = (case.survey.statuses[bookie_id].last_entry_id for bookie_id in case.ensemble)
    return max((last for last in last_ids if last is not None), default=-1)


def _unreadable_end(case: _Case) -> DiagnosisFinding | None:
    """Report an unreadable last confirmed entry, from which a recovery needs the ledger's length."""
    end = case.survey.last_entry_id
    if end < 0:
        return None
    write_set = case.schedule.write_set(EntryId(end))
    for replicas in case.segments():
        if not replicas[0].stripe.first <= end <= replicas[0].stripe.last:
            continue
        holders = [replicas[index] for index in write_set]
        if all(case.lacks(r) or any(g.first <= end <= g.last for g in r.gaps) for r in holders):
            named = tuple(sorted(r.bookie_id for r in holders if case.lacks(r)))
            text = f"its last confirmed entry, {end}, cannot be read" + (
                f": {_shortage_text(case, 1, named)}" if named else " from any bookie"
            )
            return DiagnosisFinding(DiagnosisCode.RECOVERY_BLOCKED, text, named, 1, ((end, end),))
    return None


def _writer(case: _Case) -> Iterator[DiagnosisFinding]:
    """Report whether an open ledger has an active writer, and whether that writer can continue."""
    if case.survey.metadata.state is not MetadataState.OPEN:
        return
    if case.facts.moved:
        yield DiagnosisFinding(
            DiagnosisCode.WRITER_ALIVE, "a writer is active: entries were added between two checks"
        )
    elif not case.fenced:
        watched = "" if case.facts.moved is None else ", and nothing was added between two checks"
        text = f"it is OPEN{watched}: its writer may be idle or gone; {_confirmed(case)}"
        yield DiagnosisFinding(DiagnosisCode.WRITER_UNKNOWN, text)
    usable = case.indexes(lambda b: case.survey.statuses[b].decides and b in case.facts.writable)
    unavailable = [i for i in case.indexes(lambda b: True) if i not in usable]
    quorum = case.schedule.ack_quorum_size
    if unavailable and not case.schedule.every_write_set_has(quorum, usable):
        count, of = _bookies_required(
            unavailable, lambda back: case.schedule.every_write_set_has(quorum, [*usable, *back])
        )
        if count > case.replacements:
            named = tuple(sorted(case.ensemble[i] for i in of))
            text = (
                "a writer cannot add: too few bookies accept entries,"
                f" and {case.replacements} replacements exist; "
            )
            yield DiagnosisFinding(
                DiagnosisCode.WRITE_BLOCKED, text + _shortage_text(case, count, named), named
            )


def _replicas(case: _Case) -> Iterator[DiagnosisFinding]:
    lacking = [r for r in case.survey.replicas if r.missing]
    if lacking:
        count = sum(r.missing or 0 for r in lacking)
        named = tuple(sorted({r.bookie_id for r in lacking}))
        ranges = tuple((gap.first, gap.last) for replica in lacking for gap in replica.gaps)
        text = f"{count_of(count, 'replica is', 'replicas are')} missing on {names(named)}"
        yield DiagnosisFinding(DiagnosisCode.REPLICAS_MISSING, text, named, count, ranges)


def _bookies(case: _Case) -> Iterator[DiagnosisFinding]:
    concerned = {r.bookie_id for r in case.survey.replicas if r.expected}
    if not case.survey.metadata.closed:
        concerned.update(case.ensemble)
    statuses = ((b, a.response) for b, a in case.survey.statuses.items() if b in concerned)
    unavailable = tuple(
        sorted(b for b, response in statuses if response in (LacResponse.SILENT, LacResponse.LIMBO))
    )
    if unavailable:
        reasons = {
            b: a.reason for b in unavailable if (a := case.survey.statuses[b]).response is LacResponse.SILENT
        }
        limbo = [b for b in unavailable if b not in reasons]
        texts = [describe_unresponsive(reasons)] if reasons else []
        if limbo:
            texts.append(f"{names(limbo)} lost data and {_does(limbo)} not know which")
        yield DiagnosisFinding(DiagnosisCode.BOOKIES_DOWN, "; ".join(texts), unavailable)


def _marker(case: _Case) -> Iterator[DiagnosisFinding]:
    mark = case.facts.mark
    if mark is None:
        return
    named = tuple(sorted(map(BookieId, mark.missing)))
    text = "it is marked as under-replicated"
    text += f", for replicas on {names(named)}" if named else ""
    if mark.worker is not None:
        text += f"; {mark.worker} holds the lock and repairs it"
    elif not case.facts.repairs_enabled:
        text += "; it is not being repaired because autorecovery is disabled"
    else:
        text += "; no worker holds the lock"
    if not any(r.missing or case.lacks(r) for r in case.survey.replicas):
        text += "; no replica is known to be missing"
    yield DiagnosisFinding(DiagnosisCode.MARKED, text, named)


def _listing(case: _Case) -> Iterator[DiagnosisFinding]:
    """Report bookies that respond but list no entries. Their entries are assumed to be present."""
    named = tuple(sorted({r.bookie_id for r in case.survey.unreported if not case.lacks(r)}))
    if named:
        text = f"{names(named)} {_does(named)} not list their entries; these are assumed to be there"
        yield DiagnosisFinding(DiagnosisCode.NOT_LISTED, text, named)


_RULES = (
    _entries,
    _corruption,
    _recovery,
    _writer,
    _replicas,
    _bookies,
    _marker,
    _listing,
    _given_up,
)


# -- messages --------------------------------------------------------------------------------------


def _bookies_required(
    unavailable: list[BookieIndex], enough: Callable[[Collection[BookieIndex]], bool]
) -> tuple[int, list[BookieIndex]]:
    """Return how many of the unavailable bookies are required, and the candidates.

    If the count equals the number of candidates, exactly these are required.
    """
    if len(unavailable) <= _COMBINED_BOOKIES_MAX:
        for count in range(1, len(unavailable)):
            good = [some for some in combinations(unavailable, count) if enough(some)]
            if good:
                return count, unavailable if len(good) == comb(len(unavailable), count) else list(good[0])
    return len(unavailable), unavailable


def _shortage_text(case: _Case, count: int, named: tuple[BookieId, ...]) -> str:
    """Explain why `count` of the bookies are unusable. Only a bookie that is down can be restarted."""
    down = tuple(filter(case.is_down, named))
    if len(down) >= count:
        return _must_return_text(count, down)
    reasons = {LacResponse.LIMBO: "has lost data", LacResponse.ERROR: "cannot read its last entry"}
    running = (
        f"{b} is running but {reasons.get(case.survey.statuses[b].response, 'is not writable')}"
        for b in named
        if b not in down
    )
    return ", ".join([*running, *([_must_return_text(len(down), down)] if down else [])])


def _must_return_text(count: int, named: tuple[BookieId, ...]) -> str:
    which = names(named) if count == len(named) else f"{count} of {names(named)}"
    return f"{which} must come back"


def _does(bookie_ids: Collection[BookieId]) -> str:
    return "does" if len(bookie_ids) == 1 else "do"


def _them(entries: int) -> str:
    return "it" if entries == 1 else "them"


def _entries_text(entries: int, ranges: tuple[tuple[int, int], ...]) -> str:
    shown = ", ".join(format_range(first, last) for first, last in ranges[:5])
    more = ", …" if len(ranges) > 5 else ""
    if entries == 1:
        return f"entry {shown} is"
    return f"{entries:,} entries ({shown}{more}) are"


def _confirmed(case: _Case) -> str:
    """Describe which entries of an unclosed ledger a reader sees."""
    end, stored = case.survey.last_entry_id, _last_stored(case)
    text = f"readers see entries up to {end}" if end >= 0 else "readers see no entry yet"
    return text + (f", the bookies have some up to {stored}" if stored > end else "")


def _healthy(case: _Case) -> str:
    metadata = case.survey.metadata
    entries = case.survey.last_entry_id + 1
    known = "known to be " if case.survey.unreported else ""
    other = "else " if LossRecord.of(metadata).explain_all(entries - 1) else ""
    counted = count_of(entries, "entry")
    return f"it is {metadata.state.name} with {counted}, and nothing {other}is {known}wrong with it"


def _next_step(case: _Case, finding: DiagnosisFinding) -> tuple[str | None, Command | None]:
    """Return what a person must do or decide, unless the finding says that, and the next command."""
    ledger_id = case.facts.ledger_id
    recover = Command("ledger recover", ledger_id)
    match finding.code:
        case DiagnosisCode.RECOVERY_NEEDED:
            return None, recover
        case DiagnosisCode.RECOVERY_RUNNING:
            return "wait for that client; if it stalls, a second recovery is safe", recover
        case DiagnosisCode.WRITER_UNKNOWN:
            return "nothing if its writer is idle; if it is gone or hangs, a recovery fences it", recover
        case DiagnosisCode.WRITER_ALIVE:
            return None, Command("ledger tail", ledger_id)
        case DiagnosisCode.REPLICAS_MISSING if case.survey.metadata.closed:
            return None, Command("autorecovery replicate", ledger_id)
        case DiagnosisCode.REPLICAS_MISSING:
            action = "wait until it is closed, because only then can its replicas be repaired"
            return action, Command("ledger replicas", ledger_id, "--missing")
        case DiagnosisCode.IMPORT_UNFINISHED:
            return None, Command("ledger show", ledger_id)
        case DiagnosisCode.HEALTHY:
            return None, None
    if down := [bookie_id for bookie_id in finding.bookies if case.is_down(bookie_id)]:
        return f"restart {names(down)}", Command("bookie show", down[0])
    if finding.code is DiagnosisCode.WRITE_BLOCKED:
        return "make them writable, or add a bookie", Command("bookie why-readonly", *finding.bookies)
    if finding.code is DiagnosisCode.BOOKIES_DOWN:
        restored = Command("cluster wait-healthy --code DATA_INCOMPLETE --bookie", finding.bookies[0])
        return "wait until it has copied its entries from the other bookies", restored
    return None, Command("bookie show", finding.bookies[0]) if finding.bookies else None

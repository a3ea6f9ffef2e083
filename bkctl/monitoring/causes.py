"""Groups health problems by their cause, so that one incident appears once.

For example, a full directory also makes its bookie read-only and skews the usage.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from bkctl.formats.space_obstacles import DISK_FULL
from bkctl.monitoring.snapshot import Problem, Severity, Snapshot
from bkctl.monitoring.under_replication import are_only_imports_blocked

_ABSENT = ("BOOKIE_IN_MAINTENANCE", "BOOKIE_LOST", "BOOKIE_IDENTITY_MISMATCH", "BOOKIE_UNREACHABLE")
_FULL = ("DIRECTORY_FULL", "DISK_NEARLY_FULL")
# The problems of the same bookie that can cause each code, in the order of preference.
_CAUSES_ON_BOOKIE = {
    "BOOKIE_LOST": ("BOOKIE_IN_MAINTENANCE",),
    "BOOKIE_UNREACHABLE": ("BOOKIE_IN_MAINTENANCE",),
    "BOOKIE_READONLY": ("JOURNAL_STUCK", "DIRECTORY_STUCK", "DIRECTORY_FAILED", "DIRECTORY_FULL"),
    "DIRECTORY_FULL": ("DIRECTORY_FULL",),  # further directories
    "DISK_NEARLY_FULL": ("DIRECTORY_FULL",),
    "DIR_SKEW": _FULL,
    "GC_PAUSED": _FULL,
    "GC_BLOCKED": _FULL,
    "ADDS_THROTTLED": _FULL,
    "ADDS_WAITING": ("JOURNAL_STUCK", "DIRECTORY_STUCK", "CPU_THROTTLED"),
    "READS_QUEUED": ("DIRECTORY_STUCK",),
    "JOURNAL_FILES_RETAINED": ("DIRECTORY_OFFLINE",),
    "DATA_INCOMPLETE": ("DIRECTORY_RESTORING",),
    "DISK_SLOW": ("JOURNAL_SLOW",),
    "ENTRY_LOG_DAMAGED": ("ENTRIES_UNREPAIRED",),
    "SCRUB_OVERDUE": ("SCRUB_PAUSED", "SCRUB_FAILED"),
}
_CAPACITY = ("NO_WRITABLE_BOOKIE", "TOO_FEW_WRITABLE")
_REPAIR = ("LEDGERS_UNDERREPLICATED", "REPLICATION_BLOCKED")
_SEVERITIES = (Severity.ERROR, Severity.WARNING, Severity.INFO)


@dataclass(frozen=True, slots=True)
class Incident:
    """A problem with the others that follow from it."""

    cause: Problem
    effects: tuple[Problem, ...] = ()

    @property
    def problems(self) -> tuple[Problem, ...]:
        return (self.cause, *self.effects)

    @property
    def severity(self) -> Severity:
        """The highest severity of its problems."""
        return min((problem.severity for problem in self.problems), key=_SEVERITIES.index)

    @property
    def name(self) -> str:
        return name_of(self.cause)


def name_of(problem: Problem) -> str:
    """Return the code and the subject, which identify a problem while its text changes."""
    return f"{problem.code} {problem.subject}".rstrip()


def incidents_of(snapshot: Snapshot, problems: Sequence[Problem] | None = None) -> list[Incident]:
    """Group the snapshot's problems, or those that are given, by cause. The most severe group comes first."""
    problems = snapshot.problems if problems is None else problems
    first: dict[tuple[str, str], Problem] = {}
    for problem in problems:
        first.setdefault((problem.code, problem.subject), problem)

    def root_of(problem: Problem) -> Problem:
        subject, codes = _possible_causes(problem, snapshot)
        cause = next((first[code, subject] for code in codes if (code, subject) in first), problem)
        return problem if cause is problem else root_of(cause)

    groups: dict[Problem, list[Problem]] = {}
    for problem in problems:
        groups.setdefault(root_of(problem), []).append(problem)
    found = [Incident(root, tuple(p for p in group if p is not root)) for root, group in groups.items()]
    return sorted(found, key=lambda incident: _SEVERITIES.index(incident.severity))


def _possible_causes(problem: Problem, snapshot: Snapshot) -> tuple[str, Sequence[str]]:
    """Return the subject and the codes of the problems that would explain `problem`."""
    if problem.code == "GC_PAUSED" and DISK_FULL not in problem.text:
        return "", ()
    if problem.code == "GC_BLOCKED" and problem.text.startswith("deletions are paused"):
        return "", ("DELETIONS_PAUSED",)
    if problem.code == "DISK_SLOW" and "(ledgers)" in problem.text:
        return "", ()
    store = snapshot.store.value
    if problem.code == "BOOKIE_LOST" and store is not None and problem.subject in store.refusing_bookies:
        return "", ("METADATA_STORE_OLDER",)
    if problem.subject:
        return problem.subject, _CAUSES_ON_BOOKIE.get(problem.code, ())
    # An effect on the whole cluster is attributed to a bookie only if no other one can have contributed.
    unwritable = [bookie.bookie_id for bookie in snapshot.bookies if bookie.condition != "rw"]
    if problem.code in _CAPACITY and len(unwritable) == 1:
        return unwritable[0], (*_ABSENT, "BOOKIE_READONLY")
    if problem.code == "MARKS_NOT_MOVING":
        return "", ("AUDITOR_MISSING",)
    if problem.code == "REPLICATION_BLOCKED" and are_only_imports_blocked(snapshot):
        return "", ("IMPORT_UNFINISHED",)
    lacks_spare = problem.code == "REPLICATION_BLOCKED" and problem.severity is not Severity.ERROR
    if problem.code not in _REPAIR or (lacks_spare and len(unwritable) > 1):
        return "", ()
    markers = () if snapshot.replication.value is None else snapshot.replication.value.marks
    lacking = {marker.missing for marker in markers}
    lacking |= {(bookie.bookie_id,) for bookie in snapshot.bookies if bookie.condition == "lost"}
    if len(lacking) == 1 and len(missing := lacking.pop()) == 1:
        return missing[0], ("BOOKIE_LOST", "DIRECTORY_OFFLINE")
    return "", ()

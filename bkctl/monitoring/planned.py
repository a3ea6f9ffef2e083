"""Identifies the problems that a maintenance explains, so that they raise no alert."""

from dataclasses import replace

from bkctl.monitoring.health_checks import find_problems
from bkctl.monitoring.snapshot import BookieState, Problem, Reading, Severity, Snapshot

_OUTAGE_CODES = (
    "BOOKIE_LOST",
    "BOOKIE_UNREACHABLE",
    "BOOKIE_IDENTITY_MISMATCH",
    "BOOKIE_UNCHECKED",
    "BOOKIE_READONLY",
)


def is_planned(problem: Problem, snapshot: Snapshot) -> bool:
    """Return whether the problem exists only because bookies in maintenance are out of service."""
    reserved = {bookie.bookie_id for bookie in snapshot.bookies if bookie.in_maintenance(snapshot.taken_ms)}
    if not reserved:
        return False
    if problem.code == "TOO_FEW_WRITABLE":
        returned = tuple(
            replace(each, state=BookieState.WRITABLE, space=Reading()) if each.bookie_id in reserved else each
            for each in snapshot.bookies
        )
        return all(each.code != problem.code for each in find_problems(replace(snapshot, bookies=returned)))
    if problem.cause == "BOOKIE_LOST" and problem.severity is Severity.WARNING:
        return all(each.bookie_id in reserved for each in snapshot.bookies if each.state is BookieState.LOST)
    return problem.code in _OUTAGE_CODES and problem.subject in reserved

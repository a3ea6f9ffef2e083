"""Suggests the next step for a health problem, based on its cause.

`health_codes` defines the default one for each code.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from bkctl.errors import ConnectionFault
from bkctl.formats.service_info import ADMIN_GRPC
from bkctl.formats.space_obstacles import DISK_FULL, SUSPENSION_KEY
from bkctl.monitoring.health_codes import CHECK_STORE, EXPLANATIONS
from bkctl.monitoring.snapshot import Problem, ReplicationMarker, Severity, Snapshot
from bkctl.monitoring.under_replication import (
    are_only_imports_blocked,
    are_repairs_held_by_pause,
    ledgers_on,
    unreadable_ledgers,
)
from bkctl.quorum.reachability import SECURITY_FAULTS
from bkctl.runtime.advice import Command
from bkctl.runtime.text import first_of

LONGER_TIMEOUT_S = 120
LONGER_CHECK = Command("health --timeout", LONGER_TIMEOUT_S)

_PERSISTENT_MARKER_MS = 600_000  # a younger marker is part of normal re-replication
_LOSS_CODES = ("ENTRIES_UNREPAIRED", "DATA_INCOMPLETE", "LEDGERS_UNDERREPLICATED")
# These follow from the absence of bookies, so they need no other remedy if all bookies are stopped.
_ALL_STOPPED_CODES = ("NO_WRITABLE_BOOKIE", "AUDITOR_MISSING", "LEDGERS_UNDERREPLICATED", "MARKS_NOT_MOVING")
# While one of these lasts, waiting does not restore the replicas.
_REPAIR_OBSTACLES = ("REPLICATION_BLOCKED", "REPAIRS_LACK_SPACE", "MARKS_NOT_MOVING", "WORKER_STUCK")


@dataclass(frozen=True, slots=True)
class StoppedBookies:
    """Unavailable bookies whose data is on this machine. `text` states that, and `command` starts them."""

    bookie_ids: tuple[str, ...]
    text: str
    command: Command

    def __str__(self) -> str:
        return f"{self.text}; start with: {self.command}"

    def are_all(self, snapshot: Snapshot) -> bool:
        """Return whether the cluster has no other bookies."""
        return all(bookie.bookie_id in self.bookie_ids for bookie in snapshot.bookies)

    def explain(self, problem: Problem, snapshot: Snapshot) -> bool:
        """Return whether starting the bookies is the remedy for a problem."""
        if problem.code in ("BOOKIE_LOST", "BOOKIE_UNREACHABLE"):
            return problem.subject in self.bookie_ids
        if problem.code == "NO_BOOKIE_REACHABLE":
            return any(b.condition == "down" and b.bookie_id in self.bookie_ids for b in snapshot.bookies)
        if problem.code == "REPLICATION_BLOCKED":
            unreadable = unreadable_ledgers(snapshot)
            return not unreadable or any(each in self.bookie_ids for each in unreadable[0].missing)
        if problem.code in ("TOO_FEW_WRITABLE", "REPAIRS_LACK_SPACE"):
            return True
        return problem.code in _ALL_STOPPED_CODES and self.are_all(snapshot)


class LastResort(NamedTuple):
    """A drastic step. `command` ends `text`, so that no other words are pasted with it."""

    text: str
    command: Command | None = None


class NextStep(NamedTuple):
    """The remedy for a problem: what a person must do, a command that makes progress, or both."""

    action: str
    command: Command | None


def next_step(problem: Problem, snapshot: Snapshot | None, stopped: StoppedBookies | None = None) -> NextStep:
    """Return what an operator should do next."""
    if snapshot is not None and stopped is not None and stopped.explain(problem, snapshot):
        return NextStep("", stopped.command)
    by_cause = _BY_CAUSE.get(problem.code)
    step = None if by_cause is None or snapshot is None else by_cause(problem, snapshot)
    return step or _default(problem.code, problem.subject)


def additional_step(
    effect: Problem, snapshot: Snapshot, stopped: StoppedBookies | None = None
) -> NextStep | None:
    """Return what a consequence needs besides the remedy for its cause, or None."""
    if stopped is not None and stopped.explain(effect, snapshot):
        return None
    return _BESIDE_CAUSE[effect.code](effect, snapshot) if effect.code in _BESIDE_CAUSE else None


def _default(code: str, subject: str = "") -> NextStep:
    return NextStep(EXPLANATIONS[code].action_for(subject), EXPLANATIONS[code].next_for(subject))


def suggest_command(
    problem: Problem, snapshot: Snapshot | None, stopped: StoppedBookies | None = None
) -> Command:
    """Return the command of `next_step`, or else the one that explains the problem."""
    return next_step(problem, snapshot, stopped).command or EXPLANATIONS[problem.code].explaining_command


def suggest_last_resort(
    problem: Problem, snapshot: Snapshot | None, stopped: StoppedBookies | None = None
) -> str | None:
    """Return the text of `last_resort`, or None."""
    found = last_resort(problem, snapshot, stopped)
    return None if found is None else found.text


def last_resort(
    problem: Problem, snapshot: Snapshot | None, stopped: StoppedBookies | None = None
) -> LastResort | None:
    """Return the drastic step that resolves a problem if nothing else does, or None if there is none."""
    if problem.code == "METADATA_STORE_OLDER":
        command = Command("gc accept-store")
        text = f"if the current store cannot be restored, accept this one before the bookies start: {command}"
        return LastResort(text, command)
    if problem.code == "METADATA_MIGRATED":
        return LastResort(
            "stop bkctl's bookies, and start Apache BookKeeper on their directories with the new metadata URI"
        )
    if snapshot is None or snapshot.reaches_no_bookie:
        return None
    if stopped is not None and (problem.code in _LOSS_CODES or stopped.explain(problem, snapshot)):
        return None  # the stopped bookies may have the entries
    if problem.code == "BOOKIE_LOST" and _lost_bookie(problem, snapshot) is None:
        found = ledgers_on(snapshot, problem.subject)
        if found is not None and not found.ledgers:
            command = Command("bookie decommission", problem.subject)
            return LastResort(f"if it cannot be restarted: {command}", command)
    if problem.code == "REPLICATION_BLOCKED" and (unreadable := unreadable_ledgers(snapshot)):
        options = (word for bookie_id in unreadable[0].missing for word in ("--lost-bookie", bookie_id))
        return _accept_loss("if those bookies never return", unreadable[0].ledger_id, *options)
    is_suspended = problem.code == "GC_PAUSED" and _paused_compaction(problem, snapshot) is not None
    if is_suspended and SUSPENSION_KEY not in problem.text:  # a bookie of bkctl names the setting itself
        return LastResort(
            "a full disk suspends its compactions: delete ledgers, or set isForceGCAllowWhenNoSpace=true"
        )
    if (
        problem.code == "ENTRIES_UNREPAIRED"
        and (lost := _ledger_with_lost_entries(problem, snapshot)) is not None
    ):
        return _accept_loss("if no backup has them", lost)
    if problem.code == "DATA_INCOMPLETE":
        failing = _failing_ledger(problem, snapshot)
        return None if failing is None else _accept_loss("if it persists", failing)
    if problem.code != "LEDGERS_UNDERREPLICATED" or _stalled_replication(problem, snapshot) is not None:
        return None
    # Corrupt entries are invisible in the metadata: their ledger just keeps its marker.
    if (marker := _oldest_marker(snapshot)) is None:
        return None
    if marker.marked_ms and snapshot.taken_ms - marker.marked_ms < _PERSISTENT_MARKER_MS:
        return None
    diagnosis = Command("ledger diagnose", marker.ledger_id)
    return _accept_loss(f"if it persists, and '{diagnosis}' finds no other remedy", marker.ledger_id)


def _accept_loss(condition: str, ledger_id: int, *options: str) -> LastResort:
    command = Command("ledger accept-loss", ledger_id, *options)
    return LastResort(f"{condition}, give up the lost entries or the unknown end: {command}", command)


def _missing_parent(_problem: Problem, snapshot: Snapshot) -> NextStep:
    """One collection suffices, and each ends the time in which its bookie's deletions can be undone."""
    for bookie in snapshot.bookies:
        if bookie.condition in ("rw", "ro") and any(each.protocol == ADMIN_GRPC for each in bookie.endpoints):
            return _default("METADATA_PARENT_MISSING", bookie.bookie_id)
    return NextStep("create that node with a client of Oxia, or start a bookie of bkctl", None)


def _lost_bookie(problem: Problem, snapshot: Snapshot) -> NextStep | None:
    if snapshot.store.value is not None and snapshot.store.value.refusing_bookies:
        return _default("METADATA_STORE_OLDER")  # its ledgers are not to be trusted
    if (bookie := snapshot.bookie(problem.subject)) is not None and bookie.in_maintenance(snapshot.taken_ms):
        return _default("BOOKIE_IN_MAINTENANCE", problem.subject)
    return None


def _unreachable_bookie(problem: Problem, snapshot: Snapshot) -> NextStep | None:
    subject = snapshot.bookie(problem.subject)
    if subject is None or subject.space.fault not in SECURITY_FAULTS:
        return None
    return NextStep("match this client's security settings to the bookie's", Command("doctor tls"))


def _no_reachable_bookie(_problem: Problem, snapshot: Snapshot) -> NextStep | None:
    faults = {bookie.space.fault for bookie in snapshot.bookies if bookie.condition != "lost"}
    may_be_slow = faults == {ConnectionFault.TIMEOUT} and snapshot.membership.error is None
    return NextStep("", LONGER_CHECK) if may_be_slow else None


def _no_writable_bookie(problem: Problem, snapshot: Snapshot) -> NextStep | None:
    action = _default(problem.code).action
    if snapshot.count("down"):
        return NextStep(action, Command("bookie ping --all"))
    return NextStep(action, Command("bookie why-readonly")) if snapshot.count("ro") else None


def _stalled_replication(_problem: Problem, snapshot: Snapshot) -> NextStep | None:
    replication = snapshot.replication.value
    if replication is None:
        return None
    if not replication.running:
        return _default("AUDITOR_MISSING")
    return None if replication.enabled else _default("REPLICATION_DISABLED")


def _under_replication(problem: Problem, snapshot: Snapshot) -> NextStep | None:
    if stalled := _stalled_replication(problem, snapshot):
        return stalled
    is_held_up = any(each.code in _REPAIR_OBSTACLES for each in snapshot.problems)
    return _default(problem.code)._replace(action="") if is_held_up else None


def _blocked_replication(problem: Problem, snapshot: Snapshot) -> NextStep | None:
    if are_only_imports_blocked(snapshot):
        return _unfinished_import(problem, snapshot)
    return _unreadable_ledger(problem, snapshot)


def _unreadable_ledger(_problem: Problem, snapshot: Snapshot) -> NextStep | None:
    unreadable = unreadable_ledgers(snapshot)
    return NextStep("", Command("ledger diagnose", unreadable[0].ledger_id)) if unreadable else None


def _unfinished_import(_problem: Problem, snapshot: Snapshot) -> NextStep:
    step, counts = _default("IMPORT_UNFINISHED"), snapshot.counts.value
    is_running = counts is not None and counts.is_import_running
    return step._replace(action="wait for the import that is running") if is_running else step


def _repairs_without_space(_problem: Problem, snapshot: Snapshot) -> NextStep | None:
    return _default("DELETIONS_PAUSED") if are_repairs_held_by_pause(snapshot) else None


def _incomplete_data(problem: Problem, snapshot: Snapshot) -> NextStep | None:
    failing = _failing_ledger(problem, snapshot)
    return None if failing is None else NextStep("", Command("ledger diagnose", failing))


def _unrepaired_entries(problem: Problem, snapshot: Snapshot) -> NextStep | None:
    lost = _ledger_with_lost_entries(problem, snapshot)
    return None if lost is None else NextStep("", Command("ledger verify", lost))


def _failing_ledger(problem: Problem, snapshot: Snapshot) -> int | None:
    bookie = snapshot.bookie(problem.subject)
    statistics = None if bookie is None else bookie.statistics.value
    return None if statistics is None else statistics.integrity_failed_ledger


def _ledger_with_lost_entries(problem: Problem, snapshot: Snapshot) -> int | None:
    bookie = snapshot.bookie(problem.subject)
    scrub = None if bookie is None else bookie.scrub
    return next((each.ledger_id for each in scrub.unrepaired if each.lost), None) if scrub else None


def _oldest_marker(snapshot: Snapshot) -> ReplicationMarker | None:
    """Return the marker that has waited longest although the ledger's metadata shows no obstacle."""
    markers = () if snapshot.replication.value is None else snapshot.replication.value.marks
    waiting = [marker for marker in markers if not marker.obstacle]
    return min(waiting, key=lambda marker: marker.marked_ms or snapshot.taken_ms, default=None)


def _corrupt_log(problem: Problem, snapshot: Snapshot) -> NextStep | None:
    """Another scrub would change nothing once the entries are repaired."""
    bookie = snapshot.bookie(problem.subject)
    if bookie is None or bookie.scrub is None or not bookie.scrub.corrupt_logs or bookie.scrub.unrepaired:
        return None
    return NextStep("", Command("gc run", problem.subject, "--major", "--wait"))


def _offline_directory(problem: Problem, snapshot: Snapshot) -> NextStep | None:
    return _stalled_replication(problem, snapshot) if problem.severity is Severity.ERROR else None


def _full_disk(problem: Problem, snapshot: Snapshot) -> NextStep | None:
    """Name the foreign files if they take most of the space, because the other remedies would hardly help."""
    bookie = snapshot.bookie(problem.subject)
    if bookie is None or (statistics := bookie.statistics.value) is None:
        return None
    full = {each.path for each in statistics.directories if each.state == "ro"}
    paths = full or {each.path for each in statistics.directories if each.kind == "ledgers"}
    disks = (disk for disk in statistics.gc.disks if paths.intersection(disk.paths))
    fullest = min(disks, key=lambda disk: disk.free_bytes / (disk.total_bytes or 1), default=None)
    if fullest is None or not fullest.is_foreign:
        return None
    share = fullest.other_bytes / fullest.total_bytes
    action = f"remove foreign files, which use {share:.0%} of the disk, or grow it"
    return _default(problem.code, problem.subject)._replace(action=action)


def _paused_compaction(problem: Problem, snapshot: Snapshot) -> NextStep | None:
    """Suggest `gc run` if a full disk has paused compaction, since `gc resume` ends only a manual pause."""
    bookie = snapshot.bookie(problem.subject)
    reasons = () if bookie is None or bookie.statistics.value is None else bookie.statistics.value.gc.paused
    by_disk = reasons and all(reason.endswith(DISK_FULL) for reason in reasons)
    return NextStep("", Command("gc run", problem.subject, "--major")) if by_disk else None


def _mixed_versions(problem: Problem, snapshot: Snapshot) -> NextStep:
    """Name the bookies of each version, which no command lists."""
    by_version: dict[str, list[str]] = {}
    for bookie in snapshot.bookies:
        if bookie.version and bookie.condition != "lost":
            by_version.setdefault(bookie.version, []).append(bookie.bookie_id)
    listed = "; ".join(f"{version}: {first_of(ids, 3)}" for version, ids in sorted(by_version.items()))
    return NextStep(f"{_default(problem.code).action} ({listed})", None)


def _partial_scan(problem: Problem, _snapshot: Snapshot) -> NextStep | None:
    return NextStep(CHECK_STORE, None) if problem.severity is Severity.WARNING else None


_Choice = Callable[[Problem, Snapshot], NextStep | None]
_BESIDE_CAUSE: dict[str, _Choice] = {
    "LEDGERS_UNDERREPLICATED": _stalled_replication,
    "REPLICATION_BLOCKED": _unreadable_ledger,
    "DATA_INCOMPLETE": _incomplete_data,
    "GC_PAUSED": _paused_compaction,
}
_BY_CAUSE: dict[str, _Choice] = {
    **_BESIDE_CAUSE,
    "METADATA_PARENT_MISSING": _missing_parent,
    "BOOKIE_LOST": _lost_bookie,
    "BOOKIE_UNREACHABLE": _unreachable_bookie,
    "NO_BOOKIE_REACHABLE": _no_reachable_bookie,
    "NO_WRITABLE_BOOKIE": _no_writable_bookie,
    "TOO_FEW_WRITABLE": _no_writable_bookie,
    "LEDGERS_UNDERREPLICATED": _under_replication,
    "REPLICATION_BLOCKED": _blocked_replication,
    "IMPORT_UNFINISHED": _unfinished_import,
    "MARKS_NOT_MOVING": _stalled_replication,
    "REPAIRS_LACK_SPACE": _repairs_without_space,
    "ENTRIES_UNREPAIRED": _unrepaired_entries,
    "ENTRY_LOG_DAMAGED": _corrupt_log,
    "DIRECTORY_FULL": _full_disk,
    "DISK_NEARLY_FULL": _full_disk,
    "DIR_SKEW": _full_disk,
    "DIRECTORY_OFFLINE": _offline_directory,
    "LEDGERS_PARTIALLY_SEEN": _partial_scan,
    "VERSION_MIXED": _mixed_versions,
}

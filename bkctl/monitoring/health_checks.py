"""The health checks, which derive a cluster's problems from a snapshot.

Each problem has a code and a severity. Programs rely on the codes, so they never change; `health_codes`
explains them. Data that has not been read yet is not a problem while a later snapshot may still provide it.
For a one-time check, `find_unchecked` reports such data.
"""

from collections import Counter
from collections.abc import Iterator
from dataclasses import replace

from bkctl.errors import ConnectionFault
from bkctl.formats.scrub import PAUSED, ScrubStatus
from bkctl.formats.service_info import ADMIN_GRPC
from bkctl.formats.space_obstacles import DELETIONS_PAUSED
from bkctl.monitoring.disk_health import (
    check_bottlenecks,
    describe_slow,
    describe_stuck_journals,
    describe_stuck_ledger_directories,
    describe_unreliable,
    median_syncs_ms,
)
from bkctl.monitoring.event_log import down_since_ms
from bkctl.monitoring.settings import SYNC_SLOW_MS
from bkctl.monitoring.snapshot import (
    Bookie,
    BookieState,
    BookieStatistics,
    Certificate,
    Maintenance,
    Problem,
    Replication,
    ReplicationMarker,
    Severity,
    Snapshot,
    StoreState,
)
from bkctl.monitoring.sources.api import hosts_of
from bkctl.monitoring.sources.obstacles import cause_of
from bkctl.monitoring.under_replication import (
    are_repairs_held_by_pause,
    describe_replication,
    describe_space,
    ledgers_on,
    under_replicated,
    unreadable_ledgers,
)
from bkctl.quorum.reachability import Failure, Unreachable, find_unreachable
from bkctl.runtime.connection_errors import names
from bkctl.runtime.text import TIMEOUT_REASON, count_of, first_of, strip_bookie_prefix
from bkctl.runtime.timestamps import iso_time
from bkctl.security.certificate import RENEWAL_LEAD_MS, format_days
from bkctl.types import BookieId

DISK_WARNING_RATIO = 0.90  # bookies become read-only at 0.95 (diskUsageThreshold)
DISK_ERROR_RATIO = 0.95
SKEW_RATIO = 0.30  # difference between the fullest and the emptiest ledger directory of a bookie
SKEW_USED_RATIO = 0.70  # usage of the fullest one; below this, the difference does no harm yet
UNSYNCED_SLOW_MS = 5_000  # age of an unsynced record; by default, its add has timed out by then
WORKER_STUCK_MS = 3_600_000  # time spent on one ledger; Apache BookKeeper's workers give up after minutes
COPIED_PER_MS_MIN = 5_000  # assumed minimum copy rate in bytes, which extends the limit for large ledgers
ELECTION_GRACE_MS = 30_000  # time allowed for the auditor election after a bookie starts
DISABLED_GRACE_MS = 3_600_000  # how long autorecovery may be disabled for maintenance without a warning
EXPIRY_GRACE_MS = 60_000  # time for autorecovery to remove an expired maintenance, and for clock skew
MARKER_WAIT_MS = 3_600_000  # how long an under-replicated ledger may wait while all workers are idle

NOT_RUNNING = "autorecovery is not running, so the ledgers of a lost bookie are not re-replicated"
ELECTION_PENDING = "no bookie is the auditor yet: some have only just started"
_NOTHING_RESPONDS = (
    "neither the metadata store nor any bookie responds, so their state is unknown;"
    " check this machine's network, tunnel or proxy first"
)

_RANKS = {Severity.ERROR: 0, Severity.WARNING: 1, Severity.INFO: 2}


def find_problems(snapshot: Snapshot) -> tuple[Problem, ...]:
    """Run all health checks on a snapshot, and return the problems, most severe first."""
    found = [*_check_store(snapshot.store.value or StoreState())]
    if _is_unreadable(snapshot):
        return tuple(found)
    unreachable = _find_unreachable(snapshot)
    found += [*_check_metadata(snapshot, unreachable), *_check_quorums(snapshot), *_check_ledgers(snapshot)]
    if snapshot.replication.error is not None and snapshot.membership.error is None:
        found.append(_unknown_replication(snapshot.replication.error))
    if snapshot.replication.value is not None:
        found += _check_under_replication(snapshot)
        found += _check_replication(snapshot.replication.value, snapshot.taken_ms)
        found += _check_auditor(snapshot.replication.value, snapshot.bookies)
    for bookie in snapshot.bookies:
        found += _check_bookie(bookie, snapshot)
        found += _check_maintenance(bookie, snapshot.taken_ms)
        found += _check_extension(bookie)
        found += _check_security(bookie, snapshot.taken_ms)
        found += _check_directory_states(bookie, snapshot.replication.value)
    found += _check_space(snapshot)
    found += _check_slow_disks(snapshot.bookies)
    found += _check_versions(snapshot)
    if unreachable:
        found = [problem for problem in found if problem.code != "BOOKIE_UNREACHABLE"]
    return sort_by_severity(found)


def find_unchecked(
    snapshot: Snapshot, *, ledgers: bool, replication: bool, statistics: bool = False
) -> Iterator[Problem]:
    """Yield a problem for each part of the cluster that a one-time check failed to read.

    The flags specify whether the check was meant to cover the ledgers, autorecovery and bookie statistics.
    """
    if _is_unreadable(snapshot):
        return
    for bookie_id in snapshot.pending_bookies:  # still queued behind many unresponsive bookies
        yield Problem("BOOKIE_UNREACHABLE", Severity.ERROR, bookie_id, TIMEOUT_REASON)
    for bookie in snapshot.bookies if statistics else ():
        if bookie.space.value and bookie.statistics.read_ms is None and bookie.statistics.error is None:
            yield from _unchecked_bookie(bookie, TIMEOUT_REASON)
    if snapshot.membership.value is None:
        return
    if replication and snapshot.replication.value is None and snapshot.replication.error is None:
        yield _unknown_replication(TIMEOUT_REASON)
    counts = snapshot.counts.value
    if ledgers and (counts is None or not counts.complete):
        seen, total = (0, None) if counts is None else (counts.ledgers, counts.estimated_total)
        text = f"only {count_of(seen, 'ledger was', 'ledgers were')} checked"
        if total:
            text = f"only {seen:,} of about {count_of(total, 'ledger')} were checked"
        if snapshot.counts.error is None:
            severity, text = Severity.INFO, f"{text} in time; the next check continues there"
        else:
            severity, text = Severity.WARNING, f"{text}: {snapshot.counts.error}"
        yield Problem("LEDGERS_PARTIALLY_SEEN", severity, "", text)
    elif counts is not None and counts.streams_error:
        text = f"the ledgers of streams were not checked: {counts.streams_error}"
        yield Problem("LEDGERS_PARTIALLY_SEEN", Severity.WARNING, "", text)
    elif counts is not None and counts.streams_checked:
        checked, listed = counts.streams_checked
        part = f"only {checked:,} of at least {listed:,} streams were" if listed else "the streams were not"
        yield Problem("LEDGERS_PARTIALLY_SEEN", Severity.INFO, "", f"{part} checked in time")


def sort_by_severity(problems: list[Problem]) -> tuple[Problem, ...]:
    """Sort problems with the most severe first. Problems of equal severity keep their order."""
    return tuple(sorted(problems, key=lambda problem: _RANKS[problem.severity]))


def _is_unreadable(snapshot: Snapshot) -> bool:
    """Return whether all reads are rejected because Pulsar has migrated away from the store."""
    store = snapshot.store.value
    return store is not None and store.abandoned and snapshot.membership.error is not None


def _check_store(store: StoreState) -> Iterator[Problem]:
    if store.abandoned:
        yield Problem("METADATA_MIGRATED", Severity.ERROR, "", store.migration_text)
    elif store.migration_text:
        text = f"{store.migration_text}: ledgers cannot be created, closed or repaired"
        yield Problem("METADATA_MIGRATING", Severity.ERROR, "", text)
    if store.followed_uri:
        text = f"the metadata URI names ZooKeeper, but Pulsar has migrated to {store.followed_uri}"
        yield Problem("METADATA_URI_OUTDATED", Severity.WARNING, "", text)
    for holder in store.migration_blockers:
        text = "cannot follow a migration of the metadata to Oxia, and would make Pulsar 5.0 abort it"
        yield Problem("PULSAR_MIGRATION_BLOCKED", Severity.INFO, holder, text)
    if store.refusing_bookies:
        text = f"the metadata store is older than the data of {names(store.refusing_bookies)}"
        yield Problem("METADATA_STORE_OLDER", Severity.ERROR, "", text)
    if store.missing_parents:
        text = f"Apache bookies may delete the ledgers below the missing node {names(store.missing_parents)}"
        yield Problem("METADATA_PARENT_MISSING", Severity.ERROR, "", text)


def _find_unreachable(snapshot: Snapshot) -> Unreachable | None:
    probes = {b.bookie_id: b.space for b in snapshot.bookies if b.state is not BookieState.LOST}
    failures = {name: Failure(probe.error, probe.fault) for name, probe in probes.items() if probe.error}
    return find_unreachable(probes, failures)


def _check_metadata(snapshot: Snapshot, unreachable: Unreachable | None) -> Iterator[Problem]:
    membership = snapshot.membership
    if membership.error is not None:
        yield Problem("METADATA_UNREACHABLE", Severity.ERROR, "", membership.error)
    elif snapshot.store.error is not None:
        text = f"cannot determine whether the metadata store is current: {snapshot.store.error}"
        yield Problem("METADATA_STATE_UNKNOWN", Severity.WARNING, "", text)
    writable = snapshot.count("rw")
    if unreachable:
        # Outdated registrations do not show that the bookies are running.
        text = str(unreachable) if membership.error is None or unreachable.is_proxy else _NOTHING_RESPONDS
        yield Problem("NO_BOOKIE_REACHABLE", Severity.ERROR, "", text)
        writable = sum(bookie.state is BookieState.WRITABLE for bookie in snapshot.bookies)
    if membership.value is not None and not writable:
        yield Problem("NO_WRITABLE_BOOKIE", Severity.ERROR, "", "no bookie is writable")


def _check_quorums(snapshot: Snapshot) -> Iterator[Problem]:
    """Check the writable bookies against the open ledgers, since new ledgers will use the same quorums."""
    counts, writable = snapshot.counts.value, snapshot.count("rw")
    if counts is None or snapshot.membership.value is None or not writable:
        return
    bookies, wanted = (
        count_of(writable, "writable bookie"),
        counts.open_write_quorum_max,
    )
    writable_ids = [BookieId(b.bookie_id) for b in snapshot.bookies if b.condition == "rw"]
    if (replicas := hosts_of(snapshot.bookies).replicas_max(writable_ids, wanted)) < wanted:
        if replicas < writable:
            bookies += f" on {count_of(replicas, 'host')}"
        text = f"{bookies}, but open ledgers write each entry to {wanted}"
        yield Problem("TOO_FEW_WRITABLE", Severity.ERROR, "", text)
    elif writable < counts.open_ensemble_max:
        text = f"{bookies}, but open ledgers have ensembles of {counts.open_ensemble_max}"
        yield Problem("TOO_FEW_WRITABLE", Severity.WARNING, "", text)


def _lost_text(bookie_id: str, snapshot: Snapshot) -> str:
    since_ms, found = down_since_ms(bookie_id, snapshot.events), ledgers_on(snapshot, bookie_id)
    text = "is down" if since_ms is None else f"has been down for {_span(snapshot.taken_ms - since_ms)}"
    store = snapshot.store.value
    if store is not None and bookie_id in store.refusing_bookies:
        return f"{text}: it refuses to start with an older metadata store"
    if found is not None and found.ledgers:
        ledgers_have = count_of(found.ledgers, "ledger has", "ledgers have")
        text += f"; {'' if found.complete else 'at least '}{ledgers_have} replicas on it"
    elif found is not None:
        text += "; no ledger needs it"
    return f"{text}; restart it"


def _check_bookie(bookie: Bookie, snapshot: Snapshot) -> Iterator[Problem]:
    def problem(code: str, severity: Severity, text: str) -> Problem:
        return Problem(code, severity, bookie.bookie_id, text)

    planned = bookie.in_maintenance(snapshot.taken_ms)
    outage = Severity.WARNING if planned else Severity.ERROR
    if bookie.state is BookieState.LOST:
        text = "is down for maintenance" if planned else _lost_text(bookie.bookie_id, snapshot)
        yield problem("BOOKIE_LOST", outage, text)
        return
    if bookie.space.error is not None:
        mismatch = bookie.space.fault is ConnectionFault.IDENTITY_MISMATCH
        code = "BOOKIE_IDENTITY_MISMATCH" if mismatch else "BOOKIE_UNREACHABLE"
        yield problem(code, outage, bookie.unreachable_reason)
    statistics = bookie.statistics.value
    reasons = "; ".join(statistics.readonly_reasons) if statistics is not None else ""
    if bookie.state is BookieState.READONLY:
        yield problem("BOOKIE_READONLY", Severity.WARNING, reasons or "does not accept adds")
    elif reasons:
        yield problem("BOOKIE_READONLY", Severity.WARNING, f"{reasons}; but it is registered as writable")
    if not bookie.has_cookie:
        yield problem("BOOKIE_WITHOUT_COOKIE", Severity.WARNING, "is registered, but has no cookie")
    used = 0.0 if bookie.space.value is None else bookie.space.value.used_ratio
    if used >= DISK_WARNING_RATIO:
        severity = Severity.ERROR if used >= DISK_ERROR_RATIO else Severity.WARNING
        yield problem("DISK_NEARLY_FULL", severity, f"{used:.0%} of its ledger directories are used")
    if bookie.statistics.value is not None:
        for code, severity, text in _check_statistics(bookie.statistics.value, used):
            yield problem(code, severity, text)
    if bookie.statistics.error is not None:
        yield from _unchecked_bookie(bookie, strip_bookie_prefix(bookie.statistics.error, bookie.bookie_id))


def _unchecked_bookie(bookie: Bookie, why: str) -> Iterator[Problem]:
    """Report a running bookie whose admin service gave no statistics. Apache bookies have no such service."""
    if bookie.condition in ("rw", "ro") and any(each.protocol == ADMIN_GRPC for each in bookie.endpoints):
        text = f"its disks, data and certificates were not checked: {why}"
        yield Problem("BOOKIE_UNCHECKED", Severity.WARNING, bookie.bookie_id, text)


def _check_maintenance(bookie: Bookie, now_ms: int) -> Iterator[Problem]:
    if (maintenance := bookie.maintenance) is None:
        return
    if left_ms := maintenance.left_ms(now_ms):
        text = f"is in maintenance for another {_minutes(left_ms + 59_999)} ({describe_request(maintenance)})"
        yield Problem("BOOKIE_IN_MAINTENANCE", Severity.INFO, bookie.bookie_id, text)
    elif (over_ms := now_ms - maintenance.until_ms) >= EXPIRY_GRACE_MS:
        text = f"its maintenance expired {_minutes(over_ms)} ago; lostBookieRecoveryDelay may still be raised"
        yield Problem("MAINTENANCE_EXPIRED", Severity.WARNING, bookie.bookie_id, text)


def describe_request(maintenance: Maintenance) -> str:
    """Return who requested a maintenance, and why."""
    return f"{maintenance.holder}: {maintenance.reason}" if maintenance.reason else maintenance.holder


def _check_directory_states(bookie: Bookie, replication: Replication | None) -> Iterator[Problem]:
    statistics = None if bookie.state is BookieState.LOST else bookie.statistics.value
    directories = [each for each in statistics.directories if each.kind == "ledgers"] if statistics else []
    offline = [f"{each.path} is offline ({each.reason})" for each in directories if each.state == "offline"]
    if offline:
        severity, text = Severity.WARNING, "; ".join(offline)
        if replication and replication.mark_count and not (replication.running and replication.enabled):
            state = "disabled" if replication.running else "not running"
            severity, text = Severity.ERROR, f"{text}; autorecovery is {state}, so no replica is restored"
        yield Problem("DIRECTORY_OFFLINE", severity, bookie.bookie_id, text)
    if restoring := [each.path for each in directories if each.state == "restoring"]:
        text = f"is restoring {', '.join(restoring)}"
        yield Problem("DIRECTORY_RESTORING", Severity.INFO, bookie.bookie_id, text)
    if retained := [
        f"{count_of(each.retained_journal_files, 'journal file')} for {each.path}"
        for each in directories
        if each.retained_journal_files
    ]:
        text = f"keeps unflushed entries in {', '.join(retained)}"
        yield Problem("JOURNAL_FILES_RETAINED", Severity.INFO, bookie.bookie_id, text)


def _check_security(bookie: Bookie, now_ms: int) -> Iterator[Problem]:
    if (statistics := bookie.statistics.value) is None:
        return
    if fault := statistics.internal_client_fault:
        yield Problem("INTERNAL_CLIENT_REJECTED", Severity.WARNING, bookie.bookie_id, fault)
    certificates = list(statistics.other_certificates)
    if (ends_ms := statistics.certificate_ends_ms) is not None:
        due_ms = statistics.certificate_due_ms or ends_ms - RENEWAL_LEAD_MS
        certificates.insert(0, Certificate("certificate", ends_ms, due_ms, statistics.certificate_fault))
    # Events and metrics identify a problem by its code and subject, so each code is reported once.
    if unusable := [each for each in certificates if each.fault]:
        text = "; ".join(
            f"it cannot use its new {c.name}, and keeps the old one: {c.fault}" for c in unusable
        )
        yield Problem("CERTIFICATE_UNUSABLE", Severity.WARNING, bookie.bookie_id, text)
    if due := [each for each in certificates if now_ms >= each.due_ms]:
        severity = Severity.ERROR if any(each.ends_ms <= now_ms for each in due) else Severity.WARNING
        text = "; ".join(_describe_expiry(each, now_ms) for each in due)
        yield Problem("CERTIFICATE_ENDS", severity, bookie.bookie_id, text)


def _describe_expiry(certificate: Certificate, now_ms: int) -> str:
    if certificate.ends_ms <= now_ms:
        return f"its {certificate.name} has expired, so TLS peers reject it"
    return f"its {certificate.name} expires in {format_days(certificate.ends_ms - now_ms)}"


def _check_disks(statistics: BookieStatistics) -> Iterator[tuple[str, Severity, str]]:
    for directory in statistics.directories:
        if directory.state == "failed":
            yield "DIRECTORY_FAILED", Severity.ERROR, f"{directory.path} has failed"
        elif directory.state == "ro":
            yield "DIRECTORY_FULL", Severity.WARNING, f"{directory.path} is full"
    skew = _skew(statistics)
    if skew is not None:
        yield "DIR_SKEW", Severity.WARNING, skew
    if stuck := describe_stuck_ledger_directories(statistics.directories):
        yield "DIRECTORY_STUCK", Severity.ERROR, stuck
    if stuck := describe_stuck_journals(statistics.directories):
        yield "JOURNAL_STUCK", Severity.ERROR, stuck
    elif slow := _describe_slow_journal(statistics):
        yield "JOURNAL_SLOW", Severity.WARNING, slow
    if unreliable := describe_unreliable(statistics.directories):
        yield "DISK_UNRELIABLE", Severity.WARNING, unreliable


def _check_statistics(statistics: BookieStatistics, used_ratio: float) -> Iterator[tuple[str, Severity, str]]:
    from bkctl.monitoring.space_health import describe_nearly_full, describe_obstacles, describe_pause

    if used_ratio < DISK_WARNING_RATIO and (nearly_full := describe_nearly_full(statistics)):
        yield "DISK_NEARLY_FULL", Severity.WARNING, nearly_full
    yield from _check_disks(statistics)
    yield from check_bottlenecks(statistics.bottlenecks)
    if statistics.gc.kept_logs:
        yield "ENTRY_LOGS_KEPT", Severity.WARNING, "; ".join(statistics.gc.kept_logs)
    if statistics.gc.error is not None:
        yield "GC_FAILED", Severity.WARNING, statistics.gc.error
    if statistics.gc.damaged_logs:
        path, why = next(iter(statistics.gc.damaged_logs.items()))
        more = (
            f", and {len(statistics.gc.damaged_logs) - 1} more" if len(statistics.gc.damaged_logs) > 1 else ""
        )
        yield (
            "ENTRY_LOG_DAMAGED",
            Severity.WARNING,
            f"{path} is corrupt and is skipped by garbage collection{more}: {why}",
        )
    if retained := statistics.gc.retained_ledgers:
        ledgers = count_of(retained, "ledger")
        yield (
            "LEDGERS_RETAINED",
            Severity.WARNING,
            f"keeps {ledgers} whose metadata was deleted, is missing or belongs to a newer ledger",
        )
    if statistics.integrity:
        yield (
            "DATA_INCOMPLETE",
            Severity.WARNING,
            f"is restoring lost entries from other bookies: {statistics.integrity}",
        )
    if statistics.gc.paused:
        yield "GC_PAUSED", Severity.WARNING, describe_pause(statistics.gc)
    if obstacles := describe_obstacles(statistics.gc):
        yield "GC_BLOCKED", Severity.WARNING, obstacles
    if statistics.scrub is not None:
        yield from _check_scrub(statistics.scrub)


def _describe_slow_journal(statistics: BookieStatistics) -> str:
    # Only `sync_ms` excludes throttled time.
    is_throttled = any(each.resource == "cpu_limit" for each in statistics.bottlenecks)
    if (p99_ms := statistics.journal.sync_p99_ms or 0) >= SYNC_SLOW_MS and not is_throttled:
        return f"99 % of its journal syncs take up to {p99_ms:,.0f} ms"
    if statistics.unsynced_age_ms >= UNSYNCED_SLOW_MS and not is_throttled:
        return f"its oldest unsynced journal record is {statistics.unsynced_age_ms // 1000:,} s old"
    return "; ".join(
        f"the journal in {each.path} needs {each.sync_ms:,.0f} ms per sync"
        for each in statistics.directories
        if each.kind == "journal" and (each.sync_ms or 0) >= SYNC_SLOW_MS
    )


def _check_slow_disks(bookies: tuple[Bookie, ...]) -> Iterator[Problem]:
    medians_ms = median_syncs_ms(bookies)
    for bookie in bookies:
        statistics = None if bookie.state is BookieState.LOST else bookie.statistics.value
        if statistics is not None and (text := describe_slow(statistics.directories, medians_ms)):
            yield Problem("DISK_SLOW", Severity.WARNING, bookie.bookie_id, text)


def _check_scrub(scrub: ScrubStatus) -> Iterator[tuple[str, Severity, str]]:
    if scrub.unrepaired:
        first = scrub.unrepaired[0]
        others = scrub.unrepaired_entries - first.count
        more = f"; nor {others:,} more in other ledgers" if others > 0 else ""
        severity = Severity.ERROR if first.lost else Severity.WARNING
        yield "ENTRIES_UNREPAIRED", severity, f"cannot repair {first}: {first.reason}{more}"
    last = f"the last complete pass ended {iso_time(scrub.last_pass_ms)}" if scrub.last_pass_ms else ""
    last = last or "no pass has been completed"
    if scrub.error:
        yield "SCRUB_FAILED", Severity.WARNING, f"{scrub.error}; {last}"
    if scrub.overdue:
        hours = f"; bkctl.scrubHours limits it to {scrub.hours}" if scrub.hours else ""
        yield "SCRUB_OVERDUE", Severity.WARNING, f"its scrub is overdue: {last}{hours}"
    if scrub.state == PAUSED:
        yield "SCRUB_PAUSED", Severity.INFO, f"scrubbing is paused; {last}"


def _skew(statistics: BookieStatistics) -> str | None:
    """Describe an uneven usage of the ledger directories, or return None.

    Directories on the same file system report the same usage, so they never count as uneven.
    """
    used = [
        (1 - directory.free_bytes / directory.total_bytes, directory.path)
        for directory in statistics.directories
        if directory.kind == "ledgers" and directory.free_bytes is not None and directory.total_bytes
    ]
    if len(used) < 2:
        return None
    (least, emptiest), (most, fullest) = min(used), max(used)
    if most < SKEW_USED_RATIO or most - least < SKEW_RATIO:
        return None
    return f"{fullest} is {most:.0%} used, {emptiest} {least:.0%}"


def _check_auditor(replication: Replication, bookies: tuple[Bookie, ...]) -> Iterator[Problem]:
    if replication.running:
        return
    uptimes_ms = [
        bookie.current_statistics.uptime_ms for bookie in bookies if bookie.current_statistics is not None
    ]
    severity, text = Severity.WARNING, NOT_RUNNING
    is_starting = any(uptime_ms is not None and uptime_ms < ELECTION_GRACE_MS for uptime_ms in uptimes_ms)
    if replication.audited and is_starting:  # the previous auditor's session may not have expired yet
        severity, text = Severity.INFO, ELECTION_PENDING
    elif len(bookies) <= 1:  # no other bookie could receive replicas
        severity = Severity.INFO
    yield Problem("AUDITOR_MISSING", severity, "", text)


def _check_under_replication(snapshot: Snapshot) -> Iterator[Problem]:
    found, replication = under_replicated(snapshot), snapshot.replication.value
    if replication is None:
        return
    if found is not None and found.ledgers:
        problem = Problem("LEDGERS_UNDERREPLICATED", Severity.WARNING, "", describe_replication(snapshot))
        yield problem if replication.mark_count else _without_markers(problem, snapshot)
    if not any(marker.obstacle for marker in replication.marks):
        for problem in _check_obstacles(tuple(unreadable_ledgers(snapshot)), complete=False):
            yield _without_markers(problem, snapshot)


def _check_space(snapshot: Snapshot) -> Iterator[Problem]:
    """Report a lack of space for re-replication. Like `_without_markers`, it never changes the exit code."""
    forecast, replication = snapshot.space_forecast, snapshot.replication.value
    if replication is not None and forecast.repairs.missing_bytes:
        text = describe_space(forecast)
        if are_repairs_held_by_pause(snapshot):
            text = f"deleted ledgers keep space from the repairs, because {DELETIONS_PAUSED}; {text}"
        problem = Problem("REPAIRS_LACK_SPACE", Severity.WARNING, "", text, "LEDGERS_UNDERREPLICATED")
        yield problem if replication.mark_count else _without_markers(problem, snapshot)
    if forecast.loss is not None and forecast.loss.missing_bytes:
        yield Problem("SPARE_SPACE_LOW", Severity.INFO, "", describe_space(forecast))


def _without_markers(problem: Problem, snapshot: Snapshot) -> Problem:
    """Adjust a problem that only the ledger metadata shows, so that it never changes the exit code.

    Monitoring relies on the exit codes of `health`. The problem is therefore muted together with BOOKIE_LOST,
    and is informational if no bookie is lost.
    """
    severity = problem.severity if snapshot.count("lost") else Severity.INFO
    return replace(problem, severity=severity, cause="BOOKIE_LOST")


def _check_replication(replication: Replication, now_ms: int) -> Iterator[Problem]:
    if not replication.enabled:
        yield _disabled_problem(replication, now_ms)
    if replication.deletions_paused:
        text = "deletions are paused, so deleted ledgers and moved replicas keep their space"
        yield Problem("DELETIONS_PAUSED", Severity.WARNING, "", text)
    all_listed = replication.complete and len(replication.marks) >= replication.mark_count
    yield from _check_obstacles(replication.marks, complete=all_listed)
    waiting = (marker.marked_ms for marker in replication.marks if marker.marked_ms and not marker.obstacle)
    waits_ms = now_ms - min(waiting, default=now_ms)
    if replication.enabled and replication.lock_count == 0 and waits_ms >= MARKER_WAIT_MS:
        text = f"no worker is re-replicating; a ledger has waited for {_minutes(waits_ms)}"
        yield Problem("MARKS_NOT_MOVING", Severity.WARNING, "", text)
    for marker in replication.marks:
        if marker.worker is not None and marker.locked_ms is not None:
            held_ms = now_ms - marker.locked_ms
            if held_ms >= WORKER_STUCK_MS + (marker.length_bytes or 0) // COPIED_PER_MS_MIN:
                text = f"has held ledger {marker.ledger_id} for {_minutes(held_ms)}"
                yield Problem("WORKER_STUCK", Severity.WARNING, marker.worker, text)


def _unknown_replication(why: str) -> Problem:
    text = f"cannot determine whether ledgers are under-replicated: {why}"
    return Problem("REPLICATION_UNKNOWN", Severity.WARNING, "", text)


def _disabled_problem(replication: Replication, now_ms: int) -> Problem:
    """Report disabled autorecovery. It becomes a warning only when it outlasts normal maintenance."""
    if replication.switched_off_ms is None:
        return Problem("REPLICATION_DISABLED", Severity.WARNING, "", "re-replication is disabled")
    off_ms = max(now_ms - replication.switched_off_ms, 0)
    severity = Severity.WARNING if off_ms >= DISABLED_GRACE_MS else Severity.INFO
    text = f"re-replication has been disabled for {_minutes(off_ms)}"
    return Problem("REPLICATION_DISABLED", severity, "", text)


def _check_obstacles(markers: tuple[ReplicationMarker, ...], *, complete: bool) -> Iterator[Problem]:
    """Yield one problem that counts each cause. `complete` is False if `markers` are only a sample."""
    blocked = [marker for marker in markers if marker.obstacle]
    if not blocked:
        return
    worst = next((marker for marker in blocked if marker.unreadable), blocked[0])
    text = f"ledger {worst.ledger_id} cannot be re-replicated: {worst.obstacle}"
    causes = Counter(cause_of(marker.obstacle) for marker in blocked)
    at_least = "" if complete else "at least "
    if same := causes.pop(cause_of(worst.obstacle)) - 1:
        text += f"; nor can {at_least}{same:,} more"
    for cause, count in causes.most_common():
        text += f"; {at_least}{count_of(count, 'other ledger is', 'other ledgers are')} blocked: {cause}"
    severity = Severity.ERROR if worst.unreadable else Severity.WARNING
    yield Problem("REPLICATION_BLOCKED", severity, "", text)


def _check_ledgers(snapshot: Snapshot) -> Iterator[Problem]:
    counts = snapshot.counts.value
    if counts is not None and counts.damaged:
        text = f"the metadata of {count_of(counts.damaged, 'ledger')} cannot be read"
        yield Problem("LEDGER_METADATA_DAMAGED", Severity.ERROR, "", text)
    for missing in () if counts is None else counts.missing_stream_ledgers:
        text = f"ledger {missing.ledger_id} does not exist ({missing.owner}), so its records cannot be read"
        yield Problem("STREAM_LEDGER_MISSING", Severity.ERROR, missing.stream, text)
    if counts is not None and counts.stay_in_recovery:
        ledgers_stay = count_of(counts.stay_in_recovery, "ledger stays", "ledgers stay")
        text = f"{ledgers_stay} in recovery, so the last entries cannot be read"
        yield Problem("LEDGERS_IN_RECOVERY", Severity.WARNING, "", text)
    if counts is not None and counts.importing:
        noun, whose = ("ledger", "its") if len(counts.importing) == 1 else ("ledgers", "their")
        ids = first_of([*map(str, counts.importing)], 3)
        text = f"{noun} {ids} cannot be read, because {whose} import"
        if counts.is_import_running:
            yield Problem("IMPORT_UNFINISHED", Severity.INFO, "", f"{text} has not finished")
        else:
            yield Problem("IMPORT_UNFINISHED", Severity.WARNING, "", f"{text} was interrupted")
    if counts is not None and counts.single_replica and len(snapshot.bookies) > 1:
        ledgers_have = count_of(counts.single_replica, "closed ledger has", "closed ledgers have")
        yield Problem("LEDGERS_SINGLE_REPLICA", Severity.INFO, "", f"{ledgers_have} a write quorum of 1")
    if counts is not None and counts.one_rack:
        ledgers_have = count_of(counts.one_rack, "ledger has", "ledgers have")
        text = f"{ledgers_have} all replicas of some entries in one rack"
        yield Problem("COPIES_IN_ONE_RACK", Severity.INFO, "", text)
    if counts is not None and counts.shared_host:
        ledgers_have = count_of(counts.shared_host, "ledger has", "ledgers have")
        text = f"{ledgers_have} several replicas of some entries on one host"
        severity = Severity.WARNING if hosts_of(snapshot.bookies).declared else Severity.INFO
        yield Problem("REPLICAS_SHARE_HOST", severity, "", text)


def _check_extension(bookie: Bookie) -> Iterator[Problem]:
    statistics = bookie.current_statistics
    if statistics is not None and statistics.fallback_reason:
        text = f"is slower without the C extension: {statistics.fallback_reason}"
        yield Problem("BOOKIE_NOT_COMPILED", Severity.INFO, bookie.bookie_id, text)


def _check_versions(snapshot: Snapshot) -> Iterator[Problem]:
    versions = Counter(b.version for b in snapshot.bookies if b.version and b.condition != "lost")
    if len(versions) > 1:
        text = ", ".join(f"{count} with {version}" for version, count in sorted(versions.items()))
        yield Problem("VERSION_MIXED", Severity.INFO, "", f"bookies run different versions: {text}")


def _minutes(span_ms: int) -> str:
    return f"{span_ms // 60_000} min"


def _span(span_ms: int) -> str:
    minutes, seconds = divmod(max(span_ms, 0) // 1000, 60)
    if minutes < 120:
        return _minutes(span_ms) if minutes else f"{seconds} s"
    return f"{minutes // 60:,} h"

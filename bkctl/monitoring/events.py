"""Derives events from two consecutive snapshots, such as a lost bookie or an ensemble change."""

from collections.abc import Callable, Iterator

from bkctl.monitoring.health_checks import describe_request
from bkctl.monitoring.snapshot import Bookie, Event, LedgerRow, LedgerView, Replication, Severity, Snapshot
from bkctl.monitoring.under_replication import describe_under_replicated
from bkctl.runtime.connection_errors import not_responding
from bkctl.runtime.text import count_of
from bkctl.runtime.timestamps import iso_time

_NAMES_MAX = 3  # bookies that one event names

_CONDITIONS = {
    "rw": (Severity.INFO, "is writable"),
    "ro": (Severity.WARNING, "is read-only"),
    "down": (Severity.ERROR, "does not respond"),
    "lost": (Severity.ERROR, "is no longer registered"),
}


def events_between(old: Snapshot, new: Snapshot) -> tuple[Event, ...]:
    """Return the events between two snapshots.

    All events get the time of the newer snapshot, because their exact times are unknown.
    """
    return tuple(
        Event(new.taken_ms, severity, kind, subject, text)
        for severity, kind, subject, text in [
            *_metadata_changes(old, new),
            *_maintenance_changes(old, new),
            *_bookie_changes(old, new),
            *_scrub_changes(old, new),
            *_replication_changes(old, new),
            *_ledger_changes(old, new),
            *_problem_changes(old, new),
        ]
    )


def ledger_lifecycle_events(old: Snapshot, new: Snapshot) -> tuple[Event, ...]:
    """Return events for the ledgers that were created or deleted between two snapshots.

    Both pages must be unfiltered and list open ledgers first. A ledger counts as created if its id is higher
    than every id on the old page. It counts as deleted only if it is absent from a page that contains all
    ledgers.
    """
    old_page, new_page = old.page.value, new.page.value
    if (
        old_page is None
        or new_page is None
        or old_page is new_page
        or not _is_scan_complete(old)
        or not _is_scan_complete(new)
    ):
        return ()
    before = {row.ledger_id: row for row in old_page.rows}
    after = {row.ledger_id: row for row in new_page.rows}
    largest = max(before, default=-1)
    changes = [
        ("ledger_created", ledger_id, _with_owner(f"{row.state}, on {', '.join(row.bookies)}", row))
        for ledger_id, row in sorted(after.items())
        if ledger_id > largest
    ]
    if new_page.matched <= len(after):
        changes += [
            ("ledger_deleted", ledger_id, _with_owner(f"was {before[ledger_id].state}", before[ledger_id]))
            for ledger_id in sorted(before.keys() - after.keys())
        ]
    return tuple(
        Event(new.taken_ms, Severity.INFO, kind, str(ledger_id), text) for kind, ledger_id, text in changes
    )


def _with_owner(text: str, row: LedgerRow) -> str:
    return f"{text} ({row.owner})" if row.owner else text


def _is_scan_complete(snapshot: Snapshot) -> bool:
    return snapshot.counts.value is not None and snapshot.counts.value.complete


_Change = tuple[Severity, str, str, str]


def _metadata_changes(old: Snapshot, new: Snapshot) -> Iterator[_Change]:
    before, after = old.membership.error, new.membership.error
    if before is None and after is not None and not (new.store.value and new.store.value.abandoned):
        yield Severity.ERROR, "metadata_unreachable", "", after
    elif before is not None and after is None:
        yield Severity.INFO, "metadata_reachable", "", "the metadata store is reachable again"


def _bookie_changes(old: Snapshot, new: Snapshot) -> Iterator[_Change]:
    if old.membership.value is None:
        return  # the first list of bookies has no predecessor to compare with
    if new.reaches_no_bookie and not old.reaches_no_bookie:
        yield Severity.ERROR, "bookies_unreachable", "", "no registered bookie responds to this machine"
    elif old.reaches_no_bookie and new.count("rw") + new.count("ro") > len(new.pending_bookies):
        yield Severity.INFO, "bookies_reachable", "", "bookies respond to this machine again"
    before = {bookie.bookie_id: bookie for bookie in old.bookies}
    for bookie in new.bookies:
        known, condition = before.pop(bookie.bookie_id, None), new.condition_of(bookie)
        # Without responses, only the registrations can be compared.
        previous = known and (known.state.value if new.reaches_no_bookie else old.condition_of(known))
        if known is None or previous != condition:
            severity, text = _CONDITIONS[condition]
            if severity is Severity.ERROR and bookie.in_maintenance(new.taken_ms):
                severity = Severity.WARNING
            if known is None:
                text = f"is new, and {text}"
            if condition == "down":
                text = text.replace("does not respond", not_responding(bookie.unreachable_reason))
            yield severity, f"bookie_{condition}", bookie.bookie_id, text
        elif _restarted(known, bookie):
            yield Severity.WARNING, "bookie_restarted", bookie.bookie_id, "has restarted"
    for bookie_id in before:
        yield Severity.INFO, "bookie_removed", bookie_id, "no longer has a cookie or a registration"


def _maintenance_changes(old: Snapshot, new: Snapshot) -> Iterator[_Change]:
    if old.membership.value is None:
        return
    before = {b.bookie_id: b.maintenance for b in old.bookies if b.in_maintenance(old.taken_ms)}
    for bookie in new.bookies:
        known, current = before.get(bookie.bookie_id), bookie.maintenance
        if current is not None and current.left_ms(new.taken_ms):
            if current != known:
                text = f"is in maintenance until {iso_time(current.until_ms)} ({describe_request(current)})"
                renewed = known is not None and known.since_ms == current.since_ms
                kind = "maintenance_extended" if renewed else "maintenance_started"
                yield Severity.INFO, kind, bookie.bookie_id, text
        elif known is not None and known.left_ms(new.taken_ms):
            yield Severity.INFO, "maintenance_ended", bookie.bookie_id, "is no longer in maintenance"
        elif known is not None:
            yield Severity.WARNING, "maintenance_expired", bookie.bookie_id, "its maintenance has expired"


def _scrub_changes(old: Snapshot, new: Snapshot) -> Iterator[_Change]:
    known = {bookie.bookie_id: bookie for bookie in old.bookies}
    for bookie in new.bookies:
        earlier = known.get(bookie.bookie_id)
        if earlier is None or (before := earlier.scrub) is None or (after := bookie.scrub) is None:
            continue
        repaired = after.repaired_entries - (0 if _restarted(earlier, bookie) else before.repaired_entries)
        if repaired > 0:
            text = f"repaired {count_of(repaired, 'corrupt or missing entry')}"
            yield Severity.WARNING, "entries_repaired", bookie.bookie_id, text
        if after.passes and after.last_pass_ms > before.last_pass_ms:
            yield Severity.INFO, "scrub_completed", bookie.bookie_id, "has completed a scrub pass"


def _restarted(before: Bookie, after: Bookie) -> bool:
    old, new = before.statistics.value, after.statistics.value
    if old is None or new is None or old.uptime_ms is None or new.uptime_ms is None:
        return False
    return new.uptime_ms < old.uptime_ms


def _replication_changes(old: Snapshot, new: Snapshot) -> Iterator[_Change]:
    before, after = old.replication.value, new.replication.value
    if before is None or after is None:
        return
    if before.enabled != after.enabled:
        severity = Severity.INFO if after.enabled else Severity.WARNING
        text = f"re-replication was {'enabled' if after.enabled else 'disabled'}"
        yield severity, "replication_switched", "", text
    if before.auditor != after.auditor:
        severity = Severity.WARNING if after.auditor is None else Severity.INFO
        text = "is the auditor" if after.auditor else "there is no auditor"
        yield severity, "auditor_changed", after.auditor or "", text
    newly_missing = _missing(after) - _missing(before)
    if _grew(before.mark_count, after.mark_count) or (newly_missing and before.mark_count):
        of_whom = (
            f"; missing replicas on {', '.join(sorted(newly_missing)[:_NAMES_MAX])}" if newly_missing else ""
        )
        yield (
            Severity.WARNING,
            "ledgers_marked",
            "",
            f"{describe_under_replicated(after.mark_count)}{of_whom}",
        )
    elif after.mark_count == 0 < before.mark_count:
        yield Severity.INFO, "ledgers_repaired", "", "all ledgers are fully replicated again"
    elif _grew(after.mark_count, before.mark_count):
        yield Severity.INFO, "ledgers_repaired", "", describe_under_replicated(after.mark_count, "still")


def _missing(replication: Replication) -> set[str]:
    return {bookie_id for marker in replication.marks for bookie_id in marker.missing}


def _grew(few: int, many: int) -> bool:
    """Return whether a power of two lies between the counts, so that 100,000 ledgers cause few events."""
    return few.bit_length() < many.bit_length()


def _ledger_changes(old: Snapshot, new: Snapshot) -> Iterator[_Change]:
    before = None if old.ledger is None else old.ledger.value
    after = None if new.ledger is None else new.ledger.value
    selected = None
    if before is not None and after is not None and before.row.ledger_id == after.row.ledger_id:
        selected = str(after.row.ledger_id)
        yield from _view_changes(selected, before, after)
    old_page, new_page = old.page.value, new.page.value
    if old_page is None or new_page is None or old_page is new_page:
        return
    known = {row.ledger_id: row for row in old_page.rows}
    for row in new_page.rows:
        earlier, subject = known.get(row.ledger_id), str(row.ledger_id)
        if earlier is None or subject == selected:
            continue
        if row.segment_count > earlier.segment_count:
            yield (
                Severity.WARNING,
                "ensemble_changed",
                subject,
                _with_owner(f"now on {', '.join(row.bookies)}", row),
            )
        if row.stage > earlier.stage:  # a scan can be older than the previous row
            yield (
                Severity.INFO,
                f"ledger_{row.state.lower()}",
                subject,
                _with_owner(f"was {earlier.state}", row),
            )


def _view_changes(subject: str, before: LedgerView, after: LedgerView) -> Iterator[_Change]:
    if after.row.segment_count > before.row.segment_count:
        segment = after.segments[-1]
        text = f"from entry {segment.first_entry_id} on: {', '.join(segment.bookies)}"
        yield Severity.WARNING, "ensemble_changed", subject, _with_owner(text, after.row)
    if after.row.stage > before.row.stage:
        yield (
            Severity.INFO,
            f"ledger_{after.row.state.lower()}",
            subject,
            _with_owner(f"was {before.row.state}", after.row),
        )


def _has_space(snapshot: Snapshot, subject: str) -> bool:
    bookie = snapshot.bookie(subject)
    return bookie is not None and bookie.space.value is not None and bookie.condition in ("rw", "ro")


def _has_statistics(snapshot: Snapshot, subject: str) -> bool:
    bookie = snapshot.bookie(subject)
    return bookie is not None and bookie.statistics.value is not None and bookie.condition in ("rw", "ro")


def _has_replication(snapshot: Snapshot, subject: str) -> bool:
    return snapshot.replication.value is not None


def _has_store_state(snapshot: Snapshot, subject: str) -> bool:
    return snapshot.store.value is not None


def _has_counts(snapshot: Snapshot, subject: str) -> bool:
    return _is_scan_complete(snapshot)


# The problems that have no dedicated event. Each function returns whether a snapshot contains the data that
# the problem is derived from; without that data, the problem's absence means nothing.
_EVIDENCE: dict[str, Callable[[Snapshot, str], bool]] = {
    "DISK_NEARLY_FULL": _has_space,
    "DIRECTORY_FULL": _has_statistics,
    "DIRECTORY_FAILED": _has_statistics,
    "DIRECTORY_OFFLINE": _has_statistics,
    "DIRECTORY_RESTORING": _has_statistics,
    "DIR_SKEW": _has_statistics,
    "INTERNAL_CLIENT_REJECTED": _has_statistics,
    "CERTIFICATE_ENDS": _has_statistics,
    "CERTIFICATE_UNUSABLE": _has_statistics,
    "JOURNAL_SLOW": _has_statistics,
    "JOURNAL_STUCK": _has_statistics,
    "DIRECTORY_STUCK": _has_statistics,
    "ADDS_THROTTLED": _has_statistics,
    "CPU_THROTTLED": _has_statistics,
    "READS_QUEUED": _has_statistics,
    "DISK_SATURATED": _has_statistics,
    "DISK_SLOW": _has_statistics,
    "DISK_UNRELIABLE": _has_statistics,
    "ENTRY_LOGS_KEPT": _has_statistics,
    "GC_BLOCKED": _has_statistics,
    "GC_FAILED": _has_statistics,
    "GC_PAUSED": _has_statistics,
    "ENTRY_LOG_DAMAGED": _has_statistics,
    "ENTRIES_UNREPAIRED": _has_statistics,
    "SCRUB_FAILED": _has_statistics,
    "SCRUB_OVERDUE": _has_statistics,
    "SCRUB_PAUSED": _has_statistics,
    "LEDGERS_RETAINED": _has_statistics,
    "WORKER_STUCK": _has_replication,
    "REPLICATION_BLOCKED": _has_replication,
    "MARKS_NOT_MOVING": _has_replication,
    "TOO_FEW_WRITABLE": _has_counts,
    "LEDGER_METADATA_DAMAGED": _has_counts,
    "STREAM_LEDGER_MISSING": _has_counts,
    "METADATA_MIGRATED": _has_store_state,
    "METADATA_MIGRATING": _has_store_state,
    "METADATA_STORE_OLDER": _has_store_state,
    "METADATA_PARENT_MISSING": _has_store_state,
}


def _problem_changes(old: Snapshot, new: Snapshot) -> Iterator[_Change]:
    before = {(p.code, p.subject): p for p in old.problems if p.code in _EVIDENCE and not p.cause}
    after = {(p.code, p.subject): p for p in new.problems if p.code in _EVIDENCE and not p.cause}
    for (code, subject), problem in after.items():
        known = before.get((code, subject))
        if (known is None and _EVIDENCE[code](old, subject)) or (
            known and known.severity != problem.severity
        ):
            yield problem.severity, code.lower(), subject, problem.text
    for code, subject in sorted(before.keys() - after.keys()):
        if _EVIDENCE[code](new, subject) and not (new.store.value and new.store.value.abandoned):
            yield Severity.INFO, f"{code.lower()}_over", subject, "is resolved"

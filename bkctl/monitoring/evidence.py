"""Decides whether a snapshot proves that a health problem is absent.

A health check reports nothing if it lacks its input. For example, DATA_INCOMPLETE comes from a bookie's
statistics, so it also disappears when that bookie stops responding.
"""

import enum
from collections.abc import Collection

from bkctl.formats.service_info import ADMIN_GRPC
from bkctl.monitoring.snapshot import Bookie, BookieState, Snapshot
from bkctl.monitoring.under_replication import (
    describe_replication,
    failing_bookies,
    ledgers_on,
    under_replicated,
)
from bkctl.runtime.text import strip_bookie_prefix


class Evidence(enum.Enum):
    """The input of a health check, besides the list of bookies, with the codes that depend on it."""

    NONE = (
        "BOOKIE_IN_MAINTENANCE",
        "BOOKIE_WITHOUT_COOKIE",
        "MAINTENANCE_EXPIRED",
        "METADATA_UNREACHABLE",
    )
    ANY_RESPONSE = ("NO_BOOKIE_REACHABLE", "NO_WRITABLE_BOOKIE")
    STORE = (
        "METADATA_MIGRATED",
        "METADATA_MIGRATING",
        "METADATA_PARENT_MISSING",
        "METADATA_STATE_UNKNOWN",
        "METADATA_STORE_OLDER",
        "METADATA_URI_OUTDATED",
        "PULSAR_MIGRATION_BLOCKED",
    )
    AUTORECOVERY = (
        "AUDITOR_MISSING",
        "DELETIONS_PAUSED",
        "MARKS_NOT_MOVING",
        "REPLICATION_DISABLED",
        "REPLICATION_UNKNOWN",
        "WORKER_STUCK",
    )
    LEDGERS = (
        "COPIES_IN_ONE_RACK",
        "IMPORT_UNFINISHED",
        "LEDGERS_IN_RECOVERY",
        "LEDGERS_SINGLE_REPLICA",
        "LEDGER_METADATA_DAMAGED",
        "REPLICAS_SHARE_HOST",
    )
    OPEN_LEDGERS = ("TOO_FEW_WRITABLE",)
    STREAMS = ("LEDGERS_PARTIALLY_SEEN", "STREAM_LEDGER_MISSING")
    REPLICAS = ("LEDGERS_UNDERREPLICATED", "REPLICATION_BLOCKED")
    REPAIR_SPACE = ("REPAIRS_LACK_SPACE",)
    SPARE_SPACE = ("SPARE_SPACE_LOW",)
    SESSIONS = ("BOOKIE_LOST",)
    RESPONSES = (
        "BOOKIE_IDENTITY_MISMATCH",
        "BOOKIE_READONLY",
        "BOOKIE_UNCHECKED",
        "BOOKIE_UNREACHABLE",
        "DISK_NEARLY_FULL",
        "VERSION_MIXED",
    )
    STATISTICS = (
        "ADDS_THROTTLED",
        "ADDS_WAITING",
        "BOOKIE_NOT_COMPILED",
        "CERTIFICATE_ENDS",
        "CERTIFICATE_UNUSABLE",
        "CPU_THROTTLED",
        "DATA_INCOMPLETE",
        "DIRECTORY_FAILED",
        "DIRECTORY_FULL",
        "DIRECTORY_OFFLINE",
        "DIRECTORY_RESTORING",
        "DIRECTORY_STUCK",
        "DIR_SKEW",
        "DISK_SATURATED",
        "DISK_SLOW",
        "DISK_UNRELIABLE",
        "ENTRIES_UNREPAIRED",
        "ENTRY_LOGS_KEPT",
        "ENTRY_LOG_DAMAGED",
        "GC_BLOCKED",
        "GC_FAILED",
        "GC_PAUSED",
        "INTERNAL_CLIENT_REJECTED",
        "JOURNAL_FILES_RETAINED",
        "JOURNAL_SLOW",
        "JOURNAL_STUCK",
        "LEDGERS_RETAINED",
        "READS_QUEUED",
        "SCRUB_FAILED",
        "SCRUB_OVERDUE",
        "SCRUB_PAUSED",
    )

    @property
    def is_per_bookie(self) -> bool:
        return self in (Evidence.SESSIONS, Evidence.RESPONSES, Evidence.STATISTICS)


EVIDENCE = {code: evidence for evidence in Evidence for code in evidence.value}


def why_unknown(code: str, snapshot: Snapshot, bookie_ids: Collection[str] = ()) -> str:
    """Return why the snapshot cannot rule out a problem, or "" if it can.

    With `bookie_ids`, the problems of other bookies do not matter.
    """
    if snapshot.membership.value is None or snapshot.membership.error is not None:
        return "the list of bookies was not read"
    evidence = EVIDENCE[code]
    if not evidence.is_per_bookie:
        return _missing_from_cluster(evidence, snapshot)
    for bookie in snapshot.bookies:
        is_named = bookie.bookie_id in bookie_ids
        matters = is_named if bookie_ids else not _is_retired(bookie, snapshot)
        if matters and (reason := _missing_from_bookie(evidence, bookie, snapshot, is_named=is_named)):
            return f"bookie {bookie.bookie_id} {reason}"
    return ""


def _missing_from_cluster(evidence: Evidence, snapshot: Snapshot) -> str:
    match evidence:
        case Evidence.STORE if snapshot.store.value is None or snapshot.store.error is not None:
            return "the state of the metadata store was not read"
        case Evidence.AUTORECOVERY if snapshot.replication.value is None or snapshot.replication.error:
            return "the state of autorecovery was not read"
        case Evidence.REPAIR_SPACE | Evidence.SPARE_SPACE if not snapshot.space_forecast.complete:
            return "not all ledgers and bookies have been checked"
        case Evidence.SPARE_SPACE if snapshot.space_forecast.repairs.needed_bytes:
            return "repairs are pending"
        case Evidence.ANY_RESPONSE | Evidence.OPEN_LEDGERS if snapshot.reaches_no_bookie:
            return "no bookie responds"
        case Evidence.OPEN_LEDGERS if not snapshot.count("rw"):
            return "no bookie is writable"
        case Evidence.REPLICAS if under_replicated(snapshot) is None:
            return describe_replication(snapshot)
        case Evidence.LEDGERS | Evidence.OPEN_LEDGERS | Evidence.STREAMS | Evidence.REPLICAS:
            counts = snapshot.counts.value
            if counts is None or not counts.complete or snapshot.counts.error is not None:
                return "not all ledgers have been checked"
            if evidence is Evidence.STREAMS:
                return counts.streams_error
    return ""


def _missing_from_bookie(evidence: Evidence, bookie: Bookie, snapshot: Snapshot, *, is_named: bool) -> str:
    if evidence is Evidence.SESSIONS:
        is_failing = not bookie.reachable and bookie.bookie_id in failing_bookies(snapshot)
        return "does not respond, but is still registered" if is_failing else ""
    if bookie.state is BookieState.LOST:
        return "is down"
    if not bookie.reachable:
        return f"does not respond: {bookie.unreachable_reason}"
    if evidence is Evidence.RESPONSES or bookie.current_statistics is not None:
        return ""
    # Apache BookKeeper's bookies have no admin service, so a wait for them would never end.
    if is_named or any(each.protocol == ADMIN_GRPC for each in bookie.endpoints):
        if error := bookie.statistics.error:
            return f"gives no statistics: {strip_bookie_prefix(error, bookie.bookie_id)}"
        return "gives no statistics"
    return ""


def _is_retired(bookie: Bookie, snapshot: Snapshot) -> bool:
    """Return whether a bookie is lost and no ledger needs it, so that only its cookie is left."""
    found = ledgers_on(snapshot, bookie.bookie_id)
    return bookie.state is BookieState.LOST and found is not None and not found.ledgers

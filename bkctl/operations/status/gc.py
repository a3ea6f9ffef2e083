"""Reads the state of a running bookie's garbage collector."""

import time
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from bkctl.formats.disk_parts import DiskUse as DiskUse
from bkctl.metadata.deletion_pause import are_deletions_paused
from bkctl.monitoring.disk_use import decode_disks

if TYPE_CHECKING:
    from bkctl.admin.http.client import HttpAdminClient
    from bkctl.admin.v1 import admin_pb2 as pb
    from bkctl.metadata.store import MetadataStore

_PAUSED_IN_JAVA = "suspended"


@dataclass(frozen=True, slots=True)
class GcStatus:
    """The state of a bookie's garbage collector.

    Counters start at 0 when the bookie starts. Fields that an Apache bookie does not report are None.

    Attributes:
        phase: "idle", or the step of the running collection.
        compaction: "minor" or "major" while a compaction runs.
        current_log: The entry log that is being processed.
        last_run_ms: The time of the last collection, in ms since 1970.
        last_minor_ms: The time of the last minor compaction.
        last_major_ms: The time of the last major compaction.
        paused: The kinds of compaction that are paused, and "deletions" if those are.
        minor_paused_by: Why minor compactions are paused.
        major_paused_by: Why major compactions are paused.
        runs: The number of collections.
        minor_compactions: The number of minor compactions.
        major_compactions: The number of major compactions.
        deleted_ledgers: The number of deleted ledgers.
        deleted_logs: The number of deleted entry logs.
        compacted_logs: The number of compacted entry logs.
        closed_logs: The number of entry logs that are no longer written.
        closed_log_bytes: Their size.
        live_bytes: The size of their entries that are still needed.
        copied_entries: The number of entries that compactions have copied.
        copied_bytes: The size of those entries.
        reclaimed_bytes: The freed space.
        damaged_logs: The path of each corrupt entry log, with the reason.
        retained_ledgers: The number of ledgers that are kept until `bkctl gc release`.
        skipped: Why a requested compaction was skipped.
        error: The error of the last collection.
        next_run_ms: The time of the next collection, unless the pressure on a disk changes.
        disks: The use of each file system. Earlier releases of bkctl do not report it either.
        grace_period_s: How long the bookie keeps a deleted ledger, or None if it promises no time.
        grace_ledgers: The number of deleted ledgers that it has found and still keeps.
        deletions_paused: Whether the cluster's deletions are paused, or None if the bookie would ignore that.
    """

    phase: str
    compaction: str | None = None
    current_log: str | None = None
    last_run_ms: int | None = None
    last_minor_ms: int | None = None
    last_major_ms: int | None = None
    paused: list[str] = field(default_factory=list)
    minor_paused_by: list[str] = field(default_factory=list)
    major_paused_by: list[str] = field(default_factory=list)
    runs: int | None = None
    minor_compactions: int | None = None
    major_compactions: int | None = None
    deleted_ledgers: int | None = None
    deleted_logs: int | None = None
    compacted_logs: int | None = None
    closed_logs: int | None = None
    closed_log_bytes: int | None = None
    live_bytes: int | None = None
    copied_entries: int | None = None
    copied_bytes: int | None = None
    reclaimed_bytes: int | None = None
    damaged_logs: dict[str, str] | None = None
    retained_ledgers: int | None = None
    skipped: str | None = None
    error: str | None = None
    next_run_ms: int | None = None
    disks: list[DiskUse] | None = None
    grace_period_s: float | None = None
    grace_ledgers: int | None = None
    deletions_paused: bool | None = None


async def complete_status(store: "MetadataStore", state: "pb.GcStatus") -> GcStatus:
    """Decode a status, and add the pause of deletions, which a bookie reads only before it deletes."""
    status = decode_status(state)
    if status.grace_period_s is None:
        return status
    is_paused = await are_deletions_paused(store.tree, store.root)
    return replace(status, deletions_paused=is_paused, paused=status.paused + ["deletions"] * is_paused)


def decode_status(state: "pb.GcStatus") -> GcStatus:
    kinds = {"minor": state.minor_paused_by, "major": state.major_paused_by}
    has_grace = state.HasField("grace_period_s")
    return GcStatus(
        phase=state.phase,
        compaction=state.compaction or None,
        current_log=state.current_log or None,
        last_run_ms=_time_ago(state.last_run_ago_s),
        last_minor_ms=_time_ago(state.last_minor_ago_s),
        last_major_ms=_time_ago(state.last_major_ago_s),
        paused=[kind for kind, reasons in kinds.items() if reasons],
        minor_paused_by=list(state.minor_paused_by),
        major_paused_by=list(state.major_paused_by),
        runs=state.runs_total,
        minor_compactions=state.minor_compactions_total,
        major_compactions=state.major_compactions_total,
        deleted_ledgers=state.deleted_ledgers_total,
        deleted_logs=state.deleted_logs_total,
        compacted_logs=state.compacted_logs_total,
        closed_logs=state.closed_logs,
        closed_log_bytes=state.closed_log_bytes,
        live_bytes=state.live_bytes,
        copied_entries=state.copied_entries_total,
        copied_bytes=state.copied_bytes_total,
        reclaimed_bytes=state.reclaimed_bytes_total,
        damaged_logs=dict(state.damaged_logs),
        retained_ledgers=state.retained_ledgers,
        skipped=state.skipped or None,
        error=state.error or None,
        next_run_ms=_time_in(state.next_run_in_s) if state.HasField("next_run_in_s") else None,
        disks=list(decode_disks(state)) or None,
        grace_period_s=state.grace_period_s if has_grace else None,
        grace_ledgers=state.grace_ledgers if has_grace else None,
    )


async def read_http_status(java: "HttpAdminClient") -> GcStatus:
    details = await java.gc_details()
    minor, major = await java.paused()
    compaction = next((kind for kind in ("major", "minor") if details.get(f"{kind}Compacting")), None)
    return GcStatus(
        phase="compacting" if compaction else "idle",
        compaction=compaction,
        last_minor_ms=_java_time(details.get("lastMinorCompactionTime")),
        last_major_ms=_java_time(details.get("lastMajorCompactionTime")),
        paused=[kind for kind, paused in (("minor", minor), ("major", major)) if paused],
        minor_paused_by=[_PAUSED_IN_JAVA] * minor,
        major_paused_by=[_PAUSED_IN_JAVA] * major,
        minor_compactions=details.get("minorCompactionCounter"),
        major_compactions=details.get("majorCompactionCounter"),
    )


def _time_ago(ago_s: float) -> int | None:
    return None if ago_s < 0 else _time_in(-ago_s)


def _time_in(span_s: float) -> int:
    """Convert a span from now to a timestamp in whole seconds, because the latency of the response varies."""
    return round(time.time() + span_s) * 1000


def _java_time(value: object) -> int | None:
    return value if isinstance(value, int) and value > 0 else None

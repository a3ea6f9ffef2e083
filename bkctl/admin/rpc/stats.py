"""Converts a bookie's statistics to the messages of v1/admin.proto.

A `StatsFeed` keeps the counters from its previous message, and computes rates and percentiles from the
difference. A message costs the bookie 1.2 ms of CPU time, including gRPC. There is no cost between messages.
"""

import os
import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, NamedTuple

from bkctl.admin.rpc.scrub_messages import scrub_message
from bkctl.admin.v1 import admin_pb2 as pb
from bkctl.config.bookie import BookieSettings
from bkctl.formats.directory_record import ServiceState
from bkctl.formats.disk_parts import PARTS, DiskUse
from bkctl.runtime.histogram import Histogram
from bkctl.server.component import BookieView, RunningBookie
from bkctl.server.directories.directory_set import DirectoryStatus
from bkctl.server.disk_monitor import DirectoryReport, DirectoryRole, DirectoryState
from bkctl.server.gc.policy import CompactionType
from bkctl.server.gc.status import GcStatus
from bkctl.server.saturation.rule import Resource
from bkctl.server.statistics import OperationStatistics
from bkctl.storage.journal.statistics import JournalStatistics
from bkctl.storage.journal.writer import Journal
from bkctl.storage.rocksdb.usage import index_memory_bytes, total_cpu_s

if TYPE_CHECKING:  # most bookies do not use TLS
    from bkctl.security.monitor import SecurityMonitor
    from bkctl.security.tls import ReloadingContext

_CORRUPT_LOGS_MAX = 100
_NS_PER_MS = 1e6
_RESOURCES = {DirectoryRole.JOURNAL: Resource.JOURNAL, DirectoryRole.LEDGERS: Resource.FLUSH}
_KINDS = {
    DirectoryRole.JOURNAL: pb.Directory.JOURNAL,
    DirectoryRole.LEDGERS: pb.Directory.LEDGER,
    DirectoryRole.INDEX: pb.Directory.INDEX,
}


@dataclass(slots=True)
class _Counters:
    """The values of the counters at the time `at_s` on the monotonic clock."""

    at_s: float
    adds: OperationStatistics
    reads: OperationStatistics
    fences: OperationStatistics
    checkpoint: Histogram
    journals: list[JournalStatistics]
    recovery_adds: int = 0
    recovery_bytes: int = 0


class CacheCounts(NamedTuple):
    """The number of entry reads that hit a write cache, hit a read cache, or missed both."""

    write_hits: int
    read_hits: int
    misses: int


def cache_counts(server: RunningBookie) -> CacheCounts:
    """Return the cache counts since the bookie started. Call it on the event loop."""
    directories = server.storage.directories
    return CacheCounts(
        write_hits=sum(directory.write_cache_hits for directory in directories),
        read_hits=sum(directory.read_cache.hits for directory in directories),
        misses=server.statistics.disk_reads,
    )


class DiskFigures(NamedTuple):
    """The fields of `pb.Directory` that reveal a slow, stuck or unreliable disk. None means unknown."""

    sync_ms: float | None
    unsynced_age_ms: int | None = None
    stuck: bool | None = None
    corruption_incidents: int | None = None
    corrupt_entries: int | None = None


def disk_figures(server: RunningBookie, report: DirectoryReport) -> DiskFigures:
    """Return the figures of one directory, without accessing its disk."""
    sync_ms = server.watchdog.sync_ms(report.role, report.path)
    if report.role is DirectoryRole.JOURNAL:
        journal = server.watchdog.journals[report.path]
        return DiskFigures(sync_ms, journal.unsynced_age_s * 1000, journal.stuck)
    if report.role is not DirectoryRole.LEDGERS:
        return DiskFigures(sync_ms)
    number = server.settings.ledger_directories.index(report.path)
    figures = DiskFigures(sync_ms, stuck=server.directories.slots[number].stuck)
    incidents = None if server.scrubber is None else server.scrubber.incidents(number)
    if incidents is None:
        return figures
    entries = sum(each.entries for each in incidents)
    return figures._replace(corruption_incidents=len(incidents), corrupt_entries=entries)


class StatsFeed:
    """Produces the statistics messages for one subscriber. Each covers the time since the previous one."""

    def __init__(self, server: RunningBookie, security: "SecurityMonitor | None" = None) -> None:
        self._server = server
        self._security = security
        journals = [JournalStatistics() for _ in server.journals]
        self._previous = _Counters(
            server.view.started_s,
            OperationStatistics(),
            OperationStatistics(),
            OperationStatistics(),
            Histogram(),
            journals,
        )

    def next(self) -> pb.Stats:
        """Return the next message. Call it on the event loop, which owns the counters."""
        server = self._server
        statistics, before = server.statistics, self._previous
        now = self._previous = _Counters(
            time.monotonic(),
            statistics.adds.copy(),
            statistics.reads.copy(),
            statistics.fences.copy(),
            statistics.checkpoint.copy(),
            [journal.statistics.copy() for journal in server.journals],
            statistics.recovery_adds,
            statistics.recovery_bytes,
        )
        interval_s = max(now.at_s - before.at_s, 1e-3)
        directories = server.storage.directories
        connections = server.listener.connections
        caches = cache_counts(server)
        return pb.Stats(
            uptime_s=now.at_s - server.view.started_s,
            interval_s=interval_s,
            mode=mode_message(server.view),
            adds=_operation(now.adds, before.adds, interval_s),
            recovery_adds=pb.Operation(
                per_s=(now.recovery_adds - before.recovery_adds) / interval_s,
                bytes_per_s=(now.recovery_bytes - before.recovery_bytes) / interval_s,
            ),
            reads=_operation(now.reads, before.reads, interval_s),
            fences=_operation(now.fences, before.fences, interval_s),
            journals=[
                _journal(journal, after, earlier, interval_s)
                for journal, after, earlier in zip(
                    server.journals, now.journals, before.journals, strict=True
                )
            ],
            ledger_directories=[
                pb.LedgerDirectoryStats(
                    directory=str(directory.directory),
                    ledgers=len(directory.ledgers),
                    write_cache_used_bytes=directory.active.used,
                    write_cache_capacity_bytes=directory.active.capacity,
                    flushing=directory.flushing is not None,
                )
                for directory in directories
            ],
            write_cache=pb.CacheStats(
                used_bytes=sum(d.unflushed_bytes for d in directories),
                capacity_bytes=sum(d.write_cache_bytes_max for d in directories),
                hits_total=caches.write_hits,
                misses_total=caches.read_hits + caches.misses,
            ),
            read_cache=pb.CacheStats(
                used_bytes=sum(d.read_cache.used_bytes for d in directories),
                capacity_bytes=sum(d.read_cache.capacity_bytes for d in directories),
                hits_total=caches.read_hits,
                misses_total=caches.misses,
            ),
            checkpoint=latency_message(now.checkpoint.since(before.checkpoint)),
            checkpoints_failed_total=statistics.failed_checkpoints,
            gc=gc_message(server.collector.status()),
            directories=disk_messages(server.view),
            connections=len(connections),
            paused_connections=sum(connection.paused for connection in connections),
            add_coalescing_active=statistics.coalescing,
            coalesced_adds_total=statistics.coalesced_adds,
            ledgers=sum(len(directory.ledgers) for directory in directories),
            rss_bytes=rss_bytes(),
            cpu_s=total_cpu_s(),
            integrity="" if server.integrity is None else str(server.integrity.status),
            integrity_failed_ledger=server.integrity.status.failed_ledger if server.integrity else None,
            scrub=None if server.scrubber is None else scrub_message(server.scrubber.status()),
            bottlenecks=[pb.Bottleneck(**each._asdict()) for each in server.saturation.bottlenecks()],
            queued_reads=server.listener.waiting_reads,
            memory=pb.MemoryStats(
                budget_bytes=server.view.budget.total_bytes,
                connection_bytes=server.listener.memory.held_bytes,
                connection_bytes_max=server.listener.memory.bytes_max,
            ),
            **_certificate(server.view.keys),
            **_security(self._security),
        )


def _certificate(tls: "ReloadingContext | None") -> dict[str, Any]:
    certificate = None if tls is None else tls.certificate()
    if tls is None or certificate is None:
        return {}
    return {
        "certificate_ends_ms": certificate.not_after_ms,
        "certificate_due_ms": certificate.renewal_due_ms,
        "certificate_fault": tls.fault,
    }


def _security(monitor: "SecurityMonitor | None") -> dict[str, Any]:
    if monitor is None:
        return {}
    certificates = [
        pb.Certificate(name=name, ends_ms=info.not_after_ms, due_ms=info.renewal_due_ms, fault=fault)
        for name, info, fault in monitor.other_certificates()
    ]
    return {"other_certificates": certificates, "internal_client_fault": monitor.client_fault()}


def latency_message(histogram: Histogram) -> pb.Latency:
    """Convert a histogram in nanoseconds to a message with percentiles in milliseconds."""
    return pb.Latency(
        count=histogram.count,
        mean_ms=histogram.mean_ns / _NS_PER_MS,
        p50_ms=histogram.percentile_ns(50) / _NS_PER_MS,
        p95_ms=histogram.percentile_ns(95) / _NS_PER_MS,
        p99_ms=histogram.percentile_ns(99) / _NS_PER_MS,
        p999_ms=histogram.percentile_ns(99.9) / _NS_PER_MS,
        max_ms=histogram.max_ns / _NS_PER_MS,
    )


def mode_message(view: BookieView) -> pb.Mode:
    """Return the bookie's lifecycle state and its reasons for being read-only."""
    server = view.running
    if server is None:
        state = pb.Mode.STOPPING if view.stopping else pb.Mode.STARTING
    else:
        state = pb.Mode.READ_ONLY if server.bookie.read_only else pb.Mode.WRITABLE
    return pb.Mode(
        state=state,
        read_only_reasons=sorted(view.read_only_reasons),
        high_priority_writes=server is not None and server.bookie.high_priority_writes,
    )


def disk_messages(view: BookieView) -> list[pb.Directory]:
    """Return a message for each directory from the last disk check, or from the settings before the first."""
    server = view.server
    if server is None:
        return [pb.Directory(kind=kind, path=path) for kind, path in _directories(view.settings)]
    statuses = {path: status for status in server.directories.statuses for path in status.paths}
    return [_disk_message(server, report, statuses.get(report.path)) for report in server.mode.policy.reports]


def _disk_message(
    server: RunningBookie, report: DirectoryReport, status: DirectoryStatus | None
) -> pb.Directory:
    kind, retained = _KINDS[report.role], 0
    if report.role is DirectoryRole.LEDGERS:
        retained = server.directories.retention.file_counts[
            server.settings.ledger_directories.index(report.path)
        ]
    if status is not None and status.state is ServiceState.OFFLINE:
        state, reason = DirectoryState.OFFLINE, status.reason
        return pb.Directory(
            kind=kind,
            path=report.path,
            error=reason,
            state=state,
            reason=reason,
            retained_journal_files=retained,
        )
    load = server.saturation.load(_RESOURCES[report.role], report.path) if report.role in _RESOURCES else None
    return pb.Directory(
        kind=kind,
        path=report.path,
        total_bytes=report.total_bytes,
        free_bytes=report.usable_bytes,
        reserve_bytes=report.reserve_bytes,
        error=report.reason if report.state is DirectoryState.FAILED else "",
        state="" if report.state is DirectoryState.OFFLINE else report.state,  # not checked since it returned
        reason=report.reason,
        restoring=status is not None and status.state is ServiceState.RESTORING,
        retained_journal_files=retained,
        load=None if load is None else pb.DiskLoad(**load._asdict()),
        **disk_figures(server, report)._asdict(),
    )


def gc_message(status: GcStatus) -> pb.GcStatus:
    """Convert the garbage collector's status to its message."""
    counters = status.counters
    corrupt = sorted((str(path), reason) for path, reason in status.damaged.items())
    return pb.GcStatus(
        phase=status.phase,
        compaction=status.compaction or "",
        current_log=str(status.current_log or ""),
        last_run_ago_s=_ago(status.last_run_s),
        last_minor_ago_s=_ago(status.last_minor_s),
        last_major_ago_s=_ago(status.last_major_s),
        minor_paused_by=status.paused.get(CompactionType.MINOR, ()),
        major_paused_by=status.paused.get(CompactionType.MAJOR, ()),
        damaged_logs=dict(corrupt[:_CORRUPT_LOGS_MAX]),
        error=status.error or "",
        skipped=status.skipped or "",
        kept_logs=status.kept_logs,
        runs_total=counters.runs,
        minor_compactions_total=counters.minor_compactions,
        major_compactions_total=counters.major_compactions,
        deleted_ledgers_total=counters.deleted_ledgers,
        deleted_logs_total=counters.deleted_logs,
        compacted_logs_total=counters.compacted_logs,
        copied_entries_total=counters.copied_entries,
        copied_bytes_total=counters.copied_bytes,
        reclaimed_bytes_total=counters.reclaimed_bytes,
        retained_ledgers=status.retained_ledgers,
        closed_logs=sum(logs.count for logs in status.logs),
        closed_log_bytes=sum(logs.total_bytes for logs in status.logs),
        live_bytes=sum(logs.live_bytes for logs in status.logs),
        usage_histogram=map(sum, zip(*(logs.usage_histogram for logs in status.logs), strict=True)),
        disks=map(_disk_use, status.disks),
        requested=status.is_requested,
        next_run_in_s=status.next_run_s,
        grace_period_s=status.grace_s,
        grace_ledgers=status.grace_ledgers,
    )


def _disk_use(disk: DiskUse) -> pb.DiskUse:
    return pb.DiskUse(
        paths=disk.paths,
        total_bytes=disk.total_bytes,
        **{f"{part}_bytes": getattr(disk, f"{part}_bytes") for part in PARTS},
        pressure=disk.pressure,
        examined=disk.examined,
        due_bytes=disk.due_bytes,
        due_in_s=_ago(None if disk.due_in_ms is None else disk.due_in_ms / 1000),
        obstacle=disk.obstacle,
        obstacle_text=disk.obstacle_text,
        sufficient_settings=disk.sufficient_settings,
    )


def _operation(now: OperationStatistics, before: OperationStatistics, interval_s: float) -> pb.Operation:
    recent = now.latency.since(before.latency)
    return pb.Operation(
        per_s=recent.count / interval_s,
        bytes_per_s=(now.size_bytes - before.size_bytes) / interval_s,
        latency=latency_message(recent),
        total=now.latency.count,
        total_bytes=now.size_bytes,
        failed_total=now.failed,
    )


def _journal(
    journal: Journal, now: JournalStatistics, before: JournalStatistics, interval_s: float
) -> pb.JournalStats:
    sync = now.sync.since(before.sync)
    written_bytes, groups = now.size_bytes - before.size_bytes, now.groups - before.groups
    mark = journal.mark()
    return pb.JournalStats(
        directory=str(journal.directory),
        queued_bytes=max(journal.queued_bytes, 0),
        bytes_per_s=written_bytes / interval_s,
        syncs_per_s=sync.count / interval_s,
        sync=latency_message(sync),
        write=latency_message(now.write.since(before.write)),
        group_bytes_mean=written_bytes / groups if groups else 0.0,
        total_bytes=now.size_bytes,
        total_syncs=now.sync.count,
        journal_id=mark.journal_id,
        offset=mark.offset,
    )


def _directories(settings: BookieSettings) -> Iterator[tuple[pb.Directory.Kind, str]]:
    for path in settings.journal_directories:
        yield pb.Directory.JOURNAL, path
    for path in settings.ledger_directories:
        yield pb.Directory.LEDGER, path
    for path in settings.index_directories:
        yield pb.Directory.INDEX, path


def _ago(seconds: float | None) -> float:
    return -1.0 if seconds is None else seconds


def rss_bytes() -> int:
    """Return the resident memory of this process and its index processes, or 0 if it is unknown."""
    try:
        with open("/proc/self/statm", "rb") as file:
            return int(file.read().split()[1]) * os.sysconf("SC_PAGE_SIZE") + index_memory_bytes()
    except OSError:  # not Linux
        return 0


def directory_message(server: RunningBookie, number: int, failure: str = "") -> pb.LedgerDirectory:
    """Return the state of the ledger directory at this position.

    A directory in service has failed if the last disk check says so, or if the caller knows a `failure`.
    """
    statuses = server.directories.statuses
    status = statuses[number]
    failed = (each for each in server.mode.policy.reports if each.state is DirectoryState.FAILED)
    failure = next((each.reason for each in failed if each.path in status.paths), failure)
    has_failed = bool(failure) and status.state is not ServiceState.OFFLINE
    return pb.LedgerDirectory(
        number=number,
        count=len(statuses),
        path=status.paths[0],
        index_path=status.paths[-1],
        state=DirectoryState.FAILED if has_failed else status.state,
        reason=failure if has_failed else status.reason,
        changed_ms=status.since_ms,
        ledgers=len(server.storage.directories[number].ledgers),
        released=status.state is ServiceState.OFFLINE and status.released,
    )

"""The Prometheus metrics of a bookie, under the names that Apache BookKeeper dashboards use.

A metric with the same meaning as in Apache BookKeeper has the same name and labels, and latencies are in
milliseconds. All other metrics begin with `bkctl_`. Quantiles cover the last complete window of
prometheusStatsLatencyRolloverSeconds, while counts and sums cover the time since the bookie started.

Source: upstream PrometheusTextFormat, BookKeeperServerStats and the statistics of its parts.
"""

import math
import os
import re
import resource
import time
from collections.abc import Callable, Sequence
from functools import cache

from bkctl.admin.metrics.exposition import MetricsText
from bkctl.admin.metrics.saturation import write_memory, write_saturation
from bkctl.admin.metrics.summaries import Summaries
from bkctl.admin.rpc.stats import DiskFigures, cache_counts, disk_figures, rss_bytes
from bkctl.formats.directory_record import ServiceState
from bkctl.formats.disk_parts import PARTS, DiskUse
from bkctl.formats.scrub import PAUSED, SCRUBBING
from bkctl.formats.space_obstacles import ObstacleKind
from bkctl.server.component import BookieView, RunningBookie
from bkctl.server.disk_monitor import DirectoryRole, DirectoryState
from bkctl.storage.rocksdb.usage import total_cpu_s

# Older releases of Apache BookKeeper use the second suffix, as do DataStax's and StreamNative's dashboards.
_TOTAL_SUFFIXES = ("TOTAL", "COUNT")


class BookieMetrics:
    """Renders the metrics of one bookie. Call `text` on the event loop."""

    def __init__(self, view: BookieView, further: Sequence[Callable[[MetricsText], None]] = ()) -> None:
        """Create the renderer. Each function in `further` adds the metrics of another part of the process."""
        self._view = view
        self._further = further
        self._summaries = Summaries(view.settings.prometheus_window_s)

    def text(self) -> str:
        """Return all metrics.

        A bookie that is not serving reports only its id, its status and the process metrics.
        """
        out = MetricsText()
        view, server = self._view, self._view.running
        write_process(out, view.started_s)
        out.gauge("bkctl_bookie_info", 1, {"bookie_id": view.bookie_id})
        if server is None:
            out.gauge("bookie_SERVER_STATUS", -1)
            return out.text()
        out.gauge("bookie_SERVER_STATUS", 0 if server.bookie.read_only else 1)
        self._write_operations(out, server)
        self._write_journals(out, server)
        self._write_storage(out, server)
        self._write_collection(out, server)
        self._write_scrub(out, server)
        self._write_disks(out, server)
        write_saturation(out, server)
        write_memory(out, server)
        for write in self._further:
            write(out)
        out.gauge("bkctl_connections", len(server.listener.connections))
        out.gauge("bkctl_paused_connections", sum(c.paused for c in server.listener.connections))
        for reason in sorted(view.read_only_reasons):
            out.gauge("bkctl_read_only_reason", 1, {"reason": reason})
        return out.text()

    def _write_operations(self, out: MetricsText, server: RunningBookie) -> None:
        statistics = server.statistics
        for name, operation in (("ADD_ENTRY", statistics.adds), ("READ_ENTRY", statistics.reads)):
            # Apache BookKeeper's two metrics differ by the time spent in a queue, which bkctl does not have.
            for full_name in (f"bookkeeper_server_{name}_REQUEST", f"bookkeeper_server_{name}"):
                self._summaries.write(out, full_name, operation.latency, operation.failed)
        self._summaries.write(out, "bookkeeper_server_READ_ENTRY_FENCE_REQUEST", statistics.fences.latency, 0)
        out.counter("bookie_WRITE_BYTES", statistics.adds.size_bytes)
        out.counter("bookie_READ_BYTES", statistics.reads.size_bytes)
        out.gauge("bookkeeper_server_ADD_ENTRY_BLOCKED", server.bookie.backpressure.blocked_writers)
        out.gauge("bookkeeper_server_ADD_ENTRY_IN_PROGRESS", server.bookie.adds_in_progress)
        out.gauge("bookkeeper_server_READ_ENTRY_BLOCKED", server.reads.blocked_peers)
        out.gauge("bookkeeper_server_READ_ENTRY_IN_PROGRESS", server.listener.waiting_reads)
        out.counter("bkctl_add_errors", statistics.adds.errors)
        out.counter("bkctl_conflicting_adds", server.bookie.overwrites.conflicts)
        out.counter("bkctl_read_errors", statistics.reads.errors)
        out.gauge("bkctl_add_coalescing_active", statistics.coalescing)
        out.counter("bkctl_coalesced_adds", statistics.coalesced_adds)

    def _write_journals(self, out: MetricsText, server: RunningBookie) -> None:
        journals = server.journals
        out.gauge("bookie_JOURNAL_DIRS", len(journals))
        journal_labels = [{"journalIndex": str(number)} for number in range(len(journals))]
        # An add is queued in its journal as soon as it is read, so its latency is that of the journal.
        adds = server.statistics.adds.latency
        self._summaries.write(
            out, "bookie_journal_JOURNAL_ADD_ENTRY", adds, 0, _labels_of_total(journal_labels)
        )
        for journal, labels in zip(journals, journal_labels, strict=True):
            statistics = journal.statistics
            self._summaries.write(out, "bookie_journal_JOURNAL_SYNC", statistics.sync, 0, labels)
            self._summaries.write(out, "bookie_journal_JOURNAL_FLUSH_LATENCY", statistics.write, 0, labels)
            out.counter("bookie_journal_JOURNAL_WRITE_BYTES", statistics.size_bytes, labels)
            out.gauge("bookie_journal_JOURNAL_QUEUE_SIZE", journal.unwritten, labels)
            unsynced = max(journal.written - journal.synced, 0)
            out.gauge("bookie_journal_JOURNAL_FORCE_WRITE_QUEUE_SIZE", unsynced, labels)
            out.gauge("bookie_journal_JOURNAL_MEMORY_USED", max(journal.queued_bytes, 0), labels)
            out.gauge("bookie_journal_JOURNAL_MEMORY_MAX", self._view.budget.queued_add_bytes, labels)

    def _write_storage(self, out: MetricsText, server: RunningBookie) -> None:
        directories = server.storage.directories
        for directory, labels in zip(directories, self._directory_labels(), strict=True):
            flushing = directory.flushing
            caches = [directory.active] if flushing is None else [directory.active, flushing]
            out.gauge("bookie_ledgers_count", len(directory.ledgers), labels)
            for suffix in _TOTAL_SUFFIXES:
                out.gauge(f"bookie_ACTIVE_LEDGER_{suffix}", len(directory.ledgers), labels)
            out.gauge("bookie_entries_count", directory.estimated_entries, labels)
            out.gauge("bookie_write_cache_size", sum(cache.used for cache in caches), labels)
            out.gauge("bookie_write_cache_count", sum(len(cache.index) for cache in caches), labels)
            out.gauge("bookie_read_cache_size", directory.read_cache.used_bytes, labels)
        counts = cache_counts(server)
        out.counter("bookie_throttled_write_requests", server.bookie.backpressure.write_cache_waits)
        out.counter("bookie_write_cache_hits", counts.write_hits)
        out.counter("bookie_write_cache_misses", counts.read_hits + counts.misses)
        for suffix in ("", "_count"):  # they were summaries in older releases of Apache BookKeeper
            out.counter(f"bookie_read_cache_hits{suffix}", counts.read_hits)
            out.counter(f"bookie_read_cache_misses{suffix}", counts.misses)
        reads, labels = server.statistics.reads, _labels_of_total(self._directory_labels())
        self._summaries.write(out, "bookie_read_entry", reads.latency, reads.failed, labels)
        # As upstream, each cache miss is one batch, even if nothing is read ahead.
        read_ahead = sum(directory.entries_read_ahead for directory in directories)
        out.totals("bookie_readahead_batch_count", counts.misses, read_ahead, labels)
        self._summaries.write(
            out, "bookie_flush", server.statistics.checkpoint, server.statistics.failed_checkpoints
        )

    def _directory_labels(self) -> list[dict[str, str]]:
        settings = self._view.settings
        index_directories = settings.index_directories or settings.ledger_directories
        return [
            {"ledgerDir": os.path.join(ledgers, "current"), "indexDir": os.path.join(index, "current")}
            for ledgers, index in zip(settings.ledger_directories, index_directories, strict=True)
        ]

    def _write_collection(self, out: MetricsText, server: RunningBookie) -> None:
        status = server.collector.status()
        counters = status.counters
        for suffix in _TOTAL_SUFFIXES:
            out.counter(f"bookie_MINOR_COMPACTION_{suffix}", counters.minor_compactions)
            out.counter(f"bookie_MAJOR_COMPACTION_{suffix}", counters.major_compactions)
            out.counter(f"bookie_DELETED_LEDGER_{suffix}", counters.deleted_ledgers)
        by_compaction = counters.compaction_reclaimed_bytes
        out.counter("bookie_RECLAIMED_COMPACTION_SPACE_BYTES", by_compaction)
        out.counter("bookie_RECLAIMED_DELETION_SPACE_BYTES", counters.reclaimed_bytes - by_compaction)
        for logs, labels in zip(status.logs, self._directory_labels(), strict=True):
            for suffix in _TOTAL_SUFFIXES:
                out.gauge(f"bookie_ACTIVE_ENTRY_LOG_{suffix}", logs.count, labels)
            out.gauge("bookie_ACTIVE_ENTRY_LOG_SPACE_BYTES", logs.live_bytes, labels)
            out.gauge("bookie_ENTRY_LOG_SPACE_BYTES", logs.total_bytes, labels)
        out.counter("bkctl_gc_runs", counters.runs)
        out.counter("bkctl_gc_deleted_logs", counters.deleted_logs)
        out.counter("bkctl_gc_compacted_logs", counters.compacted_logs)
        out.counter("bkctl_gc_copied_bytes", counters.copied_bytes)
        out.gauge("bkctl_gc_damaged_logs", len(status.damaged))
        out.gauge("bkctl_gc_directories_with_kept_logs", len(status.kept_logs))
        out.gauge("bkctl_gc_running", 0 if status.phase == "idle" else 1)
        for disk in status.disks:
            _write_disk_use(out, disk)

    def _write_scrub(self, out: MetricsText, server: RunningBookie) -> None:
        if server.scrubber is None:
            return
        status = server.scrubber.status()
        out.gauge("bkctl_scrub_running", status.state == SCRUBBING)
        out.gauge("bkctl_scrub_paused", status.state == PAUSED)
        out.gauge("bkctl_scrub_failed", bool(status.error))
        out.gauge("bkctl_scrub_overdue", status.overdue)
        out.gauge("bkctl_scrub_last_pass_timestamp_seconds", status.last_pass_ms / 1000)
        out.counter("bkctl_scrub_read_bytes", status.read_bytes)
        out.counter("bkctl_scrub_corrupt_entries", status.corrupt_entries)
        out.counter("bkctl_scrub_repaired_entries", status.repaired_entries)
        out.gauge("bkctl_scrub_unrepaired_entries", status.unrepaired_entries)
        out.gauge("bkctl_scrub_corrupt_logs", status.corrupt_logs)

    def _write_disks(self, out: MetricsText, server: RunningBookie) -> None:
        for report in server.mode.policy.reports:
            labels = {"kind": report.role, "path": report.path}
            if report.state is not DirectoryState.OFFLINE:
                if report.role is not DirectoryRole.JOURNAL:
                    for name in _directory_names(report.path):
                        out.gauge(f"bookie_{report.role}_dir_{name}_usage", 100 * report.usage)
                out.gauge("bkctl_directory_free_bytes", report.usable_bytes, labels)
                _write_disk_figures(out, disk_figures(server, report), labels)
            unusable = report.state in (DirectoryState.FAILED, DirectoryState.OFFLINE)
            out.gauge("bkctl_directory_failed", unusable, labels)
        for status in server.directories.statuses:
            for kind, path in zip((DirectoryRole.LEDGERS, DirectoryRole.INDEX), status.paths, strict=False):
                labels = {"kind": kind, "path": path}
                out.gauge("bkctl_directory_offline", status.state is ServiceState.OFFLINE, labels)
                out.gauge("bkctl_directory_restoring", status.state is ServiceState.RESTORING, labels)
        directories = server.storage.directories
        capacity = server.capacity()
        out.gauge("bkctl_capacity_usable_bytes", capacity.usable_bytes)
        out.gauge("bkctl_capacity_copy_bytes", capacity.copy_bytes)
        out.gauge("bkctl_capacity_reclaimable_bytes", capacity.reclaimable_bytes)
        out.gauge("bookie_ledger_num_dirs", len(directories))
        out.gauge("bookie_ledger_writable_dirs", sum(d.accepts_adds for d in directories))


def _labels_of_total(parts: list[dict[str, str]]) -> dict[str, str]:
    """Return the labels of a value that covers all journals or directories, so none if there are several."""
    return parts[0] if len(parts) == 1 else {}


def _directory_names(path: str) -> list[str]:
    """Return a path for metric names: as configured, and without the redundant slashes that Java removes."""
    spellings = path, re.sub("/+", "/", path).rstrip("/")
    return sorted({re.sub(r"[^a-zA-Z0-9_]", "_", each) for each in spellings})


def _write_disk_use(out: MetricsText, disk: DiskUse) -> None:
    labels = {"paths": ",".join(disk.paths)}
    for part in PARTS:
        out.gauge("bkctl_disk_bytes", getattr(disk, f"{part}_bytes"), labels | {"part": part})
    out.gauge("bkctl_disk_pressure", disk.pressure, labels)
    out.gauge("bkctl_gc_examined", disk.examined, labels)
    out.gauge("bkctl_gc_due_bytes", disk.due_bytes, labels)
    out.gauge("bkctl_gc_due_seconds", math.nan if disk.due_in_ms is None else disk.due_in_ms / 1000, labels)
    for kind in ObstacleKind:
        out.gauge("bkctl_gc_obstacle", disk.obstacle == kind, labels | {"kind": kind})


def _write_disk_figures(out: MetricsText, figures: DiskFigures, labels: dict[str, str]) -> None:
    sync_s = math.nan if figures.sync_ms is None else figures.sync_ms / 1000
    out.gauge("bkctl_directory_sync_seconds", sync_s, labels)
    if figures.unsynced_age_ms is not None:
        out.gauge("bkctl_journal_unsynced_age_seconds", figures.unsynced_age_ms / 1000, labels)
        out.gauge("bkctl_journal_stuck", bool(figures.stuck), labels)
    elif figures.stuck is not None:
        out.gauge("bkctl_directory_stuck", figures.stuck, labels)
    if figures.corruption_incidents is not None:
        out.gauge("bkctl_directory_corruption_incidents", figures.corruption_incidents, labels)


@cache
def _wall_time_of(started_s: float) -> float:
    """Convert the start time only once, because alerts count any change of its value as a restart."""
    return time.time() - (time.monotonic() - started_s)


def write_process(out: MetricsText, started_s: float) -> None:
    """Add the standard process metrics. `started_s` is the start time on the monotonic clock."""
    out.counter("process_cpu_seconds_total", total_cpu_s())
    out.gauge("process_start_time_seconds", _wall_time_of(started_s))
    out.gauge("process_resident_memory_bytes", rss_bytes())
    out.gauge("process_max_fds", resource.getrlimit(resource.RLIMIT_NOFILE)[0])
    try:
        out.gauge("process_open_fds", len(os.listdir("/proc/self/fd")))
    except OSError:
        pass  # not Linux

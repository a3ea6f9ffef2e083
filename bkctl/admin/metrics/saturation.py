"""Metrics for what a bookie's requests wait for, what occupies its disks, and how it uses its memory."""

import math

from bkctl.admin.metrics.exposition import MetricsText
from bkctl.server.component import RunningBookie
from bkctl.server.disk_monitor import DirectoryRole
from bkctl.server.saturation.report import DiskLoad
from bkctl.server.saturation.rule import Resource, Verdict, find_limits


def write_saturation(out: MetricsText, server: RunningBookie) -> None:
    out.gauge("bkctl_cpu_limit_cores", server.saturation.cpu.cpus() or math.nan)
    limits = find_limits(server.saturation.windows)
    for (resource, path), window in server.saturation.windows.items():
        if resource is Resource.READS:
            out.gauge("bkctl_queued_read_age_seconds", server.saturation.read_age_s(path), {"path": path})
            continue
        labels = {"resource": resource, "path": path}
        out.counter("bkctl_add_wait_seconds", window.latest.waited_s, labels)
        out.gauge("bkctl_add_bottleneck", (resource, path) in limits, labels)
        if (load := server.saturation.load(resource, path)) is not None:
            role = DirectoryRole.JOURNAL if resource is Resource.JOURNAL else DirectoryRole.LEDGERS
            labels = {"kind": role, "path": path}
            out.gauge("bkctl_directory_saturated", window.verdict is Verdict.SATURATED, labels)
            _write_load(out, load, labels)


def _write_load(out: MetricsText, load: DiskLoad, labels: dict[str, str]) -> None:
    for activity, share in load.busy.items():
        out.gauge("bkctl_directory_busy_ratio", share, labels | {"activity": activity})
    for activity, share in load.held.items():
        out.gauge("bkctl_directory_held_ratio", share, labels | {"activity": activity})
    out.gauge("bkctl_directory_written_bytes_per_second", load.written_bytes_per_s, labels)
    out.gauge("bkctl_directory_bandwidth_bytes_per_second", load.bandwidth_bytes_per_s or math.nan, labels)
    out.gauge("bkctl_directory_operation_seconds", (load.operation_ms or math.nan) / 1000, labels)


def write_memory(out: MetricsText, server: RunningBookie) -> None:
    budget, directories, connections = server.view.budget, server.storage.directories, server.listener.memory
    out.gauge("bkctl_memory_budget_bytes", budget.total_bytes)
    for part, used_bytes, bytes_max in (
        ("write_cache", sum(each.unflushed_bytes for each in directories), budget.write_cache_bytes),
        ("read_cache", sum(each.read_cache.used_bytes for each in directories), budget.read_cache_bytes),
        ("connections", connections.held_bytes, connections.bytes_max),
    ):
        out.gauge("bkctl_memory_used_bytes", used_bytes, {"part": part})
        out.gauge("bkctl_memory_max_bytes", bytes_max, {"part": part})

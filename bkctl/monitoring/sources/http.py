"""Reads statistics over HTTP from bookies without the gRPC admin service, such as Apache BookKeeper's.

The data comes from /metrics and /api/v1/bookie/gc_details. Rates are computed from the counters of two
consecutive reads, so the first read has none.

Source: upstream BookKeeperServerStats, JournalStats, DbLedgerStorageStats, GarbageCollectorStats,
PrometheusTextFormat, GCDetailsService.
"""

import math
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any

from bkctl.admin.endpoint import AdminEndpoint
from bkctl.admin.http.client import http_get
from bkctl.errors import (
    BookieHandleNotAvailableError,
    CorruptDataError,
    UnauthorizedAccessError,
)
from bkctl.formats.bounded_json import parse_json
from bkctl.monitoring.snapshot import (
    BookieStatistics,
    CacheStatistics,
    GcStatistics,
    JournalStatistics,
    Operations,
    hit_ratio,
)
from bkctl.types import BookieId

_WANTED = (
    "bookkeeper_server_ADD_ENTRY",
    "bookkeeper_server_READ_ENTRY",
    "bookie_WRITE_BYTES",
    "bookie_READ_BYTES",
    "bookie_journal_JOURNAL_SYNC",
    "bookie_journal_JOURNAL_QUEUE_SIZE",
    "bookie_journal_JOURNAL_WRITE_BYTES",
    "bookie_write_cache_size",
    "bookie_read_cache_",
    "bookie_ACTIVE_ENTRY_LOG_",
    "bookie_gc_ACTIVE_ENTRY_LOG_",
    "bookie_ENTRY_LOG_SPACE_BYTES",
    "bookie_gc_ENTRY_LOG_SPACE_BYTES",
    "bookie_RECLAIMED_",
    "bookie_gc_RECLAIMED_",
    "bookie_ledgers_count",
    "process_start_time_seconds",
    "process_resident_memory_bytes",
)


@dataclass(frozen=True, slots=True)
class Sample:
    """One Prometheus sample."""

    name: str
    labels: dict[str, str]
    value: float


@dataclass(slots=True)
class Metrics:
    """The samples of one scrape. Its methods aggregate over several journals or directories."""

    samples: list[Sample] = field(default_factory=list)

    def total(self, *names: str, **labels: str) -> float | None:
        """Return the sum of the matching samples, or None if there are none."""
        values = list(self._values(names, labels))
        return sum(values) if values else None

    def largest(self, *names: str, **labels: str) -> float | None:
        """Return the maximum of the matching samples, or None if there are none."""
        return max(self._values(names, labels), default=None)

    def _values(self, names: Iterable[str], labels: dict[str, str]) -> Iterable[float]:
        for sample in self.samples:
            wanted = all(sample.labels.get(key) == value for key, value in labels.items())
            if wanted and sample.name in names and not math.isnan(sample.value):
                yield sample.value  # a quantile is NaN if there were no operations


class HttpStatistics:
    """Scrapes bookies, and keeps the previous counters of each to compute rates."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._before: dict[BookieId, tuple[float, dict[str, float]]] = {}  # (time, counters)

    async def read(self, bookie_id: BookieId, endpoint: AdminEndpoint) -> BookieStatistics:
        """Scrape one bookie and return its statistics.

        Raises BookieHandleNotAvailableError, UnauthorizedAccessError, CorruptDataError or OSError.
        """
        no_metrics: BookieHandleNotAvailableError | None = None
        try:
            metrics = parse_metrics(await http_get(endpoint, "/metrics"))
        except BookieHandleNotAvailableError as error:  # the bookie may have no statsProviderClass
            metrics, no_metrics = Metrics(), error
        read_s = self._clock()  # taken now, because the next request may be slow
        try:
            details = parse_gc_details(await http_get(endpoint, "/api/v1/bookie/gc_details"))
        except BookieHandleNotAvailableError, UnauthorizedAccessError, CorruptDataError:
            details = {}  # the bookie serves metrics but not the admin API
        if no_metrics is not None and not details:
            raise no_metrics
        return self._statistics(bookie_id, metrics, details, read_s, time.time())

    def _statistics(
        self, bookie_id: BookieId, metrics: Metrics, gc: dict[str, Any], now_s: float, wall_s: float
    ) -> BookieStatistics:
        counters = {key: value for key, value in _counters(metrics).items() if value is not None}
        before = self._before.get(bookie_id)
        self._before[bookie_id] = now_s, counters

        def rate(key: str) -> float | None:
            if before is None or now_s <= before[0] or key not in counters or key not in before[1]:
                return None
            return max(counters[key] - before[1][key], 0.0) / (now_s - before[0])

        def operations(kind: str, name: str) -> Operations:
            return Operations(
                per_second=rate(kind),
                bytes_per_second=rate(f"{kind}_bytes"),
                failed_per_second=rate(f"{kind}_failed"),
                p50_ms=metrics.largest(name, success="true", quantile="0.5"),
                p99_ms=metrics.largest(name, success="true", quantile="0.99"),
            )

        hits, misses = (metrics.total(f"bookie_read_cache_{kind}") for kind in ("hits", "misses"))
        started_s = metrics.largest("process_start_time_seconds")
        sync = "bookie_journal_JOURNAL_SYNC"
        return BookieStatistics(
            source="http",
            uptime_ms=None if started_s is None else max(int((wall_s - started_s) * 1000), 0),
            add=operations("add", "bookkeeper_server_ADD_ENTRY"),
            read=operations("read", "bookkeeper_server_READ_ENTRY"),
            journal=JournalStatistics(
                queue_length=_to_int(metrics.total("bookie_journal_JOURNAL_QUEUE_SIZE")),
                bytes_per_second=rate("journal_bytes"),
                sync_p50_ms=metrics.largest(sync, success="true", quantile="0.5"),
                sync_p99_ms=metrics.largest(sync, success="true", quantile="0.99"),
            ),
            caches=CacheStatistics(
                write_bytes=_to_int(metrics.total("bookie_write_cache_size")),
                read_bytes=_to_int(metrics.total("bookie_read_cache_size")),
                read_hit_ratio=hit_ratio(hits, misses),
            ),
            gc=_gc(metrics, gc, wall_s),
            ledger_count=_to_int(metrics.total("bookie_ledgers_count")),
            resident_bytes=_to_int(metrics.total("process_resident_memory_bytes")),
        )


def parse_metrics(text: str) -> Metrics:
    """Parse the samples that this module uses. Raises CorruptDataError."""
    from prometheus_client.parser import text_string_to_metric_families

    # Apache BookKeeper returns thousands of lines, of which about fifty are needed. Filter them first,
    # because the parser is slow.
    wanted = "\n".join(line for line in text.splitlines() if line.startswith(_WANTED)) + "\n"
    try:
        families = list(text_string_to_metric_families(wanted))
    except (ValueError, KeyError, IndexError) as error:
        raise CorruptDataError(f"metrics cannot be read: {error}") from error
    return Metrics([Sample(s.name, s.labels, s.value) for family in families for s in family.samples])


def parse_gc_details(text: str) -> dict[str, Any]:
    """Combine the details of the garbage collectors of all ledger directories. Raises CorruptDataError."""
    try:
        collectors = [dict(item) for item in parse_json(text)]
    except (ValueError, TypeError) as error:
        raise CorruptDataError(f"gc_details cannot be read: {error}") from error
    combined: dict[str, Any] = {}
    for key in ("majorCompacting", "minorCompacting"):
        combined[key] = any(item.get(key) is True for item in collectors)
    for key in ("lastMajorCompactionTime", "lastMinorCompactionTime"):
        combined[key] = max((item[key] for item in collectors if isinstance(item.get(key), int)), default=0)
    for key in ("majorCompactionCounter", "minorCompactionCounter"):
        combined[key] = sum(item[key] for item in collectors if isinstance(item.get(key), int))
    return combined


def _counters(metrics: Metrics) -> dict[str, float | None]:
    add, read = "bookkeeper_server_ADD_ENTRY_count", "bookkeeper_server_READ_ENTRY_count"
    return {
        "add": metrics.total(add, success="true"),
        "add_failed": metrics.total(add, success="false"),
        "add_bytes": metrics.total("bookie_WRITE_BYTES", "bookie_WRITE_BYTES_total"),
        "read": metrics.total(read, success="true"),
        "read_failed": metrics.total(read, success="false"),
        "read_bytes": metrics.total("bookie_READ_BYTES", "bookie_READ_BYTES_total"),
        "journal_bytes": metrics.total("bookie_journal_JOURNAL_WRITE_BYTES"),
    }


def _gc(metrics: Metrics, details: dict[str, Any], wall_s: float) -> GcStatistics:
    def both(name: str) -> int | None:
        return _to_int(metrics.total(f"bookie_{name}", f"bookie_gc_{name}"))

    reclaimed = [both(f"RECLAIMED_{endpoint}_SPACE_BYTES") for endpoint in ("DELETION", "COMPACTION")]
    compaction = next((kind for kind in ("major", "minor") if details.get(f"{kind}Compacting")), None)
    ago_ms = {
        kind: int(wall_s * 1000) - last
        for kind in ("Minor", "Major")
        if (last := details.get(f"last{kind}CompactionTime", 0)) > 0
    }
    return GcStatistics(
        phase=None if not details else "compacting" if compaction else "idle",
        compaction=compaction,
        entry_log_count=both("ACTIVE_ENTRY_LOG_TOTAL"),
        entry_log_bytes=both("ENTRY_LOG_SPACE_BYTES"),
        live_bytes=both("ACTIVE_ENTRY_LOG_SPACE_BYTES"),
        reclaimed_bytes=None if reclaimed == [None, None] else sum(filter(None, reclaimed)),
        minor_count=details.get("minorCompactionCounter"),
        major_count=details.get("majorCompactionCounter"),
        last_minor_ago_ms=ago_ms.get("Minor"),
        last_major_ago_ms=ago_ms.get("Major"),
    )


def _to_int(value: float | None) -> int | None:
    return None if value is None else int(value)

"""Exports the statistics of clients through `prometheus_client`. No other module imports this one."""

import math
import os
import weakref
from collections.abc import Iterator
from operator import attrgetter
from typing import Protocol

from prometheus_client.core import Metric
from prometheus_client.registry import Collector

from bkctl.client.arguments import TEXT, satisfying
from bkctl.client.statistics import ClientStatistics, Latencies

__all__ = ["StatisticsCollector"]

_BOUNDS_MS = (
    0.1,
    0.25,
    0.5,
    1,
    2.5,
    5,
    10,
    25,
    50,
    100,
    250,
    500,
    1000,
    2500,
    5000,
    10_000,
    60_000,
    math.inf,
)

# The name, the type, the field of the snapshot, and the help text of each metric.
_LEDGER_METRICS = (
    ("added_entries", "counter", "adds.count", "Entries that were acknowledged."),
    ("added_bytes", "counter", "adds.bytes", "Payload bytes of acknowledged entries."),
    ("add_errors", "counter", "adds.failed", "Entries whose add failed."),
    ("add_duration_seconds", "histogram", "adds.latency", "Time from an add to its acknowledgement."),
    ("read_entries", "counter", "reads.count", "Entries that were read."),
    ("read_bytes", "counter", "reads.bytes", "Payload bytes of entries that were read."),
    ("read_errors", "counter", "reads.failed", "Reads that failed on all replicas."),
    ("read_duration_seconds", "histogram", "reads.latency", "Time to read an entry, except by a long poll."),
    ("queued_entries", "gauge", "queued_entries", "Entries that wait for their acknowledgement."),
    ("queued_bytes", "gauge", "queued_bytes", "Payload bytes of queued entries."),
    ("ensemble_changes", "counter", "ensemble_changes", "Completed ensemble changes."),
    ("bookie_failures", "counter", "bookie_failures", "Quarantines of failed or slow bookies."),
    ("add_error_causes", "counter", "adds.errors", "Entries whose add failed, by exception class."),
    ("read_error_causes", "counter", "reads.errors", "Reads that failed, by exception class."),
)
_STREAM_METRICS = (
    ("written_records", "counter", "writes.count", "Records that are durable."),
    ("written_bytes", "counter", "writes.bytes", "Payload bytes of durable records."),
    ("write_errors", "counter", "writes.failed", "Records whose write failed."),
    ("write_duration_seconds", "histogram", "writes.latency", "Time from a write until it is durable."),
    ("read_records", "counter", "records_read", "Records that were read."),
    ("queued_records", "gauge", "queued_records", "Records that wait in writers."),
    ("queued_record_bytes", "gauge", "queued_bytes", "Bytes of queued records, with their headers."),
    ("stream_writers", "gauge", "writers", "Open writers of streams."),
    ("write_error_causes", "counter", "writes.errors", "Records whose write failed, by exception class."),
)

_CLIENT = satisfying(
    "a client or a namespace",
    lambda value: not isinstance(value, type) and callable(getattr(value, "statistics", None)),
)


class _StreamStatistics(Protocol):
    """Stands for `NamespaceStatistics`, which this package must not import."""

    @property
    def ledgers(self) -> ClientStatistics: ...


class _Client(Protocol):
    def statistics(self) -> ClientStatistics | _StreamStatistics: ...


class StatisticsCollector(Collector):
    """A collector of the statistics of any number of clients and namespaces, asyncio or blocking.

    Register one in each registry. Any thread may use it, and a scrape never waits for an event loop.
    """

    def __init__(self) -> None:
        self._clients: dict[str, tuple[int, weakref.ref[_Client]]] = {}  # with the id of their process

    def add(self, name: str, client: _Client) -> None:
        """Export a client for as long as the program refers to it. A forked child does not export it.

        Args:
            name: The value of the label `client`. A client with the same name is replaced, which Prometheus
                treats like a restart.
            client: A `BookKeeper`, a `LogNamespace`, or one of their blocking forms.

        Raises:
            InvalidArgumentError: An argument has the wrong type.
        """
        name = TEXT("name", name)
        self._clients[name] = os.getpid(), weakref.ref(_CLIENT("client", client))

    def remove(self, name: str) -> None:
        """Stop exporting a client.

        Args:
            name: The name with which it was added. An unknown name is ignored.
        """
        self._clients.pop(TEXT("name", name), None)

    def describe(self) -> list[Metric]:
        """Return all metrics without samples, so that the registry can detect duplicates."""
        return [*_metrics(_LEDGER_METRICS + _STREAM_METRICS, {})]

    def collect(self) -> list[Metric]:
        """Return the current metrics. The registry calls this for each scrape."""
        ledgers: dict[str, object] = {}
        streams: dict[str, object] = {}
        for name, (pid, reference) in self._clients.copy().items():
            if pid == os.getpid() and (client := reference()) is not None:
                if isinstance(snapshot := client.statistics(), ClientStatistics):
                    ledgers[name] = snapshot
                else:
                    ledgers[name], streams[name] = snapshot.ledgers, snapshot
        metrics = *_metrics(_LEDGER_METRICS, ledgers), *_metrics(_STREAM_METRICS, streams)
        return [metric for metric in metrics if metric.samples]


def _metrics(table: tuple[tuple[str, str, str, str], ...], snapshots: dict[str, object]) -> Iterator[Metric]:
    for name, kind, field, description in table:
        metric = Metric(f"bkctl_client_{name}", description, kind)
        for client, snapshot in snapshots.items():
            for suffix, labels, value in _samples(kind, attrgetter(field)(snapshot)):
                metric.add_sample(metric.name + suffix, {"client": client, **labels}, value)
        yield metric


def _samples(
    kind: str, value: int | Latencies | tuple[tuple[str, int], ...]
) -> Iterator[tuple[str, dict[str, str], float]]:
    """Yield the suffix, the labels and the value of each sample of a field."""
    if isinstance(value, Latencies):
        buckets = value.buckets()
        for bound_ms in _BOUNDS_MS:
            within = sum(count for latency_ms, count in buckets if latency_ms <= bound_ms)
            yield "_bucket", {"le": "+Inf" if bound_ms == math.inf else str(bound_ms / 1000)}, within
        yield "_count", {}, value.count
        yield "_sum", {}, value.sum_ms / 1000
    elif isinstance(value, tuple):
        for error, count in value:
            yield "_total", {"error": error}, count
    else:
        yield "_total" if kind == "counter" else "", {}, value

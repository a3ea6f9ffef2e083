"""The counters of a client, and their immutable snapshots.

Only the client's event loop changes the counters. A snapshot copies each of them atomically and takes no
lock, so any thread can take one at any time. Its fields may therefore differ by the batches that completed
meanwhile.
"""

import time
from dataclasses import dataclass, field, replace
from typing import Self

from bkctl.client.arguments import number
from bkctl.errors import InvalidArgumentError
from bkctl.native import loop
from bkctl.runtime.histogram import Histogram

_PERCENT = number("a number between 0 and 100", lambda value: 0 <= value <= 100)


@dataclass(frozen=True, slots=True)
class Latencies:
    """A distribution of latencies. Its percentiles are accurate to 0.8 %."""

    _buckets: tuple[tuple[int, int], ...] = field(repr=False)
    _sum_ns: int = field(repr=False)

    @property
    def count(self) -> int:
        """The number of measured operations."""
        return sum(count for _, count in self._buckets)

    @property
    def sum_ms(self) -> float:
        """The sum of all latencies."""
        return self._sum_ns / 1e6

    @property
    def mean_ms(self) -> float:
        """The mean latency, or 0 without operations."""
        return self._histogram().mean_ns / 1e6

    def percentile_ms(self, percent: float) -> float:
        """Return the latency that a share of the operations did not exceed.

        Args:
            percent: The share, from 0 for the minimum to 100 for the maximum.

        Returns:
            The latency, or 0 without operations.

        Raises:
            InvalidArgumentError: `percent` is not in that range.
        """
        percent = _PERCENT("percent", percent)
        return self._histogram().percentile_ns(percent) / 1e6 if self._buckets else 0.0

    def buckets(self) -> list[tuple[float, int]]:
        """Return pairs of a latency in milliseconds and its number of operations, in ascending order."""
        return [(value_ns / 1e6, count) for value_ns, count in self._histogram().buckets()]

    def __repr__(self) -> str:
        return f"<Latencies: median {self.percentile_ms(50):.3f} ms, p99 {self.percentile_ms(99):.3f} ms>"

    def _histogram(self) -> Histogram:
        # The real maximum would cap the last bucket's value, which could then differ between snapshots.
        return Histogram(dict(self._buckets), self._sum_ns, 2**64 - 1)


def _latencies_of(histogram: Histogram) -> Latencies:
    return Latencies(tuple(sorted(histogram.counts().items())), histogram.sum_ns)


@dataclass(frozen=True, slots=True)
class OperationStatistics:
    """The statistics of one kind of operation, in entries or records.

    Attributes:
        seconds: The period that the statistics cover.
        count: The number that succeeded.
        bytes: The size of their payloads.
        latency: Their latencies.
        errors: Pairs of the name of an exception class and the number that failed with it.
    """

    seconds: float
    count: int
    bytes: int
    latency: Latencies
    errors: tuple[tuple[str, int], ...]

    @property
    def failed(self) -> int:
        """The number that failed with any error."""
        return sum(count for _, count in self.errors)

    @property
    def per_second(self) -> float:
        """The mean rate of successes."""
        return self.count / self.seconds if self.seconds else 0.0

    @property
    def bytes_per_second(self) -> float:
        """The mean throughput of payloads."""
        return self.bytes / self.seconds if self.seconds else 0.0

    def since(self, earlier: Self) -> Self:
        """Return the statistics of the period after an earlier snapshot; see `ClientStatistics.since`."""
        check_earlier(self, earlier)
        if earlier.seconds > self.seconds or earlier.count > self.count:
            raise InvalidArgumentError("earlier must be an older snapshot of the same client")
        before = dict(earlier.errors)
        return type(self)(
            self.seconds - earlier.seconds,
            self.count - earlier.count,
            self.bytes - earlier.bytes,
            _latencies_of(self.latency._histogram().since(earlier.latency._histogram())),
            tuple((name, new) for name, count in self.errors if (new := count - before.get(name, 0))),
        )


@dataclass(frozen=True, slots=True)
class ClientStatistics:
    """A snapshot of what a client has done since it was created, returned by `BookKeeper.statistics`.

    Attributes:
        adds: The entries of all writers, timed from the call until the acknowledgement.
        reads: The entries of all readers, including their read-ahead, timed from the first request until
            they are verified. Entries from long polls are not timed, and a failed batch is one error.
        queued_entries: The adds that have neither succeeded nor failed yet.
        queued_bytes: The size of their payloads.
        ensemble_changes: The ensemble changes that writers have completed.
        bookie_failures: How often the client has quarantined a failed or slow bookie.
    """

    adds: OperationStatistics
    reads: OperationStatistics
    queued_entries: int
    queued_bytes: int
    ensemble_changes: int
    bookie_failures: int

    def since(self, earlier: Self) -> Self:
        """Return the statistics of the period after an earlier snapshot.

        Args:
            earlier: An older snapshot of the same client.

        Returns:
            The counts, rates and latencies of that period, and the queues at its end.

        Raises:
            InvalidArgumentError: `earlier` is newer, or has another type.
        """
        check_earlier(self, earlier)
        return replace(
            self,
            adds=self.adds.since(earlier.adds),
            reads=self.reads.since(earlier.reads),
            ensemble_changes=self.ensemble_changes - earlier.ensemble_changes,
            bookie_failures=self.bookie_failures - earlier.bookie_failures,
        )


def check_earlier(snapshot: object, earlier: object) -> None:
    """Raise InvalidArgumentError unless both snapshots have the same type."""
    if type(earlier) is not type(snapshot):
        expected, found = type(snapshot).__name__, type(earlier).__name__
        raise InvalidArgumentError(f"earlier must be {expected}, not {found}")


@loop
class Meter:
    """The counters of one kind of operation. The C extension replaces this class.

    Attributes:
        errors: The number of failures, by the name of the exception class.
        pending: The submitted operations that have not ended. The queue that holds them subtracts them.
        submitted_ns: The time of the last `submit`, which the rest of its batch shares.
    """

    __slots__ = ("bytes", "count", "errors", "latencies", "pending", "pending_bytes", "submitted_ns")

    def __init__(self, latencies: Histogram, /) -> None:
        self.latencies = latencies
        self.errors: dict[str, int] = {}
        self.count = self.bytes = self.pending = self.pending_bytes = 0
        self.submitted_ns = self.now_ns()

    def now_ns(self) -> int:
        """Return the time for `record`. The clock of uvloop is too coarse for latencies."""
        return time.perf_counter_ns()

    def submit(self, count: int, size: int, /) -> int:
        """Count operations with `size` bytes in total as pending, and return the time."""
        self.pending += count
        self.pending_bytes += size
        self.submitted_ns = self.now_ns()
        return self.submitted_ns

    def record(self, began_ns: int, count: int, size: int, /) -> None:
        """Count operations with `size` bytes in total, which began together and have just succeeded."""
        self.count += count
        self.bytes += size
        self.latencies.record(self.now_ns() - began_ns, count)


def count_error(meter: Meter, error: BaseException, count: int = 1) -> None:
    """Count operations that have failed with `error`."""
    if count:
        name = type(error).__name__
        meter.errors[name] = meter.errors.get(name, 0) + count


def snapshot_of(meter: Meter, seconds: float) -> OperationStatistics:
    """Return the statistics of a meter that has counted for `seconds`."""
    errors = tuple(sorted(meter.errors.copy().items()))
    return OperationStatistics(seconds, meter.count, meter.bytes, _latencies_of(meter.latencies), errors)


class ClientCounters:
    """The counters that all writers and readers of a client share, so that they outlive each of them."""

    def __init__(self) -> None:
        self.adds = Meter(Histogram())
        self.reads = Meter(Histogram())
        self.ensemble_changes = 0
        self._created_ns = self.adds.now_ns()

    def snapshot(self, bookie_failures: int) -> ClientStatistics:
        seconds = (self.adds.now_ns() - self._created_ns) / 1e9
        return ClientStatistics(
            adds=snapshot_of(self.adds, seconds),
            reads=snapshot_of(self.reads, seconds),
            queued_entries=self.adds.pending,
            queued_bytes=self.adds.pending_bytes,
            ensemble_changes=self.ensemble_changes,
            bookie_failures=bookie_failures,
        )

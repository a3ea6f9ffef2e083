"""A log-linear latency histogram with 0.8 % precision from 1 ns to hours, in a few hundred counters.

Each power of two is divided into 64 equal buckets, so the relative error of a value is at most 1/128.
"""

import threading
from collections import defaultdict
from collections.abc import Iterator

from bkctl.native import loop

_SUB_BITS = 6
_SUB_COUNT = 1 << _SUB_BITS


@loop
class BucketCounts:
    """The counters of a histogram. Any thread may use them."""

    __slots__ = ("_counts", "_lock", "count", "max_ns", "sum_ns")

    def __init__(self, counts: dict[int, int] | None = None, sum_ns: int = 0, max_ns: int = 0, /) -> None:
        self._counts = defaultdict(int, counts or {})
        self._lock = threading.Lock()
        self.count = sum(self._counts.values())
        self.sum_ns = sum_ns
        self.max_ns = max_ns

    def record(self, value_ns: int, count: int = 1, /) -> None:
        """Record `count` operations that took `value_ns` each."""
        assert value_ns >= 0, value_ns
        assert count >= 0, count
        shift = max(0, value_ns.bit_length() - _SUB_BITS - 1)
        with self._lock:
            self._counts[(shift << _SUB_BITS) + (value_ns >> shift)] += count
            self.count += count
            self.sum_ns += value_ns * count
            if value_ns > self.max_ns:
                self.max_ns = value_ns

    def record_all(self, values_ns: list[int], /) -> None:
        for value_ns in values_ns:
            self.record(value_ns)

    def counts(self) -> dict[int, int]:
        """Return the count of each non-empty bucket, by its number."""
        return {bucket: count for bucket, count in self._counts.copy().items() if count}


class Histogram(BucketCounts):
    """Counts values in nanoseconds (0 to 2**64 - 1)."""

    __slots__ = ()

    @property
    def mean_ns(self) -> float:
        return self.sum_ns / self.count if self.count else 0.0

    def percentile_ns(self, percent: float) -> int:
        """Return the value that `percent` % of the operations do not exceed, or 0 if there were none."""
        rank = self.count * percent / 100
        seen = 0
        for bucket, count in sorted(self.counts().items()):
            seen += count
            if seen >= rank:
                return min(_midpoint(bucket), self.max_ns)
        return self.max_ns

    def buckets(self) -> Iterator[tuple[int, int]]:
        """Yield the value in nanoseconds and the count of each non-empty bucket, in ascending order."""
        for bucket, count in sorted(self.counts().items()):
            yield min(_midpoint(bucket), self.max_ns), count

    def copy(self) -> "Histogram":
        return Histogram(self.counts(), self.sum_ns, self.max_ns)

    def since(self, earlier: "Histogram") -> "Histogram":
        """Return the values recorded since `earlier` was copied. The maximum is only accurate to a bucket."""
        now, before = self.counts(), earlier.counts()
        counts = {bucket: n - before.get(bucket, 0) for bucket, n in now.items()}
        top = max((bucket for bucket, n in counts.items() if n), default=0)
        return Histogram(counts, self.sum_ns - earlier.sum_ns, min(_midpoint(top), self.max_ns))


def _midpoint(bucket: int) -> int:
    if bucket < 2 * _SUB_COUNT:
        return bucket
    shift = (bucket >> _SUB_BITS) - 1
    return ((bucket - (shift << _SUB_BITS)) << shift) + (1 << shift >> 1)

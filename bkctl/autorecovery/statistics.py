"""The counters and histograms of the auditor and the worker. `metrics` writes them under upstream's names.

The methods wrap the awaited work, which keeps the counting out of the replication code: `found = await
statistics.measure_read(sources.read(...))`.
"""

import time
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

from bkctl.client.repair.entry_copier import Salvage
from bkctl.errors import BkctlError, BookKeeperError, ReadError
from bkctl.runtime.histogram import Histogram
from bkctl.types import EntryId

Rejection = BookKeeperError | None
EntryBodies = dict[EntryId, bytes]

AS_MS = 1_000_000  # a histogram of ns, written in ms, shows a recorded `value * AS_MS` as the value


@dataclass(slots=True)
class OperationStats:
    """The latency of the successful operations, and the number of failed ones."""

    latency: Histogram = field(default_factory=Histogram)
    failed: int = 0


@dataclass(slots=True)
class AuditorStatistics:
    """The statistics of the auditor."""

    audits: OperationStats = field(default_factory=OperationStats)
    marked: Histogram = field(default_factory=Histogram)  # ledgers, of each audit
    delayed: int = 0  # audits that waited for a bookie to return
    cancelled: int = 0  # of those, because it came back
    _waits: bool = False

    async def measure_audit(self, work: Awaitable[int]) -> int:
        """Measure an audit. `work` returns how many ledgers it marked."""
        count = await _timed(self.audits, work)
        self.marked.record(count * AS_MS)
        return count

    def waiting(self, waits: bool, *, back: bool) -> None:
        """Record whether an audit is delayed for a bookie now, and whether a bookie came `back`."""
        self.delayed += waits and not self._waits
        self.cancelled += self._waits and not waits and back
        self._waits = waits


@dataclass(slots=True)
class WorkerStatistics:
    """The statistics of the worker. `errors` counts failed ledgers by upstream's exception names."""

    ledgers: OperationStats = field(default_factory=OperationStats)  # one sample for each attempt at a ledger
    restored: int = 0
    errors: Counter[str] = field(default_factory=Counter)
    read_entries: int = 0
    written_entries: int = 0
    unreadable_entries: int = 0
    reads: Histogram = field(default_factory=Histogram)
    writes: Histogram = field(default_factory=Histogram)
    read_sizes: Histogram = field(default_factory=Histogram)
    written_sizes: Histogram = field(default_factory=Histogram)

    async def measure_replication(self, work: Awaitable[float | None]) -> float | None:
        """Measure an attempt. `work` returns None if the ledger is fully replicated now."""
        try:
            wait_s = await _timed(self.ledgers, work)
        except BkctlError as error:
            kind = ReadError if isinstance(error, ReadError) else type(error)
            self.errors[f"BK{kind.__name__.removesuffix('Error')}Exception"] += 1
            raise
        self.restored += wait_s is None
        return wait_s

    async def measure_read(self, work: Awaitable[Salvage | None]) -> Salvage | None:
        began_ns = time.perf_counter_ns()
        if (salvage := await work) is not None:
            self.read_entries += len(salvage.found)
            _record(self.reads, self.read_sizes, salvage.found, began_ns)
        return salvage

    async def measure_write(
        self, entries: EntryBodies, store: Callable[[], Awaitable[Rejection]]
    ) -> Rejection:
        """Measure `store`, which returns None on success.

        It is called only here, because this coroutine may be cancelled before it starts.
        """
        began_ns = time.perf_counter_ns()
        rejection = await store()
        if rejection is None:
            self.written_entries += len(entries)
            _record(self.writes, self.written_sizes, entries, began_ns)
        return rejection


async def _timed[T](operation: OperationStats, work: Awaitable[T]) -> T:
    began_ns = time.perf_counter_ns()
    try:
        result = await work
    except BkctlError:
        operation.failed += 1
        raise
    operation.latency.record(time.perf_counter_ns() - began_ns)
    return result


def _record(latency: Histogram, sizes: Histogram, entries: EntryBodies, began_ns: int) -> None:
    """Record a batch as entries of average size, each with the latency of the batch."""
    if entries:
        latency.record(time.perf_counter_ns() - began_ns, len(entries))
        sizes.record(sum(map(len, entries.values())) * AS_MS // len(entries), len(entries))

"""A bookie's counters and latency histograms for operations and checkpoints.

They are updated once per run of requests or group commit, never per entry. A run of adds of any length costs
one clock reading on arrival and one `record` on acknowledgement. The values are cumulative since startup; to
compute rates, compare with an earlier `copy`.
"""

import time
from collections.abc import Callable
from dataclasses import dataclass, field

from bkctl.errors import BookKeeperError, LedgerFencedError, NoSuchEntryError, NoSuchLedgerError
from bkctl.runtime.histogram import Histogram

_EXPECTED_ERRORS = (LedgerFencedError, NoSuchEntryError, NoSuchLedgerError)  # every recovery causes them


@dataclass(slots=True)
class OperationStatistics:
    """The statistics of one operation. `latency` covers successes, and `size_bytes` their entries.

    `failed` includes the normal results of fencing and recovery, as in Apache BookKeeper. `errors` does not.
    """

    latency: Histogram = field(default_factory=Histogram)
    size_bytes: int = 0
    failed: int = 0
    errors: int = 0

    def count_failure(self, error: BookKeeperError) -> None:
        self.failed += 1
        self.errors += not isinstance(error, _EXPECTED_ERRORS)

    def copy(self) -> "OperationStatistics":
        return OperationStatistics(self.latency.copy(), self.size_bytes, self.failed, self.errors)


@dataclass(slots=True)
class BookieStatistics:
    """The statistics of one bookie. Only the event loop changes them, except for `adds.latency`.

    `now_ns` is the clock for latencies.
    """

    now_ns: Callable[[], int] = field(default_factory=lambda: time.monotonic_ns)
    adds: OperationStatistics = field(default_factory=OperationStatistics)
    reads: OperationStatistics = field(default_factory=OperationStatistics)
    fences: OperationStatistics = field(default_factory=OperationStatistics)
    checkpoint: Histogram = field(default_factory=Histogram)
    recovery_adds: int = 0  # counted on receipt; `adds` includes them
    recovery_bytes: int = 0
    failed_checkpoints: int = 0
    disk_reads: int = 0  # reads that went to the read pool
    coalescing: bool = False  # whether the add coalescer is active
    coalesced_adds: int = 0
    coalescing_wait_ns: int = 0  # of the adds that the coalescer is reading now; otherwise 0

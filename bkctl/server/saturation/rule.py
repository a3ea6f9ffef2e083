"""Decides whether a resource limits a bookie, from samples of its counters. It performs no I/O.

The window consists of three periods. A verdict begins when all of them show it, so that a burst or a pause
causes none. It ends when none of them shows it, so that a load near the limit does not make it flap.

Being busy proves nothing about a disk. Readers use whatever time is left, and a journal syncs continuously at
moderate rates. A disk is therefore *saturated* only if it is busy with the adds, and does not keep up.

A sync also lasts for as long as a CPU quota throttles its thread. That time does not count, and a period in
which the quota is itself a limit says nothing about a disk.
"""

import enum
from collections import deque
from collections.abc import Mapping, Sequence
from itertools import pairwise
from operator import sub
from typing import NamedTuple

_PERIOD_SAMPLES = 8
WINDOW_SAMPLES = 3 * _PERIOD_SAMPLES
_WAITED_SHARE_MIN = 0.25
_JOURNAL_SHARE_MIN = 0.9  # a load that is limited by the CPU reaches about 0.8
_FLUSH_SHARE_MIN = 0.7  # a flush also sorts its entries and updates the index
_EXCESS_MIN = 1.05  # of the adds over the flushed bytes, which advance in steps
_LONG_QUEUES_MIN = 6  # samples of a period, because a single pause would dominate a mean
_JOURNAL_DELAY_S_MIN = 0.1
_JOURNAL_QUEUE_BYTES_MIN = 256 << 10  # a smaller queue waits for a slow sync, and not for bandwidth


class Resource(enum.StrEnum):
    """What requests can wait for. The values appear in metrics and in JSON."""

    FLUSH = "flush"
    JOURNAL = "journal"
    THROTTLE = "gc_throttle"
    MEMORY = "connection_memory"
    CPU = "cpu_limit"
    READS = "reads"  # of a ledger directory; the only one that does not concern adds


class Verdict(enum.IntEnum):
    """Whether a resource limits the requests."""

    SUFFICIENT = 0
    WAITING = 1  # they wait for it, but not because a disk is too slow for the adds
    SATURATED = 2


class Totals(NamedTuple):
    """The cumulative counters of a resource, or their increase during a period.

    Attributes:
        waited_s: The time during which at least one connection was paused for it. For the CPU, it is the
            throttled time, and for reads the time during which one had been queued for long.
        written_bytes: What its disk has stored of the adds.
        disk_s: The time that the disk took for that.
        added_bytes: What has entered a ledger directory's write cache.
        queued_byte_s: The size of a journal's queue, integrated over time.
        throttled_s: The time for which a CPU quota may have throttled the disk's threads.
    """

    elapsed_s: float
    waited_s: float = 0.0
    written_bytes: float = 0.0
    disk_s: float = 0.0
    added_bytes: float = 0.0
    queued_byte_s: float = 0.0
    throttled_s: float = 0.0

    def since(self, earlier: "Totals") -> "Totals":
        return Totals(*map(sub, self, earlier, strict=True))

    def per_second(self, amount: float) -> float:
        return amount / self.elapsed_s if self.elapsed_s else 0.0

    def share(self, time_s: float) -> float:
        """Return a share of the elapsed time. It is capped, because an operation counts when it ends."""
        return min(self.per_second(time_s), 1.0)

    @property
    def queue_delay_s(self) -> float:
        """The mean time in the journal's queue, or 0 if nothing was written."""
        return self.queued_byte_s / self.written_bytes if self.written_bytes else 0.0


class Window:
    """The recent samples of one resource, and the verdict on them."""

    def __init__(self) -> None:
        self._samples: deque[Totals] = deque(maxlen=WINDOW_SAMPLES + 1)
        self._periods = deque([Verdict.SUFFICIENT] * WINDOW_SAMPLES, maxlen=WINDOW_SAMPLES)
        self.verdict = Verdict.SUFFICIENT

    @property
    def latest(self) -> Totals:
        return self._samples[-1] if self._samples else Totals(0.0)

    @property
    def recent(self) -> Totals:
        """The increase of the counters during the window."""
        return self.latest.since(self._samples[0])

    def sample(self, totals: Totals) -> None:
        """Record the counters, about once a second."""
        self._samples.append(totals)
        if len(self._samples) > _PERIOD_SAMPLES:
            self._periods.appendleft(_judge(list(self._samples)[-1 - _PERIOD_SAMPLES :]))
            periods = list(self._periods)[::_PERIOD_SAMPLES]
            self.verdict = min(max(self.verdict, min(periods)), max(periods))


def find_limits(windows: Mapping[tuple[Resource, str], Window]) -> dict[tuple[Resource, str], Verdict]:
    """Return the verdicts on the resources that limit the bookie, beginning with saturated disks."""
    saturated = {key: each.verdict for key, each in windows.items() if each.verdict is Verdict.SATURATED}
    waiting = {key: each.verdict for key, each in windows.items() if each.verdict is Verdict.WAITING}
    if any(resource is Resource.JOURNAL for resource, _ in saturated):
        # A write cache is reused only after the journal has written it, so these waits are a consequence.
        waiting = {key: verdict for key, verdict in waiting.items() if key[0] is not Resource.FLUSH}
    if (Resource.CPU, "") in waiting:  # it also delays the work of every directory
        waiting = {key: verdict for key, verdict in waiting.items() if not key[1]}
    return {**saturated, **waiting}


def _judge(samples: Sequence[Totals]) -> Verdict:
    period = samples[-1].since(samples[0])
    waits = period.share(period.waited_s) >= _WAITED_SHARE_MIN
    if _is_busy(period) and (waits or _falls_behind(period, samples)):
        return Verdict.SATURATED
    return Verdict.WAITING if waits else Verdict.SUFFICIENT


def _is_busy(period: Totals) -> bool:
    if period.share(period.throttled_s) >= _WAITED_SHARE_MIN:
        return False
    share_min = _JOURNAL_SHARE_MIN if period.queued_byte_s else _FLUSH_SHARE_MIN
    return period.disk_s - period.throttled_s >= share_min * (period.elapsed_s - period.throttled_s) > 0


def _falls_behind(period: Totals, samples: Sequence[Totals]) -> bool:
    """Return whether a write cache is filling up, or a journal has a standing queue."""
    if not period.written_bytes:
        return False  # the disk has paused, which `disk_watchdog` reports if it lasts
    # The writers would have continued at the same rate while they were paused.
    if period.added_bytes / (1 - period.share(period.waited_s)) >= _EXCESS_MIN * period.written_bytes:
        return True
    long_bytes = max(_JOURNAL_DELAY_S_MIN * period.per_second(period.written_bytes), _JOURNAL_QUEUE_BYTES_MIN)
    intervals = (later.since(earlier) for earlier, later in pairwise(samples))
    return sum(each.per_second(each.queued_byte_s) >= long_bytes for each in intervals) >= _LONG_QUEUES_MIN

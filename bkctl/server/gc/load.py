"""Observes the load of clients, to which the garbage collector adapts."""

import math

from bkctl.runtime.estimate import AGE_S_MAX, RateEstimate
from bkctl.server.gc.schedule import now_s
from bkctl.server.saturation.rule import Resource
from bkctl.server.saturation.wait_times import WaitTimes
from bkctl.server.statistics import BookieStatistics

_SAMPLE_S_MIN = 0.5
_RECENT_S = 3.0


class _AddRate:
    """The mean rate of the adds in the last `window_s` of a clock, up to the total `sampled_bytes`."""

    def __init__(self, window_s: float) -> None:
        self._estimate = RateEstimate(0, samples_max=round(window_s / _SAMPLE_S_MIN), age_s_max=window_s)
        self.sampled_bytes, self._sampled_s = 0, now_s()
        self.bytes_per_s = 0.0

    def sample(self, added_bytes: int, clock_s: float) -> None:
        if (elapsed_s := clock_s - self._sampled_s) >= _SAMPLE_S_MIN:
            self._estimate.note(added_bytes - self.sampled_bytes, elapsed_s, clock_s)
            self.sampled_bytes, self._sampled_s = added_bytes, clock_s
            self.bytes_per_s = self._estimate.per_s(clock_s)


class ClientLoad:
    """Derives the load from the bookie's counters, on the event loop, as of the last `sample`."""

    def __init__(self, statistics: BookieStatistics, waits: WaitTimes) -> None:
        self._statistics = statistics
        self._waits = waits
        self._waited_s, self._waited_until_s = 0.0, -math.inf
        self._mean, self._recent = _AddRate(AGE_S_MAX), _AddRate(_RECENT_S)
        self._recent_bytes_per_s = 0.0

    @property
    def added_bytes_per_s(self) -> float:
        """The mean of the last minute."""
        return self._mean.bytes_per_s

    @property
    def sustained_bytes_per_s(self) -> float:
        """The rate of adds that can be expected to continue. It rises slowly, and falls quickly."""
        return min(self._mean.bytes_per_s, self._recent_bytes_per_s)

    @property
    def imminent_bytes(self) -> float:
        """What the adds of the next seconds would take if they did not wait."""
        return _RECENT_S * self._recent_bytes_per_s

    @property
    def is_waiting(self) -> bool:
        """Whether writers have just waited for space."""
        return now_s() - self._waited_until_s < 2 * _SAMPLE_S_MIN

    @property
    def added_bytes(self) -> int:
        """The adds of writers. Copies do not count, because they stop before they fill a disk."""
        return self._statistics.adds.size_bytes - self._statistics.recovery_bytes

    @property
    def copied_bytes(self) -> int:
        return self._statistics.recovery_bytes

    def sample(self) -> None:
        if (waited_s := self._waits.total_s(Resource.THROTTLE)) > self._waited_s:
            self._waited_s, self._waited_until_s = waited_s, now_s()
        self._mean.sample(self.added_bytes, now_s())
        self._recent.sample(self.added_bytes, now_s() - waited_s)  # a wait shows only the collector's rate
        # A burst counts before its first sample has ended, because its waits would postpone that.
        burst_bytes_per_s = (self.added_bytes - self._recent.sampled_bytes) / _SAMPLE_S_MIN
        self._recent_bytes_per_s = max(self._recent.bytes_per_s, burst_bytes_per_s)

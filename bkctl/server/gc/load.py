"""Observes the load of clients, to which the garbage collector adapts."""

from bkctl.runtime.estimate import AGE_S_MAX, RateEstimate
from bkctl.server.gc.schedule import now_s
from bkctl.server.saturation.rule import Resource
from bkctl.server.saturation.wait_times import WaitTimes
from bkctl.server.statistics import BookieStatistics

_SAMPLE_S_MIN = 0.5
_RECENT_S = 3.0
_STEADY_S = 6.0  # longer, because waits lower the mean of a load that they have been limiting


class ClientLoad:
    """Derives the load from the bookie's counters, on the event loop.

    `added_bytes_per_s` is the mean of the last minute, as of the last `sample`. `is_waiting` is whether adds
    have waited for space during that sample. Waits of copies alone do not count.
    """

    def __init__(self, statistics: BookieStatistics, waits: WaitTimes) -> None:
        self._statistics = statistics
        self._waits = waits
        self._waited_s, self.is_waiting = 0.0, False
        self._sampled_bytes, self._sampled_s = 0, now_s()
        self._estimates = [
            RateEstimate(0, samples_max=round(age_s / _SAMPLE_S_MIN), age_s_max=age_s)
            for age_s in (AGE_S_MAX, _RECENT_S)
        ]
        self.added_bytes_per_s = self._recent_bytes_per_s = 0.0

    @property
    def sustained_bytes_per_s(self) -> float:
        """The rate of adds that can be expected to continue. It rises slowly, and falls quickly."""
        if self.is_waiting:  # the recent rate is then that of the garbage collector
            return self.added_bytes_per_s
        return min(self.added_bytes_per_s, self._recent_bytes_per_s)

    @property
    def imminent_bytes(self) -> float:
        """What the adds of the next seconds would take if they did not wait."""
        return max(_STEADY_S * self.added_bytes_per_s, _RECENT_S * self._recent_bytes_per_s)

    @property
    def added_bytes(self) -> int:
        """The adds of writers. Copies do not count, because they stop before they fill a disk."""
        return self._statistics.adds.size_bytes - self._statistics.recovery_bytes

    def sample(self) -> None:
        if (elapsed_s := now_s() - self._sampled_s) < _SAMPLE_S_MIN:
            return
        for estimate in self._estimates:
            estimate.note(self.added_bytes - self._sampled_bytes, elapsed_s, now_s())
        self.added_bytes_per_s, self._recent_bytes_per_s = (each.per_s(now_s()) for each in self._estimates)
        waited_s = self._waits.total_s(Resource.THROTTLE)
        self.is_waiting = waited_s > self._waited_s and self._recent_bytes_per_s > 0
        self._sampled_bytes, self._sampled_s, self._waited_s = self.added_bytes, now_s(), waited_s

"""Observes the load of clients, to which the garbage collector adapts."""

import math

from bkctl.server.gc.schedule import now_s
from bkctl.server.statistics import BookieStatistics

_RATE_WINDOW_S = 60.0
_RECENT_WINDOW_S = 3.0


class ClientLoad:
    """Derives the load from the bookie's counters, on the event loop.

    `added_bytes_per_s` is a moving average over about a minute, as of the last `sample`.
    """

    def __init__(self, statistics: BookieStatistics) -> None:
        self._statistics = statistics
        self._sampled_bytes, self._sampled_s = 0, now_s()
        self.added_bytes_per_s = 0.0
        self._recent_bytes_per_s = 0.0

    @property
    def sustained_bytes_per_s(self) -> float:
        """The rate of adds that can be expected to continue. It rises slowly, and falls quickly."""
        return min(self.added_bytes_per_s, self._recent_bytes_per_s)

    @property
    def added_bytes(self) -> int:
        return self._statistics.adds.size_bytes

    @property
    def unsampled_bytes(self) -> int:
        """The size of the adds since the last `sample`."""
        return self.added_bytes - self._sampled_bytes

    def sample(self) -> None:
        if (elapsed_s := now_s() - self._sampled_s) > 0:
            bytes_per_s = (self.added_bytes - self._sampled_bytes) / elapsed_s
            weight = 1 - math.exp(-elapsed_s / _RATE_WINDOW_S)
            self.added_bytes_per_s += weight * (bytes_per_s - self.added_bytes_per_s)
            weight = 1 - math.exp(-elapsed_s / _RECENT_WINDOW_S)
            self._recent_bytes_per_s += weight * (bytes_per_s - self._recent_bytes_per_s)
            self._sampled_bytes, self._sampled_s = self.added_bytes, now_s()

"""Estimates a rate from recent samples. Performs no I/O, and reads no clock.

A pause of the process makes a sample look slow, so the slowest sample never lowers the estimate. The others
are averaged, because a median would overlook a token bucket, which delays only a few of them.
"""

from collections import deque
from typing import NamedTuple

AGE_S_MAX = 60.0

_DURATION_S_MIN = 1e-6


class _Sample(NamedTuple):
    amount: float
    took_s: float
    ended_s: float

    @property
    def per_s(self) -> float:
        return self.amount / self.took_s


class RateEstimate:
    """The mean rate of the last `samples_max` samples that are younger than `age_s_max`. Thread-safe.

    Attributes:
        assumed_per_s: The estimate without samples. One faster sample overrides it, and so do any two.
    """

    def __init__(self, assumed_per_s: float, *, samples_max: int = 8, age_s_max: float = AGE_S_MAX) -> None:
        self.assumed_per_s = assumed_per_s
        self._age_s_max = age_s_max
        self._samples: deque[_Sample] = deque(maxlen=samples_max)

    def note(self, amount: float, took_s: float, now_s: float) -> None:
        """Add a sample that has just ended. The caller subtracts any known throttled time from `took_s`."""
        self._samples.append(_Sample(amount, max(took_s, _DURATION_S_MIN), now_s))

    def per_s(self, now_s: float) -> float:
        """Return the estimated amount per second."""
        recent = [each for each in self._samples.copy() if now_s - each.ended_s < self._age_s_max]
        if len(recent) <= 1:
            return max([self.assumed_per_s, *(each.per_s for each in recent)])
        recent.remove(min(recent, key=lambda each: (each.per_s, -each.took_s)))
        return sum(each.amount for each in recent) / sum(each.took_s for each in recent)

"""Exponential back-off. It reads no clock, so the caller decides how to wait."""

import math


class Backoff:
    """A delay that starts at `first_s`, and doubles up to `max_s`. `delay_s` is its current value."""

    def __init__(self, first_s: float, max_s: float = math.inf) -> None:
        self.delay_s = self._first_s = first_s
        self._max_s = max_s

    def take(self) -> float:
        """Return the current delay, and double the next one."""
        delay_s = self.delay_s
        self.double()
        return delay_s

    def double(self) -> float:
        """Double the delay, and return the new value."""
        self.delay_s = min(2 * self.delay_s, self._max_s)
        return self.delay_s

    def reset(self) -> float:
        """Restore the first delay, and return it."""
        self.delay_s = self._first_s
        return self.delay_s

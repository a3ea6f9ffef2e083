"""Reports how long a CPU quota may have delayed a disk operation, so that the device is not blamed for it."""

import math
from collections import deque
from collections.abc import Callable

_READ_INTERVAL_S = 0.01  # reading the counter takes system calls, and shorter delays do not matter
_INCREASES_MAX = 32


class Throttling:
    """Follows the cumulative throttled time that `read_s` returns. Any thread may use it."""

    def __init__(self, read_s: Callable[[], float]) -> None:
        self._read_s = read_s
        self._total_s, self._checked_s = read_s(), -math.inf
        self._increases: deque[tuple[float, float]] = deque(maxlen=_INCREASES_MAX)  # times and amounts

    def note_start(self, now_s: float) -> None:
        """Keep earlier throttling from counting towards an operation that begins now."""
        if self._total_s:
            self._check(now_s)

    def delay_s(self, began_s: float, now_s: float) -> float:
        """Return an upper bound on the throttled time of an operation that has just ended."""
        if now_s - began_s < _READ_INTERVAL_S:
            return 0.0
        self._check(now_s)
        return sum(amount_s for noticed_s, amount_s in self._increases.copy() if noticed_s > began_s)

    def _check(self, now_s: float) -> None:
        if now_s - self._checked_s >= _READ_INTERVAL_S:
            before_s, self._total_s, self._checked_s = self._total_s, self._read_s(), now_s
            if self._total_s > before_s:
                self._increases.append((now_s, self._total_s - before_s))

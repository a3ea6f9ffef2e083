"""Measures what a client receives from its bookies, to decide whether another replica could be faster.

`progress` keeps a slow read from timing out. A speculative read needs a stricter test, because it helps if
the bookie limits the transfer, and only doubles the transfer if the client's link does. This module reads no
clock.
"""

from collections import Counter, deque
from math import inf

SLOW_FACTOR = 4  # a bookie is much slower than another if it takes this many times as long
_INTERVAL_S = 0.25
_RECENT_S = 0.75
_INTERVALS = round(_RECENT_S / _INTERVAL_S) + 1
_CAPACITY_BYTES_PER_S = 1e6  # assumed until the link has shown its own
_ROUND_TRIP_S_MAX = 1.0


class Downlink:
    """The responses on all connections of one pool.

    Attributes:
        round_trip_s: The shortest time until a connection received its first data, or 0 before that.
    """

    def __init__(self) -> None:
        self.round_trip_s = 0.0
        self._capacity_bytes_per_s = _CAPACITY_BYTES_PER_S
        self._intervals: deque[tuple[float, dict[str, int]]] = deque(maxlen=_INTERVALS)
        self._interval_end_s = -inf
        self._interval_bytes = 0
        self._reached_s: dict[str, float] = {}
        self._slow_s: dict[str, float] = {}  # when each bookie last left the link underused

    def record_round_trip(self, took_s: float) -> None:
        # A coarse clock may measure 0, which must not mean "unknown".
        self.round_trip_s = min(self.round_trip_s or _ROUND_TRIP_S_MAX, max(took_s, 1e-6))

    def record_bytes(self, bookie_id: str, count: int, reached_s: float, now_s: float) -> None:
        """Record data from a bookie whose last response was to a request from `reached_s`."""
        if now_s >= self._interval_end_s:
            self._intervals.append((now_s, {}))
            self._interval_end_s, self._interval_bytes = now_s + _INTERVAL_S, 0
        counts = self._intervals[-1][1]
        counts[bookie_id] = counts.get(bookie_id, 0) + count
        self._interval_bytes += count
        if (bytes_per_s := self._interval_bytes / _INTERVAL_S) > self._capacity_bytes_per_s:
            self._capacity_bytes_per_s = bytes_per_s
        self._reached_s[bookie_id] = reached_s

    def is_bottleneck(self, bookie_id: str, sent_s: float, now_s: float) -> bool:
        """Return whether the link limits a late read. If not, the caller must try another replica."""
        since_s = now_s - _RECENT_S
        recent = [each for each in self._intervals if each[0] + _INTERVAL_S > since_s]
        if not recent or self._slow_s.get(bookie_id, -inf) > since_s:
            return False
        if (measured_s := now_s - recent[0][0]) < _INTERVAL_S:  # the link was idle until a moment ago
            return True
        received = sum((Counter(counts) for _, counts in recent), Counter[str]())
        bytes_per_s = received.total() / measured_s
        if SLOW_FACTOR * bytes_per_s < self._capacity_bytes_per_s:
            # The other replica restores the estimate, unless the link itself has become slower.
            self._capacity_bytes_per_s, self._slow_s[bookie_id] = bytes_per_s, now_s
            return False
        # A full link either keeps the order of the responses, or gives each connection a similar share.
        return not any(
            count > SLOW_FACTOR * received[bookie_id] and self._reached_s[other] > (sent_s + now_s) / 2
            for other, count in received.items()
        )

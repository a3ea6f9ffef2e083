"""Measures the round-trip time of a metadata session, and sizes the window that its scans share."""

import asyncio
import math
from collections.abc import Awaitable

from bkctl.runtime.rate_window import RateWindow

REQUEST_BYTES_MIN = 2 << 10  # limits the number of small requests
WINDOW_BYTES_MAX = 2 << 20
_WINDOW_BYTES_FIRST = 472 << 10  # less than a second at 5 Mbit/s
_WINDOW_BYTES_MIN = 40 << 10  # slightly less than a batch of ledgers
_CONSUMED_BYTES_PER_S = 32 << 20  # few callers are faster, so a nearby store needs only the smallest window
_TOLERANCE, _QUEUE_S = 1.3, 0.001  # a response is late after so many round-trip times and seconds


class Pace:
    """The round-trip time of a session, and the window of its scans.

    The window grows while responses arrive promptly, and otherwise shrinks, down to one request. It allows
    only a short queue, because the other clients of the store would wait in it, and it never accepts a
    longer response time as normal.

    Attributes:
        responded_s: The event loop's time of the latest response that was measured.
    """

    def __init__(self) -> None:
        self.responded_s = -math.inf
        self._has_driver_samples = False
        self._round_trip_s = math.inf
        self._window = RateWindow(
            _WINDOW_BYTES_FIRST,
            0,
            WINDOW_BYTES_MAX - _WINDOW_BYTES_MIN,
            queue_s=_QUEUE_S,
            tolerance=_TOLERANCE,
            adapt_after_s=math.inf,
        )

    @property
    def requested_bytes(self) -> int:
        """The expected size of all outstanding responses to scans."""
        return self._window.in_flight

    @property
    def round_trip_s(self) -> float:
        """The shortest response time on the current connection, or 0 before the first response."""
        return self._round_trip_s if self._round_trip_s < math.inf else 0.0

    @property
    def window_bytes(self) -> int:
        """The bytes that may be in transit, plus those of the response that is being received."""
        useful = self._round_trip_s * _CONSUMED_BYTES_PER_S
        return int(min(self._window.size + _WINDOW_BYTES_MIN, max(useful, _WINDOW_BYTES_MIN)))

    def record_response(self, elapsed_s: float) -> None:
        """Record the response time of any request."""
        self._has_driver_samples = True
        self.responded_s = asyncio.get_running_loop().time()
        self._round_trip_s = min(self._round_trip_s, elapsed_s)

    def restart(self) -> None:
        """Measure anew, because the next connection may lead to another server."""
        self._round_trip_s, self._window.size = math.inf, min(self._window.size, _WINDOW_BYTES_FIRST)

    async def measure[R](self, request: Awaitable[tuple[R, int]], expected_bytes: int) -> R:
        """Await a request, which returns a result and its size, and adjust the window."""
        loop = asyncio.get_running_loop()
        sent_s = loop.time()
        ticket = self._window.start(expected_bytes, sent_s)
        try:
            result, size_bytes = await request
        except BaseException:
            self._window.cancel(ticket)
            raise
        elapsed_s = loop.time() - sent_s
        if not self._has_driver_samples:  # otherwise only those count, because a wrapper may have a cache
            self.responded_s = loop.time()
            if self._round_trip_s == math.inf:
                self._round_trip_s = elapsed_s
        if elapsed_s < self._round_trip_s / 2:  # it came from a cache
            self._window.cancel(ticket)
            return result
        size_bytes = max(size_bytes, REQUEST_BYTES_MIN)
        # Jitter delays some responses and a queue delays all, so each one removes only its own part.
        least_bytes = self._window.size - size_bytes
        self._window.least_latency_s = self._round_trip_s
        self._window.finish(ticket, loop.time(), size_bytes)
        self._window.size = max(self._window.size, least_bytes)
        return result

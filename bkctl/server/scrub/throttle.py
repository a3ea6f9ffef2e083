"""Spreads the steps of a scrub over time, and yields to clients."""

import asyncio
from collections.abc import Callable

from bkctl.runtime.tasks import wait_for
from bkctl.server.statistics import BookieStatistics

_WINDOW_BYTES = 1 << 20  # a journal sync on the same disk may have to wait for one read
_UNTHROTTLED_WINDOW_BYTES = 4 << 20
_YIELD_RATIO = 9  # while clients are active, a step is followed by a wait of nine times its duration
_YIELD_S_MAX = 2.0
_HOURS_POLL_S = 10  # polling follows changes of the wall clock, such as daylight saving time


class ScrubThrottle:
    """Throttles one task. A slow or busy disk lengthens each step, and therefore also the wait after it.

    Attributes:
        bytes_per_s: The rate limit; 0 is unlimited.
        window_bytes: The size of the next read.
    """

    def __init__(
        self,
        statistics: BookieStatistics,
        resumed: asyncio.Event,
        bytes_per_s: float,
        outside_hours: Callable[[], bool] = lambda: False,
    ) -> None:
        """`resumed` is cleared while the scrub is paused."""
        self._statistics = statistics
        self._resumed = resumed
        self._outside_hours = outside_hours
        self._changed = asyncio.Event()
        self._traffic = -1
        self._step_began = 0.0
        self.bytes_per_s = bytes_per_s
        self.window_bytes = _WINDOW_BYTES

    def set_rate(self, bytes_per_s: float) -> None:
        """Change the rate, and end the current wait."""
        self.bytes_per_s = bytes_per_s
        self._changed.set()

    async def begin(self) -> None:
        """Wait until the scrub is neither paused nor outside its hours, and start timing a step."""
        await self._resumed.wait()
        while self._outside_hours():
            self._changed.clear()
            await wait_for(self._changed, _HOURS_POLL_S)
            await self._resumed.wait()
        self._step_began = asyncio.get_running_loop().time()

    async def charge(self, size_bytes: float) -> None:
        """End a step that cost `size_bytes`, and wait until the next one may begin."""
        took_s = asyncio.get_running_loop().time() - self._step_began
        wait_s = size_bytes / self.bytes_per_s - took_s if self.bytes_per_s else 0
        traffic = self._statistics.adds.size_bytes + self._statistics.reads.size_bytes
        busy, self._traffic = traffic != self._traffic, traffic
        if busy:
            wait_s = max(wait_s, min(took_s * _YIELD_RATIO, _YIELD_S_MAX))
        self.window_bytes = _WINDOW_BYTES if busy or self.bytes_per_s else _UNTHROTTLED_WINDOW_BYTES
        if wait_s > 0:
            self._changed.clear()
            await wait_for(self._changed, wait_s)
        await self.begin()

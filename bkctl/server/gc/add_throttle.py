"""Slows adds down while the last space on a disk is being freed; `planner` sets the rate."""

import asyncio
import math
from collections.abc import Callable

from bkctl.server.bookie import Bookie
from bkctl.server.gc.job import Job
from bkctl.server.tasks import Spawn

_TICK_S = 0.02
_STALL_S_MAX = 1.0  # far below the timeouts of clients


class AddThrottle:
    """Admits `rate_max()` bytes of adds per second by backpressure, for as long as that rate is finite."""

    def __init__(self, bookie: Bookie, rate_max: Callable[[], float], spawn: Spawn) -> None:
        self._bookie = bookie
        self._rate_max = rate_max
        self._job = Job(spawn, self._throttle)

    def update(self) -> None:
        """Start throttling if the rate has become finite."""
        if not self._job.is_running and self._rate_max() < math.inf:
            self._job.start()

    async def _throttle(self) -> None:
        adds = self._bookie.statistics.adds
        limit_bytes: float = adds.size_bytes
        try:
            while (rate := self._rate_max()) < math.inf:
                # A peer is paused only after it has exceeded the limit, so the excess is carried over.
                excess_bytes = min(max(0.0, adds.size_bytes - limit_bytes), rate * _STALL_S_MAX)
                limit_bytes = adds.size_bytes - excess_bytes + rate * _TICK_S
                self._bookie.limit_adds(limit_bytes)
                await asyncio.sleep(_TICK_S)
        finally:
            self._bookie.limit_adds(math.inf)

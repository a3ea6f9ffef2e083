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

    @property
    def _admitted_bytes(self) -> int:
        """The size of all adds. Those that wait for a fence check count, because it releases them at once."""
        check = self._bookie.fence_check
        return self._bookie.statistics.adds.size_bytes + (0 if check is None else check.add_bytes)

    async def _throttle(self) -> None:
        limit_bytes: float = self._admitted_bytes
        try:
            while (rate := self._rate_max()) < math.inf:
                # A peer is paused only after it has exceeded the limit, so the excess is carried over.
                excess_bytes = min(max(0.0, self._admitted_bytes - limit_bytes), rate * _STALL_S_MAX)
                allowed_bytes = rate * _TICK_S - excess_bytes
                limit_bytes = self._admitted_bytes + allowed_bytes
                self._allow(allowed_bytes)
                await asyncio.sleep(_TICK_S)
        finally:
            self._allow(math.inf)

    def _allow(self, size_bytes: float) -> None:
        """Offer these bytes to both checked and unchecked ledgers, so that neither kind starves the other."""
        self._bookie.limit_adds(self._bookie.statistics.adds.size_bytes + size_bytes)
        if (check := self._bookie.fence_check) is not None:
            check.limit_adds(check.add_bytes + size_bytes)

"""An event loop with virtual time, for tests without sockets and threads.

Tests marked `instant` run in it, so that a stalled machine cannot look like an unresponsive bookie.
"""

import asyncio
import heapq


class InstantLoop(asyncio.SelectorEventLoop):
    """An event loop whose clock jumps to the next timer whenever no callback is ready."""

    _now = 0.0

    def time(self) -> float:
        return self._now

    async def shutdown_default_executor(self, *_timeout_s: float) -> None:
        """Ignore the timeout that Python 3.12 passes, which would expire at once in virtual time."""
        await super().shutdown_default_executor()

    def _run_once(self) -> None:
        # The base class would drop cancelled timers only after the jump, and then wait for the next one.
        while self._scheduled and self._scheduled[0].cancelled():
            self._timer_cancelled_count -= 1
            heapq.heappop(self._scheduled)._scheduled = False
        if not self._ready and self._scheduled:
            self._now = max(self._now, self._scheduled[0].when())
        super()._run_once()

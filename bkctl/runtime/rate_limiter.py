"""Limits the rate of asynchronous work, measured in any unit such as bytes, entries or requests."""

import asyncio

_SLEEP_S_MIN = 0.05


class RateLimiter:
    """Spaces out work so that it averages `per_second` units per second. None, 0 or less is unlimited.

    Concurrent tasks may share a limiter. Idle time earns no credit, so no burst follows a pause.
    """

    def __init__(self, per_second: float | None) -> None:
        self._per_second = per_second or 0
        self._free_at_s = 0.0  # on the event loop's clock
        self._timers: dict[asyncio.Event, tuple[float, asyncio.TimerHandle]] = {}  # each wait, and its end

    @property
    def is_limited(self) -> bool:
        return self._per_second > 0

    def set_rate(self, per_second: float) -> None:
        """Change the rate, also for the work that is still waiting."""
        if per_second == self._per_second:
            return
        factor = max(0, self._per_second) / per_second if per_second > 0 else 0
        self._per_second, now_s = per_second, asyncio.get_running_loop().time()
        self._free_at_s = now_s + (self._free_at_s - now_s) * factor
        for ended, (end_s, timer) in self._timers.items():
            timer.cancel()
            self._end_after(ended, max(0, end_s - now_s) * factor)

    async def acquire(self, amount: float = 1) -> None:
        """Wait until all earlier work is paid for, and reserve the time for `amount` more units."""
        if self.is_limited and (delay_s := self._reserve(amount)) > 0:
            await self._sleep(delay_s)

    async def charge(self, amount: float) -> None:
        """Pay for `amount` units whose size was not known in advance.

        Small debts accumulate before the caller sleeps, so that small entries do not need a timer each.
        """
        if self.is_limited and (debt_s := self._reserve(amount) + amount / self._per_second) > _SLEEP_S_MIN:
            await self._sleep(debt_s)

    async def _sleep(self, delay_s: float) -> None:
        ended = asyncio.Event()
        self._end_after(ended, delay_s)
        try:
            await ended.wait()
        finally:
            self._timers.pop(ended)[1].cancel()

    def _end_after(self, ended: asyncio.Event, delay_s: float) -> None:
        loop = asyncio.get_running_loop()
        self._timers[ended] = loop.time() + delay_s, loop.call_later(delay_s, ended.set)

    def _reserve(self, amount: float) -> float:
        """Reserve the next free period for `amount` units, and return the seconds until it starts."""
        now_s = asyncio.get_running_loop().time()
        start_s = max(self._free_at_s, now_s)
        self._free_at_s = start_s + amount / self._per_second
        return start_s - now_s

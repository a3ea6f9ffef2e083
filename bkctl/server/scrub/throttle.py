"""Applies the rate, the hours and the pauses of a scrub to its turns on the device."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from bkctl.runtime.rate_limiter import RateLimiter
from bkctl.runtime.tasks import wait_for
from bkctl.storage.device.directory_io import DirectoryIo
from bkctl.storage.device.scheduler import IoClass
from bkctl.storage.device.turns import take_turn

_HOURS_POLL_S = 10  # polling follows changes of the wall clock, such as daylight saving time


class ScrubThrottle:
    """Throttles one task. `bytes_per_s` is its rate limit, where 0 is unlimited."""

    def __init__(
        self,
        io: DirectoryIo,
        resumed: asyncio.Event,
        bytes_per_s: float,
        outside_hours: Callable[[], bool] = lambda: False,
    ) -> None:
        """`resumed` is cleared while the scrub is paused."""
        self._io = io
        self._resumed = resumed
        self._outside_hours = outside_hours
        self._changed = asyncio.Event()
        self._limiter = RateLimiter(bytes_per_s)

    def set_rate(self, bytes_per_s: float) -> None:
        """Change the rate, also for the current wait, and check the hours again."""
        self._limiter.set_rate(bytes_per_s)
        self._changed.set()

    async def begin(self) -> None:
        """Wait until the scrub is neither paused nor outside its hours."""
        await self._resumed.wait()
        while self._outside_hours():
            self._changed.clear()
            await wait_for(self._changed, _HOURS_POLL_S)
            await self._resumed.wait()

    @asynccontextmanager
    async def turn(self) -> AsyncIterator[None]:
        """Wait for a turn of the device. If the scrub is paused meanwhile, wait for its resumption too."""
        while True:
            async with take_turn(self._io, IoClass.SCRUB):
                if self._resumed.is_set():
                    yield
                    return
            await self.begin()

    async def charge(self, size_bytes: float) -> None:
        """End a step that cost `size_bytes`, and wait until the earlier steps are paid for."""
        await self._limiter.acquire(size_bytes)
        await self.begin()

"""Limits the bytes that one transfer has requested, according to the measured rate of their arrival."""

import asyncio
from collections.abc import Callable
from functools import partial

from bkctl.runtime.rate_window import RateWindow, Ticket

DISTANT_S = 0.01  # with a shorter round trip, a few requests in flight keep a client busy
_INITIAL_BYTES, _BYTES_MIN = 1 << 20, 256 << 10
_BYTES_MAX = 1 << 30  # the callers bound their memory
_QUEUE_S = 1.0  # well below the timeouts of other requests on the link, such as a session's heartbeats
_TOLERANCE = 1.25  # low, because even the least latency may consist mostly of a transfer


class ReadWindow(RateWindow):
    """A window in bytes for reads that run as tasks."""

    def __init__(self) -> None:
        super().__init__(_INITIAL_BYTES, _BYTES_MIN, _BYTES_MAX, queue_s=_QUEUE_S, tolerance=_TOLERANCE)
        self._released = asyncio.Event()

    @property
    def distance_bytes(self) -> int:
        """The bytes in flight that keep the link to distant bookies busy, or 0 for near ones."""
        if self.least_latency_s < DISTANT_S:
            return 0
        bytes_per_s = self.size / (_TOLERANCE * self.least_latency_s + _QUEUE_S)
        return int(2 * self.least_latency_s * bytes_per_s)  # twice, so that a higher rate can show

    def track[T](
        self, read: asyncio.Task[T], expected_bytes: int, size_of: Callable[[T], int] | None = None
    ) -> asyncio.Task[T]:
        """Count a read until it ends, and return it. `size_of` returns the actual size of its result."""
        read.add_done_callback(
            partial(self._on_done, self.start(expected_bytes, read.get_loop().time()), size_of)
        )
        return read

    async def wait_for_release(self) -> None:
        """Wait until a tracked read ends."""
        self._released.clear()
        await self._released.wait()

    async def wait_for_capacity(self) -> None:
        """Wait until another read may start."""
        while not self.has_room:
            await self.wait_for_release()

    def _on_done[T](self, ticket: Ticket, size_of: Callable[[T], int] | None, read: asyncio.Task[T]) -> None:
        self._released.set()
        if read.cancelled() or read.exception() is not None:
            self.cancel(ticket)
        elif size_bytes := ticket[0] if size_of is None else size_of(read.result()):
            self.finish(ticket, read.get_loop().time(), size_bytes)
        else:  # it has not used the link, so its latency means nothing
            self.cancel(ticket)

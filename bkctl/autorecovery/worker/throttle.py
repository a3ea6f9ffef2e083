"""Limits re-replication: to the operator's rate, or else to a window that yields to clients.

Copies share the target's journal with the adds of its clients, and no bookie schedules that. The time in
which it stores a batch therefore shows how long they wait, and `runtime/rate_window` keeps that near its
minimum. Upstream has only a fixed limit.
"""

import asyncio
from collections import defaultdict, deque
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from functools import partial

from bkctl.runtime.rate_limiter import RateLimiter
from bkctl.runtime.rate_window import RateWindow
from bkctl.types import BookieId

MEMORY_BYTES = 64 << 20  # of entries in flight, for all bookies together
WINDOW_BYTES_MAX = 4 << 20  # more does not make a bookie faster
_WINDOW_BYTES_MIN = 256 << 10  # under-replicated data is at risk whatever the load
_INITIAL_BYTES = 1 << 20
_QUEUE_S = 0.01  # a few syncs; with less, a slow journal would be idle between two batches
_ADAPT_AFTER_S = 30.0


class ReplicationThrottle:
    """The throttle that all copies of one process or operation share."""

    def __init__(self, bytes_per_s: float, memory_bytes: int = MEMORY_BYTES) -> None:
        """A limit of 0 selects adaptive throttling."""
        self._limiter = RateLimiter(bytes_per_s)
        self._memory = _ByteSemaphore(lambda: memory_bytes)
        self._windows = defaultdict[BookieId, RateWindow](_new_window)
        self._turns: dict[BookieId, _ByteSemaphore] = {}

    def set_rate(self, bytes_per_s: float) -> None:
        """Change the limit, also for the copies in progress."""
        self._limiter.set_rate(bytes_per_s)

    async def take(self, count: int) -> None:
        """Wait until `count` more bytes may be sent."""
        await self._limiter.acquire(count)

    @asynccontextmanager
    async def batch(self, target: BookieId, count: int, count_max: int = 0) -> AsyncIterator["Batch"]:
        """Wait until a batch of about `count` bytes may be read, and sent to `target`.

        Memory is reserved for `count_max` bytes if the batch may turn out to be that large.
        """
        window, batch = self._windows[target], Batch()
        turns = self._turns.setdefault(target, _ByteSemaphore(partial(self._allowed_bytes, window)))
        async with turns.of(count), self._memory.of(max(count, count_max)):
            began_s = asyncio.get_running_loop().time()
            ticket = window.start(count, began_s)
            try:
                yield batch
            finally:
                if batch.storing_s is None:
                    window.cancel(ticket)
                else:  # the time for the source says nothing about the target's load
                    window.finish(ticket, began_s + batch.storing_s)

    def _allowed_bytes(self, window: RateWindow) -> int:
        return WINDOW_BYTES_MAX if self._limiter.is_limited else window.size


def _new_window() -> RateWindow:
    sizes = _INITIAL_BYTES, _WINDOW_BYTES_MIN, WINDOW_BYTES_MAX
    return RateWindow(*sizes, queue_s=_QUEUE_S, adapt_after_s=_ADAPT_AFTER_S)


class Batch:
    """One batch in flight. `storing_s` is how long the target took, or None unless it has stored entries."""

    storing_s: float | None = None

    @contextmanager
    def storing(self) -> Iterator[None]:
        """Measure the block in which the target stores the entries."""
        clock = asyncio.get_running_loop().time
        sent_s = clock()
        yield
        self.storing_s = clock() - sent_s


class _ByteSemaphore:
    """Admits requests in order, up to a varying number of bytes. A larger request is admitted alone."""

    def __init__(self, allowed: Callable[[], float]) -> None:
        self._allowed = allowed
        self._taken = 0
        self._waiting: deque[tuple[int, asyncio.Future[None]]] = deque()

    @asynccontextmanager
    async def of(self, count: int) -> AsyncIterator[None]:
        entered: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.append((count, entered))
        self._admit()
        try:
            await entered
            yield
        finally:
            if not entered.cancelled():
                self._taken -= count
            self._admit()

    def _admit(self) -> None:
        while self._waiting:
            count, entered = self._waiting[0]
            if not entered.cancelled():
                if self._taken and self._taken + count > self._allowed():
                    return
                self._taken += count
                entered.set_result(None)
            self._waiting.popleft()

"""Limits the rate of re-replication: to the operator's limit, or else adaptively, in favour of clients.

The latency of the copies shows how long a bookie makes all its clients wait. While it stays near its recent
minimum, more bytes may be in flight; when it rises, fewer. This is the rule of TCP Vegas, which backs off
before a queue builds up. Upstream has only a fixed limit.
"""

import asyncio
import math
from collections import defaultdict, deque
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from bkctl.runtime.rate_limiter import RateLimiter
from bkctl.types import BookieId

WINDOW_BYTES_MAX = 4 << 20  # more does not make a bookie faster
WINDOW_BYTES_MIN = 64 << 10
_INITIAL_BYTES = 1 << 20
_STEP_BYTES = 256 << 10
_SLOWDOWN_FACTOR = 2.0  # relative to the best latency; clients notice this much
_FAST_S = 0.005  # never counts as slow, because most of it is the disk's sync
_WEIGHT = 1 / 8  # of a response in the moving average, because single responses are often late
_BASELINE_PERIOD_S = 30.0  # the best latency is taken from this period and the one before


class AdaptiveThrottle:
    """Adapts the bytes in flight to one bookie. It reads no clock; the caller passes the time.

    `allowed_bytes` is at least WINDOW_BYTES_MIN, because under-replicated data is at risk whatever the load.
    """

    def __init__(self) -> None:
        self.allowed_bytes = float(_INITIAL_BYTES)
        self._usual_s: float | None = None
        self._best_s = self._best_before_s = math.inf
        self._best_until_s = -math.inf
        self._slowed_s = -math.inf

    def record_response(self, sent_s: float, now_s: float) -> None:
        """Record that the first entries of a batch that was sent at `sent_s` are synced."""
        took_s = now_s - sent_s
        self._usual_s = (
            took_s if self._usual_s is None else self._usual_s + _WEIGHT * (took_s - self._usual_s)
        )
        if now_s >= self._best_until_s:
            self._best_before_s, self._best_s = self._best_s, math.inf
            self._best_until_s = now_s + _BASELINE_PERIOD_S
        self._best_s = min(self._best_s, self._usual_s)
        if self._usual_s <= max(_FAST_S, _SLOWDOWN_FACTOR * min(self._best_s, self._best_before_s)):
            self.allowed_bytes = min(
                WINDOW_BYTES_MAX, self.allowed_bytes + min(_STEP_BYTES, self.allowed_bytes / 4)
            )
        elif sent_s >= self._slowed_s:  # what was sent before says nothing about what is allowed now
            self.allowed_bytes = max(WINDOW_BYTES_MIN, self.allowed_bytes * 0.7)
            self._slowed_s = now_s

    def pause_s(self, count: int, took_s: float) -> float:
        """Return the pause after a batch of `count` bytes, which is 0 unless it exceeded the window."""
        return took_s * max(0.0, count / self.allowed_bytes - 1)


MEMORY_BYTES = 64 << 20  # of entries in flight, for all bookies together
_PAUSE_S_MAX = 1.0


class ReplicationThrottle:
    """The throttle that all copies of one process or operation share."""

    def __init__(self, bytes_per_s: float, memory_bytes: int = MEMORY_BYTES) -> None:
        """A limit of 0 selects adaptive throttling."""
        self._limiter = RateLimiter(bytes_per_s)
        self._memory = _ByteSemaphore(lambda: memory_bytes)
        self._adaptive_throttles: defaultdict[BookieId, AdaptiveThrottle] = defaultdict(AdaptiveThrottle)
        self._windows: dict[BookieId, _ByteSemaphore] = {}

    def set_rate(self, bytes_per_s: float) -> None:
        """Change the limit, also for the copies in progress."""
        self._limiter.set_rate(bytes_per_s)

    async def take(self, count: int) -> None:
        """Wait until `count` more bytes may be sent."""
        await self._limiter.acquire(count)

    @asynccontextmanager
    async def batch(
        self, target: BookieId, count: int, count_max: int = 0
    ) -> AsyncIterator["ThrottledBatch"]:
        """Wait until a batch of about `count` bytes may be read, and sent to `target`.

        Memory is reserved for `count_max` bytes if the batch may turn out to be that large.
        """
        adaptive, is_limited = self._adaptive_throttles[target], self._limiter.is_limited
        window = self._windows.setdefault(
            target,
            _ByteSemaphore(lambda: WINDOW_BYTES_MAX if self._limiter.is_limited else adaptive.allowed_bytes),
        )
        async with window.of(count):
            async with self._memory.of(max(count, count_max)):
                batch = ThrottledBatch(adaptive)
                yield batch
            if not is_limited and (pause_s := adaptive.pause_s(count, batch.took_s)):
                await asyncio.sleep(min(_PAUSE_S_MAX, pause_s))


class ThrottledBatch:
    """One batch in flight."""

    def __init__(self, adaptive: AdaptiveThrottle) -> None:
        self._adaptive = adaptive
        self._clock = asyncio.get_running_loop().time
        self._began_s = math.inf
        self._sent_s: float | None = None

    @property
    def took_s(self) -> float:
        """The time since the entries were sent. A slow source says nothing about the target's load."""
        return max(0.0, self._clock() - self._began_s)

    def sent(self) -> None:
        self._began_s = self._sent_s = self._clock()

    def stored(self, _entry_ids: object) -> None:
        """Record a response. This is the callback of `EntryCopier.store`."""
        if self._sent_s is not None:  # only the first response shows how long clients wait
            self._adaptive.record_response(self._sent_s, self._clock())
            self._sent_s = None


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

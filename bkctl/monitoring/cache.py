"""Caches the poller's readings by key, and refreshes each one in a background task.

A request in flight is not repeated and does not delay other requests. `wait_for_reads` waits briefly for all
of them. If a response is slow, its reading keeps the previous value, whose age grows.
"""

import asyncio
from collections.abc import Awaitable, Callable, Hashable
from typing import Any, TypeVar

from bkctl.monitoring.snapshot import Reading
from bkctl.runtime import connection_errors, running_time
from bkctl.runtime.tasks import cancel
from bkctl.security.faults import fault_of

T = TypeVar("T")


class ReadingCache:
    """The latest result of each recurring read.

    `clock` returns wall time in ms. A read fails after `timeout_ms`, and at most `at_once` reads run
    concurrently.
    """

    def __init__(self, clock: Callable[[], int], timeout_ms: int, at_once: int) -> None:
        self._clock = clock
        self._timeout_ms = timeout_ms
        self._permits = asyncio.Semaphore(at_once)
        self._readings: dict[Hashable, Reading[Any]] = {}
        self._attempted_ms: dict[Hashable, int] = {}
        self._tasks: dict[Hashable, asyncio.Task[None]] = {}

    def get(self, key: Hashable) -> Reading[Any]:
        """Return the reading for `key`, which is empty if no read has completed."""
        return self._readings.get(key, _NEVER)

    def request(
        self, key: Hashable, read: Callable[[], Awaitable[Any]], *, every_ms: int = 0, attempts: int = 1
    ) -> None:
        """Start a read, unless one is in flight or the previous one started less than `every_ms` ago.

        With several `attempts`, the read is sent again after each timeout, and the first response is used.
        """
        attempted_ms = self._attempted_ms.get(key)
        if key in self._tasks or (attempted_ms is not None and self._clock() - attempted_ms < every_ms):
            return
        self._attempted_ms[key] = self._clock()
        task = asyncio.create_task(self._refresh(key, read, attempts), name=f"read {key}")
        self._tasks[key] = task
        task.add_done_callback(lambda _task: self._tasks.pop(key, None))

    async def wait_for_reads(self, refresh_wait_ms: int) -> None:
        """Wait for the reads in flight, for at most `refresh_wait_ms`."""
        await running_time.wait(self._tasks.values(), refresh_wait_ms / 1000)

    def keep(self, wanted: Callable[[Hashable], bool]) -> None:
        """Drop every reading whose key is not `wanted`, and cancel its read."""
        for key in [key for key in self._attempted_ms if not wanted(key)]:
            self._readings.pop(key, None)
            del self._attempted_ms[key]
            task = self._tasks.get(key)
            if task is not None:
                task.cancel()

    async def close(self) -> None:
        """Cancel all reads in flight."""
        await cancel(self._tasks.values())

    async def _refresh(self, key: Hashable, read: Callable[[], Awaitable[Any]], attempts: int) -> None:
        limit_ms = attempts * self._timeout_ms
        try:
            async with self._permits, running_time.timeout(limit_ms / 1000):
                value = await (read() if attempts == 1 else self._first_response(read))
        except (
            Exception
        ) as error:  # record every error, because an unreported failure would look like good health
            why = connection_errors.reason(error, late=connection_errors.within(limit_ms))
            reading = self.get(key).failed(why, self._clock(), fault_of(error))
        else:
            reading = self.get(key).succeeded(value, self._clock())
        if key in self._attempted_ms:  # `keep` may have dropped the key during the read
            self._readings[key] = reading

    async def _first_response(self, read: Callable[[], Awaitable[T]]) -> T:
        """Send another request after each timeout, but keep waiting for the earlier ones."""
        requests: list[asyncio.Future[T]] = []
        try:
            while True:
                requests.append(asyncio.ensure_future(read()))
                done, _ = await asyncio.wait(
                    requests, timeout=self._timeout_ms / 1000, return_when=asyncio.FIRST_COMPLETED
                )
                if done:
                    return done.pop().result()
        finally:
            await cancel(requests)


_NEVER: Reading[Any] = Reading()

"""Caches the poller's readings by key, and refreshes each one in a background task.

A request in flight is not repeated and does not delay other requests. `wait_for_reads` waits briefly for all
of them. If a response is slow, its reading keeps the previous value, whose age grows.
"""

import asyncio
from collections.abc import Awaitable, Callable, Hashable, Iterable
from contextlib import nullcontext
from functools import partial
from typing import Any

from bkctl.monitoring.settings import PROBE_ATTEMPTS, travel_s
from bkctl.monitoring.snapshot import Reading
from bkctl.monitoring.sources.api import ClusterSource
from bkctl.runtime import connection_errors, running_time
from bkctl.runtime.tasks import cancel
from bkctl.security.faults import fault_of

_SLACK_S = 0.25  # a wait lasts this much beyond a timeout, so that the reading shows it


def while_store_responds(source: ClusterSource, timeout_ms: int) -> running_time.Timeout:
    """Limit a block, so that it raises TimeoutError once the metadata store has been silent for so long.

    Any response counts, because a request may wait behind others. The driver limits each single request.
    """
    return running_time.Timeout(timeout_ms / 1000 + source.round_trip_s, progress=lambda: source.responded_s)


class ReadingCache:
    """The latest result of each recurring read.

    `clock` returns wall time in ms. A read of the store fails after `timeout_ms` of silence. A bookie gets
    that time plus what its distance requires, and at most `at_once` reads of bookies run concurrently.
    """

    def __init__(
        self, source: ClusterSource, clock: Callable[[], int], timeout_ms: int, at_once: int
    ) -> None:
        self._source = source
        self._clock = clock
        self._timeout_ms = timeout_ms
        self._permits = asyncio.Semaphore(at_once)
        self._readings: dict[Hashable, Reading[Any]] = {}
        self._attempted_ms: dict[Hashable, int] = {}
        self._tasks: dict[Hashable, asyncio.Task[None]] = {}
        self._store_reads = 0  # in flight
        self._successes = 0

    def get(self, key: Hashable) -> Reading[Any]:
        """Return the reading for `key`, which is empty if no read has completed."""
        return self._readings.get(key, _NEVER)

    def read_store(self, key: Hashable, read: Callable[[], Awaitable[Any]], *, every_ms: int = 0) -> None:
        """Start a read, unless one is in flight or the previous one started less than `every_ms` ago."""
        self._start(key, partial(self._from_store, read), every_ms, self._timeout_ms)

    def read_bookie(
        self, key: Hashable, read: Callable[[], Awaitable[Any]], *, every_ms: int = 0, attempts: int = 1
    ) -> None:
        """Start a read under the conditions of `read_store`.

        With several `attempts`, the read is sent again after each timeout, and the first response is used.
        Such a probe decides whether a bookie is reachable, so it is never queued behind other reads.
        """
        self._start(key, partial(self._from_bookie, read, attempts), every_ms, attempts * self._timeout_ms)

    def _start(self, key: Hashable, read: Callable[[], Awaitable[Any]], every_ms: int, limit_ms: int) -> None:
        attempted_ms = self._attempted_ms.get(key)
        if key in self._tasks or (attempted_ms is not None and self._clock() - attempted_ms < every_ms):
            return
        self._attempted_ms[key] = self._clock()
        task = asyncio.create_task(self._refresh(key, read, limit_ms), name=f"read {key}")
        self._tasks[key] = task
        task.add_done_callback(lambda _task: self._tasks.pop(key, None))

    async def wait_for_reads(self, wait_ms: int | None, keys: Iterable[Hashable] | None = None) -> None:
        """Wait for the reads in flight, or for those of `keys`, for at most `wait_ms`.

        None waits as long as they progress. Reads that are queued behind unresponsive bookies may remain.
        """
        tasks = [self._tasks[key] for key in (self._tasks if keys is None else keys) if key in self._tasks]
        if wait_ms is not None:
            await running_time.wait(tasks, wait_ms / 1000)
            return
        successes = -1
        while not all(task.done() for task in tasks) and (self._store_reads or successes < self._successes):
            # Each bookie that has responded has let a queued read start, which needs its full time.
            successes = self._successes
            await running_time.wait(tasks, self._bookie_limit_s(PROBE_ATTEMPTS) + _SLACK_S)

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

    async def _from_store[T](self, read: Callable[[], Awaitable[T]]) -> T:
        self._store_reads += 1
        try:
            async with while_store_responds(self._source, self._timeout_ms):
                return await read()
        finally:
            self._store_reads -= 1

    async def _from_bookie[T](self, read: Callable[[], Awaitable[T]], attempts: int) -> T:
        permit = self._permits if attempts == 1 else nullcontext()
        async with permit, running_time.timeout(self._bookie_limit_s(attempts)):
            value = await (read() if attempts == 1 else self._first_response(read))
        self._successes += value is not None
        return value

    def _bookie_limit_s(self, attempts: int) -> float:
        return attempts * self._timeout_ms / 1000 + travel_s(self._source.round_trip_s)

    async def _refresh(self, key: Hashable, read: Callable[[], Awaitable[Any]], limit_ms: int) -> None:
        try:
            value = await read()
        except Exception as error:  # an unreported failure would look like good health
            why = connection_errors.reason(error, late=connection_errors.within(limit_ms))
            reading = self.get(key).failed(why, self._clock(), fault_of(error))
        else:
            reading = self.get(key).succeeded(value, self._clock())
        if key in self._attempted_ms:  # `keep` may have dropped the key during the read
            self._readings[key] = reading

    async def _first_response[T](self, read: Callable[[], Awaitable[T]]) -> T:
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

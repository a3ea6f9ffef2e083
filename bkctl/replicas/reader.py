"""Reads entries from chosen bookies, with a rate limit and without waiting repeatedly for dead bookies."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from itertools import islice
from typing import Protocol, TypeVar

from bkctl.errors import BookieHandleNotAvailableError, BookKeeperError, RequestTimeoutError
from bkctl.runtime.rate_limiter import RateLimiter
from bkctl.runtime.tasks import cancel
from bkctl.types import BookieId

NO_RESPONSE = (BookieHandleNotAvailableError, RequestTimeoutError)
BATCH_ENTRIES_MAX = 64
BATCH_BYTES = 1 << 20  # the size a batch should have, estimated from the entries seen before
BATCHES_AHEAD = 3  # requested while one batch is checked
_FIRST_BATCH_ENTRIES = 16
_FAILURES_MAX = 2  # consecutive batches without a response, after which the back-off starts
_BACKOFF_S = 30.0

T = TypeVar("T")
Responses = list[bytes | BookKeeperError]


class Channel(Protocol):
    """The part of a bookie channel that reads entries."""

    async def read_entries(self, ledger_id: int, entry_ids: Sequence[int]) -> Responses: ...


class ReplicaReader:
    """Reads for all ledgers of a run. It remembers unresponsive bookies and the size of entries."""

    def __init__(self, channel: Callable[[BookieId], Channel], *, entries_per_s: float | None = None) -> None:
        """`entries_per_s` counts entries, not replicas."""
        self._channel = channel
        self._limiter = RateLimiter(entries_per_s)
        self._failures: dict[BookieId, int] = {}
        self._left_alone: dict[BookieId, tuple[float, BookKeeperError]] = {}
        self._entry_bytes = 0.0  # a mean in which recent entries count more

    async def read(self, bookie_id: BookieId, ledger_id: int, entry_ids: Sequence[int]) -> Responses:
        """Return a body or an error for each entry. If the request fails, each entry gets its error."""
        loop = asyncio.get_running_loop()
        until, error = self._left_alone.get(bookie_id, (0.0, None))
        if error is not None and loop.time() < until:
            return [error] * len(entry_ids)
        try:
            found = await self._channel(bookie_id).read_entries(ledger_id, entry_ids)
        except NO_RESPONSE as failure:
            failures = self._failures[bookie_id] = self._failures.get(bookie_id, 0) + 1
            if failures >= _FAILURES_MAX:
                self._left_alone[bookie_id] = loop.time() + _BACKOFF_S, failure
            return [failure] * len(entry_ids)
        except BookKeeperError as failure:
            return [failure] * len(entry_ids)
        self._failures[bookie_id] = 0
        self._learn(found)
        return found

    def batches(self, entry_ids: Iterator[int]) -> Iterator[list[int]]:
        """Cut the ids into batches, by the size of entries as it is known at each step."""
        while batch := list(islice(entry_ids, self._batch_entries())):
            yield batch

    async def pipelined(
        self, batches: Iterator[list[int]], fetch: Callable[[list[int]], Awaitable[T]]
    ) -> AsyncIterator[T]:
        """Yield the result of `fetch` for each batch, in order. Further batches are in flight meanwhile."""
        running: list[asyncio.Future[T]] = []
        try:
            while True:
                while len(running) <= BATCHES_AHEAD and (batch := next(batches, None)) is not None:
                    await self._limiter.acquire(len(batch))
                    running.append(asyncio.ensure_future(fetch(batch)))
                    if not self._entry_bytes:
                        break  # first learn how large entries are
                if not running:
                    return
                result = await running[0]
                del running[0]
                yield result
        finally:
            await cancel(running)

    def _batch_entries(self) -> int:
        if not self._entry_bytes:
            return _FIRST_BATCH_ENTRIES
        return max(1, min(BATCH_ENTRIES_MAX, int(BATCH_BYTES / self._entry_bytes)))

    def _learn(self, results: Responses) -> None:
        sizes = [len(result) for result in results if isinstance(result, bytes)]
        if sizes:
            mean = sum(sizes) / len(sizes)
            self._entry_bytes = mean if not self._entry_bytes else max(mean, self._entry_bytes * 0.9)

"""Reads entries from chosen bookies, with a rate limit and without waiting repeatedly for dead bookies."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import TypeVar

from bkctl.client.read.batch_reads import read_in_batches
from bkctl.client.read.in_parts import Part, read_in_parts
from bkctl.client.transport.channel import BookieChannel
from bkctl.errors import BookieHandleNotAvailableError, BookKeeperError, RequestTimeoutError
from bkctl.quorum.spans import ReadLimits
from bkctl.runtime.batches import batched
from bkctl.runtime.rate_limiter import RateLimiter
from bkctl.types import BookieId

NO_RESPONSE = (BookieHandleNotAvailableError, RequestTimeoutError)
BATCH_BYTES = 1 << 20
_BATCH_ENTRIES = 1_000
_SINGLE_READS = 64  # at once, because an older bookie serves them sequentially and rejects a long queue
_CHECKED_FIRST, _CHECKED_MAX = 16, 256  # entries in flight while checking their presence
_FAILURES_MAX = 2  # consecutive batches without a response, after which the back-off starts
_BACKOFF_S = 30.0

T = TypeVar("T")
Responses = Sequence[bytes | BookKeeperError]


class ReplicaReader:
    """Reads for all ledgers of a run. It remembers unresponsive bookies.

    Attributes:
        limiter: The rate limit, which counts entries and not replicas. Callers of `read` apply it.
        limits: The read-ahead for each replica. With a rate limit, batches are small, so that it is even.
    """

    def __init__(
        self, channel: Callable[[BookieId], BookieChannel], *, entries_per_s: float | None = None
    ) -> None:
        self._channel = channel
        self.limiter = RateLimiter(entries_per_s)
        self.limits = ReadLimits(
            _SINGLE_READS if self.limiter.is_limited else _BATCH_ENTRIES, BATCH_BYTES // 2, batches=4
        )
        self._failures: dict[BookieId, int] = {}
        self._left_alone: dict[BookieId, tuple[float, BookKeeperError]] = {}

    async def read(self, bookie_id: BookieId, ledger_id: int, entry_ids: Sequence[int]) -> Responses:
        """Return a body or an error for each entry. If the request fails, each entry gets its error."""
        found = await self._request(bookie_id, partial(_read_all, ledger_id, entry_ids))
        return [found] * len(entry_ids) if isinstance(found, BookKeeperError) else found

    async def unreadable(
        self, bookie_id: BookieId, ledger_id: int, entry_ids: Iterator[int]
    ) -> AsyncIterator[tuple[int, BookKeeperError]]:
        """Yield the entries that a bookie does not return, in order, with their errors. No entry is kept."""
        results: dict[int, int | BookKeeperError] = {}  # the size or the error of each entry of a batch

        def record(part: Part) -> None:
            results.update((e, len(found) if isinstance(found, bytes) else found) for e, found in part)

        count = _CHECKED_FIRST
        while batch := list(islice(entry_ids, count)):
            await self.limiter.acquire(len(batch))
            results.clear()
            request = partial(read_in_parts, ledger_id=ledger_id, entry_ids=batch, on_part=record)
            failure = await self._request(bookie_id, request)
            for entry_id in batch:
                if isinstance(result := results.get(entry_id, failure), BookKeeperError):
                    yield entry_id, result
            # The responses should arrive within the read timeout.
            largest = max((size for size in results.values() if isinstance(size, int)), default=1)
            count = max(1, min(_CHECKED_MAX, 4 * BATCH_BYTES // max(1, largest)))

    async def _request(
        self, bookie_id: BookieId, request: Callable[[BookieChannel], Awaitable[T]]
    ) -> T | BookKeeperError:
        """Return the result or the error of a request. A bookie that keeps failing is left alone."""
        loop = asyncio.get_running_loop()
        until, error = self._left_alone.get(bookie_id, (0.0, None))
        if error is not None and loop.time() < until:
            return error
        try:
            found = await request(self._channel(bookie_id))
        except NO_RESPONSE as failure:
            failures = self._failures[bookie_id] = self._failures.get(bookie_id, 0) + 1
            if failures >= _FAILURES_MAX:
                self._left_alone[bookie_id] = loop.time() + _BACKOFF_S, failure
            return failure
        except BookKeeperError as failure:
            return failure
        self._failures[bookie_id] = 0
        return found


async def _read_all(ledger_id: int, entry_ids: Sequence[int], channel: BookieChannel) -> Responses:
    batch = await read_in_batches(channel, ledger_id, entry_ids, BATCH_BYTES)
    if len(batch) == len(entry_ids):
        return batch
    found: list[bytes | BookKeeperError] = [*batch]
    for some in batched(entry_ids[len(found) :], _SINGLE_READS):
        found += await channel.read_entries(ledger_id, some)
    return found

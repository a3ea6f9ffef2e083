"""Reads entries from chosen bookies, with a rate limit and without waiting repeatedly for dead bookies."""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from itertools import islice

from bkctl.client.read.batch_reads import SINGLE_READS_MIN, BatchReader, Responses
from bkctl.client.read.in_parts import Part, read_in_parts
from bkctl.client.read.window import ReadWindow
from bkctl.client.transport.channel import BookieChannel
from bkctl.errors import BookieHandleNotAvailableError, BookKeeperError, RequestTimeoutError
from bkctl.quorum.spans import ReadLimits
from bkctl.runtime.rate_limiter import RateLimiter
from bkctl.types import BookieId

NO_RESPONSE = (BookieHandleNotAvailableError, RequestTimeoutError)
BATCH_BYTES = 1 << 20
_BATCH_ENTRIES = 1_000
_CHECKED_FIRST, _CHECKED_MAX = 16, 256  # entries in flight while checking their presence
_FAILURES_MAX = 2  # consecutive batches without a response, after which the back-off starts
_BACKOFF_S = 30.0


class ReplicaReader:
    """Reads for all ledgers of a run. It remembers unresponsive bookies.

    Attributes:
        limiter: The rate limit, which counts entries and not replicas. Callers of `read` apply it.
        limits: The read-ahead for each replica. With a rate limit, batches are small, so that it is even.
        window: Limits the small ledgers that are read concurrently. Callers of `read` apply it.
    """

    def __init__(
        self, channel: Callable[[BookieId], BookieChannel], *, entries_per_s: float | None = None
    ) -> None:
        self._channel = channel
        self.limiter = RateLimiter(entries_per_s)
        self.limits = ReadLimits(
            SINGLE_READS_MIN if self.limiter.is_limited else _BATCH_ENTRIES, BATCH_BYTES // 2, batches=4
        )
        self.window = ReadWindow()
        self._batch_readers = defaultdict[BookieId, BatchReader](BatchReader)
        self._failures: dict[BookieId, int] = {}
        self._left_alone: dict[BookieId, tuple[float, BookKeeperError]] = {}

    async def read(self, bookie_id: BookieId, ledger_id: int, entry_ids: Sequence[int]) -> Responses:
        """Return a body or an error for each entry. If the bookie fails, the remaining ones get its error."""
        if (failure := self._recent_failure(bookie_id)) is not None:
            return [failure] * len(entry_ids)
        reader = self._batch_readers[bookie_id]
        responses, failure = await reader.read(self._channel(bookie_id), ledger_id, entry_ids, BATCH_BYTES)
        self._record_outcome(bookie_id, failure)
        return responses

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
            failure = self._recent_failure(bookie_id) or await self._read_parts(
                bookie_id, ledger_id, batch, record
            )
            for entry_id in batch:
                if isinstance(result := results.get(entry_id, failure), BookKeeperError):
                    yield entry_id, result
            # The responses should arrive within the read timeout.
            largest = max((size for size in results.values() if isinstance(size, int)), default=1)
            count = max(1, min(_CHECKED_MAX, 4 * BATCH_BYTES // max(1, largest)))

    async def _read_parts(
        self, bookie_id: BookieId, ledger_id: int, entry_ids: Sequence[int], on_part: Callable[[Part], None]
    ) -> BookKeeperError | None:
        """Call `read_in_parts`, and return its error."""
        try:
            await read_in_parts(self._channel(bookie_id), ledger_id, entry_ids, on_part)
        except BookKeeperError as failure:
            self._record_outcome(bookie_id, failure)
            return failure
        self._record_outcome(bookie_id, None)
        return None

    def _recent_failure(self, bookie_id: BookieId) -> BookKeeperError | None:
        """Return the error of a bookie that gets no requests for now, because it keeps failing."""
        until_s, error = self._left_alone.get(bookie_id, (0.0, None))
        return error if asyncio.get_running_loop().time() < until_s else None

    def _record_outcome(self, bookie_id: BookieId, failure: BookKeeperError | None) -> None:
        if failure is None:
            self._failures[bookie_id] = 0
        elif isinstance(failure, NO_RESPONSE):
            failures = self._failures[bookie_id] = self._failures.get(bookie_id, 0) + 1
            if failures >= _FAILURES_MAX:
                self._left_alone[bookie_id] = asyncio.get_running_loop().time() + _BACKOFF_S, failure

"""Reads many entries from one bookie: with batch reads where it can, and else with pipelined single reads."""

import asyncio
from collections.abc import Callable, Sequence

from bkctl.client.read.window import DISTANT_S
from bkctl.client.transport.channel import BookieChannel
from bkctl.errors import BookKeeperError, RequestTimeoutError, TooManyRequestsError
from bkctl.formats.entry_batch import CONSECUTIVE, IdPattern

SINGLE_READS_MIN = 64
SINGLE_READS_MAX = 1000  # a bookie with many more may reject them
_DISTANT_READS_MAX = 4000  # most of these are on the network; Apache BookKeeper queues 10,000 per thread
_PROMPT_S = 0.1  # in addition to two round trips; far below the timeouts of reads
BACKOFF_S = 60.0  # after a rejection, because its cause may be permanent, such as a short queue

Responses = Sequence[bytes | BookKeeperError]


class BatchReader:
    """Reads from one bookie, and adapts the number of single reads in flight to its speed.

    A bookie may serve them sequentially, and must finish the last one within the timeout. Concurrent calls
    share the limit, but each of them may always have `SINGLE_READS_MIN` reads in flight.
    """

    def __init__(self) -> None:
        self._in_flight = 0
        self._limit = SINGLE_READS_MIN
        self._backoff_until_s = 0.0

    async def read(
        self,
        channel: BookieChannel,
        ledger_id: int,
        entry_ids: Sequence[int],
        bytes_max: int,
        on_send: Callable[[], None] = lambda: None,
    ) -> tuple[Responses, BookKeeperError | None]:
        """Read ascending entries. `bytes_max` limits each batch read, but not the result.

        If the entries need several requests in turn, `on_send` is called before each further one.

        Returns:
            An entry or an error for each id, and the failure if the bookie did not respond. That failure is
            also the error of the remaining entries.
        """
        found: list[bytes | BookKeeperError] = []
        try:
            while batch := await read_batch(channel, ledger_id, entry_ids[len(found) :], bytes_max):
                if len(batch) == len(entry_ids):
                    return batch, None
                found += batch
                on_send()
            while len(found) < len(entry_ids):
                on_send()
                end = len(found) + max(SINGLE_READS_MIN, self._limit - self._in_flight)
                found += await self._read_singly(channel, ledger_id, entry_ids[len(found) : end])
        except BookKeeperError as failure:
            failure.__traceback__ = None  # its frames would keep those of all callers in a reference cycle
            self._limit = SINGLE_READS_MIN
            return found + [failure] * (len(entry_ids) - len(found)), failure
        return found, None

    async def _read_singly(
        self, channel: BookieChannel, ledger_id: int, entry_ids: Sequence[int]
    ) -> Responses:
        """Return the responses, or none if the bookie has rejected reads that exceeded the minimum."""
        clock = asyncio.get_running_loop().time
        sent_s, limit = clock(), self._limit
        self._in_flight += len(entry_ids)
        try:
            responses = await channel.read_entries(ledger_id, entry_ids)
        finally:
            self._in_flight -= len(entry_ids)
        if limit > SINGLE_READS_MIN and TooManyRequestsError in map(type, responses):
            self._limit = SINGLE_READS_MIN
            self._backoff_until_s = clock() + BACKOFF_S
            return ()
        if clock() - sent_s > _PROMPT_S + 2 * channel.round_trip_s:
            self._limit = max(SINGLE_READS_MIN, self._limit - len(entry_ids) // 2)
        elif clock() >= self._backoff_until_s:
            limit_max = SINGLE_READS_MAX if channel.round_trip_s < DISTANT_S else _DISTANT_READS_MAX
            self._limit = min(limit_max, self._limit + len(entry_ids))
        return responses


async def read_batch(
    channel: BookieChannel, ledger_id: int, entry_ids: Sequence[int], bytes_max: int
) -> Sequence[bytes]:
    """Return as many of the first entries as one batch read of at most `bytes_max` provides, possibly none.

    A batch needs several ids that follow a pattern. It ends at an entry that the bookie cannot return, and
    only a single read reports why.

    Raises:
        RequestTimeoutError: The bookie did not respond, so single reads would only wait again.
    """
    pattern = IdPattern.of(entry_ids) if channel.supports_batch_reads else None
    if pattern is None or not (pattern == CONSECUTIVE or channel.supports_patterns):
        return ()
    try:
        batch = await channel.batch_read(ledger_id, entry_ids[0], len(entry_ids), bytes_max, pattern)
    except RequestTimeoutError:
        raise
    except BookKeeperError:  # the bookie is too old, or the first entry has failed
        return ()
    return batch if len(batch) <= len(entry_ids) else batch[: len(entry_ids)]

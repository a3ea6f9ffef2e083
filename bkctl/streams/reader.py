"""The handle for reading a stream."""

import asyncio
import math
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator
from contextlib import AbstractContextManager, suppress
from functools import partial
from types import TracebackType
from typing import Any, Self

from bkctl.client.arguments import WAIT
from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.read.tail import DirectTail, Tail, TailPosition
from bkctl.errors import BkctlError
from bkctl.formats.dlsn import Dlsn
from bkctl.runtime.ending import Ending, when_dropped
from bkctl.streams.reader_state import Gap, LogRecord, ReaderState
from bkctl.streams.record_source import RecordSource
from bkctl.streams.start import ReaderPosition
from bkctl.streams.statistics import NamespaceCounters
from bkctl.streams.store import StreamStore


class LogReader:
    """An asynchronous iterable over the records of a stream, returned by `LogNamespace.reader`.

    With `follows`, the reader waits for new records until the stream is ended, and retries transient
    failures. Otherwise, it stops when it reaches the current end. An iteration may be left or cancelled at
    any time. Both that iterator and a new one resume at the first record that was not returned.

    Iterating raises `RecordsGoneError` if unread records were truncated and `skip_gaps` is not set,
    `PositionBeyondEndError` if the stream has never reached the start position, `CorruptDataError` for an
    entry that cannot be decoded, and `BookKeeperError` if a ledger cannot be read. Without `follows`, it
    raises `UnconfirmedEndError` after the last confirmed record if acknowledged ones may follow.

    Use the reader as an async context manager, or call `close`. It is also closed with its namespace, and
    when the program no longer refers to it or to one of its iterators.

    Attributes:
        name: The name of the stream.
    """

    def __init__(
        self,
        store: StreamStore,
        client: BookKeeper,
        name: str,
        password: bytes,
        state: ReaderState,
        *,
        follows: bool,
        counters: NamespaceCounters | None = None,
    ) -> None:
        self.name = name
        self._state = state
        self._follows = follows
        self._source = RecordSource(store, client, name, password, state, counters or NamespaceCounters())
        self._ending = Ending(f"the reader of stream {name}", None)  # it waits for no response
        self._withdraw = when_dropped(self, partial(self._ending.start, self._source.release))

    @property
    def position(self) -> Dlsn:
        """The position after the last record that was returned.

        Pass it to `LogNamespace.reader` or `LogNamespace.commit` to resume there later.
        """
        return ReaderPosition(*self._source.position)

    @property
    def ended(self) -> bool:
        """Whether the reader has reached the end that `LogWriter.end_stream` wrote, which is final."""
        return self._source.ended

    @property
    def gaps(self) -> list[Gap]:
        """The gaps that the reader has skipped because of `skip_gaps`, oldest first."""
        return self._state.gaps

    def __aiter__(self) -> AsyncIterator[LogRecord]:
        """Iterate over the records one by one."""
        return DirectTail(self._records)

    def batches(self) -> AsyncGenerator[list[LogRecord]]:
        """Iterate over the records in batches, which is faster than one by one.

        Returns:
            An iterator over non-empty lists, each with the records of one ledger entry. All of them count as
            read once their list is returned.
        """
        return Tail(partial(self._batches, list))

    def record_iterators(self) -> AsyncGenerator[Iterator[LogRecord]]:
        """Iterate over the records in batches, while tracking the position record by record.

        Returns:
            An iterator over iterators, each with the records of one ledger entry. A record counts as read
            once it is consumed.
        """
        return Tail(partial(self._batches, iter))

    async def _records(
        self, direct: AbstractContextManager[None], progress: TailPosition
    ) -> AsyncGenerator[LogRecord]:
        source = self._source
        source.begin()
        with direct:
            while source.decode() or await source.fill(follows=self._follows):
                for record in source.unread:
                    yield record
        progress.ended = True

    async def _batches(
        self, convert: Callable[[Iterator[LogRecord]], Any], progress: TailPosition
    ) -> AsyncGenerator[Any]:
        source = self._source
        source.begin()
        while source.decode() or await source.fill(follows=self._follows):
            yield convert(source.unread)
        progress.ended = True

    async def poll(self, timeout_ms: float) -> list[LogRecord]:
        """Return the next records, and wait for them if necessary.

        A poll waits at the current end and through outages, even without `follows`. Its requests continue
        after a timeout, so polling an idle stream sends none to the metadata store. A cancellation loses no
        record, and the errors are those of an iteration.

        Args:
            timeout_ms: The longest time to wait, in milliseconds. With 0, the call returns the records that
                have already arrived, or else only requests some. `math.inf` waits without a limit.

        Returns:
            The records in order, which all count as read. The list is empty after a timeout, and at once if
            the reader has `ended`.
        """
        timeout_s, source = WAIT("timeout_ms", timeout_ms) / 1000, self._source
        source.begin()
        try:
            async with asyncio.timeout(None if timeout_s == math.inf else timeout_s) as deadline:
                await source.fill(follows=True)
        except TimeoutError:
            if not deadline.expired():
                raise
        records = list(source.unread)
        with suppress(BkctlError):  # the next call raises it
            while records and source.decode():
                records += source.unread
        return records

    async def close(self) -> None:
        """Close the reader. Running and later iterations and polls raise `ClientClosedError`."""
        self._withdraw()
        self._source.stop()
        await self._ending.run(self._source.release)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

"""A synchronous interface to streams, for programs without an event loop.

with BlockingLogNamespace("sqlite:///var/lib/bkctl/metadata.db") as logs:
    with logs.writer("orders") as writer:
        writer.write(b"one")
    for record in logs.reader("orders"):
        print(record.payload)
"""

import functools
from collections.abc import Callable, Coroutine, Iterator, Sequence
from types import TracebackType
from typing import Any, Concatenate, ParamSpec, Self, TypedDict, TypeVar, Unpack

from bkctl.client.blocking import Closeable, LoopThread
from bkctl.client.options import ClientOptions
from bkctl.formats.dlsn import Dlsn
from bkctl.quorum.add_pipeline import Payload
from bkctl.streams.namespace import DEFAULT_PATH, LogNamespace
from bkctl.streams.positions import Positions
from bkctl.streams.reader import LogReader
from bkctl.streams.reader_state import Gap, LogRecord
from bkctl.streams.recovery import LedgerShape
from bkctl.streams.retention import Upkeep
from bkctl.streams.start import OLDEST, Start
from bkctl.streams.writer import LogWriter, WriterOptions

P = ParamSpec("P")
T = TypeVar("T")


class _OpenOptions(ClientOptions, total=False):
    bind: bool
    servers: str | None
    shape: LedgerShape


class _WriterOptions(TypedDict, total=False):
    take_over: bool
    wait_ms: float
    create: bool
    accept_lost: bool
    options: WriterOptions
    shape: LedgerShape | None


class _ReaderOptions(TypedDict, total=False):
    follows: bool
    subscriber_id: str | None
    skip_gaps: bool
    on_gap: Callable[[Gap], None] | None


class BlockingLogWriter:
    """The synchronous counterpart of `LogWriter`, returned by `BlockingLogNamespace.writer`.

    Use it as a context manager, or call `close`.
    """

    def __init__(self, loop: LoopThread, writer: LogWriter) -> None:
        self._loop = loop
        self._writer = writer

    @property
    def name(self) -> str:
        """The name of the stream."""
        return self._writer.name

    @property
    def closed(self) -> bool:
        """Whether the writer has stopped accepting records, because it was closed or has failed."""
        return self._writer.closed

    @property
    def last_txid(self) -> int:
        """The highest transaction id so far. Later records must not have a lower one."""
        return self._writer.last_txid

    def write(self, payload: Payload, txid: int | None = None) -> Dlsn:
        """Write a record and wait until it is durable.

        Args:
            payload: The content of the record, as a bytes-like object.
            txid: The transaction id; see `LogWriter.append`.

        Returns:
            The position of the record.

        Raises:
            BkctlError: The write failed; see `LogWriter.write`.
        """
        return self._loop.wait(self._writer.write(payload, txid))

    def write_many(
        self, payloads: Sequence[Payload], txid: int | None = None, *, atomic: bool = False
    ) -> tuple[Dlsn, Dlsn]:
        """Write consecutive records and wait until all of them are durable.

        Args:
            payloads: The contents of the records. There must be at least one.
            txid: The transaction id of all the records; see `LogWriter.append`.
            atomic: Store the records so that readers see all or none of them; see `LogWriter.append_many`.

        Returns:
            The positions of the first and the last record.

        Raises:
            BkctlError: The write failed; see `LogWriter.append_many`.
        """

        async def write() -> tuple[Dlsn, Dlsn]:
            await self._writer.wait_writable()
            return await self._writer.append_many(payloads, txid, atomic=atomic)

        return self._loop.wait(write())

    # The names of `LogWriter`. Here they wait as well.
    append = write
    append_many = write_many

    def flush(self) -> None:
        """Wait until the records that other threads are writing are durable; see `LogWriter.flush`."""
        self._loop.wait(self._writer.flush())

    def wait_closed(self) -> None:
        """Wait until the writer is closed, fails or is taken over; see `LogWriter.wait_closed`."""
        self._loop.wait(self._writer.wait_closed())

    def abandon(self) -> None:
        """Stop the writer without completing its log segment; see `LogWriter.abandon`."""
        self._loop.release(self._writer.abandon())

    def end_stream(self) -> None:
        """Mark the stream as permanently ended and close the writer; see `LogWriter.end_stream`."""
        self._loop.wait(self._writer.end_stream())

    def close(self) -> None:
        """Complete the current log segment and release the stream's lock; see `LogWriter.close`."""
        self._loop.wait(self._writer.close())

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._loop.exit_context(self._writer.__aexit__(kind, error, trace), error)


class BlockingLogReader(Closeable):
    """The synchronous counterpart of `LogReader`, returned by `BlockingLogNamespace.reader`.

    Iterate over it to receive `LogRecord` objects. Another thread may call `close` to stop an iteration.
    """

    def __init__(self, loop: LoopThread, reader: LogReader) -> None:
        self._loop = loop
        self._reader = reader

    @property
    def name(self) -> str:
        """The name of the stream."""
        return self._reader.name

    @property
    def position(self) -> Dlsn:
        """The position after the last record that was returned; see `LogReader.position`."""
        return self._reader.position

    @property
    def gaps(self) -> list[Gap]:
        """The gaps that the reader has skipped because of `skip_gaps`, oldest first."""
        return self._reader.gaps

    def __iter__(self) -> Iterator[LogRecord]:
        """Iterate over the records. If the reader was opened with `follows`, wait for new ones."""
        for records in self._loop.iterate(self._reader.record_iterators()):
            yield from records

    def batches(self) -> Iterator[list[LogRecord]]:
        """Iterate over the records in batches; see `LogReader.batches`.

        Yields:
            A non-empty list of the records of one ledger entry. All of them count as read once it is yielded.
        """
        for records in self._loop.iterate(self._reader.record_iterators()):
            yield list(records)

    def close(self) -> None:
        """Close the reader. Running and later iterations raise `ClientClosedError`."""
        self._loop.release(self._reader.close())


class _Wrapper:
    """Holds an object whose methods `_blocking` calls."""

    def __init__(self, loop: LoopThread, wrapped: object) -> None:
        self._loop = loop
        self._wrapped = wrapped


def _blocking(
    method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[_Wrapper, P], T]:
    """Return the blocking form of a method of the wrapped object."""

    @functools.wraps(method)
    def wait(self: _Wrapper, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._loop.wait(method(self._wrapped, *args, **kwargs))

    return wait


class BlockingUpkeep(_Wrapper):
    """The synchronous counterpart of `Upkeep`, returned by `BlockingLogNamespace.upkeep`."""

    truncate = _blocking(Upkeep.truncate)
    delete_truncated = _blocking(Upkeep.delete_truncated)
    old = _blocking(Upkeep.old)
    older_than = _blocking(Upkeep.older_than)
    retain = _blocking(Upkeep.retain)
    subscribers = _blocking(Upkeep.subscribers)
    position = _blocking(Upkeep.position)
    resume_position = _blocking(Upkeep.resume_position)
    commit = _blocking(Upkeep.commit)
    forget = _blocking(Upkeep.forget)


class BlockingPositions(_Wrapper):
    """The synchronous counterpart of `Positions`, returned by `BlockingLogNamespace.positions`."""

    oldest = _blocking(Positions.oldest)
    newest = _blocking(Positions.newest)
    last = _blocking(Positions.last)
    back = _blocking(Positions.back)
    at_txid = _blocking(Positions.at_txid)
    at_time = _blocking(Positions.at_time)
    count = _blocking(Positions.count)
    count_after = _blocking(Positions.count_after)
    records_before = _blocking(Positions.records_before)


class BlockingLogNamespace(Closeable):
    """The synchronous counterpart of `LogNamespace`.

    The constructor connects to the namespace. The object may be shared by threads, but cannot be used after
    `fork()`. Use it as a context manager, or call `close`.

    Args:
        uri: A DistributedLog URI or a metadata service URI; see `LogNamespace.open`.
        path: The path of the namespace, if `uri` is a metadata service URI.
        context: Instead of a URI, the name of one of the user's contexts. Its client file provides the
            defaults of `settings`. If it is read-only, changes to the cluster raise `RefusedError`.
        **settings: The keyword arguments of `LogNamespace.open`.

    Raises:
        BadInputError: The URI, the path or a setting is invalid.
        NotFoundError: No namespace is bound at the path.
        MetadataStoreError: The metadata store failed.
    """

    def __init__(
        self, uri: str = "", path: str = DEFAULT_PATH, *, context: str = "", **settings: Unpack[_OpenOptions]
    ) -> None:
        self._loop = LoopThread()
        self._logs = self._loop.open(LogNamespace.open(uri, path, context=context, **settings))

    @property
    def path(self) -> str:
        """The path of the namespace in the metadata store."""
        return self._logs.path

    @property
    def password(self) -> bytes:
        """The password of the namespace's ledgers."""
        return self._logs.password

    def create(self, name: str) -> bool:
        """Create a stream unless it exists; see `LogNamespace.create`.

        Args:
            name: The name of the stream.

        Returns:
            True if the stream was created, and False if it already existed.
        """
        return self._loop.wait(self._logs.create(name))

    def delete(self, name: str) -> None:
        """Delete a stream with all its records and subscribers; see `LogNamespace.delete`.

        Args:
            name: The name of the stream.
        """
        self._loop.wait(self._logs.delete(name))

    def upkeep(self, name: str) -> BlockingUpkeep:
        """Return the object that manages the retention and the subscribers of a stream.

        Args:
            name: The name of the stream.
        """
        return BlockingUpkeep(self._loop, self._logs.upkeep(name))

    def positions(self, name: str) -> BlockingPositions:
        """Return the object that looks up positions in a stream.

        Args:
            name: The name of the stream.
        """
        return BlockingPositions(self._loop, self._logs.positions(name))

    def writer(self, name: str, **options: Unpack[_WriterOptions]) -> BlockingLogWriter:
        """Open a stream for writing, and fence its previous writer.

        Args:
            name: The name of the stream.
            **options: The keyword arguments of `LogNamespace.writer`, which also lists the errors.

        Returns:
            The writer, which holds the stream's lock until it is closed.
        """
        return BlockingLogWriter(self._loop, self._loop.wait(self._logs.writer(name, **options)))

    def reader(
        self, name: str, start: Start = OLDEST, **options: Unpack[_ReaderOptions]
    ) -> BlockingLogReader:
        """Open a stream for reading.

        Args:
            name: The name of the stream.
            start: Where to start: `OLDEST`, `NEWEST`, a `Dlsn`, `AtTxid`, `AtTime` or `Last`.
            **options: The keyword arguments of `LogNamespace.reader`, which also lists the errors.

        Returns:
            A reader to iterate over.
        """
        return BlockingLogReader(self._loop, self._loop.wait(self._logs.reader(name, start, **options)))

    def commit(self, name: str, subscriber_id: str, position: Dlsn) -> None:
        """Store the progress of a subscriber; see `LogNamespace.commit`.

        Args:
            name: The name of the stream.
            subscriber_id: The name of the subscriber.
            position: The `dlsn` of the last record that was processed, or a reader's `position`.
        """
        self._loop.wait(self._logs.commit(name, subscriber_id, position))

    def truncate(self, name: str, end: Dlsn) -> None:
        """Remove the records before a position; see `LogNamespace.truncate`.

        Args:
            name: The name of the stream.
            end: The first position to keep.
        """
        self._loop.wait(self._logs.truncate(name, end))

    def close(self) -> None:
        """Close the namespace as `LogNamespace.close` does, and stop its thread. This is idempotent."""
        self._loop.close(self._logs.close())

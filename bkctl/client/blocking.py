"""A synchronous interface to the BookKeeper client, for programs without an event loop.

    with BlockingBookKeeper("sqlite:///var/lib/bkctl/metadata.db") as bk:
        with bk.create_ledger() as ledger:
            ledger.append(b"hello")
        for entry in bk.open_ledger(ledger.ledger_id).entries():
            print(entry.payload)

Each client runs an asyncio event loop in one background thread, and every method blocks until its operation
completes. For high throughput, pass many payloads to `append_many`.
"""

from collections.abc import Iterator, Sequence
from types import TracebackType
from typing import Self, Unpack

from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.loop_thread import LoopThread as LoopThread  # a released name
from bkctl.client.options import ClientOptions, LedgerOptions
from bkctl.client.reader import FIRST_ENTRY_ID, LedgerReader
from bkctl.client.wrappers import (
    Forwarded,
    Wrapper,
    WriterWrapper,
    immediate,
    iterating,
    opening,
    releasing,
    waiting,
)
from bkctl.client.writer import LedgerWriter
from bkctl.client.writer_adv import LedgerWriterAdv
from bkctl.quorum.add_pipeline import Payload
from bkctl.quorum.reads import Entry
from bkctl.types import EntryId, LedgerId, LedgerMetadata

READ_CHUNK_ENTRIES = 1_000  # a released name; the read_batch_* settings size the chunks


class Closeable:
    """A context manager that calls `close` on exit."""

    def close(self) -> None:
        raise NotImplementedError

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


class BlockingLedgerWriter(WriterWrapper[LedgerWriter]):
    """The synchronous counterpart of `LedgerWriter`, returned by `BlockingBookKeeper.create_ledger`.

    Use it as a context manager, or call `close`.
    """

    def __init__(self, loop: LoopThread, writer: LedgerWriter) -> None:
        super().__init__(loop, writer)

    @property
    def ledger_id(self) -> LedgerId:
        """The id of the ledger."""
        return self._wrapped.ledger_id

    metadata: Forwarded[LedgerMetadata] = Forwarded(LedgerWriter.metadata)
    last_add_confirmed: Forwarded[EntryId] = Forwarded(LedgerWriter.last_add_confirmed)
    last_add_pushed: Forwarded[EntryId] = Forwarded(LedgerWriter.last_add_pushed)
    length: Forwarded[int] = Forwarded(LedgerWriter.length)
    ensemble_changes: Forwarded[int] = Forwarded(LedgerWriter.ensemble_changes)
    closed: Forwarded[bool] = Forwarded(LedgerWriter.closed)

    append = waiting(LedgerWriter.add)
    publish_last_add_confirmed = waiting(LedgerWriter.publish_last_add_confirmed)
    flush = waiting(LedgerWriter.flush)
    wait_visible = waiting(LedgerWriter.wait_visible)
    force = waiting(LedgerWriter.force)
    close = waiting(LedgerWriter.close)
    close_soon = waiting(LedgerWriter.close_soon)
    abort = releasing(LedgerWriter.abort)

    def add(self, payload: Payload) -> EntryId:
        """Add an entry and wait until an ack quorum has stored it, as `append` does.

        Args:
            payload: The content of the entry, as a bytes-like object.

        Returns:
            The id of the entry.
        """
        return self.append(payload)

    def append_many(self, payloads: Sequence[Payload]) -> tuple[EntryId, EntryId]:
        """Add consecutive entries and wait until an ack quorum has stored all of them.

        Args:
            payloads: The contents of the entries. There must be at least one.

        Returns:
            The ids of the first and the last entry.

        Raises:
            BookKeeperError: An add failed; see `LedgerWriter.append_many`.
        """

        async def add() -> tuple[EntryId, EntryId]:
            await self._wrapped.wait_writable()
            return await self._wrapped.append_many(payloads)

        return self._loop.wait(add())

    def tell_readers(self) -> None:
        """Let tailing readers see the last confirmed entry soon; see `LedgerWriter.tell_readers`."""

        async def tell() -> None:
            self._wrapped.tell_readers()

        self._loop.wait(tell())


class BlockingLedgerWriterAdv(BlockingLedgerWriter):
    """The synchronous counterpart of `LedgerWriterAdv`, returned by `BlockingBookKeeper.create_ledger_adv`.

    An add returns only when all earlier entries are stored, so adding out of order needs several threads.
    """

    _wrapped: LedgerWriterAdv

    # This is not derived, because mypy would give a derived override the parameters of the base class.
    def append(self, payload: Payload, entry_id: int | None = None) -> EntryId:
        """Add an entry with the given id, and wait until it and all earlier entries are acknowledged.

        Args:
            payload: The content of the entry, as a bytes-like object.
            entry_id: The id of the entry. It is required.

        Returns:
            The id of the entry.

        Raises:
            BookKeeperError: The add failed; see `LedgerWriterAdv.add`.
        """
        return self._loop.wait(self._wrapped.add(payload, entry_id))

    add = append


class BlockingLedgerReader(Wrapper[LedgerReader], Closeable):
    """The synchronous counterpart of `LedgerReader`, returned by `BlockingBookKeeper.open_ledger`.

    Use it as a context manager, or call `close`.
    """

    def __init__(self, loop: LoopThread, reader: LedgerReader) -> None:
        super().__init__(loop, reader)

    @property
    def ledger_id(self) -> LedgerId:
        """The id of the ledger."""
        return self._wrapped.ledger_id

    metadata: Forwarded[LedgerMetadata] = Forwarded(LedgerReader.metadata)
    last_add_confirmed: Forwarded[EntryId] = Forwarded(LedgerReader.last_add_confirmed)
    closed: Forwarded[bool] = Forwarded(LedgerReader.closed)
    length: Forwarded[int] = Forwarded(LedgerReader.length)

    read = waiting(LedgerReader.read)
    read_unconfirmed = waiting(LedgerReader.read_unconfirmed)
    poll = waiting(LedgerReader.poll)
    read_last_add_confirmed = waiting(LedgerReader.read_last_add_confirmed)
    try_read_last_add_confirmed = waiting(LedgerReader.try_read_last_add_confirmed)
    read_end = waiting(LedgerReader.read_end)
    batches = iterating(LedgerReader.batches)
    payloads = iterating(LedgerReader.payloads)
    close = releasing(LedgerReader.close)

    def entries(self, first: int = FIRST_ENTRY_ID, last: int | None = None) -> Iterator[Entry]:
        """Iterate over a range of confirmed entries, with a read-ahead that is limited in bytes.

        Args:
            first: The id of the first entry.
            last: The id of the last entry, inclusive. By default, the iteration includes every acknowledged
                entry, or raises `UnconfirmedEndError`; see `read_end`.

        Yields:
            The entries in order.

        Raises:
            BookKeeperError: An entry cannot be read; see `LedgerReader.read`.
        """
        for batch in self.batches(first, last):
            yield from batch

    def tail(self, first: int = FIRST_ENTRY_ID) -> Iterator[Entry]:
        """Iterate over entries as they are confirmed, until the ledger is closed or deleted.

        It waits while bookies or the metadata store are unavailable; see `LedgerReader.tail`.

        Args:
            first: The id of the first entry.

        Yields:
            The entries in order.

        Raises:
            ClientClosedError: Another thread closed this reader or its client.
        """
        for batch in self._loop.iterate(self._wrapped._tail_batches(first)):
            yield from batch


class BlockingBookKeeper(Wrapper[BookKeeper], Closeable):
    """The synchronous counterpart of `BookKeeper`.

    The constructor connects to the metadata store. The client may be shared by threads, but cannot be used
    after `fork()`. Use it as a context manager, or call `close`. An `on_progress` callback runs on the
    client's thread, and must not call the client.

    Args:
        metadata_uri: The metadata service URI of the cluster; see `BookKeeper.connect`.
        context: Instead of a URI, the name of one of the user's contexts. Its client file provides the
            defaults of `settings`. If it is read-only, changes to the cluster raise `RefusedError`.
        **settings: Fields of `ClientSettings`.

    Raises:
        BadInputError: The URI or a setting is invalid.
        NotFoundError: The context does not exist.
        NoClusterError: The metadata store has no cluster at the given root.
        MetadataUnreachableError: The metadata store is unavailable.
    """

    def __init__(
        self, metadata_uri: str = "", *, context: str = "", **settings: Unpack[ClientOptions]
    ) -> None:
        loop = LoopThread()
        super().__init__(loop, loop.open(BookKeeper.connect(metadata_uri, context=context, **settings)))

    open_ledger = opening(BookKeeper.open_ledger, BlockingLedgerReader)
    open_ledger_no_recovery = opening(BookKeeper.open_ledger_no_recovery, BlockingLedgerReader)
    recover_ledger = waiting(BookKeeper.recover_ledger)
    fence_ledger = waiting(BookKeeper.fence_ledger)
    delete_ledger = waiting(BookKeeper.delete_ledger)
    statistics = immediate(BookKeeper.statistics)

    def create_ledger(self, **options: Unpack[LedgerOptions]) -> BlockingLedgerWriter:
        """Create a ledger and open it for writing.

        Args:
            **options: The keyword arguments of `BookKeeper.create_ledger`, which also lists the errors.

        Returns:
            The writer of the new ledger.
        """
        return BlockingLedgerWriter(self._loop, self._loop.wait(self._wrapped.create_ledger(**options)))

    def create_ledger_adv(self, **options: Unpack[LedgerOptions]) -> BlockingLedgerWriterAdv:
        """Create a ledger whose entry ids are chosen by the caller.

        Args:
            **options: The keyword arguments of `BookKeeper.create_ledger`, which also lists the errors.

        Returns:
            The writer of the new ledger.
        """
        writer = self._loop.wait(self._wrapped.create_ledger_adv(**options))
        return BlockingLedgerWriterAdv(self._loop, writer)

    def close(self) -> None:
        """Close the client as `BookKeeper.close` does, and stop its thread. Further calls have no effect."""
        self._loop.close(self._wrapped.close())

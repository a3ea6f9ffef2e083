"""A synchronous interface to the BookKeeper client, for programs without an event loop.

    with BlockingBookKeeper("sqlite:///var/lib/bkctl/metadata.db") as bk:
        with bk.create_ledger() as ledger:
            ledger.append(b"hello")
        for entry in bk.open_ledger(ledger.ledger_id).entries():
            print(entry.payload)

Each client runs an asyncio event loop in one background thread, and every method blocks until its operation
completes. For high throughput, pass many payloads to `append_many`.
"""

import asyncio
import os
import sys
import threading
from collections.abc import AsyncIterator, Coroutine, Iterator, Sequence
from concurrent.futures import CancelledError, Future
from contextlib import suppress
from types import TracebackType
from typing import Any, Self, TypeVar, Unpack

from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.options import ClientOptions, LedgerOptions
from bkctl.client.reader import FIRST_ENTRY_ID, LedgerReader, PollResult
from bkctl.client.recovery import OnProgress, RecoveryReport
from bkctl.client.writer import LedgerWriter
from bkctl.client.writer_adv import LedgerWriterAdv
from bkctl.errors import ClientClosedError, IllegalOperationError
from bkctl.quorum.add_pipeline import Payload
from bkctl.quorum.reads import Entry
from bkctl.runtime.threads import try_start
from bkctl.types import EntryId, LedgerId, LedgerMetadata

READ_CHUNK_ENTRIES = 1_000  # a released name; the read_batch_* settings size the chunks
_CANCEL_AGAIN_S = 1  # a cancelled task may wait again while it cleans up
_DRIVE_AGAIN_S = 0.01

T = TypeVar("T")


class LoopThread:
    """Runs an asyncio event loop in a background thread, on behalf of synchronous callers.

    All blocking interfaces of bkctl are built on this class. Any thread of the process that created it may
    call it, except the loop's own thread. The thread is a daemon, so it serves `atexit` handlers and never
    delays an exit. If the program is exiting and Python starts no more threads, the callers run the loop.
    """

    def __init__(self) -> None:
        self._pid = os.getpid()
        self._stopped = False
        self._lock = threading.RLock()  # no call may be submitted once `stop` has cancelled the others
        self._loop = asyncio.new_event_loop()
        self._ending = self._loop.create_future()
        self._driving = threading.Lock()  # held by the caller that runs a loop without a thread
        self._thread = threading.Thread(target=self._serve, name="bkctl client", daemon=True)
        self._has_thread = try_start(self._thread)

    def _serve(self) -> None:
        while not self._ending.done():
            with suppress(SystemExit, KeyboardInterrupt):  # of a callback; its task passes it to the caller
                self._loop.run_until_complete(self._ending)
        self._loop.run_until_complete(self._cancel_all())
        self._loop.close()

    def wait(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on the loop and return its result.

        If the wait is interrupted, for example by KeyboardInterrupt, the coroutine is cancelled.

        Raises:
            ClientClosedError: The loop was stopped before or during the call, the process has forked, or
                Python has stopped its threads at the end of the program.
            IllegalOperationError: The call was made from the loop's own thread.
        """
        try:
            future = self._submit(coroutine)
        except BaseException:
            coroutine.close()
            raise
        try:
            while not self._has_thread and not future.done():
                self._drive(future)
            return future.result()
        except CancelledError:
            raise ClientClosedError("the client or reader was closed during the call") from None
        except BaseException:
            future.cancel()
            raise

    def _drive(self, future: Future[Any]) -> None:
        """Run the loop on the calling thread until `future` is done, unless another caller is running it."""
        if self._driving.acquire(timeout=_DRIVE_AGAIN_S):
            try:
                if not future.done():
                    self._loop.run_until_complete(_completion(future))
            finally:
                self._driving.release()

    def _submit(self, coroutine: Coroutine[Any, Any, T]) -> Future[T]:
        # These checks precede the lock, because the thread that holds it may no longer run.
        if os.getpid() != self._pid:
            raise ClientClosedError(
                f"this client belongs to process {self._pid} and cannot be used after fork(); "
                "create a new client in the child process"
            )
        if sys.is_finalizing():
            raise ClientClosedError(
                "the client has stopped because Python is shutting down; "
                "close its handles earlier, at the latest in an atexit handler"
            )
        if self._is_current():
            raise IllegalOperationError("a blocking call cannot be made from a callback of the same client")
        with self._lock:
            if self._stopped:
                raise ClientClosedError("the client is closed")
            return asyncio.run_coroutine_threadsafe(coroutine, self._loop)

    def _is_current(self) -> bool:
        """Return whether the caller runs inside the loop, as a callback or a finalizer."""
        return threading.current_thread() is self._thread or asyncio._get_running_loop() is self._loop

    def stop(self) -> None:
        """Cancel the running calls and stop the thread. Do nothing if the thread can no longer run."""
        if os.getpid() != self._pid or sys.is_finalizing():
            return
        with self._lock:
            if self._stopped:
                return
            self._stopped = True
        self._loop.call_soon_threadsafe(self._ending.set_result, None)
        if self._is_current():
            return
        if self._has_thread:
            self._thread.join()
            return
        self._loop.call_soon_threadsafe(_cancel_tasks)  # so that a caller that runs the loop returns
        with self._driving:
            self._serve()

    async def _cancel_all(self) -> None:
        while tasks := _cancel_tasks():
            await asyncio.wait(tasks, timeout=_CANCEL_AGAIN_S)
        await self._loop.shutdown_asyncgens()

    def open(self, opening: Coroutine[Any, Any, T]) -> T:
        """Run the coroutine that creates the wrapped object, and stop the loop if it fails."""
        try:
            return self.wait(opening)
        except BaseException:
            self.stop()
            raise

    def release(self, closing: Coroutine[Any, Any, None]) -> None:
        """Run a coroutine that only releases resources, unless the loop has stopped.

        The garbage collector may close a handle on the loop's own thread, which then does not wait.
        """
        if self._is_current() and not self._stopped:
            asyncio.run_coroutine_threadsafe(closing, self._loop)
        elif self._stopped:
            closing.close()
        else:
            with suppress(ClientClosedError):
                self.wait(closing)

    def close(self, closing: Coroutine[Any, Any, None]) -> None:
        """Run the coroutine `closing` as `release` does, then stop the loop even if that fails."""
        if self._is_current() and not self._stopped:
            asyncio.run_coroutine_threadsafe(closing, self._loop).add_done_callback(lambda _: self.stop())
            return
        try:
            self.release(closing)
        finally:
            self.stop()

    def exit_context(self, exiting: Coroutine[Any, Any, None], error: BaseException | None) -> None:
        """Run a writer's `__aexit__`. A stopped loop does not replace the `error` that ended the block."""
        if error is None:
            self.wait(exiting)
        else:
            self.release(exiting)

    def iterate(self, source: AsyncIterator[T]) -> Iterator[T]:
        """Yield the items of an asynchronous iterator. The loop finalizes one that is left unfinished."""

        async def following() -> list[T]:
            async for item in source:
                return [item]
            return []

        while items := self.wait(following()):
            yield items[0]


def _cancel_tasks() -> set[asyncio.Task[Any]]:
    tasks = asyncio.all_tasks() - {asyncio.current_task()}
    for task in tasks:
        task.cancel()
    return tasks


async def _completion(future: Future[Any]) -> None:
    """Wait until `future` is done, whatever its outcome."""
    loop, done = asyncio.get_running_loop(), asyncio.Event()
    future.add_done_callback(lambda _: loop.call_soon_threadsafe(done.set))
    with suppress(asyncio.CancelledError):
        await done.wait()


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


class BlockingLedgerWriter:
    """The synchronous counterpart of `LedgerWriter`, returned by `BlockingBookKeeper.create_ledger`.

    Use it as a context manager, or call `close`.
    """

    def __init__(self, loop: LoopThread, writer: LedgerWriter) -> None:
        self._loop = loop
        self._writer = writer

    @property
    def ledger_id(self) -> LedgerId:
        """The id of the ledger."""
        return self._writer.ledger_id

    @property
    def metadata(self) -> LedgerMetadata:
        """The ledger's metadata as last read from or written to the metadata store."""
        return self._writer.metadata

    @property
    def last_add_confirmed(self) -> EntryId:
        """The last entry that readers may see, or -1 if there is none."""
        return self._writer.last_add_confirmed

    @property
    def last_add_pushed(self) -> EntryId:
        """The highest entry id that was submitted to the bookies, acknowledged or not, or -1."""
        return self._writer.last_add_pushed

    @property
    def length(self) -> int:
        """The total payload size in bytes of all submitted adds that have not failed."""
        return self._writer.length

    @property
    def ensemble_changes(self) -> int:
        """The number of ensemble changes that this writer has attempted."""
        return self._writer.ensemble_changes

    @property
    def closed(self) -> bool:
        """Whether the writer has stopped accepting adds, because it was closed, was fenced or has failed."""
        return self._writer.closed

    def add(self, payload: Payload) -> EntryId:
        """Add an entry and wait until an ack quorum has stored it, as `append` does.

        Args:
            payload: The content of the entry, as a bytes-like object.

        Returns:
            The id of the entry.
        """
        return self.append(payload)

    def append(self, payload: Payload) -> EntryId:
        """Add an entry and wait until an ack quorum has stored it.

        Args:
            payload: The content of the entry, as a bytes-like object.

        Returns:
            The id of the entry.

        Raises:
            BookKeeperError: The add failed; see `LedgerWriter.add`.
        """
        return self._loop.wait(self._writer.add(payload))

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
            await self._writer.wait_writable()
            return await self._writer.append_many(payloads)

        return self._loop.wait(add())

    def tell_readers(self) -> None:
        """Let tailing readers see the last confirmed entry soon; see `LedgerWriter.tell_readers`."""

        async def tell() -> None:
            self._writer.tell_readers()

        self._loop.wait(tell())

    def publish_last_add_confirmed(self) -> None:
        """Make all confirmed entries visible to readers; see `LedgerWriter.publish_last_add_confirmed`."""
        self._loop.wait(self._writer.publish_last_add_confirmed())

    def force(self) -> None:
        """Make all acknowledged adds durable and visible to readers; see `LedgerWriter.force`."""
        self._loop.wait(self._writer.force())

    def close(self) -> None:
        """Wait for pending adds and close the ledger; see `LedgerWriter.close`."""
        self._loop.wait(self._writer.close())

    def close_soon(self) -> None:
        """Close the ledger, or `abort` if that takes too long; see `LedgerWriter.close_soon`."""
        self._loop.wait(self._writer.close_soon())

    def abort(self) -> None:
        """Stop the writer and leave the ledger open; see `LedgerWriter.abort`."""
        self._loop.release(self._writer.abort())

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._loop.exit_context(self._writer.__aexit__(kind, error, trace), error)


class BlockingLedgerWriterAdv(BlockingLedgerWriter):
    """The synchronous counterpart of `LedgerWriterAdv`, returned by `BlockingBookKeeper.create_ledger_adv`.

    An add returns only when all earlier entries are stored, so adding out of order needs several threads.
    """

    _writer: LedgerWriterAdv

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
        return self._loop.wait(self._writer.add(payload, entry_id))

    add = append


class BlockingLedgerReader(Closeable):
    """The synchronous counterpart of `LedgerReader`, returned by `BlockingBookKeeper.open_ledger`.

    Use it as a context manager, or call `close`.
    """

    def __init__(self, loop: LoopThread, reader: LedgerReader) -> None:
        self._loop = loop
        self._reader = reader

    @property
    def ledger_id(self) -> LedgerId:
        """The id of the ledger."""
        return self._reader.ledger_id

    @property
    def metadata(self) -> LedgerMetadata:
        """The ledger's metadata as last read from the metadata store."""
        return self._reader.metadata

    @property
    def last_add_confirmed(self) -> EntryId:
        """The last entry known to be readable, or -1. It is final if the ledger is closed."""
        return self._reader.last_add_confirmed

    @property
    def closed(self) -> bool:
        """Whether the ledger is closed, so that its end is final. This is not the state of the reader."""
        return self._reader.closed

    @property
    def length(self) -> int:
        """The total payload size in bytes if the ledger is closed, and 0 otherwise."""
        return self._reader.length

    def read(self, first: int, last: int) -> list[Entry]:
        """Read a range of confirmed entries.

        Args:
            first: The id of the first entry.
            last: The id of the last entry, inclusive.

        Returns:
            All entries of the range, in order.

        Raises:
            BookKeeperError: The range is invalid or an entry cannot be read; see `LedgerReader.read`.
        """
        return self._loop.wait(self._reader.read(first, last))

    def read_unconfirmed(self, first: int, last: int) -> list[Entry]:
        """Read a range of entries, even beyond the last add confirmed; see `LedgerReader.read_unconfirmed`.

        Args:
            first: The id of the first entry.
            last: The id of the last entry, inclusive.

        Returns:
            All entries of the range, in order.
        """
        return self._loop.wait(self._reader.read_unconfirmed(first, last))

    def batches(self, first: int = FIRST_ENTRY_ID, last: int | None = None) -> Iterator[list[Entry]]:
        """Iterate over the same entries as `entries` in batches; see `LedgerReader.batches`.

        Args:
            first: The id of the first entry.
            last: The id of the last entry, inclusive. Defaults to the current `last_add_confirmed`.

        Yields:
            Lists of consecutive entries, in order.
        """
        yield from self._loop.iterate(self._reader.batches(first, last))

    def payloads(self, first: int = FIRST_ENTRY_ID, last: int | None = None) -> Iterator[list[bytes]]:
        """Iterate over only the payloads of the same batches as `batches`; see `LedgerReader.payloads`.

        Args:
            first: The id of the first entry.
            last: The id of the last entry, inclusive. Defaults to the current `last_add_confirmed`.

        Yields:
            Lists with the payloads of consecutive entries, in order.
        """
        yield from self._loop.iterate(self._reader.payloads(first, last))

    def entries(self, first: int = FIRST_ENTRY_ID, last: int | None = None) -> Iterator[Entry]:
        """Iterate over a range of confirmed entries, with a read-ahead that is limited in bytes.

        Args:
            first: The id of the first entry.
            last: The id of the last entry, inclusive. Defaults to the current `last_add_confirmed`.

        Yields:
            The entries in order.

        Raises:
            BookKeeperError: An entry cannot be read; see `LedgerReader.read`.
        """
        for batch in self.batches(first, last):
            yield from batch

    def poll(self, entry_id: int, timeout_ms: int) -> PollResult:
        """Wait until an entry is confirmed, using a long poll; see `LedgerReader.poll`.

        Args:
            entry_id: The entry to wait for.
            timeout_ms: The longest time to wait, in milliseconds.

        Returns:
            The current last add confirmed, and the entry if it was received.
        """
        return self._loop.wait(self._reader.poll(entry_id, timeout_ms))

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
        for batch in self._loop.iterate(self._reader._tail_batches(first)):
            yield from batch

    def read_last_add_confirmed(self) -> EntryId:
        """Read the last add confirmed from the bookies; see `LedgerReader.read_last_add_confirmed`.

        Returns:
            The updated `last_add_confirmed`.
        """
        return self._loop.wait(self._reader.read_last_add_confirmed())

    def try_read_last_add_confirmed(self) -> EntryId:
        """Read the last add confirmed without waiting for a quorum; see the method of `LedgerReader`.

        Returns:
            The updated `last_add_confirmed`.
        """
        return self._loop.wait(self._reader.try_read_last_add_confirmed())

    def close(self) -> None:
        """Release the reader and interrupt `tail` and `poll`. The ledger is not affected."""
        self._loop.release(self._reader.close())


class BlockingBookKeeper(Closeable):
    """The synchronous counterpart of `BookKeeper`.

    The constructor connects to the metadata store. The client may be shared by threads, but cannot be used
    after `fork()`. Use it as a context manager, or call `close`.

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
        self._loop = LoopThread()
        self._client = self._loop.open(BookKeeper.connect(metadata_uri, context=context, **settings))

    def create_ledger(self, **options: Unpack[LedgerOptions]) -> BlockingLedgerWriter:
        """Create a ledger and open it for writing.

        Args:
            **options: The keyword arguments of `BookKeeper.create_ledger`, which also lists the errors.

        Returns:
            The writer of the new ledger.
        """
        return BlockingLedgerWriter(self._loop, self._loop.wait(self._client.create_ledger(**options)))

    def create_ledger_adv(self, **options: Unpack[LedgerOptions]) -> BlockingLedgerWriterAdv:
        """Create a ledger whose entry ids are chosen by the caller.

        Args:
            **options: The keyword arguments of `BookKeeper.create_ledger`, which also lists the errors.

        Returns:
            The writer of the new ledger.
        """
        writer = self._loop.wait(self._client.create_ledger_adv(**options))
        return BlockingLedgerWriterAdv(self._loop, writer)

    def open_ledger(self, ledger_id: int, password: bytes = b"") -> BlockingLedgerReader:
        """Open a ledger for reading, and recover it first if it is not closed.

        Recovery fences the ledger's writer. See `BookKeeper.open_ledger` for the errors.

        Args:
            ledger_id: The id of the ledger.
            password: The password with which the ledger was created.

        Returns:
            A reader of the closed ledger.
        """
        reader = self._loop.wait(self._client.open_ledger(ledger_id, password))
        return BlockingLedgerReader(self._loop, reader)

    def open_ledger_no_recovery(
        self, ledger_id: int, password: bytes = b"", *, follows: bool = False
    ) -> BlockingLedgerReader:
        """Open a ledger for reading without fencing its writer.

        See `BookKeeper.open_ledger_no_recovery` for the errors.

        Args:
            ledger_id: The id of the ledger.
            password: The password with which the ledger was created.
            follows: Open the ledger for `tail`, even if some or all of its bookies are unavailable.

        Returns:
            A reader that can follow the ledger while it is written.
        """
        reader = self._loop.wait(self._client.open_ledger_no_recovery(ledger_id, password, follows=follows))
        return BlockingLedgerReader(self._loop, reader)

    def recover_ledger(
        self, ledger_id: int, password: bytes | None = None, *, on_progress: OnProgress | None = None
    ) -> RecoveryReport:
        """Fence, recover and close a ledger; see `BookKeeper.recover_ledger`.

        Args:
            ledger_id: The id of the ledger.
            password: The ledger's password. If None, the password in its metadata is used.
            on_progress: Called on the client's thread as the work progresses. It must not call the client.

        Returns:
            A report that includes the last entry of the ledger.
        """
        return self._loop.wait(self._client.recover_ledger(ledger_id, password, on_progress=on_progress))

    def fence_ledger(
        self, ledger_id: int, password: bytes | None = None, *, on_progress: OnProgress | None = None
    ) -> RecoveryReport:
        """Fence a ledger without closing it; see `BookKeeper.fence_ledger`.

        Args:
            ledger_id: The id of the ledger.
            password: The ledger's password. If None, the password in its metadata is used.
            on_progress: Called on the client's thread as the work progresses. It must not call the client.

        Returns:
            A report that includes the last add confirmed of each bookie that responded.
        """
        return self._loop.wait(self._client.fence_ledger(ledger_id, password, on_progress=on_progress))

    def delete_ledger(self, ledger_id: int) -> None:
        """Delete a ledger; see `BookKeeper.delete_ledger`.

        Args:
            ledger_id: The id of the ledger.

        Raises:
            NoSuchLedgerOnMetadataServerError: The ledger does not exist.
        """
        self._loop.wait(self._client.delete_ledger(ledger_id))

    def close(self) -> None:
        """Close the client as `BookKeeper.close` does, and stop its thread. Further calls have no effect."""
        self._loop.close(self._client.close())

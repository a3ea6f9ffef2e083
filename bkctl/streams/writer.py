"""The handle with which an application writes a stream.

It checks and buffers records. `streams.sender` stores them, and `streams.writer_lifetime` ends the writer.
"""

import asyncio
from collections.abc import Sequence
from types import TracebackType
from typing import Self

from bkctl.client.arguments import FLAG, payload_bytes, payload_list
from bkctl.errors import (
    BadInputError,
    BkctlError,
    ClientClosedError,
    ConflictError,
    TooManyRequestsError,
    writer_failed_error,
)
from bkctl.formats.dlsn import Dlsn
from bkctl.formats.log_record import payload_sizes
from bkctl.native.outcome import new_outcome
from bkctl.quorum.add_pipeline import Payload
from bkctl.runtime.tasks import supervised
from bkctl.streams.options import WriterOptions as WriterOptions  # a released name of this module
from bkctl.streams.sender import WAITING_BYTES_MAX
from bkctl.streams.writer_lifetime import WriterLifetime


class LogWriter:
    """The single writer of a stream, returned by `LogNamespace.writer`.

    Records are stored in the order in which they are submitted. When a record is acknowledged, it and all
    earlier records are durable. A failed write ends the writer, and its record may or may not be in the
    stream. Open a new writer to settle that, or set `WriterOptions.max_outage_ms`, so that this one does.

    Use the writer as an async context manager, or call `close`. However it ends, even by a failure or by
    being dropped, it makes its acknowledged records visible and releases the stream's lock.

    Attributes:
        name: The name of the stream.
    """

    def __init__(self, lifetime: WriterLifetime) -> None:
        self._lifetime = lifetime
        self._sender = lifetime.sender
        self.name = self._sender.name
        self._state = self._sender.state
        self._buffer = self._state.buffer
        self._take = self._buffer.take
        self._loop = asyncio.get_running_loop()
        lifetime.close_when_dropped(self)

    @property
    def last_txid(self) -> int:
        """The highest transaction id so far. Later records must not have a lower one."""
        return self._buffer.last_txid

    @property
    def closed(self) -> bool:
        """Whether the writer has stopped accepting records, because it was closed or has failed."""
        return self._sender.is_finishing or self._sender.error is not None

    # -- writing -------------------------------------------------------------------------------------

    def append(self, payload: Payload, txid: int | None = None) -> "asyncio.Future[Dlsn]":
        """Submit a record without waiting for it to be stored.

        Args:
            payload: The content of the record, as a bytes-like object of at most about 1 MB.
            txid: An application-defined transaction id, which must not be lower than `last_txid`. Defaults to
                the current time in milliseconds since the epoch, or to `last_txid` if that is higher.

        Returns:
            A future that resolves to the position of the record once it is durable, or fails with the error
            that ended the writer.

        Raises:
            BadInputError: The record is too large, `txid` is out of range, or the stream has ended. This does
                not end the writer.
            TooManyRequestsError: Too much data is outstanding. Await `wait_writable` first.
            StreamTakenError: Another writer has taken over the stream.
            ConflictError: The writer is closed, or an earlier write has failed.
        """
        outcome: asyncio.Future[Dlsn] | None = self._take(self._loop, payload, txid)
        return self._take_checked(payload, txid) if outcome is None else outcome

    def _take_checked(self, payload: Payload, txid: int | None) -> "asyncio.Future[Dlsn]":
        """Append with all checks. This slow path handles an entry's first record and invalid ones."""
        self._require_capacity()
        self._sender.wake()
        outcome: asyncio.Future[Dlsn] = new_outcome(self._loop)
        self._state.take(payload_bytes(payload), txid, self._buffer.now_ms, outcome)
        self._sender.send_full()
        return outcome

    def append_many(
        self, payloads: Sequence[Payload], txid: int | None = None, *, atomic: bool = False
    ) -> "asyncio.Future[tuple[Dlsn, Dlsn]]":
        """Submit consecutive records without waiting for them to be stored.

        The errors are those of `append`. An empty `payloads` raises `BadInputError`.

        Args:
            payloads: The contents of the records.
            txid: The transaction id of all the records; see `append`.
            atomic: Store the records as one record set, so that readers see all or none of them even if the
                writer crashes. Their total size is then limited to about 1 MB.

        Returns:
            A future that resolves to the positions of the first and the last record once all are durable.
        """
        if type(payloads) is not list:
            payloads = payload_list(payloads)  # a generator can be consumed only once
        if not payloads:
            raise BadInputError("no record to write")
        if payload_sizes(payloads) is None:
            payloads = list(map(payload_bytes, payloads))
        self._require_capacity()
        self._sender.wake()
        outcome: asyncio.Future[tuple[Dlsn, Dlsn]] = self._loop.create_future()
        take = self._state.take_set if atomic and FLAG("atomic", atomic) else self._state.take_many
        take(payloads, txid, self._buffer.now_ms, outcome)  # type: ignore[arg-type]  # all are bytes by now
        if atomic:
            self._sender.meter.note_set(payloads)
        self._sender.send_full()
        return outcome

    async def write(self, payload: Payload, txid: int | None = None) -> Dlsn:
        """Write a record and wait until it is durable.

        If too much data is outstanding, this waits instead of raising `TooManyRequestsError`.

        Args:
            payload: The content of the record, as a bytes-like object of at most about 1 MB.
            txid: The transaction id; see `LogWriter.append`.

        Returns:
            The position of the record.

        Raises:
            BadInputError: The record is too large, `txid` is out of range, or the stream has ended.
            StreamTakenError: Another writer has taken over the stream.
            ConflictError: The writer is closed, or an earlier write has failed.
            BkctlError: The record could not be stored, which ends the writer.
        """
        await self.wait_writable()
        return await self.append(payload, txid)

    async def wait_writable(self) -> None:
        """Wait until the writer can accept more records.

        Raises:
            StreamTakenError: Another writer has taken over the stream.
            ConflictError: The writer is closed, or a write has failed.
        """
        self._require_open()
        while self._buffer.waiting_bytes >= WAITING_BYTES_MAX:
            await self._sender.wait_progress()
            self._require_open()

    async def flush(self) -> None:
        """Wait until the records that were submitted before this call are durable.

        Raises:
            BkctlError: The writer has failed or is closed.
        """
        count = self._state.submitted_count
        self._raise_if_stopped()
        while self._state.stored_count < count:
            self._raise_if_stopped()
            await self._sender.wait_progress()

    async def wait_visible(self) -> None:
        """Wait until the records that were submitted before this call are durable and visible.

        Every reader that is opened afterwards sees them, even if this process is killed or bookies restart.
        This costs at most one small entry, which concurrent calls share.

        Raises:
            StreamTakenError: Another writer has taken over the stream.
            BkctlError: The writer has failed or was abandoned before the records were visible.
        """
        state, count = self._state, self._state.submitted_count
        self._sender.request_visible(count)
        while state.visible_count < count and self._sender.error is None:
            await self._sender.wait_progress()
        if state.visible_count < count <= state.stored_count:  # the end makes them visible
            await self._lifetime.ending.wait()
        if state.visible_count < count:
            self._raise_if_stopped()

    async def wait_closed(self) -> None:
        """Wait until the writer is closed or has failed.

        While this waits, the writer watches the stream's lock, so that it notices a takeover even if it is
        idle. Otherwise, only its next write does.

        Raises:
            StreamTakenError: Another writer has taken over the stream.
            BkctlError: A write has failed.
        """
        async with supervised(self._lifetime.stop_on_eviction):
            await self._sender.stopped.wait()
        if not (self._lifetime.is_end_requested and isinstance(self._sender.error, ClientClosedError)):
            self._raise_if_stopped()

    def _raise_if_stopped(self) -> None:
        if self._sender.error is not None:
            raise self._sender.error

    def _require_open(self) -> None:
        if (error := self._sender.error) is not None:
            message = f"stream {self.name} accepts no more records from this writer: {error}"
            raise writer_failed_error(error, message) from error
        if self._sender.is_finishing:
            raise ConflictError(f"this writer of stream {self.name} is closed")

    def _require_capacity(self) -> None:
        self._require_open()
        if self._buffer.waiting_bytes >= WAITING_BYTES_MAX:
            raise TooManyRequestsError(
                f"stream {self.name}: {self._buffer.waiting_bytes} bytes are not stored yet; "
                "await wait_writable() before writing more"
            )

    async def session_lost(self) -> None:
        """Reacquire the lock after the metadata session has expired, or fail if another writer has it.

        The namespace calls this automatically.
        """
        await self._lifetime.reacquire_lock()

    # -- closing -------------------------------------------------------------------------------------

    async def end_stream(self) -> None:
        """Mark the stream as permanently ended, and close the writer.

        Pending records are stored first. Readers stop at the marker, and no writer can add further records.

        Raises:
            StreamTakenError: Another writer has taken over the stream.
            BkctlError: A record or the marker could not be stored, or the writer is closed.
        """
        self._raise_if_stopped()
        self._require_open()
        await self._lifetime.close(ends_stream=True)

    async def close(self) -> None:
        """Wait for all pending records, complete the current log segment, and release the stream's lock.

        The writer accepts no more records from the start of the call. If the caller is cancelled, the close
        continues within a time limit. Concurrent calls share one close, and later ones have no effect.
        A close waits for an outage for at most `add_timeout_ms`. Call `flush` first to wait `max_outage_ms`.

        Raises:
            StreamTakenError: Another writer has taken over the stream.
            BkctlError: The writer had failed, or the segment could not be completed.
        """
        await self._lifetime.close()

    async def abandon(self) -> None:
        """Stop the writer and release the lock, without completing the current log segment.

        Acknowledged records become visible. Pending records fail with `ClientClosedError`, and may or may not
        be in the stream. The stream's next writer recovers the segment.
        """
        self._lifetime.abandon()
        await self._lifetime.ending.wait()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if error is not None and not isinstance(error, Exception):  # KeyboardInterrupt or cancellation
            self._lifetime.hurry()
            await self._lifetime.ending.wait()
            return
        try:
            await self.close()
        except BkctlError:
            if error is None:
                raise

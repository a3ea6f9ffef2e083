"""Reads chunks from a file descriptor, and appends batches to a ledger."""

import asyncio
import os
import stat
from collections.abc import AsyncIterator
from functools import partial
from typing import TextIO

from bkctl.client.writer import LedgerWriter
from bkctl.errors import LedgerClosedError
from bkctl.metadata.api import MetadataTree
from bkctl.runtime.rate_window import RateWindow, Ticket
from bkctl.types import INVALID_ENTRY_ID, EntryId

_CHUNK_BYTES = 256 * 1024
_BACKLOG_S = 2.0  # of work that is accepted but not stored, so that an interrupted command ends soon
_BACKLOG_BYTES, _BACKLOG_BYTES_MIN, _BACKLOG_BYTES_MAX = 1 << 20, 1 << 19, 1 << 30


async def read_chunks(descriptor: int) -> AsyncIterator[bytes]:
    """Yield chunks as soon as they can be read, until the end of the input."""
    waits = not stat.S_ISREG(os.fstat(descriptor).st_mode)
    while True:
        if waits:
            try:
                await _wait_readable(descriptor)
            except PermissionError:
                waits = False  # files such as /dev/null cannot be polled, and are always readable
        await asyncio.sleep(0)  # let the event loop handle the bookies' responses
        chunk = os.read(descriptor, _CHUNK_BYTES)
        if not chunk:
            return
        yield chunk


async def _wait_readable(descriptor: int) -> None:
    """Wait until the descriptor is readable. Raises PermissionError if it cannot be polled."""
    loop = asyncio.get_running_loop()
    event = asyncio.Event()
    was_blocking = os.get_blocking(descriptor)
    loop.add_reader(descriptor, event.set)
    try:
        await event.wait()
    finally:
        loop.remove_reader(descriptor)
        os.set_blocking(descriptor, was_blocking)  # uvloop clears it, for all processes that share the input


class EntryAppender:
    """Appends batches as fast as they are stored, and counts their entries. A stall fails the writer."""

    def __init__(self, writer: LedgerWriter, ids: TextIO | None, store: MetadataTree | None = None) -> None:
        """With `store`, adds that wait during its outage count as a stall."""
        writer._end_if_stalled(store)
        self._writer = writer
        self._loop = asyncio.get_running_loop()
        self._window = RateWindow(_BACKLOG_BYTES, _BACKLOG_BYTES_MIN, _BACKLOG_BYTES_MAX, queue_s=_BACKLOG_S)
        self._batches = 0  # in flight
        self._batch_settled = asyncio.Event()
        self._ids = ids
        self._latest: asyncio.Future[tuple[EntryId, EntryId]] | None = None
        self._error: BaseException | None = None  # the error of the first batch that failed
        self._failed = asyncio.Event()
        self.first = INVALID_ENTRY_ID
        self.last = INVALID_ENTRY_ID
        self.entries = 0

    async def append(self, payloads: list[bytes]) -> None:
        """Append a batch once the writer has capacity. Raises the error of an earlier batch."""
        while self._batches > 1 and not self._window.has_room:  # with only one, the link would idle
            self._batch_settled.clear()
            await self._batch_settled.wait()
        try:
            await self._writer.wait_writable()
        except LedgerClosedError as error:
            self._fail(error)
        self._raise_failure()
        self._latest = self._writer.append_many(payloads)
        self._batches += 1
        ticket = self._window.start(sum(map(len, payloads)), self._loop.time())
        self._latest.add_done_callback(partial(self._settled, ticket))

    async def finish(self) -> None:
        """Wait until all batches are acknowledged. Raises the error of the first one that failed."""
        if self._latest is not None:
            await asyncio.wait([self._latest])  # batches complete in order
        self._raise_failure()

    async def raise_on_failure(self) -> None:
        """Wait until a batch fails, and raise its error."""
        await self._failed.wait()
        self._raise_failure()

    def _fail(self, error: BaseException) -> None:
        self._error = self._error or error
        self._failed.set()

    def _raise_failure(self) -> None:
        if self._error is not None:
            raise self._error

    def _settled(self, ticket: Ticket, batch: "asyncio.Future[tuple[EntryId, EntryId]]") -> None:
        self._batches -= 1
        self._window.finish(ticket, self._loop.time())
        self._batch_settled.set()
        failure = asyncio.CancelledError() if batch.cancelled() else batch.exception()
        if failure is not None:
            self._fail(failure)
            return
        first, last = batch.result()
        self.first = first if self.first == INVALID_ENTRY_ID else self.first
        self.last = last
        self.entries += last - first + 1
        if self._ids is not None:
            try:
                end = f',"ledger_id":{self._writer.ledger_id}}}\n'
                self._ids.writelines(f'{{"entry_id":{entry_id}{end}' for entry_id in range(first, last + 1))
                self._ids.flush()
            except OSError as error:  # for example, the pipe that receives the ids was closed
                self._fail(error)

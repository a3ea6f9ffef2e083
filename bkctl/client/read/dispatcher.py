"""Dispatches single-entry reads to the direct or the coalesced fast path.

Reads that are issued in the same event loop iteration are coalesced. Sequential reads have nothing to
coalesce with, so each is sent immediately. A task is created only if the first bookie fails or is slow. Each
read succeeds or fails independently of the others.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from itertools import chain
from typing import Any

from bkctl.client.read.coalesced import CoalescedReader, Waiters
from bkctl.client.read.direct import DirectRead, DirectReader
from bkctl.client.read.ranges import RangeReader
from bkctl.client.statistics import Meter
from bkctl.errors import BookKeeperError
from bkctl.native.outcome import new_outcome
from bkctl.quorum.reads import Entry, SegmentRead
from bkctl.types import EntryId, LedgerMetadata

Finish = Callable[[LedgerMetadata, SegmentRead, int], Awaitable[list[Entry]]]


class ReadDispatcher:
    """Chooses the read path for the single-entry reads of one ledger."""

    def __init__(
        self,
        metadata: LedgerMetadata,
        segments: RangeReader,
        confirmed: Callable[[EntryId], None],
        finish: Finish,
        meter: Meter,
    ) -> None:
        """Create a dispatcher.

        Args:
            confirmed: Called when an entry carries a higher LAC.
            finish: Retries the entries of a read that have moved to other bookies, and returns all entries
                or raises. It also gets the metadata and the time with which the read started.
            meter: Counts the reads that do not need `finish`.
        """
        self._finish = finish
        self._parallel = segments.settings.parallel_reads
        self._direct = DirectReader(metadata, segments, confirmed, self._resume, meter)
        self._coalesced = CoalescedReader(metadata, segments, confirmed, self._wait_for, meter)
        self._sequential = False  # the last iteration had one read, and no other was in flight
        self._loop = asyncio.get_running_loop()
        self._wanted: Waiters = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._is_releasing = False

    def update_metadata(self, metadata: LedgerMetadata) -> None:
        """Use new ledger metadata for all further reads."""
        self._direct.metadata = self._coalesced.metadata = metadata

    def release(self) -> None:
        """Break the reference cycles once the reads in flight have finished. No read may follow."""
        self._is_releasing = True
        self._direct.on_settled = self._coalesced.on_settled = self._release_soon
        self._release_if_idle()

    def _release_soon(self) -> None:
        if self._is_releasing:
            self._loop.call_soon(self._release_if_idle)

    def _release_if_idle(self) -> None:
        if not self._is_releasing or self._wanted or self._tasks:
            return
        if self._direct.busy or self._coalesced.unanswered:
            return
        self._is_releasing = False
        self._direct.release()
        self._coalesced.release()
        del self._direct, self._coalesced

    def read(self, entry_id: EntryId) -> asyncio.Future[Entry]:
        """Start a read, and return a future for the entry."""
        if not self._wanted:
            if self._sequential and not self._coalesced.unanswered:
                direct: asyncio.Future[Entry] = self._loop.create_future()
                if self._direct.begin(entry_id, direct):
                    return direct
            self._loop.call_soon(self._dispatch)
        future: asyncio.Future[Entry] = new_outcome(self._loop)
        self._wanted.setdefault(entry_id, []).append(future)
        return future

    def _dispatch(self) -> None:
        wanted, self._wanted = self._wanted, {}
        self._sequential = False
        try:
            if len(wanted) == 1 and not self._coalesced.unanswered and not self._parallel:
                ((entry_id, waiters),) = wanted.items()
                self._sequential = len(waiters) == 1 and self._direct.begin(entry_id, waiters[0])
            if not self._sequential:
                self._coalesced.begin(wanted)
        except Exception as error:  # the client is closed, or an internal error occurred
            _set_error(wanted, error)
            self._release_soon()

    # -- fallback to the general read path -------------------------------------------------------

    def _resume(self, direct: DirectRead) -> None:
        assert direct.future is not None
        waiters = {direct.entry_id: [direct.future]}
        self._wait_for(waiters, direct.before, self._direct.resume(direct), direct.began_ns)

    def _wait_for(
        self,
        waiters: Waiters,
        before: LedgerMetadata,
        reading: Coroutine[Any, Any, SegmentRead],
        began_ns: int,
    ) -> None:
        task = self._loop.create_task(self._settle(waiters, before, reading, began_ns))
        self._tasks.add(task)
        task.add_done_callback(self._task_done)

    def _task_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        self._release_if_idle()

    async def _settle(
        self, waiters: Waiters, before: LedgerMetadata, reading: Awaitable[SegmentRead], began_ns: int
    ) -> None:
        try:
            entries = await self._finish(before, await reading, began_ns)
        except Exception as error:  # even an internal error must not leave callers waiting forever
            self._fail(waiters, error)
            return
        for entry, futures in zip(entries, waiters.values(), strict=True):
            for future in futures:
                if not future.done():
                    future.set_result(entry)

    def _fail(self, waiters: Waiters, error: Exception) -> None:
        if len(waiters) > 1:  # one entry may have failed the whole group, so read each separately
            for entry_id, futures in waiters.items():
                self._coalesced.begin({entry_id: futures})
            return
        _set_error(waiters, error)


def _set_error(waiters: Waiters, error: Exception) -> None:
    for future in chain(*waiters.values()):
        if not future.done():  # each waiter gets its own exception, if its type allows that
            own = type(error)(str(error)) if isinstance(error, BookKeeperError) else error
            future.set_exception(own)

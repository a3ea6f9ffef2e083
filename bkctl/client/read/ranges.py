"""The general read path, which reads entries of one segment; the asyncio driver of `quorum.reads`.

`dispatcher` provides faster paths for single entries. They fall back to this one if a valid response does not
arrive promptly.
"""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any

from bkctl.client.ensemble.bookie_watcher import BookieWatcher
from bkctl.client.read.batch_reads import BatchReader
from bkctl.client.settings import ClientSettings
from bkctl.client.transport.pool import BookiePool
from bkctl.errors import BookKeeperError
from bkctl.formats.entry import Digester
from bkctl.quorum.reads import Groups, SegmentRead, replica_orders
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.runtime.backoff import Backoff
from bkctl.runtime.tasks import cancel
from bkctl.types import BookieId, BookieIndex, EntryId, LedgerId

log = logging.getLogger(__name__)

_Request = Callable[[], Awaitable[Groups]]
"""Waits for one bookie's response, records it, and returns the reads to send next."""


class RangeReader:
    """Reads batches of entries of one ledger, with failover and speculative reads."""

    def __init__(
        self,
        ledger_id: LedgerId,
        schedule: RoundRobinSchedule,
        digester: Digester,
        pool: BookiePool,
        chooser: BookieWatcher,
        settings: ClientSettings,
    ) -> None:
        self.ledger_id = ledger_id
        self.schedule = schedule
        self.digester = digester
        self.pool = pool
        self.chooser = chooser
        self.settings = settings
        self.slow_s = settings.speculative_read_timeout_ms / 1000  # delay of a speculative read
        self._count = 0
        self._batch_readers = defaultdict[BookieId, BatchReader](BatchReader)

    def quarantined(self, ensemble: tuple[BookieId, ...]) -> list[BookieIndex]:
        """Return the ensemble positions of the quarantined bookies."""
        quarantined = self.chooser.quarantined()
        return [BookieIndex(index) for index, b in enumerate(ensemble) if b in quarantined]

    async def read(self, ensemble: tuple[BookieId, ...], entry_ids: Sequence[EntryId]) -> SegmentRead:
        """Read the entries, and return the completed SegmentRead, which holds them or an error."""
        self._count += 1
        read = SegmentRead(
            self.schedule,
            self.digester,
            self.ledger_id,
            entry_ids,
            start_index=self._count - 1,
            avoid=self.quarantined(ensemble),
            near=self.chooser.local_indexes(ensemble),
            parallel=self.settings.parallel_reads,
        )
        return await self._run(read, ensemble, read.start())

    async def read_prefix(self, ensemble: tuple[BookieId, ...], entry_ids: Sequence[EntryId]) -> SegmentRead:
        """Read the first of consecutive entries, and as many others as fit into one batch read.

        This needs no knowledge of their sizes, because the bookie applies the limit. The ledger must not be
        striped.
        """
        avoid, near = self.quarantined(ensemble), self.chooser.local_indexes(ensemble)
        ((index, *_),) = replica_orders(self.schedule, self._count, avoid, near)
        channel = self.pool.channel(ensemble[index])
        if channel.supports_batch_reads:
            self._count += 1
            try:
                async with asyncio.timeout(self.slow_s):
                    bodies = await channel.batch_read(
                        self.ledger_id, entry_ids[0], len(entry_ids), self.settings.read_batch_bytes
                    )
            except (BookKeeperError, TimeoutError):  # the general path tries the next replica first
                pass
            else:
                if len(bodies) > len(entry_ids):
                    bodies = bodies[: len(entry_ids)]
                return await self.resume(ensemble, entry_ids[: len(bodies)], index, bodies)
        return await self.read(ensemble, entry_ids[:1])

    async def resume(
        self, ensemble: tuple[BookieId, ...], entry_ids: Sequence[EntryId], index: BookieIndex, response: Any
    ) -> SegmentRead:
        """Continue a `read` after a fast path has requested all entries from the bookie at `index`.

        `response` is that bookie's list of responses, its error, or a future for either if it is slow.
        """
        read = SegmentRead(
            self.schedule,
            self.digester,
            self.ledger_id,
            entry_ids,
            start_index=index,
            avoid=[other for other in self.quarantined(ensemble) if other != index],
            near=[index],  # it was tried first
        )
        initial = read.start()
        assert [*initial] == [index], initial
        if isinstance(response, asyncio.Future):
            return await self._run(
                read, ensemble, {}, partial(self._await_response, read, ensemble, index, response)
            )
        return await self._run(read, ensemble, self._on_response(read, ensemble, index, response))

    def _on_response(
        self, read: SegmentRead, ensemble: tuple[BookieId, ...], index: BookieIndex, response: Any
    ) -> Groups:
        """Record the response of the first bookie, and return the reads to send next."""
        if isinstance(response, BookKeeperError):
            self.chooser.report_failure(ensemble[index])
            response = [response] * len(read.entry_ids)
        return read.record_response(index, read.entry_ids, response)

    async def _await_response(
        self, read: SegmentRead, ensemble: tuple[BookieId, ...], index: BookieIndex, late: asyncio.Future[Any]
    ) -> Groups:
        return self._on_response(read, ensemble, index, await late)

    async def _run(
        self,
        read: SegmentRead,
        ensemble: tuple[BookieId, ...],
        groups: Groups,
        late: _Request | None = None,
    ) -> SegmentRead:
        """Send `groups` and all follow-up reads. `late` awaits the response of a slow first bookie."""
        if not read.done:
            await _Requests(read, partial(self._request, read, ensemble), self.slow_s).run(groups, late)
        for index, entry_id in read.digest_mismatches:
            log.warning(
                "ledger %d entry %d: bad digest on bookie %s", self.ledger_id, entry_id, ensemble[index]
            )
        return read

    async def _request(
        self, read: SegmentRead, ensemble: tuple[BookieId, ...], index: BookieIndex, entry_ids: list[EntryId]
    ) -> Groups:
        """Read entries from one bookie, and return the reads to send next."""
        bookie_id = ensemble[index]
        responses, failure = await self._batch_readers[bookie_id].read(
            self.pool.channel(bookie_id), self.ledger_id, entry_ids, self.settings.frame_bytes_max
        )
        if failure is not None:
            self.chooser.report_failure(bookie_id)
        return read.record_response(index, entry_ids, responses)


class _Requests:
    """The requests of one read. A task wakes the reader itself, an iteration sooner than `asyncio.wait`."""

    def __init__(
        self,
        read: SegmentRead,
        request: Callable[[BookieIndex, list[EntryId]], Awaitable[Groups]],
        slow_s: float,
    ) -> None:
        self._read = read
        self._request = request
        self._backoff = Backoff(slow_s)
        self._loop = asyncio.get_running_loop()
        self._tasks: list[asyncio.Task[Groups]] = []
        self._woken: asyncio.Future[None] = self._loop.create_future()

    async def run(self, groups: Groups, late: _Request | None) -> None:
        """Send reads until the read is done; see `RangeReader._run`."""
        self._send(groups)
        if late is not None:
            self._start(late)
            self._speculate()
        try:
            while not self._read.done:
                timer = self._loop.call_later(self._backoff.delay_s, self._wake)
                try:
                    await self._woken
                finally:
                    timer.cancel()
                self._woken = self._loop.create_future()
                self._continue()
        finally:
            if self._tasks:
                await cancel(self._tasks)
                self._tasks.clear()  # their tracebacks refer to this object

    def _continue(self) -> None:
        """Send the follow-up reads of the finished requests, or speculative reads if there are none."""
        finished = [task for task in self._tasks if task.done()]
        if not finished:
            self._speculate()
        for task in finished:
            self._tasks.remove(task)
            self._send(task.result())

    def _speculate(self) -> None:
        self._send(self._read.speculate())
        self._backoff.double()

    def _send(self, groups: Groups) -> None:
        for index, entry_ids in groups.items():
            self._start(partial(self._request, index, entry_ids))

    def _start(self, request: _Request) -> None:
        self._tasks.append(self._loop.create_task(self._wake_after(request)))

    async def _wake_after(self, request: _Request) -> Groups:
        try:
            return await request()
        finally:
            self._wake()

    def _wake(self) -> None:
        if not self._woken.done():
            self._woken.set_result(None)

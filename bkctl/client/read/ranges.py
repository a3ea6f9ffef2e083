"""The general read path, which reads entries of one segment; the asyncio driver of `quorum.reads`.

A read that one bookie serves promptly runs in its caller's task, and shares its timer with the other reads of
the client. Only further requests get tasks and timers of their own.

`dispatcher` provides faster paths for single entries. They fall back to this one if a valid response does not
arrive promptly.
"""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, cast

from bkctl.client.ensemble.bookie_watcher import BookieWatcher
from bkctl.client.read.batch_reads import BatchReader
from bkctl.client.settings import ClientSettings
from bkctl.client.transport.channel import BookieChannel
from bkctl.client.transport.pool import BookiePool
from bkctl.errors import BookKeeperError, ClientClosedError
from bkctl.formats.entry import Digester
from bkctl.quorum.reads import Groups, SegmentRead, replica_orders
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.runtime import running_time
from bkctl.runtime.backoff import Backoff
from bkctl.runtime.interruptible import Interruptible
from bkctl.runtime.tasks import cancel
from bkctl.types import BookieId, BookieIndex, EntryId, LedgerId

_AVOIDED_TIMEOUTS = 10  # for this many speculative read timeouts, a slow bookie is the last choice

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
        self.recheck_s = running_time.step_of(self.slow_s)  # for a read that the link delays
        self._count = 0
        self._slow_until_s: dict[BookieId, float] = {}
        self._batch_readers = defaultdict[BookieId, BatchReader](BatchReader)

    def quarantined(self, ensemble: tuple[BookieId, ...]) -> list[BookieIndex]:
        """Return the ensemble positions of the quarantined bookies."""
        quarantined = self.chooser.quarantined()
        return [BookieIndex(index) for index, b in enumerate(ensemble) if b in quarantined]

    def _avoided(self, ensemble: tuple[BookieId, ...]) -> list[BookieIndex]:
        """Return the positions of the bookies that are quarantined, or were slow recently."""
        avoided = self.quarantined(ensemble)
        if slow := self._slow_until_s:
            now_s = asyncio.get_running_loop().time()
            avoided += (BookieIndex(i) for i, b in enumerate(ensemble) if now_s < slow.get(b, now_s))
        return avoided

    def is_delayed(self, bookie_id: BookieId, sent_s: float) -> bool:
        """Return whether a late read only waits for the client's link. If not, its bookie counts as slow."""
        now_s = asyncio.get_running_loop().time()
        with suppress(ClientClosedError):
            if self.pool.channel(bookie_id).is_read_delayed(sent_s, self.slow_s, now_s):
                return True
        self._slow_until_s[bookie_id] = now_s + _AVOIDED_TIMEOUTS * self.slow_s
        return False

    async def read(self, ensemble: tuple[BookieId, ...], entry_ids: Sequence[EntryId]) -> SegmentRead:
        """Read the entries, and return the completed SegmentRead, which holds them or an error."""
        self._count += 1
        read = SegmentRead(
            self.schedule,
            self.digester,
            self.ledger_id,
            entry_ids,
            start_index=self._count - 1,
            avoid=self._avoided(ensemble),
            near=self.chooser.local_indexes(ensemble),
            parallel=self.settings.parallel_reads,
        )
        return await self._run(read, ensemble, read.start())

    async def read_prefix(self, ensemble: tuple[BookieId, ...], entry_ids: Sequence[EntryId]) -> SegmentRead:
        """Read the first of consecutive entries, and as many others as fit into one batch read.

        This needs no knowledge of their sizes, because the bookie applies the limit. The ledger must not be
        striped.
        """
        avoid, near = self._avoided(ensemble), self.chooser.local_indexes(ensemble)
        ((index, *_),) = replica_orders(self.schedule, self._count, avoid, near)
        channel = self.pool.channel(ensemble[index])
        if channel.supports_batch_reads:
            self._count += 1
            bodies = await self._request_prefix(ensemble[index], channel, entry_ids)
            if bodies is not None:
                if len(bodies) > len(entry_ids):
                    bodies = bodies[: len(entry_ids)]
                return await self.resume(ensemble, entry_ids[: len(bodies)], index, bodies)
        return await self.read(ensemble, entry_ids[:1])  # this tries the next replica first

    async def _request_prefix(
        self, bookie_id: BookieId, channel: BookieChannel, entry_ids: Sequence[EntryId]
    ) -> Sequence[bytes] | None:
        """Return the response to one batch read, or None if the bookie fails or is slow.

        The timeout excludes stalls of this process. It gets a timer of its own only after its first step.
        """
        clock = asyncio.get_running_loop().time
        sent_s, block = clock(), Interruptible()
        timer: running_time.Timer | None = None

        def start_timer() -> None:
            nonlocal timer
            elapsed_s = clock() - sent_s
            left_s = self.slow_s - elapsed_s + running_time.stalled_seconds(elapsed_s, self.recheck_s)
            is_delayed = partial(self.is_delayed, bookie_id, sent_s)
            timer = running_time.Timer(left_s, block.interrupt, self.recheck_s, extend=is_delayed)

        first_step = self.pool.deadlines.add(min(self.slow_s, self.recheck_s), start_timer)
        try:
            with block:
                return await channel.batch_read(
                    self.ledger_id, entry_ids[0], len(entry_ids), self.settings.read_batch_bytes
                )
        except BookKeeperError:
            return None
        finally:
            self.pool.deadlines.cancel(first_step)
            if timer is not None:
                timer.cancel()
        return None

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
            await _Requests(self, read, ensemble).run(groups, late)
        for index, entry_id in read.digest_mismatches:
            log.warning(
                "ledger %d entry %d: bad digest on bookie %s", self.ledger_id, entry_id, ensemble[index]
            )
        return read

    async def request(
        self,
        read: SegmentRead,
        ensemble: tuple[BookieId, ...],
        index: BookieIndex,
        entry_ids: list[EntryId],
        on_send: Callable[[], None],
    ) -> Groups:
        """Read entries from one bookie as `BatchReader.read` does, and return the reads to send next."""
        bookie_id = ensemble[index]
        responses, failure = await self._batch_readers[bookie_id].read(
            self.pool.channel(bookie_id), self.ledger_id, entry_ids, self.settings.frame_bytes_max, on_send
        )
        if failure is not None:
            self.chooser.report_failure(bookie_id)
        return read.record_response(index, entry_ids, responses)


class _Requests:
    """The requests of one read. Each of them sends its own follow-up reads, and the last one ends the read.

    A sole first request runs in the caller's task. It is interrupted if a speculative read overtakes it.
    """

    def __init__(self, reader: RangeReader, read: SegmentRead, ensemble: tuple[BookieId, ...]) -> None:
        self._reader = reader
        self._read = read
        self._ensemble = ensemble
        self._backoff = Backoff(reader.slow_s)
        self._is_delayed = False  # whether the last check has put off a speculative read
        self._sent_s: dict[BookieIndex, float] = {}  # of the latest request to each awaited bookie
        self._loop = asyncio.get_running_loop()
        self._tasks: list[asyncio.Task[None]] = []  # of the requests in flight
        self._timer: asyncio.Handle | None = None
        self._wake: Callable[[], object] | None = None  # ends the caller's current wait
        self._has_ended = False
        self._failure: BaseException | None = None  # unlike a bookie's error, it ends the read

    async def run(self, groups: Groups, late: _Request | None) -> None:
        """Send reads until the read is done; see `RangeReader._run`."""
        try:
            if late is not None:
                self._start(late)
                self._speculate()
            elif len(groups) == 1:
                await self._request_inline(*groups.popitem())
            else:
                self._continue(groups)
            if not self._has_ended:
                ended = self._loop.create_future()
                self._wake = partial(_resolve, ended)
                await ended
            if self._failure is not None:
                raise self._failure
        finally:
            self._wake = None
            self._end()
            self._failure = None  # its traceback refers to this object, as do those of cancelled tasks
            if self._tasks:
                await cancel(self._tasks)
                self._tasks.clear()

    async def _request_inline(self, index: BookieIndex, entry_ids: list[EntryId]) -> None:
        """Run a request in the caller's task, until it finishes or the read ends."""
        pool = self._reader.pool
        pool.channel(self._ensemble[index])  # this raises if the client is closed, before a timer starts
        with Interruptible() as block:
            self._wake = block.interrupt
            deadline = pool.deadlines.add(self._reader.slow_s, self._on_timeout)
            try:
                groups = await self._request(index, entry_ids)
            finally:
                self._wake = None
                pool.deadlines.cancel(deadline)
            self._continue(groups)

    async def _request(self, index: BookieIndex, entry_ids: list[EntryId]) -> Groups:
        def on_send() -> None:
            self._sent_s[index] = self._loop.time()

        on_send()
        groups = await self._reader.request(self._read, self._ensemble, index, entry_ids, on_send)
        self._sent_s.pop(index, None)
        return groups

    def _start(self, request: _Request) -> None:
        self._tasks.append(self._loop.create_task(self._continue_after(request)))

    async def _continue_after(self, request: _Request) -> None:
        try:
            self._continue(await request())
        except (Exception, asyncio.CancelledError) as failure:
            self._end(failure)
        self._tasks.remove(cast("asyncio.Task[None]", asyncio.current_task()))

    def _continue(self, groups: Groups) -> None:
        """End the read if it is done. Otherwise, send `groups` and restart the timer."""
        if self._has_ended or self._read.done:
            self._end()
            return
        for index, entry_ids in groups.items():
            self._is_delayed = False  # the new request gets a whole timeout
            self._start(partial(self._request, index, entry_ids))
        if self._timer is not None:
            self._timer.cancel()
        delay_s = self._reader.recheck_s if self._is_delayed else self._backoff.delay_s
        self._timer = self._loop.call_later(delay_s, self._on_timeout)

    def _on_timeout(self) -> None:
        """Speculate in the next iteration, after the responses that arrived during a stall."""
        if not self._has_ended:
            self._timer = self._loop.call_soon(self._speculate)

    def _speculate(self) -> None:
        is_delayed = self._reader.is_delayed
        try:
            delayed = [i for i, sent_s in self._sent_s.items() if is_delayed(self._ensemble[i], sent_s)]
            self._is_delayed = bool(delayed)
            if not delayed:
                self._backoff.double()
            self._continue(self._read.speculate(*delayed))
        except Exception as failure:  # an internal error must not leave the caller waiting
            self._end(failure)

    def _end(self, failure: BaseException | None = None) -> None:
        """Stop the timer and wake the caller, unless the read has already ended."""
        if self._has_ended:
            return
        self._has_ended, self._failure = True, failure
        if self._timer is not None:
            self._timer.cancel()
        if self._wake is not None:
            self._wake()


def _resolve(future: asyncio.Future[None]) -> None:
    if not future.done():  # its waiter may have been cancelled
        future.set_result(None)

"""The general read path, which reads entries of one segment; the asyncio driver of `quorum.reads`.

`dispatcher` provides faster paths for single entries. They fall back to this one if a valid response does not
arrive promptly.
"""

import asyncio
import logging
from collections.abc import Coroutine, Sequence
from typing import Any

from bkctl.client.ensemble.bookie_watcher import BookieWatcher
from bkctl.client.read.batch_reads import is_run, read_in_batches
from bkctl.client.settings import ClientSettings
from bkctl.client.transport.pool import BookiePool
from bkctl.errors import BookKeeperError
from bkctl.formats.entry import Digester
from bkctl.quorum.reads import Groups, SegmentRead, replicas_in_order
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.runtime.tasks import cancel
from bkctl.types import BookieId, BookieIndex, EntryId, LedgerId

# The limit of single reads in flight. An older bookie serves them sequentially, must finish the last one
# within the timeout, and rejects a long queue. Its add responses also wait behind these reads.
_SINGLE_READS = 100

log = logging.getLogger(__name__)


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

        This needs no knowledge of their sizes, because the bookie applies the limit.
        """
        avoid, near = self.quarantined(ensemble), self.chooser.local_indexes(ensemble)
        index = replicas_in_order(self.schedule, entry_ids[0], self._count, avoid, near)[0]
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
            return await self._run(read, ensemble, {}, self._await_response(read, ensemble, index, response))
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
        late: Coroutine[Any, Any, Groups] | None = None,
    ) -> SegmentRead:
        """Send `groups` and all follow-up reads. `late` awaits the response of a slow first bookie."""
        running: set[asyncio.Task[Groups]] = set()

        async def request(index: BookieIndex, entry_ids: list[EntryId]) -> Groups:
            return read.record_response(index, entry_ids, await self._read_from(ensemble[index], entry_ids))

        def start(groups: Groups) -> None:
            running.update(asyncio.create_task(request(*group)) for group in groups.items())

        start(groups)
        wait_s = self.slow_s
        if late is not None:
            running.add(asyncio.create_task(late))
            start(read.speculate())
            wait_s *= 2
        try:
            while not read.done:
                done, _ = await asyncio.wait(running, timeout=wait_s, return_when=asyncio.FIRST_COMPLETED)
                if not done:
                    start(read.speculate())
                    wait_s *= 2
                for task in done:
                    running.discard(task)
                    start(task.result())
        finally:
            if running:
                await cancel(running)
        for index, entry_id in read.digest_mismatches:
            log.warning(
                "ledger %d entry %d: bad digest on bookie %s", self.ledger_id, entry_id, ensemble[index]
            )
        return read

    async def _read_from(
        self, bookie_id: BookieId, entry_ids: list[EntryId]
    ) -> Sequence[bytes | BookKeeperError]:
        """Return the entry or an error for each id. Use batch reads if the bookie supports them."""
        channel = self.pool.channel(bookie_id)
        found: list[bytes | BookKeeperError] = []
        at_once = _SINGLE_READS if is_run(entry_ids) else len(entry_ids)
        try:
            batch = await read_in_batches(channel, self.ledger_id, entry_ids, self.settings.frame_bytes_max)
            if len(batch) == len(entry_ids):
                return batch
            found += batch
            while len(found) < len(entry_ids):
                some = entry_ids[len(found) : len(found) + at_once]
                found += await channel.read_entries(self.ledger_id, some)
        except BookKeeperError as error:
            self.chooser.report_failure(bookie_id)
            return found + [error] * (len(entry_ids) - len(found))
        return found

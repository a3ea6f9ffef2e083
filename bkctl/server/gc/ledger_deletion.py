"""Durably deletes the ledgers that `ledgers` finds, so that their entry logs can be collected."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Set
from contextlib import aclosing

import numpy as np
from numpy.typing import NDArray

from bkctl.errors import BkctlError
from bkctl.runtime.text import count_of
from bkctl.server.bookie import Bookie
from bkctl.server.gc.departures import Departure
from bkctl.server.gc.ledgers import GarbageLedgerFinder
from bkctl.server.gc.schedule import now_s
from bkctl.server.gc.status import GcCounters
from bkctl.storage.checkpoint import Checkpointer
from bkctl.storage.pools import Cancel, run_in
from bkctl.types import LedgerId

log = logging.getLogger(__name__)

_DELETIONS_MAX = 50_000  # ledgers deleted per checkpoint, which bounds the pending deletions in memory
# Pause after a deletion that scans a full write cache, which takes 3 to 17 ms. A request needs several event
# loop iterations, and would otherwise wait for one deletion in each.
_AFTER_CACHE_S = 0.005


class LedgerDeletion:
    """Runs the searches for deleted ledgers and for moved replicas, which may overlap.

    Both raise BkctlError or OSError. What they have deleted until then is still made durable.

    Args:
        on_deleted: Receives each ledger that was deleted because the metadata store does not have it.

    Attributes:
        moved: The ledgers that the last search found to belong on other bookies, even if they are gone now.
        is_verifying: Whether their other replicas are being verified.
        moved_search_s: How long it took to find them.
    """

    def __init__(
        self,
        bookie: Bookie,
        garbage: GarbageLedgerFinder,
        checkpointer: Checkpointer,
        counters: GcCounters,
        on_deleted: Callable[[int], None],
    ) -> None:
        self.moved: Set[int] = frozenset()
        self.is_verifying = False
        self.moved_search_s = 0.0
        self._bookie = bookie
        self._garbage = garbage
        self._checkpointer = checkpointer
        self._counters = counters
        self._on_deleted = on_deleted
        self._durable_count = 0

    async def delete_missing(self) -> None:
        """Delete the ledgers that the metadata store does not have."""
        await self._durably(self._delete_missing, "ledger")

    async def delete_moved(self) -> None:
        """Delete the replicas that other bookies are verified to hold instead."""
        await self._durably(self._delete_moved, "moved replica")

    async def find_moved(self) -> dict[LedgerId, int]:
        """Update `moved` without deleting anything, and return the length of each such ledger."""
        began_s = now_s()
        lengths = await self._garbage.find_moved(await self._local_ledgers())
        self.moved, self.moved_search_s = lengths.keys(), now_s() - began_s
        return lengths

    async def _durably(self, delete: Callable[[], Awaitable[int]], noun: str) -> None:
        try:
            if count := await delete():
                log.info("deleted %s", count_of(count, noun))
        except (BkctlError, OSError):
            await self._checkpoint()
            raise
        await self._checkpoint()

    async def _checkpoint(self) -> None:
        if (count := self._counters.deleted_ledgers) > self._durable_count:
            await self._checkpointer.checkpoint(self._bookie.resume_writers)
            self._durable_count = max(self._durable_count, count)

    async def _delete_missing(self) -> int:
        local, count = await self._local_ledgers(), 0
        async with aclosing(self._garbage.deleted(local)) as groups:
            async for group in groups:
                for ledger_id in group:
                    if self._is_pending(ledger_id, Departure.DELETION_PENDING):
                        self._on_deleted(ledger_id)
                        await self._delete(ledger_id)
                        count += 1
        await self._garbage.forget_returned(local)
        return count

    async def _delete_moved(self) -> int:
        """Clear no ledger for `storage.gc.unindexed`, because only the indexed entries are verified."""
        lengths, count = await self.find_moved(), 0
        self.is_verifying = True
        try:
            async with aclosing(self._garbage.over_replicated(lengths)) as ledger_ids:
                async for ledger_id in ledger_ids:
                    if self._is_pending(ledger_id, Departure.HAND_OFF_PENDING):
                        await self._delete(ledger_id)
                        count += 1
        finally:
            self.is_verifying = False
        return count

    async def _local_ledgers(self) -> NDArray[np.int64]:
        storage = self._bookie.storage
        return await run_in(storage.shared_pool, storage.ledger_ids, on_cancel=Cancel.ABANDON)

    def _is_pending(self, ledger_id: int, stage: Departure) -> bool:
        bookie = self._bookie
        return bookie.departures.stage_of(ledger_id) is stage and bookie.storage.ledger(ledger_id) is not None

    async def _delete(self, ledger_id: int) -> None:
        is_cached = ledger_id in self._bookie.storage.directory_for(ledger_id).active.last_entry
        self._bookie.delete_ledger(ledger_id)
        self._counters.deleted_ledgers += 1
        if self._counters.deleted_ledgers % _DELETIONS_MAX == 0:
            await self._checkpoint()
        elif is_cached:
            await asyncio.sleep(_AFTER_CACHE_S)

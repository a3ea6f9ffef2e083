"""Durably deletes the ledgers that `ledgers` finds, so that their entry logs can be collected."""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Set
from contextlib import aclosing
from functools import partial

import numpy as np
from numpy.typing import NDArray

from bkctl.errors import BkctlError
from bkctl.runtime.text import count_of
from bkctl.server.bookie import Bookie
from bkctl.server.gc.copy_watch import Copies
from bkctl.server.gc.ledgers import GarbageLedgerFinder
from bkctl.server.gc.policy import GcPolicy
from bkctl.server.gc.removals import Removal
from bkctl.server.gc.schedule import JobDuration, now_s
from bkctl.server.gc.status import GcCounters
from bkctl.storage.checkpoint import Checkpointer
from bkctl.storage.pools import Cancel, run_in
from bkctl.types import LedgerId

log = logging.getLogger(__name__)

_DELETIONS_MAX = 50_000  # ledgers deleted per checkpoint, which bounds the pending deletions in memory
# Pause after a deletion that scans a full write cache, which takes 3 to 17 ms. A request needs several event
# loop iterations, and would otherwise wait for one deletion in each.
_AFTER_CACHE_S = 0.005
_DELETIONS_PER_ITERATION = 32  # of the event loop


class LedgerDeletion:
    """Runs the searches for deleted ledgers and for moved replicas, which may overlap.

    A search starts grace periods, and deletes the ledgers whose period has ended. With `ends_grace`, it
    deletes all that it finds. Periods that end before the next search need no further listing.

    Coroutines raise BkctlError or OSError. What they have deleted until then is still made durable.

    Args:
        on_deleted: Receives each ledger that was deleted because the metadata store does not have it.

    Attributes:
        moved: The ledgers that the last search found to belong on other bookies, even if they are gone now.
        is_verifying: Whether their other replicas are being verified.
        moved_search: How long it takes to find them.
    """

    def __init__(
        self,
        policy: GcPolicy,
        bookie: Bookie,
        garbage: GarbageLedgerFinder,
        checkpointer: Checkpointer,
        counters: GcCounters,
        on_deleted: Callable[[int], None],
    ) -> None:
        self.moved: Set[int] = frozenset()
        self.is_verifying = False
        self.moved_search = JobDuration()
        self._bookie = bookie
        self._garbage = garbage
        self._checkpointer = checkpointer
        self._counters = counters
        self._on_deleted = on_deleted
        self._durable_count = 0
        self.policy = policy
        self._removals = bookie.removals
        self._deleting = asyncio.Lock()
        self._handing_off = asyncio.Lock()
        self._is_listing_valid = False  # there was a search, and nothing has failed since
        self._unverified = np.empty(0, np.int64)  # the moved replicas that were not tried since their search

    @property
    def next_deletion_s(self) -> float:
        """When `delete_expired` has work, or infinity. After a failure, only the next search retries."""
        if not self._is_listing_valid:
            return math.inf
        return self._removals.deleted.next_end_s(self.policy.grace_s)

    @property
    def next_hand_off_s(self) -> float:
        """When `hand_off_expired` has work, or infinity."""
        return self._removals.moved.next_end_s(self.policy.moved_grace_s, self._unverified)

    async def delete_missing(self, *, ends_grace: bool) -> None:
        """Search for the ledgers that the metadata store does not have."""
        await self._run_deletion(partial(self._delete_missing, ends_grace))

    async def delete_expired(self) -> None:
        """Delete the missing ledgers whose grace period has ended."""
        await self._run_deletion(self._delete_expired)

    async def delete_moved(self, *, ends_grace: bool) -> None:
        """Search for moved replicas, which are deleted only if other bookies are verified to hold them."""
        async with self._handing_off:
            await self._durably(partial(self._delete_moved, ends_grace), "moved replica")

    async def hand_off_expired(self) -> None:
        """Verify and delete the moved replicas whose grace period has ended."""
        async with self._handing_off:
            await self._durably(self._hand_off_expired, "moved replica")

    async def find_moved(self, *, starts_periods: bool = False) -> dict[LedgerId, int]:
        """Update `moved` without deleting anything, and return the length of each such ledger."""
        began_s = now_s()
        lengths = await self._garbage.find_moved(await self._local_ledgers(), starts_periods=starts_periods)
        self.moved = lengths.keys()
        self.moved_search.note_run(began_s)
        return lengths

    async def follow_copies(self) -> Copies:
        """Treat the parts of interrupted copies as moved replicas, without a search of all ledgers.

        A copy may continue during the grace period, which begins again after its next interruption.
        """
        async with self._handing_off:  # so that no replication lock is this bookie's
            await self._garbage.release_locks()
            copies = await self._garbage.copies.poll()
            for ledger_id in copies.running:
                self._removals.moved.cancel(ledger_id)
            if copies.interrupted:
                parts = await self._garbage.find_moved(
                    np.array(copies.interrupted, np.int64), starts_periods=True
                )
                self._unverified = np.union1d(self._unverified, np.fromiter(parts, np.int64))
            return copies

    async def _run_deletion(self, delete: Callable[[], Awaitable[int]]) -> None:
        async with self._deleting:
            try:
                await self._durably(delete, "ledger")
            except BkctlError, OSError:
                self._is_listing_valid = False
                raise
            self._is_listing_valid = True

    async def _durably(self, delete: Callable[[], Awaitable[int]], noun: str) -> None:
        try:
            if count := await delete():
                log.info("deleted %s", count_of(count, noun))
        except BkctlError, OSError:
            await self._checkpoint()
            raise
        await self._checkpoint()

    async def _checkpoint(self) -> None:
        if (count := self._counters.deleted_ledgers) > self._durable_count:
            await self._checkpointer.checkpoint(self._bookie.resume_writers)
            self._durable_count = max(self._durable_count, count)

    async def _delete_missing(self, ends_grace: bool) -> int:
        local, count = await self._local_ledgers(), 0
        missing = await self._garbage.find_missing(local)
        is_stored = np.isin(missing, local, assume_unique=True)
        new = self._removals.deleted.keep_only(missing[is_stored])
        if await self._garbage.read_pause():
            await self._garbage.update_periods(new)
        elif ends_grace:
            count = await self._delete_confirmed(missing, local, None)
        else:
            await self._garbage.update_periods(new)
            # Of a ledger that was handed off, only a record remains, which needs no grace period.
            due = np.union1d(await self._find_expired(), missing[~is_stored])
            count = await self._delete_confirmed(due, local, self.policy.grace_s)
        await self._garbage.forget_returned(local)
        return count

    async def _delete_expired(self) -> int:
        if not self._is_listing_valid:
            return await self._delete_missing(ends_grace=False)
        if await self._garbage.read_pause():
            return 0
        local = await self._local_ledgers()
        self._removals.deleted.keep_only(local)
        return await self._delete_confirmed(await self._find_expired(), local, self.policy.grace_s)

    async def _find_expired(self) -> NDArray[np.int64]:
        """Return the ledgers whose period has ended, and that have not been restored since it began."""
        expired = partial(self._removals.deleted.expired, self.policy.grace_s, now_s())
        await self._garbage.update_periods(candidates := expired())
        return np.intersect1d(candidates, expired(), assume_unique=True)

    async def _delete_confirmed(
        self, ledger_ids: NDArray[np.int64], local: NDArray[np.int64], grace_s: float | None
    ) -> int:
        count = 0
        async with aclosing(self._garbage.deleted(ledger_ids, local, grace_s)) as groups:
            async for group in groups:
                for ledger_id in group:
                    if self._bookie.life_cycles.may_collect(ledger_id, Removal.DELETION_PENDING):
                        self._on_deleted(ledger_id)
                        await self._delete(ledger_id)
                        count += 1
                    else:  # it is in use, and the next search starts a new period
                        self._removals.deleted.cancel(ledger_id)
        return count

    async def _delete_moved(self, ends_grace: bool) -> int:
        lengths = await self.find_moved(starts_periods=True)
        found = np.fromiter(lengths, np.int64)
        self._removals.moved.keep_only(found)
        self._unverified = found
        if await self._garbage.read_pause():
            return 0
        return await self._hand_off(lengths, None if ends_grace else self.policy.moved_grace_s)

    async def _hand_off_expired(self) -> int:
        grace_s = self.policy.moved_grace_s
        due = np.intersect1d(self._removals.moved.expired(grace_s, now_s()), self._unverified)
        try:
            if not due.size or await self._garbage.read_pause():
                return 0
            return await self._hand_off(await self._garbage.find_moved(due, starts_periods=True), grace_s)
        except BkctlError, OSError:
            self._unverified = np.setdiff1d(self._unverified, due, assume_unique=True)
            raise

    async def _hand_off(self, lengths: dict[LedgerId, int], grace_s: float | None) -> int:
        """Clear no ledger for `storage.gc.unindexed`, because only the indexed entries are verified."""
        if grace_s is not None:
            expired = self._removals.moved.expired(grace_s, now_s()).tolist()
            lengths = {ledger_id: lengths[ledger_id] for ledger_id in expired if ledger_id in lengths}
        unverified, count = self._unverified, 0
        self._unverified = np.setdiff1d(unverified, np.fromiter(lengths, np.int64), assume_unique=True)
        self.is_verifying = True
        try:
            async with aclosing(self._garbage.over_replicated(lengths, grace_s)) as ledger_ids:
                async for ledger_id in ledger_ids:
                    if self._bookie.life_cycles.may_collect(ledger_id, Removal.HAND_OFF_PENDING):
                        await self._delete(ledger_id)
                        count += 1
        finally:
            self.is_verifying = False
        if self._garbage.is_paused:  # the rest follows after the pause
            self._unverified = unverified
        return count

    async def _local_ledgers(self) -> NDArray[np.int64]:
        storage = self._bookie.storage
        return await run_in(storage.shared_pool, storage.ledger_ids, on_cancel=Cancel.ABANDON)

    async def _delete(self, ledger_id: int) -> None:
        is_cached = ledger_id in self._bookie.storage.directory_for(ledger_id).active.last_entry
        self._bookie.delete_ledger(ledger_id)
        self._removals.cancel(ledger_id)
        self._counters.deleted_ledgers += 1
        if self._counters.deleted_ledgers % _DELETIONS_MAX == 0:
            await self._checkpoint()
        elif is_cached:
            await asyncio.sleep(_AFTER_CACHE_S)
        elif self._counters.deleted_ledgers % _DELETIONS_PER_ITERATION == 0:
            await asyncio.sleep(0)

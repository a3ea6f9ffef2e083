"""Copies the entries of one fragment to one bookie. It changes no metadata.

A new bookie may have a *part* of the fragment from an interrupted copy, which is not written again.
Invariants:

1. An entry is skipped only if the target returns the same bytes as a source. A listed entry may be corrupt,
   and one with a valid digest may belong to an earlier ledger with this id, even beside entries of the
   current one.
2. A bookie serves entries before it has synced them, but syncs the adds of a ledger in order. One entry is
   therefore written before the comparison, so that no crash brings back an older version of a compared entry,
   and again if any was skipped, for the adds of a killed process that were still in flight.
3. A copy that skips nothing writes each entry once, so that it stays within its claim of space.

The caller verifies afterwards that the target has not deleted any entries meanwhile.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import islice

from bkctl.autorecovery.statistics import WorkerStatistics
from bkctl.autorecovery.worker.space_budget import SendGuard
from bkctl.autorecovery.worker.throttle import ReplicationThrottle
from bkctl.client.repair.entry_copier import EntryCopier, Salvage
from bkctl.errors import BookieHandleNotAvailableError, BookKeeperError
from bkctl.formats.entry_set import EntrySet
from bkctl.replicas.fragments import LedgerFragment
from bkctl.replicas.sources import SegmentReader
from bkctl.replicas.space import stored_bytes
from bkctl.runtime.tasks import for_each
from bkctl.types import INVALID_ENTRY_ID, BookieId, EntryId

_BATCHES_AT_ONCE = 8  # for one fragment
SYNCING_WRITES = 2  # skipping no more entries than this would save nothing
_READS_MAX, _READ_AGAIN_S = 3, 1.0  # for an entry, while a source does not respond


class TargetRejectedError(Exception):
    """The bookie that was to receive replicas rejected them."""

    def __init__(self, reason: BookKeeperError) -> None:
        super().__init__(str(reason))
        self.reason = reason


class FragmentCopy:
    """One attempt to give a target bookie the entries of a fragment.

    `require_ledger` raises an error if the ledger has been deleted. Without that check, a copy would search
    for each remaining entry of such a ledger, and meanwhile delay the copies that share its throttle.
    """

    def __init__(
        self,
        sources: SegmentReader,
        target: BookieId,
        copier: EntryCopier,
        throttle: ReplicationThrottle,
        statistics: WorkerStatistics,
        guard: SendGuard,
        require_ledger: Callable[[], Awaitable[object]],
    ) -> None:
        self._sources = sources
        self._target = target
        self._copier = copier
        self._throttle = throttle
        self._guard = guard
        self._require_ledger = require_ledger
        self._statistics = statistics
        self._part_end = INVALID_ENTRY_ID  # entries up to this one are compared before they are written
        self._has_skipped = False

    async def run(self, fragment: LedgerFragment, excused: EntrySet | None) -> EntrySet:
        """Sync the fragment's readable entries on the target, and return the unreadable ones.

        `excused` is None if the target is known to lack the entries. Otherwise, its part is skipped, and so
        are ranges that cannot move because entries that are not excused have no source.

        Raises TargetRejectedError, or ReadError if a source does not respond.
        """
        sources, entries = self._sources, fragment.entries
        unreadable = sources.unavailable(entries)
        if excused is not None:
            entries -= EntrySet.of_ranges(entries.step, (unreadable - excused).spans())
        readable = entries - unreadable
        missing = iter(readable) if unreadable else fragment.entry_ids()
        if excused is not None and await self._begin_comparison(readable):
            next(missing)

        async def copy_batch(batch: list[EntryId]) -> None:
            nonlocal unreadable
            while batch:
                salvage = await self._copy_some(batch)
                if salvage.corrupt or salvage.absent:
                    unreadable |= EntrySet.of_ids(entries.step, salvage.corrupt + salvage.absent)
                decided = salvage.decided
                batch = [entry_id for entry_id in batch if entry_id not in decided]

        batches = iter(lambda: list(islice(missing, sources.batch_entries)), [])  # their size adapts
        await for_each(copy_batch, batches, min(_BATCHES_AT_ONCE, entries.count // sources.batch_entries + 1))
        if self._has_skipped:
            await self._end_comparison(readable.first)
        return unreadable

    async def _begin_comparison(self, entries: EntrySet) -> bool:
        """Write the first entry if the target may have some of them, and return whether it was written."""
        if entries.count <= SYNCING_WRITES:
            return False
        read_last = partial(self._copier.last_entry_id, self._target, self._sources.ledger_id)
        last = await read_last()
        if last is not None and last < entries.first:
            return False
        if not (await self._copy_some([entries.first])).found:
            return False
        if last is None:  # the target may have been restarting, and the write shows that it is up now
            last = await read_last()
        if last is not None:  # slow reads must not prevent a repair, so otherwise all entries are written
            self._part_end = last
        return True

    async def _end_comparison(self, entry_id: EntryId) -> None:
        """Write one entry, so that the target has synced all that were skipped."""
        self._part_end = INVALID_ENTRY_ID
        if not (await self._copy_some([entry_id])).found:
            raise self._sources.no_replica(entry_id)

    async def _without_stored(self, found: dict[EntryId, bytes]) -> dict[EntryId, bytes]:
        """Return the entries that the target does not have with these bytes. Raises TargetRejectedError."""
        if self._part_end == INVALID_ENTRY_ID:
            return found
        compared = {entry_id: body for entry_id, body in found.items() if entry_id <= self._part_end}
        sources = self._sources
        try:
            stored = await self._copier.identical(self._target, sources.ledger_id, sources.digester, compared)
        except BookieHandleNotAvailableError as error:
            raise TargetRejectedError(error) from error
        self._has_skipped |= bool(stored)
        return {entry_id: body for entry_id, body in found.items() if entry_id not in stored}

    async def _copy_some(self, entry_ids: list[EntryId]) -> Salvage:
        """Copy some of the entries, or find them unreadable, including the first one. Raises as `run`."""
        sources, target = self._sources, self._target
        for attempt in range(_READS_MAX):
            if attempt:
                await asyncio.sleep(_READ_AGAIN_S)
            failed: set[BookieId] = set()
            expected_bytes = len(entry_ids) * sources.entry_bytes
            async with self._throttle.batch(target, expected_bytes, sources.batch_bytes_max) as batch:
                salvage = await self._statistics.measure_read(sources.read(entry_ids, failed))
                if salvage is None:
                    continue
                if lacking := await self._without_stored(salvage.found):
                    await self._throttle.take(sum(map(len, lacking.values())))
                    async with self._guard(stored_bytes(len(lacking), sum(map(len, lacking.values())))):
                        with batch.storing():
                            await self._store(lacking)
            if salvage.absent:
                await self._require_ledger()
            return salvage
        self._statistics.unreadable_entries += 1
        raise sources.no_replica(entry_ids[0], failed)

    async def _store(self, copies: dict[EntryId, bytes]) -> None:
        """Write the entries to the target. Raises TargetRejectedError unless all of them are synced."""
        sources, target = self._sources, self._target
        try:
            key = sources.digester.master_key
            store = partial(self._copier.store, target, sources.ledger_id, key, copies)
            rejection = await self._statistics.measure_write(copies, store)
        except BookKeeperError as error:
            rejection = error
        if rejection is not None:
            raise TargetRejectedError(rejection)

"""Copies the entries of one fragment to one bookie. It changes no metadata."""

import asyncio
from collections.abc import Callable
from functools import partial
from itertools import islice

from bkctl.autorecovery.statistics import WorkerStatistics
from bkctl.autorecovery.worker.space_budget import SendGuard, unlimited
from bkctl.autorecovery.worker.throttle import ReplicationThrottle
from bkctl.client.repair.entry_copier import EntryCopier, Salvage
from bkctl.errors import (
    BookKeeperError,
)
from bkctl.formats.entry_set import EntrySet
from bkctl.replicas.fragments import (
    LedgerFragment,
)
from bkctl.replicas.sources import SegmentReader
from bkctl.replicas.space import stored_bytes
from bkctl.runtime.tasks import for_each
from bkctl.types import BookieId, EntryId

_BATCHES_AT_ONCE = 8  # for one fragment
_READS_MAX, _READ_AGAIN_S = 3, 1.0  # for an entry, while a source does not respond


class TargetRejectedError(Exception):
    """The bookie that was to receive replicas rejected them."""

    def __init__(self, reason: BookKeeperError) -> None:
        super().__init__(str(reason))
        self.reason = reason


class FragmentCopy:
    """One attempt to give a target bookie the entries of a fragment."""

    def __init__(
        self,
        sources: SegmentReader,
        target: BookieId,
        copier: EntryCopier,
        throttle: ReplicationThrottle,
        statistics: WorkerStatistics,
        guard: SendGuard = unlimited,
    ) -> None:
        self._sources = sources
        self._target = target
        self._copier = copier
        self._throttle = throttle
        self._guard = guard
        self._statistics = statistics

    async def run(self, fragment: LedgerFragment, excused: EntrySet | None) -> EntrySet:
        """Sync the fragment's readable entries on the target, and return the unreadable ones.

        With `excused`, ranges that cannot move because other entries have no source are not copied. Raises
        TargetRejectedError, or ReadError if a source does not respond.
        """
        sources, entries = self._sources, fragment.entries
        unreadable = sources.unavailable(entries)
        if excused is not None:
            entries -= EntrySet.of_ranges(entries.step, (unreadable - excused).spans())
        missing = iter(entries - unreadable) if unreadable else fragment.entry_ids()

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
        return unreadable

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
                if salvage.found:
                    await self._throttle.take(sum(map(len, salvage.found.values())))
                    async with self._guard(
                        stored_bytes(len(salvage.found), sum(map(len, salvage.found.values())))
                    ):
                        batch.sent()
                        await self._store(salvage.found, batch.stored)
                return salvage
        self._statistics.unreadable_entries += 1
        raise sources.no_replica(entry_ids[0], failed)

    async def _store(
        self,
        copies: dict[EntryId, bytes],
        stored: Callable[[set[EntryId]], None],
    ) -> None:
        """Write the entries to the target. Raises TargetRejectedError unless all of them are synced."""
        sources, target = self._sources, self._target
        try:
            key = sources.digester.master_key
            store = partial(self._copier.store, target, sources.ledger_id, key, copies, stored)
            rejection = await self._statistics.measure_write(copies, store)
        except BookKeeperError as error:
            rejection = error
        if rejection is not None:
            raise TargetRejectedError(rejection)

"""Permits the deletion of ledgers, once a later rollback of the metadata store cannot conceal it.

Each deletion follows a new generation and a durable record in the store history. The generation reveals every
earlier copy of the store, and the record shows which entries the bookie must then not deny.
"""

import asyncio
import logging
from array import array
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from itertools import batched

import numpy as np

from bkctl.errors import CorruptDataError, RefusedError
from bkctl.metadata.deletion_pause import are_deletions_paused
from bkctl.runtime.text import count_of
from bkctl.runtime.timestamps import now_ms
from bkctl.server.rollback.reconciler import find_returned
from bkctl.server.rollback.retained import RetainedLedgers
from bkctl.server.rollback.store_check import CheckedStore
from bkctl.server.store_guard import StoreGuard
from bkctl.storage.directory_storage import DirectoryStorage, LedgerDescriptor
from bkctl.storage.ledger_storage import LedgerStorage
from bkctl.storage.pools import Cancel, run_in
from bkctl.storage.store_history import LedgerIdArray
from bkctl.types import LedgerMetadata

log = logging.getLogger(__name__)

_LEDGERS_AT_ONCE = 256  # before yielding to the event loop


class Deletions:
    """The only writer of the removed ledgers in the store history. Coroutines raise as those of `guard`.

    `commit_labels` makes a rollback of one volume detectable, before the others rely on its history.
    """

    def __init__(
        self,
        checked: CheckedStore,
        storage: LedgerStorage,
        guard: StoreGuard,
        retained: RetainedLedgers,
        *,
        deletes_on_oxia: bool,
        delete_ledger: Callable[[int], None],
        commit_labels: Callable[[], Awaitable[None]],
    ) -> None:
        self.guard = guard
        self.retained = retained
        self._store = checked.store
        self._bookie_id = checked.bookie_id
        self._history = checked.history
        self._writer = checked.writer
        self._storage = storage
        self._pool = storage.shared_pool
        self._deletes_on_oxia = deletes_on_oxia
        self._delete_ledger = delete_ledger
        self._commit_labels = commit_labels

    @property
    def may_delete(self) -> bool:
        """Whether ledgers may be deleted. If not, recording their deletion raises RefusedError."""
        return self._deletes_on_oxia or not self._store.tree.is_flat

    async def record_deleted(self, ledger_ids: LedgerIdArray, local: LedgerIdArray) -> None:
        """Record the upcoming deletion of ledgers that the store does not have. `local` lists all ledgers."""
        await self._record_removal(self._history.add_deleted, ledger_ids, local)

    async def record_handed_off(self, ledger_ids: Sequence[int]) -> None:
        """Record the upcoming deletion of the local replicas of ledgers that still exist."""
        await self._record_removal(self._history.add_handed_off, np.array(ledger_ids, np.int64))

    async def record_lost(self, ledger_ids: LedgerIdArray) -> None:
        """Record ledgers that were lost with a disk, and that the bookie will not restore."""
        if ledger_ids.size:
            await self._writer.run(self._history.add_handed_off, ledger_ids)

    async def forget_handed_off(self, ledger_ids: LedgerIdArray) -> None:
        """Drop the record of ledgers that were recorded as deleted, or that are complete here again."""
        await self._writer.run(self._history.remove_handed_off, ledger_ids)

    async def _record_removal(
        self, save: Callable[..., None], ledger_ids: LedgerIdArray, *more: object
    ) -> None:
        if not self.may_delete:
            raise RefusedError(
                f"the entries of {count_of(len(ledger_ids), 'unused ledger')} are kept, because of"
                " bkctl.oxiaDeleteLedgers=false; set bkctl.oxiaDeleteLedgers=true to delete them"
            )
        ledger_ids = await self._without_empty(ledger_ids)
        await self.guard.advance_durably()
        if ledger_ids.size:
            await self._writer.run(save, ledger_ids, *more)
        await self._commit_labels()

    async def _without_empty(self, ledger_ids: LedgerIdArray) -> LedgerIdArray:
        """Leave out the ledgers that never had an entry here, so that an empty ledger stays recoverable."""

        def unindexed() -> list[LedgerDescriptor]:
            unflushed: dict[DirectoryStorage, list[LedgerDescriptor]] = {}
            for descriptor in filter(None, map(self._storage.ledger, map(int, ledger_ids))):
                if not descriptor.limbo and descriptor.flushed_entry_id < 0:
                    unflushed.setdefault(descriptor.directory, []).append(descriptor)
            found: list[LedgerDescriptor] = []
            for directory, descriptors in unflushed.items():
                with suppress(OSError):  # the directory has gone offline
                    for batch in batched(descriptors, _LEDGERS_AT_ONCE):
                        found += directory.read_pool.call(_without_indexed, batch)
            return found

        empty = array("q")
        for position, descriptor in enumerate(await run_in(self._pool, unindexed, on_cancel=Cancel.WAIT), 1):
            ledger_id = descriptor.ledger_id
            if descriptor.directory.cached_last_entry(ledger_id) < 0 and not self._history.was_handed_off(
                ledger_id
            ):
                empty.append(ledger_id)
            if position % _LEDGERS_AT_ONCE == 0:
                await asyncio.sleep(0)
        return np.setdiff1d(ledger_ids, empty, assume_unique=True)

    async def release(self, count: int) -> None:
        """Delete the releasable ledgers, but serve those that the store has again.

        Raises RefusedError unless there are `count` of them, and while deletions are paused.
        """
        if await are_deletions_paused(self._store.tree, self._store.root):
            raise RefusedError("nothing was released, because deletions are paused")
        ledger_ids, releasable = self.retained.ledger_ids, self.retained.releasable
        if len(releasable) != count:
            raise RefusedError(
                f"{self._bookie_id} now retains {count_of(len(releasable), 'ledger')}, not {count:,}"
            )
        if (unindexed := np.setdiff1d(releasable, ledger_ids, assume_unique=True)).size:
            await self.record_deleted(
                unindexed, await run_in(self._pool, self._storage.ledger_ids, on_cancel=Cancel.WAIT)
            )
            self.retained.forget_unindexed(unindexed.tolist())
        returned = set(await find_returned(self.retained, self._store.ledgers))
        # The garbage collector finds out which of the others exist.
        await self.record_handed_off([each for each in ledger_ids.tolist() if each not in returned])
        await self._mark_needed(ledger_ids)

        def delete_unless_returned(ledger_id: int) -> None:
            if ledger_id not in returned:
                self._delete_ledger(ledger_id)

        await self.retained.end(ledger_ids, delete_unless_returned)
        log.warning(
            "an operator released %d retained ledgers: %d were deleted, and %d are served again",
            count, count - len(returned), len(returned),
        )  # fmt: skip

    async def _mark_needed(self, ledger_ids: LedgerIdArray) -> None:
        """Let autorecovery copy the ledgers that now have these ids, if they have closed segments here."""
        ledgers = self._store.ledgers
        async for group in ledgers.read_many([*filter(ledgers.can_exist, ledger_ids.tolist())]):
            for ledger_id, found in group:
                segments = found.finished_segments() if isinstance(found, LedgerMetadata) else ()
                if any(self._bookie_id in segment.ensemble for segment, _ in segments):
                    await self._store.underreplication.prepare()
                    await self._store.underreplication.add_missing(ledger_id, [self._bookie_id], now_ms())


def _without_indexed(descriptors: Sequence[LedgerDescriptor]) -> list[LedgerDescriptor]:
    """Return the ledgers for which the index certainly has no entry. Blocks."""
    found = []
    for descriptor in descriptors:
        with suppress(OSError, CorruptDataError):
            if descriptor.directory.loader.load_last_entry_id(descriptor.ledger_id) < 0:
                found.append(descriptor)
    return found

"""Follows the copies of replicas in the cluster, at a cost that does not grow with a bookie's ledgers.

Its results only decide when the garbage collector examines a ledger; `ledgers` decides what may be deleted.

Source: none. Upstream reads the metadata of all ledgers at a fixed interval.
"""

from collections.abc import Callable
from typing import NamedTuple

from bkctl.errors import MetadataSerializationError, NoSuchLedgerOnMetadataServerError
from bkctl.metadata.copies import CopyRecords
from bkctl.metadata.store import MetadataStore
from bkctl.types import BookieId, LedgerId


class Copies(NamedTuple):
    """The ledgers with an unfinished copy to this bookie, and whether any replicas may have moved lately."""

    running: list[LedgerId]
    interrupted: list[LedgerId]
    has_moves: bool


class CopyWatch:
    """Reads the records of copies, and the replication locks. Coroutines may raise MetadataStoreError."""

    def __init__(self, store: MetadataStore, bookie_id: BookieId, is_stored: Callable[[int], bool]) -> None:
        self._store = store
        self._records = CopyRecords(store.tree, store.root)
        self._bookie_id = bookie_id
        self._is_stored = is_stored
        self._lock_changes = 0

    async def is_unfinished(self, ledger_id: LedgerId) -> bool:
        """Return whether a copy of the ledger to this bookie is on record."""
        return await self._records.started_ms(ledger_id, self._bookie_id) is not None

    async def poll(self) -> Copies:
        """Return the current copies, and remove this bookie's records that no longer describe a part."""
        targets, locks = await self._records.all(), self._store.underreplication
        own = [ledger_id for ledger_id in sorted(targets) if self._bookie_id in targets[ledger_id]]
        locked, changes = await locks.locked(), await locks.lock_changes()
        copies = Copies([], [], has_moves=bool(locked) or changes != self._lock_changes)
        for ledger_id in own:
            if ledger_id in locked:
                copies.running.append(ledger_id)
            elif self._is_stored(ledger_id) and not await self._has_joined(ledger_id):
                copies.interrupted.append(ledger_id)
            else:
                await self._records.remove(ledger_id, self._bookie_id)
        self._lock_changes = changes
        return copies

    async def _has_joined(self, ledger_id: LedgerId) -> bool:
        """Return whether all ensembles name this bookie, as after a kill just before a record's removal."""
        try:
            metadata = (await self._store.ledgers.read(ledger_id)).value
        except NoSuchLedgerOnMetadataServerError, MetadataSerializationError:
            return False
        return all(self._bookie_id in segment.ensemble for segment in metadata.segments)

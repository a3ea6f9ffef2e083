"""Compares a bookie's ledgers with a metadata store that has, or may have, gone back in time.

It gathers the evidence for `verdict`, and applies the result:

- It *retains* the ledgers that the store does not know, or whose id the store has reused.
- It moves the store's id counter past the bookie's ledgers.
- It puts an unclosed ledger in limbo if the bookie has deleted its replica, or has lost a directory since the
  store was current, so that the bookie never denies an acknowledged entry to a recovery.
"""

import logging
from array import array
from collections.abc import Awaitable, Callable, Mapping, Sequence

import numpy as np

from bkctl.errors import NoSuchLedgerOnMetadataServerError
from bkctl.formats.bookie_history import GenerationRecord
from bkctl.formats.ledger_identity import ANY_NODE, NO_NODE, is_stored_ledger
from bkctl.metadata.generations import StoredGeneration
from bkctl.metadata.ledgers import LedgerManager
from bkctl.server.gc.replica_check import held_entries
from bkctl.server.integrity.preboot_check import (
    LossAction,
    apply_loss_action,
    master_key_of,
    read_all_ledgers,
)
from bkctl.server.rollback import verdict
from bkctl.server.rollback.retained import RetainedLedgers
from bkctl.server.rollback.store_check import CheckedStore
from bkctl.server.rollback.verdict import Fate, RecentLedgers, RestoredLedger, RestoredStore
from bkctl.storage.ledger_storage import LedgerStorage
from bkctl.storage.pools import Cancel, run_in
from bkctl.storage.store_history import LedgerIdArray
from bkctl.types import LedgerId, LedgerMetadata

log = logging.getLogger(__name__)


class Reconciler:
    """Reconciles the ledgers when `StoreGuard` requests it, and keeps no state between those calls.

    Coroutines may raise MetadataStoreError, CorruptDataError or OSError. Their argument `local` lists all
    stored ledgers, and `newest_id` is the highest of them that may have come from the store's id counter.
    """

    def __init__(
        self,
        checked: CheckedStore,
        storage: LedgerStorage,
        retained: RetainedLedgers,
        *,
        checks_first_adds: bool,
        flush: Callable[[], Awaitable[None]],
    ) -> None:
        self._checked = checked
        self._store = checked.store
        self._generations = checked.generations
        self._storage = storage
        self._pool = storage.shared_pool
        self._retained = retained
        self._checks_first_adds = checks_first_adds
        self._flush = flush

    async def local_ledgers(self) -> LedgerIdArray:
        """Return the ids of the stored ledgers, ascending."""
        return await run_in(self._pool, self._storage.ledger_ids, on_cancel=Cancel.WAIT)

    # -- at a start --------------------------------------------------------------------------------

    async def adopt_restored_store(self, local: LedgerIdArray, newest_id: int) -> GenerationRecord:
        """Decide the fate of every ledger, and return the record from which the next generation continues."""
        store = await self._observe_store()
        known, incomplete = array("q"), dict[LedgerId, LedgerMetadata]()
        async for ledger_id, metadata in read_all_ledgers(self._store.ledgers):
            fate = verdict.judge_ledger(store, self._observe_ledger(store, ledger_id, metadata))
            if fate is not Fate.RETAIN:
                known.append(ledger_id)
            if fate is Fate.LIMBO and metadata is not None:
                incomplete[ledger_id] = metadata
        record = verdict.record_after(store, has_retained=bool(self._retained.ledger_ids.size))
        log.warning("the metadata store was restored; %d unclosed ledgers are in limbo here", len(incomplete))
        await self._put_in_limbo(incomplete)
        await self._retained.reset(np.setdiff1d(local, known, assume_unique=True))
        await self._generations.skip_lost_ids(max(record.next_ledger_id, newest_id + 1))
        return record

    async def _observe_store(self) -> RestoredStore:
        generations, bookie_id, record = self._generations, self._checked.bookie_id, self._checked.record
        return RestoredStore(
            bookie_id,
            record,
            incarnation=await generations.incarnation(bookie_id),
            witnesses=await generations.witnesses_by_shard(bookie_id),
            stored=await generations.read(bookie_id),
            restored_ms=await generations.cookie_created_ms(bookie_id),
            current_shards=await generations.current_shards(bookie_id, record.generation),
        )

    def _observe_ledger(
        self, store: RestoredStore, ledger_id: LedgerId, metadata: LedgerMetadata | None
    ) -> RestoredLedger:
        history = self._checked.history
        return RestoredLedger(
            metadata,
            self._identity(ledger_id),
            was_retained=ledger_id in self._retained,
            was_removed=history.was_handed_off(ledger_id) or history.deleted(ledger_id),
            key_hash=0 if store.stored.sharding is None else self._store.ledgers.key_hash(ledger_id),
        )

    async def adopt_current_store(
        self, local: LedgerIdArray, newest_id: int, stored: StoredGeneration
    ) -> None:
        """Renew the retentions, and check for the rollbacks that a current generation does not exclude."""
        checked, ledgers = self._checked, self._store.ledgers
        await self._retained.reset(await self._still_retained(local))
        await self.retain_unconfirmed(checked.record, newest_id, frozenset())
        await self.retain_unproven(stored)
        if checked.repeats_an_empty_start:
            unclosed = {
                ledger_id: metadata
                async for ledger_id, metadata in read_all_ledgers(ledgers)
                if metadata is not None and verdict.is_open_on(checked.bookie_id, metadata)
            }
            await self._put_in_limbo(unclosed)
        if checked.missed_a_restore:
            known = [ledger_id async for ledger_id, _ in read_all_ledgers(ledgers)]
            await self._retained.add(np.setdiff1d(local, known))

    async def _still_retained(self, local: LedgerIdArray) -> LedgerIdArray:
        """Return the ledgers that must stay retained.

        A retention ends if the store has the same ledger again, or if the index lacks the ledger and its id
        is in use again. The index alone does not decide, because it may be stale, or be rebuilt later.
        """
        retained, ledgers = self._retained.ledger_ids, self._store.ledgers
        unindexed = np.setdiff1d(retained, local, assume_unique=True).tolist()
        reused = [ledger_id for ledger_id in unindexed if await ledgers.exists(LedgerId(ledger_id))]
        returned = await find_returned(self._retained, ledgers)
        return np.setdiff1d(retained, [*reused, *returned], assume_unique=True)

    async def _put_in_limbo(self, ledgers: Mapping[LedgerId, LedgerMetadata]) -> None:
        for ledger_id, metadata in ledgers.items():
            apply_loss_action(self._storage, ledger_id, LossAction.FENCED, master_key_of(metadata))
        if ledgers:
            await run_in(self._pool, self._storage.set_needs_integrity_check, True, on_cancel=Cancel.WAIT)
            await self._flush()

    # -- after any interruption --------------------------------------------------------------------

    async def retain_unconfirmed(
        self, record: GenerationRecord, newest_id: int, new_ids: frozenset[int]
    ) -> None:
        """Retain the ledgers that arrived after generation `record`, if the store may have lost them.

        These are `new_ids`, and those above the record's newest id. A bookie that does not check first adds
        cannot tell, because its ledgers need not have had metadata.
        """
        has_recent = newest_id > record.newest_ledger_id or new_ids
        if not (self._checks_first_adds and record.generation and has_recent):
            return
        local = await self.local_ledgers()
        newer = local[(local > record.newest_ledger_id) & (local <= newest_id)]
        await self._catch_up()
        recent = RecentLedgers(
            sorted(new_ids.union(newer.tolist())),
            newest_id,
            next_id=await self._generations.next_ledger_id(),
            lost_ids=await self._generations.lost_ids(),
            is_sharded=self._store.tree.sharding is not None,
        )
        missing = await self._retain_missing(verdict.suspects(recent))
        if unused_id := verdict.first_unused_id(recent, missing):
            await self._generations.skip_lost_ids(unused_id)

    async def retain_unproven(self, stored: StoredGeneration) -> None:
        """Retain the missing ledgers of the shards that have no witness, because those may have lost keys."""

        def in_those_shards() -> list[int]:
            ledgers = self._store.ledgers
            local = filter(ledgers.can_exist, self._storage.ledger_ids().tolist())
            return [each for each in local if ledgers.is_in(each, stored.unproven)]

        if stored.unproven:
            ledger_ids = await run_in(self._pool, in_those_shards, on_cancel=Cancel.WAIT)
            await self._catch_up()
            await self._retain_missing(ledger_ids)

    async def _catch_up(self) -> None:
        """Sync after listing the ledgers, because a lagging server would make a new one look lost."""
        await self._store.tree.sync(self._store.root)

    async def _retain_missing(self, ledger_ids: Sequence[int]) -> list[int]:
        """Retain and return the ledgers that have entries here, but no metadata or that of another ledger."""
        missing: list[int] = []
        stored = [LedgerId(each) for each in ledger_ids if self._storage.ledger(each) is not None]
        async for group in self._store.ledgers.read_many([*filter(self._store.ledgers.can_exist, stored)]):
            for ledger_id, found in group:
                if isinstance(found, LedgerMetadata):
                    is_missing = not is_stored_ledger(self._identity(ledger_id), found, ANY_NODE)
                else:
                    is_missing = isinstance(found, NoSuchLedgerOnMetadataServerError)
                if is_missing and (await held_entries(self._storage, ledger_id)).size:
                    missing.append(ledger_id)
        if missing:
            await self._retained.add(np.array(missing, np.int64))
        return missing

    def _identity(self, ledger_id: int) -> bytes | None:
        descriptor = self._storage.ledger(ledger_id)
        return None if descriptor is None else descriptor.identity


async def find_returned(retained: RetainedLedgers, ledgers: LedgerManager) -> list[int]:
    """Return the retained ledgers that the store has again, as their identity proves.

    An undo brings a ledger back, and so does a rollback to a state before its deletion.
    """
    identities = retained.identities()
    return [
        ledger_id
        async for group in ledgers.read_many([*filter(ledgers.can_exist, identities)])
        for ledger_id, found in group
        if isinstance(found, LedgerMetadata) and is_stored_ledger(identities[ledger_id], found, NO_NODE)
    ]

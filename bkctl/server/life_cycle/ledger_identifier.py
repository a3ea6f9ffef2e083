"""Records the identities of the stored ledgers that `fence_check` has not identified.

A ledger's identity (`formats.ledger_identity`) is that of the metadata under which the bookie has last stored
entries. It decides later whether a disk that returns, or a restored store, has the same ledger under that id.
A first add normally provides it. This module reads the metadata in the background for these other ledgers:

- New ones that a recovery, a repair or an unchecked add has created.
- Those whose flush may have stored another ledger's entries, because the id was reused before the garbage
  collector had deleted the old ledger. Retaining such a ledger would hide the entries of the new one.
- Once after each start, those whose identity is missing or provisional. They come from an earlier release,
  from Apache BookKeeper or from a replay.
"""

import asyncio
import logging
from collections.abc import Sequence

from bkctl.errors import BkctlError
from bkctl.formats.ledger_identity import identity_of, is_from_metadata, is_same, updated_identity
from bkctl.runtime.rate_limiter import RateLimiter
from bkctl.server.life_cycle.ownership import may_depend_on
from bkctl.server.store_guard import StoreGuard
from bkctl.storage.directory_storage import LedgerDescriptor
from bkctl.storage.ledger_storage import LedgerStorage
from bkctl.storage.pools import Cancel, run_in
from bkctl.types import BookieId, LedgerId, LedgerMetadata

log = logging.getLogger(__name__)

_LEDGERS_AT_ONCE = 256
_PAUSE_S = 0.25  # after a batch, so that many new ledgers share one verification of the store
_RETRY_S = 5.0


class LedgerIdentifier:
    """Reads the metadata of unidentified ledgers, on the event loop. `run` is its background task."""

    def __init__(
        self, bookie_id: BookieId, storage: LedgerStorage, guard: StoreGuard, reads_per_s: float
    ) -> None:
        self._bookie_id = bookie_id
        self._storage = storage
        self._guard = guard
        self.limiter = RateLimiter(reads_per_s)
        self._new: set[int] = set()
        self._wake = asyncio.Event()

    def note_new_ledger(self, ledger_id: int) -> None:
        """Identify a ledger that a request is creating, unless that request does."""
        self._new.add(ledger_id)
        self._wake.set()

    def note_checkpoint(self) -> None:
        """Identify the ledgers that the flushes have called into question."""
        self._wake.set()

    async def run(self) -> None:
        """Identify ledgers until cancelled. Those that were stored before the start come last."""
        storage = self._storage
        old = await run_in(storage.shared_pool, storage.unidentified_ledgers, on_cancel=Cancel.ABANDON)
        while True:
            self._wake.clear()
            ledger_ids = self._take_recent()
            count = _LEDGERS_AT_ONCE - len(ledger_ids)
            ledger_ids, old = [*ledger_ids, *filter(self._is_unidentified, old[:count].tolist())], old[count:]
            if ledger_ids:
                await self.limiter.acquire(len(ledger_ids))
                while not await self._identify(ledger_ids):
                    await asyncio.sleep(_RETRY_S)
                await asyncio.sleep(_PAUSE_S)
            elif old.size:
                await asyncio.sleep(0)
            else:
                await self._wake.wait()

    def _take_recent(self) -> list[int]:
        """Remove and return at most one batch of the new ledgers, and of those in question."""
        ledger_ids: list[int] = []
        while self._new and len(ledger_ids) < _LEDGERS_AT_ONCE:
            if self._is_unidentified(ledger_id := self._new.pop()):
                ledger_ids.append(ledger_id)
        for directory in self._storage.directories:
            while directory.in_question and len(ledger_ids) < _LEDGERS_AT_ONCE:
                ledger_ids.append(directory.in_question.pop())
        return ledger_ids

    def _is_unidentified(self, ledger_id: int) -> bool:
        descriptor = self._storage.ledger(ledger_id)
        return descriptor is not None and not is_from_metadata(descriptor.identity)

    def _may_adopt(self, ledger: LedgerDescriptor, metadata: LedgerMetadata) -> bool:
        """Return whether the stored entries may get the identity of this metadata."""
        if not is_from_metadata(ledger.identity):
            return True
        same = is_same(ledger.identity, identity_of(metadata))
        if same is not False:
            return bool(same)  # if it is undecided, a conflicting add needs the earlier identity
        # Unless the new ledger has entries here, `succession` needs the earlier identity for a deletion.
        if not ledger.added_ns:
            return may_depend_on(metadata, self._bookie_id)
        return self._guard.store_time_max_ms(ledger.added_ns) >= (metadata.created_ms or 0)

    async def _identify(self, ledger_ids: Sequence[int]) -> bool:
        """Record the identities of those ledgers that have metadata. Return False if the store has failed."""
        storage, store = self._storage, self._guard.store
        before = {each.ledger_id: (each, each.identity) for each in map(storage.ledger, ledger_ids) if each}
        changed: dict[int, bytes] = {}
        try:
            await store.tree.sync(store.root)  # the connected server may lag behind
            async for group in store.ledgers.read_many(
                [*map(LedgerId, filter(store.ledgers.can_exist, before))]
            ):
                for ledger_id, found in group:
                    if isinstance(found, LedgerMetadata) and self._may_adopt(before[ledger_id][0], found):
                        recorded = before[ledger_id][1]
                        if (identity := updated_identity(recorded, identity_of(found))) != recorded:
                            changed[ledger_id] = identity
            if changed:
                await self._guard.verify()  # an older store may have another ledger with the id
        except BkctlError as error:
            log.debug("cannot read the identities of ledgers, retrying: %s", error)
            return False
        for changed_id, identity in changed.items():
            descriptor, recorded = before[changed_id]
            is_current = storage.ledger(changed_id) is descriptor and descriptor.identity == recorded
            if is_current and descriptor.directory.accepts_recovery_adds:  # a full disk could not flush it
                descriptor.directory.set_identity(descriptor, identity)
        return True

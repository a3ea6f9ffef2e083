"""Checks in the metadata store whether this bookie may deny an entry to a fencing read.

A recovery closes a ledger at the first entry that enough bookies deny. The Java client never verifies which
bookie it has reached, so after an address has been reused, it would take this bookie's denial for that of
another one. The bookie therefore denies an entry only if the ledger's metadata names it for that entry, and
otherwise responds "unknown". It does the same if the store does not respond, because a recovery can be
repeated, but a truncation is permanent. Without metadata, it denies only a ledger that it has just deleted;
see `recent_deletions`.

Clients that have verified the bookie's identity are exempt; see `formats.bookie_identity`.
"""

import asyncio
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from bkctl.errors import BkctlError, DataUnknownError, MetadataStoreError, NoSuchLedgerOnMetadataServerError
from bkctl.metadata.store import MetadataStore
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.server.requests.rejection_log import RejectionLog
from bkctl.types import BookieId, EntryId, LedgerId, LedgerMetadata, MetadataState

_TIMEOUT_S = 4.0  # clients time out a read after 5 s
_RETRY_S = 0.25
_KEPT_S, _KEPT_MAX = 5.0, 1000  # a recovery asks at least twice: for the last entry, and for the next one
_READS_AT_ONCE = 64  # half of what a ZooKeeper session has in flight, so that first adds are not delayed

_NO_RESPONSE = "the metadata store does not respond"
_NO_LEDGER = "this cluster has no such ledger"
_NOT_NAMED = "the ledger's metadata does not name this bookie, whose address may have been reused"

_Waiter = Callable[[LedgerMetadata | str], None]  # receives the metadata, or why there is none


def is_named_for(metadata: LedgerMetadata, bookie_id: BookieId, entry_id: int) -> bool:
    """Return whether the bookie is in the entry's write set, or for -1, in the last ensemble."""
    if entry_id < 0:
        return bookie_id in metadata.last_segment.ensemble
    ensemble = metadata.segment_at(entry_id).ensemble
    write_set = RoundRobinSchedule.of(metadata).write_set(EntryId(entry_id))
    return any(ensemble[index] == bookie_id for index in write_set)


class DenialCheck:
    """Reads the metadata of the ledgers whose entries are about to be denied. `spawn` starts a task."""

    def __init__(
        self, store: MetadataStore, bookie_id: BookieId, spawn: Callable[[Coroutine[Any, Any, None]], object]
    ) -> None:
        self._store = store
        self._bookie_id = bookie_id
        self._spawn = spawn
        self._waiting: dict[LedgerId, list[_Waiter]] = {}
        self._kept: dict[LedgerId, LedgerMetadata] = {}  # of ledgers that are no longer open
        self._reads = asyncio.Semaphore(_READS_AT_ONCE)
        self._log = RejectionLog("responded 'unknown' to a fencing read from", "did so %s more times: %s")

    def check(
        self,
        peer: object,
        ledger_id: LedgerId,
        entry_id: int,
        then: Callable[[DataUnknownError | None], None],
        *,
        just_deleted: bool,
    ) -> None:
        """Call `then` with None if the entry may be denied, or else with the error to send to `peer`."""
        kept = self._kept.get(ledger_id)
        if kept is not None and is_named_for(kept, self._bookie_id, entry_id):
            then(None)
            return
        if ledger_id not in self._waiting:
            self._waiting[ledger_id] = []
            self._spawn(self._look_up(ledger_id))
        self._waiting[ledger_id].append(partial(self._decide, peer, ledger_id, entry_id, just_deleted, then))

    def _decide(
        self,
        peer: object,
        ledger_id: LedgerId,
        entry_id: int,
        just_deleted: bool,
        then: Callable[[DataUnknownError | None], None],
        found: LedgerMetadata | str,
    ) -> None:
        is_named = not isinstance(found, str) and is_named_for(found, self._bookie_id, entry_id)
        if is_named or (just_deleted and found == _NO_LEDGER):
            then(None)
            return
        reason = found if isinstance(found, str) else _NOT_NAMED
        text = f"ledger {ledger_id} entry {entry_id}: {reason}"
        self._log.record(reason, peer, text)
        then(DataUnknownError(text))

    async def _look_up(self, ledger_id: LedgerId) -> None:
        found: LedgerMetadata | str
        try:
            async with asyncio.timeout(_TIMEOUT_S), self._reads:
                found = await self._read_with_retries(ledger_id)
            if found.state is not MetadataState.OPEN and len(self._kept) < _KEPT_MAX:
                self._kept[ledger_id] = found
                asyncio.get_running_loop().call_later(_KEPT_S, self._kept.pop, ledger_id, None)
        except TimeoutError:
            found = _NO_RESPONSE
        except NoSuchLedgerOnMetadataServerError:
            found = _NO_LEDGER
        except BkctlError:
            found = "the ledger's metadata is corrupt"
        for waiter in self._waiting.pop(ledger_id):
            waiter(found)

    async def _read_with_retries(self, ledger_id: LedgerId) -> LedgerMetadata:
        while True:
            try:
                return await self._read(ledger_id)
            except MetadataStoreError:
                await asyncio.sleep(_RETRY_S)

    async def _read(self, ledger_id: LedgerId) -> LedgerMetadata:
        """Read the metadata, and sync first only if the store's server appears to lag behind the recovery."""
        try:
            metadata = (await self._store.ledgers.read(ledger_id)).value
            if metadata.state is not MetadataState.OPEN:  # no writer can change its ensembles any more
                return metadata
        except NoSuchLedgerOnMetadataServerError:
            pass
        await self._store.tree.sync(self._store.root)
        return (await self._store.ledgers.read(ledger_id)).value

"""Reads the disks, the metadata store and the other replicas for `overwrite_check`."""

import asyncio
import logging
from collections.abc import Callable, Collection
from contextlib import suppress

from bkctl.errors import BkctlError, CorruptDataError, MetadataStoreError, WriteError
from bkctl.formats.entry import Digester, read_header
from bkctl.formats.entry_versions import is_version_of
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.runtime import running_time
from bkctl.server.admission.metadata_lookup import Found, MetadataLookup
from bkctl.server.admission.overwrite_check import CurrentLedger, confirmations_needed
from bkctl.server.integrity.check import Peers
from bkctl.server.store_guard import StoreGuard
from bkctl.server.tasks import BatchQueue, Spawn
from bkctl.storage.device.scheduler import IoClass
from bkctl.storage.device.turns import take_turn
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.pools import Cancel, run_in
from bkctl.types import BookieIndex, DigestType, EntryId, LedgerId, LedgerMetadata

log = logging.getLogger(__name__)

_RETRY_S = 1.0
_CONFIRM_S = 3.0  # the other bookies may be checking the same add; clients time out after 5 s
_CONFIRM_RETRY_S = 0.25


class OverwriteLookup:
    """Implements `overwrite_check.Lookup` with background tasks. Without `peers`, no add is confirmed."""

    def __init__(self, guard: StoreGuard, peers: Peers | None, spawn: Spawn) -> None:
        self._guard = guard
        self._peers = peers
        self._spawn = spawn
        self._queue = BatchQueue(spawn, self._read_batch)
        self._metadata = MetadataLookup(guard.store, spawn, lambda found: isinstance(found, LedgerMetadata))

    def read_disk[Result](
        self,
        directory: DirectoryStorage,
        load: Callable[[], Result],
        then: Callable[[Result | WriteError], None],
    ) -> None:
        """Run `load` on a thread of the directory."""

        async def read() -> None:
            result: Result | WriteError
            try:
                async with take_turn(directory.io, IoClass.RECOVERY):
                    result = await run_in(directory.read_pool, load, on_cancel=Cancel.ABANDON)
            except (OSError, CorruptDataError) as error:
                result = WriteError(f"cannot check whether an add replaces an entry: {error}")
            then(result)

        self._spawn(read())

    # -- the metadata store ------------------------------------------------------------------------

    def read_store(self, ledger_id: LedgerId, then: Callable[[CurrentLedger], None]) -> None:
        """Read the ledger's metadata, however long the store is unavailable."""
        self._queue.put((ledger_id, then))

    def read_digest_type(self, ledger_id: LedgerId, then: Callable[[DigestType | None], None]) -> None:
        """Read the ledger's digest type, or None if there is no such ledger, without verifying the store.

        Metadata that names none counts as MAC, because the caller has ruled out a CRC, and DUMMY is newer.
        """

        def on_found(found: Found) -> None:
            then(found.digest_type or DigestType.MAC if isinstance(found, LedgerMetadata) else None)

        self._metadata.request(ledger_id, on_found, lambda _waited_s: False)

    async def _read_batch(self, batch: list[tuple[LedgerId, Callable[[CurrentLedger], None]]]) -> None:
        """Serve all waiting ledgers together, because each verification writes to the store and the disks."""
        found = await self._current_ledgers({ledger_id for ledger_id, _ in batch})
        for ledger_id, then in batch:
            then(found.get(ledger_id, CurrentLedger()))
            await asyncio.sleep(0)

    async def _current_ledgers(self, ledger_ids: Collection[LedgerId]) -> dict[LedgerId, CurrentLedger]:
        guard, ledgers = self._guard, self._guard.store.ledgers
        while True:
            try:
                # As before a deletion. This also retains the ledgers that a short rollback has lost.
                await guard.advance()
                found = {
                    ledger_id: CurrentLedger(metadata, guard.provably_predates_a_restore(metadata))
                    async for group in ledgers.read_many(sorted(filter(ledgers.can_exist, ledger_ids)))
                    for ledger_id, metadata in group
                    if isinstance(metadata, LedgerMetadata)
                }
                await guard.verify()
            except (MetadataStoreError, OSError) as error:
                log.debug("cannot read the metadata for conflicting adds, retrying: %s", error)
            except BkctlError:  # the store is older
                return {}
            else:
                return found
            await asyncio.sleep(_RETRY_S)

    # -- the other replicas ------------------------------------------------------------------------

    def confirm(
        self, metadata: LedgerMetadata, entry: bytes, then: Callable[[bool], None], *, recovery: bool
    ) -> None:
        """Find out whether the other bookies of the write set allow the entry to replace a different one.

        A writer's add may still be in flight to them, so they are polled. A recovery has read its entry from
        one of them, so each is asked once, and none if this bookie is not among them.
        """

        async def read() -> None:
            then(await self._is_confirmed(metadata, entry, recovery=recovery))

        self._spawn(read())

    async def _is_confirmed(self, metadata: LedgerMetadata, entry: bytes, *, recovery: bool) -> bool:
        entry_id = EntryId(read_header(entry).entry_id)
        ensemble = metadata.segment_at(entry_id).ensemble
        write_set = RoundRobinSchedule.of(metadata).write_set(entry_id)
        others = [index for index in write_set if ensemble[index] != self._guard.bookie_id]
        if recovery and len(others) == len(write_set):
            return True
        missing = confirmations_needed(metadata, recovery=recovery)
        if (peers := self._peers) is None:
            return False

        async def ask(index: BookieIndex) -> None:
            nonlocal missing
            while not await _has_replica(peers, metadata, index, entry):
                if recovery:
                    return
                await asyncio.sleep(_CONFIRM_RETRY_S)
            missing -= 1

        pending = {self._spawn(ask(index)) for index in others}
        with suppress(TimeoutError):
            async with running_time.timeout(_CONFIRM_S):
                while 0 < missing <= len(pending):
                    _, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
        for task in pending:
            task.cancel()
        return missing <= 0


async def _has_replica(peers: Peers, metadata: LedgerMetadata, index: BookieIndex, entry: bytes) -> bool:
    """Return whether the bookie at this ensemble position returns a version of the entry."""
    header = read_header(entry)
    ledger_id, entry_id = LedgerId(header.ledger_id), EntryId(header.entry_id)
    digester, schedule = Digester.of(metadata), RoundRobinSchedule.of(metadata)
    source = {index: metadata.segment_at(entry_id).ensemble[index]}
    try:
        found = await peers.read(ledger_id, digester, schedule, source, [entry_id], set())
    except BkctlError:
        return False
    return is_version_of(found[entry_id], entry, digester)

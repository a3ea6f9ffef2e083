"""Reads the disks and the metadata store for `overwrite_check`."""

import asyncio
import logging
from collections.abc import Callable
from typing import TypeVar

from bkctl.errors import BkctlError, CorruptDataError, MetadataStoreError, WriteError
from bkctl.server.overwrite_check import CurrentLedger
from bkctl.server.store_guard import StoreGuard
from bkctl.server.tasks import Spawn
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.pools import Cancel, run_in
from bkctl.types import LedgerId

log = logging.getLogger(__name__)

_RETRY_S = 1.0

_Result = TypeVar("_Result")


class OverwriteLookup:
    """Implements `overwrite_check.Lookup` with background tasks."""

    def __init__(self, guard: StoreGuard, spawn: Spawn) -> None:
        self._guard = guard
        self._spawn = spawn

    def read_disk(
        self,
        directory: DirectoryStorage,
        load: Callable[[], _Result],
        then: Callable[[_Result | WriteError], None],
    ) -> None:
        """Run `load` on a thread of the directory."""

        async def read() -> None:
            result: _Result | WriteError
            try:
                result = await run_in(directory.read_pool, load, on_cancel=Cancel.ABANDON)
            except (OSError, CorruptDataError) as error:
                result = WriteError(f"cannot check whether an add replaces an entry: {error}")
            then(result)

        self._spawn(read())

    def read_store(self, ledger_id: LedgerId, then: Callable[[CurrentLedger], None]) -> None:
        """Read the ledger's metadata, however long the store is unavailable."""

        async def read() -> None:
            then(await self._current_ledger(ledger_id))

        self._spawn(read())

    async def _current_ledger(self, ledger_id: LedgerId) -> CurrentLedger:
        guard = self._guard
        while True:
            try:
                # As before a deletion. This also retains the ledgers that a short rollback has lost.
                await guard.advance()
                metadata = (await guard.store.ledgers.read(ledger_id)).value
                await guard.verify()
            except (MetadataStoreError, OSError) as error:
                log.debug("cannot read the metadata of ledger %d, retrying: %s", ledger_id, error)
            except BkctlError:  # the store is older, or has no readable ledger with this id
                return CurrentLedger()
            else:
                return CurrentLedger(metadata, guard.predates_a_restore(metadata))
            await asyncio.sleep(_RETRY_S)

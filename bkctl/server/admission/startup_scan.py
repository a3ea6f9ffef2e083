"""Finds out after a start which ledgers exist and which of them are open, for `known_fences`.

The scan reads every ledger, because an open one may have no entry on this bookie yet. It begins with the
highest ids, which are the most likely to be open. After the first ones it keeps to a rate limit, so that the
bookies of a large cluster do not overload the store when they start together.
"""

import asyncio
import logging
from array import array
from collections.abc import Sequence
from contextlib import aclosing
from itertools import batched, islice

from bkctl.errors import BkctlError
from bkctl.metadata.api import SessionState
from bkctl.metadata.retry import STORE_UNAVAILABLE
from bkctl.metadata.store import MetadataStore
from bkctl.runtime.backoff import Backoff
from bkctl.runtime.rate_limiter import RateLimiter
from bkctl.runtime.tasks import for_each, wait_for
from bkctl.runtime.text import count_of
from bkctl.server.admission.known_fences import CompleteScan, KnownFences, OldLedgers
from bkctl.types import LedgerId, LedgerMetadata

log = logging.getLogger(__name__)

_NEWEST_LEDGERS = 20_000  # are read without the rate limit
_BATCH_LEDGERS = 500
_NEWEST_BATCHES_AT_ONCE = 4
_START_DELAY_S_MAX = 1.0
_RETRY_S, _RETRY_S_MAX = 0.25, 10.0


class StartupScan:
    """Gathers the evidence for `fences`. `run` is its background task."""

    def __init__(self, store: MetadataStore, fences: KnownFences, reads_per_s: float) -> None:
        self._store = store
        self._fences = fences
        self.limiter = RateLimiter(reads_per_s)
        self._lost_sessions = 0
        self._has_read_newest = asyncio.Event()

    async def wait_for_newest(self) -> None:
        """Wait until the newest ledgers have been read, but only briefly, because the start waits for it."""
        await wait_for(self._has_read_newest, _START_DELAY_S_MAX)

    def adopt(self, scan: CompleteScan) -> None:
        """Use the scan of the pre-boot check instead of `run`."""
        self._fences.adopt(scan)
        log.info("checked which of the ledgers are open during the pre-boot check")

    async def run(self) -> None:
        """Scan the ledgers once, however long the store is unavailable."""
        self._store.tree.on_session(self._count_lost_session)
        ledger_ids = await self._list_with_retries()
        batches = batched(map(LedgerId, reversed(ledger_ids)), _BATCH_LEDGERS)
        newest = islice(batches, _NEWEST_LEDGERS // _BATCH_LEDGERS)
        await for_each(self._read_with_retries, newest, _NEWEST_BATCHES_AT_ONCE)
        self._has_read_newest.set()
        for batch in batches:
            await self.limiter.acquire(len(batch))
            await self._read_with_retries(batch)
        log.info("checked which of %s are open", count_of(len(ledger_ids), "ledger"))

    def _count_lost_session(self, state: SessionState) -> None:
        """Count the lost sessions, because the server of the next one may lag behind an earlier sync."""
        self._lost_sessions += state is SessionState.LOST

    async def _list_with_retries(self) -> Sequence[int]:
        backoff = Backoff(_RETRY_S, _RETRY_S_MAX)
        while True:
            lost_sessions, ledger_ids, old = self._lost_sessions, array("q"), OldLedgers()
            try:
                # No client would write to a stray node's ledger.
                async for listed in self._store.ledgers.ranges(lambda _stray_path: None):
                    ledger_ids.extend(listed)
                    old.extend(listed)
                if self._lost_sessions == lost_sessions:
                    self._fences.old = old
                    return ledger_ids
            except BkctlError as error:
                log.info("cannot list the ledgers that existed at startup, retrying: %s", error)
            await asyncio.sleep(backoff.take())

    async def _read_with_retries(self, ledger_ids: Sequence[LedgerId]) -> None:
        while True:
            try:
                if await self._read(ledger_ids):
                    return
            except STORE_UNAVAILABLE as error:
                log.debug("cannot read the ledgers that existed at startup, retrying: %s", error)
            except BkctlError as error:  # such as a node that denies access; adds then wait for the store
                log.warning("cannot check whether the ledgers near %d are open: %s", ledger_ids[0], error)
                return
            await asyncio.sleep(_RETRY_S)

    async def _read(self, ledger_ids: Sequence[LedgerId]) -> bool:
        """Record the ledgers' metadata. Return False if a lost session has interrupted that."""
        lost_sessions = self._lost_sessions
        await self._store.tree.sync(self._store.root)
        async with aclosing(self._store.ledgers.read_many(ledger_ids)) as groups:
            async for group in groups:
                if self._lost_sessions != lost_sessions:
                    return False
                for ledger_id, found in group:
                    if isinstance(found, LedgerMetadata):
                        self._fences.note_metadata(ledger_id, found)
        return True

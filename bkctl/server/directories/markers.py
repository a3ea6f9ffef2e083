"""Marks the ledgers of offline directories as under-replicated.

The auditor looks only for bookies that are not registered, so it does not notice a lost directory. Workers of
both implementations replace a bookie that cannot read a marked ledger.
"""

import asyncio
import logging
from collections.abc import Callable

from bkctl.errors import (
    BkctlError,
    CorruptDataError,
    MetadataSerializationError,
    NoSuchLedgerOnMetadataServerError,
)
from bkctl.formats.directory_record import DirectoryRecord, ServiceState
from bkctl.metadata.store import MetadataStore
from bkctl.runtime.backoff import Backoff
from bkctl.runtime.tasks import map_concurrently
from bkctl.runtime.text import count_of
from bkctl.runtime.timestamps import now_ms
from bkctl.server.integrity.preboot_check import read_all_ledgers
from bkctl.types import BookieId, LedgerId, LedgerMetadata, MetadataState

log = logging.getLogger(__name__)

_POLL_S = 2.0
_SCAN_S_MIN, _SCAN_S_MAX = 30.0, 3600.0  # between scans; the interval doubles
_WATCHED_MAX = 1000  # the next scan finds the others
_WRITES_AT_ONCE = 128


class ReplicaMarkers:
    """Creates the markers of one bookie. `record` returns the current states of its directories."""

    def __init__(
        self, store: MetadataStore, bookie_id: BookieId, record: Callable[[], DirectoryRecord]
    ) -> None:
        self._store = store
        self._bookie_id = bookie_id
        self._record = record
        self._watched: set[int] = set()

    def watch(self, ledger_id: int) -> None:
        """Check a ledger soon, because one of its adds or fences was rejected."""
        if len(self._watched) < _WATCHED_MAX:
            self._watched.add(ledger_id)

    async def run(self) -> None:
        """Scan all ledgers at growing intervals, and the watched ones in between, until cancelled."""
        loop = asyncio.get_running_loop()
        scan_s, backoff = loop.time(), Backoff(_SCAN_S_MIN, _SCAN_S_MAX)
        while True:
            try:
                if loop.time() >= scan_s:
                    await self._scan()
                    scan_s = loop.time() + backoff.take()
                await self._check_watched()
            except BkctlError as error:
                log.warning("cannot mark the ledgers of offline directories, retrying: %s", error)
            await asyncio.sleep(_POLL_S)

    async def _scan(self) -> None:
        await self._store.underreplication.prepare()
        lacking = [
            ledger_id
            async for ledger_id, metadata in read_all_ledgers(self._store.ledgers)
            if metadata is not None and self._lacks_replicas(ledger_id, metadata)
        ]
        if marked := sum(await map_concurrently(self._mark, lacking, _WRITES_AT_ONCE)):
            log.warning("marked %s of offline directories as under-replicated", count_of(marked, "ledger"))

    async def _check_watched(self) -> None:
        for ledger_id in map(LedgerId, sorted(self._watched)):
            self._watched.discard(ledger_id)
            try:
                metadata = (await self._store.ledgers.read(ledger_id)).value
            except NoSuchLedgerOnMetadataServerError, MetadataSerializationError:
                continue
            if self._lacks_replicas(ledger_id, metadata):
                await self._mark(ledger_id)
            elif metadata.state is MetadataState.OPEN and self._bookie_id in metadata.last_segment.ensemble:
                self.watch(ledger_id)

    def _lacks_replicas(self, ledger_id: LedgerId, metadata: LedgerMetadata) -> bool:
        """Return whether the ledger needs a marker.

        The writer of a new ledger is left to change its ensemble, because a worker would close it when idle.
        """
        entries = self._record().entries
        entry = entries[ledger_id % len(entries)]
        if entry.state is not ServiceState.OFFLINE:
            return False
        named = [self._bookie_id in segment.ensemble for segment in metadata.segments]
        if metadata.state is MetadataState.OPEN and named[-1] and not entry.may_have_stored(ledger_id):
            return False
        return any(named)

    async def _mark(self, ledger_id: LedgerId) -> bool:
        try:
            return await self._store.underreplication.add_missing(ledger_id, [self._bookie_id], now_ms())
        except CorruptDataError as error:
            log.warning("ledger %d cannot be marked: %s", ledger_id, error)
            return False

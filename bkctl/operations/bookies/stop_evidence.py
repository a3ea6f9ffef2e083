"""Asks the bookies for what the stop check cannot infer from a ledger's metadata.

A bookie in an ensemble may have missed entries, and a writable bookie rejects the adds of a ledger that is in
limbo or whose directory is offline. A bookie that does not respond proves nothing.
"""

import asyncio
from collections import defaultdict
from dataclasses import replace

from bkctl.client.transport.pool import BookiePool
from bkctl.errors import BookKeeperError
from bkctl.formats.availability import Availability
from bkctl.formats.entry import read_header
from bkctl.quorum.lac import NEGATIVE
from bkctl.quorum.stop_safety import (
    StopFinding,
    StopRisk,
    StopScenario,
    bookies_to_verify,
    find_uncovered,
    takes_scarce_spare,
    writer_risk,
)
from bkctl.replicas.checker import ReplicaLister
from bkctl.replicas.reader import NO_RESPONSE
from bkctl.runtime.connection_errors import strip_bookie_prefix
from bkctl.types import INVALID_ENTRY_ID, BookieId, EntryId, LedgerId, LedgerMetadata, MetadataState

_IN_FLIGHT_S = 1.0  # for the newest adds to reach the rest of their write sets
_REQUESTS_PER_BOOKIE = 16


class StopEvidence:
    """The queries of one stop check.

    Attributes:
        lacking: The remaining bookies that lack an entry of which the stop would take the last replica.
        unresponsive: The bookies that did not respond, with the reason.
    """

    def __init__(self, scenario: StopScenario, pool: BookiePool, lister: ReplicaLister) -> None:
        self._scenario = scenario
        self._pool = pool
        self._lister = lister
        self._turns = defaultdict[BookieId, asyncio.Semaphore](
            lambda: asyncio.Semaphore(_REQUESTS_PER_BOOKIE)
        )
        self.lacking: set[BookieId] = set()
        self.unresponsive: dict[BookieId, str] = {}

    async def writer_scenario(self, ledger_id: LedgerId, metadata: LedgerMetadata) -> StopScenario:
        """Return the scenario in which only bookies that can serve this ledger are writable.

        Replacements are queried only until the writer has enough of them.
        """
        if metadata.state is not MetadataState.OPEN:
            return self._scenario
        confirmed, ensemble = replace(self._scenario, writable=frozenset()), metadata.last_segment.ensemble
        for bookie_id in sorted(self._scenario.writable_left, key=lambda b: (b not in ensemble, b)):
            if writer_risk(metadata, confirmed) is None:
                break
            if await self._last_entry(ledger_id, bookie_id) is not None:
                confirmed = replace(confirmed, writable=confirmed.writable | {bookie_id})
        return confirmed

    def find_needed_spare(self, metadata: LedgerMetadata, confirmed: StopScenario) -> StopFinding | None:
        """Return a finding if a writer needs a stopping bookie to replace one that has failed already.

        `confirmed` is the result of `writer_scenario`.
        """
        risk = writer_risk(metadata, confirmed) if takes_scarce_spare(metadata, self._scenario) else None
        if risk is None or risk.reason is not StopRisk.ACK_QUORUM:
            return None
        writable = confirmed.writable | (self._scenario.writable & confirmed.stopping)
        without_stop = replace(confirmed, stopping=confirmed.reserved, writable=writable)
        return None if writer_risk(metadata, without_stop) else risk

    async def find_last_copy(
        self, ledger_id: LedgerId, metadata: LedgerMetadata, missing: frozenset[BookieId]
    ) -> StopFinding | None:
        """Return a finding if the remaining bookies of a write set all lack an entry. Raises BkctlError."""
        if not (bookie_ids := sorted(bookies_to_verify(metadata, self._scenario, missing))):
            return None
        end = metadata.last_entry_id if metadata.closed else await self._open_end(ledger_id, metadata)
        for pause_s in (0,) if metadata.closed else (0, _IN_FLIGHT_S):
            await asyncio.sleep(pause_s)
            stored = {b: await self._stored(ledger_id, metadata, end, b) for b in bookie_ids}
            if (found := find_uncovered(metadata, self._scenario, missing, end, stored)) is None:
                return None
            finding, lacking = found
        self.lacking.update(lacking)
        return finding

    async def _open_end(self, ledger_id: LedgerId, metadata: LedgerMetadata) -> EntryId:
        """Return the last stored entry. The bookies' LAC would omit the last acknowledged ones."""
        last = metadata.last_segment
        ends = [await self._last_entry(ledger_id, b) for b in last.ensemble if b in self._scenario.registered]
        return EntryId(max([last.first_entry_id - 1, *(end for end in ends if end is not None)]))

    async def _last_entry(self, ledger_id: LedgerId, bookie_id: BookieId) -> int | None:
        """Return the id of a bookie's last entry, or None if it cannot serve the ledger."""
        async with self._turns[bookie_id]:
            if bookie_id in self.unresponsive:
                return None
            try:
                _, entry = await self._pool.channel(bookie_id).read_lac(ledger_id)
                return INVALID_ENTRY_ID if entry is None else read_header(entry).entry_id
            except NEGATIVE:
                return INVALID_ENTRY_ID
            except BookKeeperError as error:
                if isinstance(error, NO_RESPONSE):
                    self.unresponsive[bookie_id] = strip_bookie_prefix(str(error), bookie_id)
                return None

    async def _stored(
        self, ledger_id: LedgerId, metadata: LedgerMetadata, end: EntryId, bookie_id: BookieId
    ) -> Availability | None:
        try:
            stored = await self._lister.stored(ledger_id, metadata, end, 0, bookie_id)
        except BookKeeperError:
            return Availability()
        return stored if isinstance(stored, Availability | None) else Availability()

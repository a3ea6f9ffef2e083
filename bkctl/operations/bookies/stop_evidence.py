"""Asks the bookies for what the stop check cannot infer from a ledger's metadata.

A bookie in an ensemble may have missed entries, and a writable bookie rejects the adds of a ledger that is in
limbo or whose directory is offline. A bookie that does not respond proves nothing.

`find_last_copy` is the one check of whether another replica remains, whether a bookie stops, gives up a
directory or is formatted.
"""

import asyncio
from collections import defaultdict
from collections.abc import Mapping, Sequence
from copy import copy
from dataclasses import replace
from itertools import batched

from bkctl.client.read.batch_reads import read_batch
from bkctl.client.transport.pool import BookiePool
from bkctl.errors import BookKeeperError
from bkctl.formats.availability import Availability
from bkctl.formats.entry import Digester, read_header
from bkctl.formats.entry_set import EntrySet
from bkctl.quorum.lac import NEGATIVE
from bkctl.quorum.stop_safety import (
    Proof,
    StopFinding,
    StopRisk,
    StopScenario,
    bookies_to_verify,
    entries_to_verify,
    listed_entries,
    may_hide_entries,
    takes_scarce_spare,
    writer_risk,
)
from bkctl.replicas.checker import ReplicaLister
from bkctl.replicas.lost_entries import bookies_holding, entries_placed_on
from bkctl.replicas.reader import BATCH_BYTES, NO_RESPONSE
from bkctl.replicas.sampling import ReplicaSampler
from bkctl.runtime.tasks import together
from bkctl.runtime.text import strip_bookie_prefix
from bkctl.types import INVALID_ENTRY_ID, BookieId, EntryId, LedgerId, LedgerMetadata, MetadataState

_IN_FLIGHT_S = 1.0  # for the newest adds to reach the rest of their write sets
_REQUESTS_PER_BOOKIE = 64
_READERS_PER_BOOKIE = 4
_ENTRIES_PER_BATCH = 2_000


class StopEvidence:
    """The queries of one stop check.

    Attributes:
        scenario: The scenario without the bookies that were down at the start.
        pool: The connections to the bookies.
        lacking: The remaining bookies that lack an entry of which the stop would take the last replica.
        unresponsive: The bookies that did not respond, with the reason.
    """

    def __init__(
        self, scenario: StopScenario, pool: BookiePool, lister: ReplicaLister, down: Mapping[BookieId, str]
    ) -> None:
        """`down` are the registered bookies that are already known not to respond, with the reason."""
        self.scenario = replace(
            scenario,
            registered=scenario.registered.difference(down),
            writable=scenario.writable.difference(down),
        )
        self.pool = pool
        self._listed = scenario
        self._lister = lister
        self._reader = ReplicaSampler(pool, share=1)
        self._readers = defaultdict[BookieId, asyncio.Semaphore](
            lambda: asyncio.Semaphore(_READERS_PER_BOOKIE)
        )
        self._turns = defaultdict[BookieId, asyncio.Semaphore](
            lambda: asyncio.Semaphore(_REQUESTS_PER_BOOKIE)
        )
        self.lacking: set[BookieId] = set()
        self.unresponsive = dict(down)

    def also_stopping(self, bookie_ids: frozenset[BookieId]) -> "StopEvidence":
        """Return the queries for a stop of more bookies, which share the connections and their limits."""
        other = copy(self)
        other.scenario = replace(
            self.scenario,
            stopping=self.scenario.stopping | bookie_ids,
            registered=self.scenario.registered | (self._listed.registered & bookie_ids),
            writable=self.scenario.writable | (self._listed.writable & bookie_ids),
        )
        other.lacking = set()
        other.unresponsive = {b: why for b, why in self.unresponsive.items() if b not in bookie_ids}
        return other

    async def writer_scenario(self, ledger_id: LedgerId, metadata: LedgerMetadata) -> StopScenario:
        """Return the scenario in which only bookies that can serve this ledger are writable.

        Replacements are queried only until the writer has enough of them.
        """
        if metadata.state is not MetadataState.OPEN:
            return self.scenario
        confirmed, ensemble = replace(self.scenario, writable=frozenset()), metadata.last_segment.ensemble
        for bookie_id in sorted(self.scenario.writable_left, key=lambda b: (b not in ensemble, b)):
            if writer_risk(metadata, confirmed) is None:
                break
            if await self._last_entry(ledger_id, bookie_id) is not None:
                confirmed = replace(confirmed, writable=confirmed.writable | {bookie_id})
        return confirmed

    def find_needed_spare(self, metadata: LedgerMetadata, confirmed: StopScenario) -> StopFinding | None:
        """Return a finding if a writer needs a stopping bookie to replace one that has failed already.

        `confirmed` is the result of `writer_scenario`.
        """
        risk = writer_risk(metadata, confirmed) if takes_scarce_spare(metadata, self.scenario) else None
        if risk is None or risk.reason is not StopRisk.ACK_QUORUM:
            return None
        writable = confirmed.writable | (self.scenario.writable & confirmed.stopping)
        without_stop = replace(confirmed, stopping=confirmed.reserved, writable=writable)
        return None if writer_risk(metadata, without_stop) else risk

    async def find_last_copy(
        self,
        ledger_id: LedgerId,
        metadata: LedgerMetadata,
        missing: frozenset[BookieId],
        *,
        for_restart: bool = False,
    ) -> StopFinding | None:
        """Return a finding unless every entry of the stopping bookies has another replica.

        With `for_restart`, a stopping bookie need not report its last entry, because the restart of an
        unresponsive bookie makes nothing unreadable. Raises BkctlError.
        """
        bookie_ids = sorted(bookies_to_verify(metadata, self.scenario, missing))
        if not bookie_ids and self.scenario.proof is Proof.QUORUM:
            return None  # the metadata decides; see `assess_stop`
        end, is_end_known = await self._find_end(ledger_id, metadata)
        unproven = entries_to_verify(metadata, self.scenario, missing, end)
        unproven = await self._find_unproven(ledger_id, metadata, end, unproven, bookie_ids)
        if unproven and not metadata.closed:
            await asyncio.sleep(_IN_FLIGHT_S)
            unproven = await self._find_unproven(ledger_id, metadata, end, unproven, bookie_ids)
        if not unproven and (is_end_known or for_restart):
            return None
        self.lacking.update(bookies_holding(metadata, unproven).intersection(bookie_ids))
        segment = metadata.segment_at(unproven.first) if unproven else metadata.last_segment
        return StopFinding(StopRisk.LAST_COPY, True, segment.first_entry_id, 0, 1, unproven.count)

    async def _find_end(self, ledger_id: LedgerId, metadata: LedgerMetadata) -> tuple[EntryId, bool]:
        """Return the last stored entry, and whether no stopping bookie can have acknowledged a later one.

        The bookies' LAC would omit the last acknowledged entries.
        """
        if metadata.closed:
            return metadata.last_entry_id, True
        last = metadata.last_segment
        members = [bookie_id for bookie_id in last.ensemble if bookie_id in self.scenario.registered]
        ends = zip(members, await together(*(self._last_entry(ledger_id, b) for b in members)), strict=True)
        reported = {bookie_id: end for bookie_id, end in ends if end is not None}
        highest = EntryId(max([last.first_entry_id - 1, *reported.values()]))
        return highest, not may_hide_entries(metadata, self.scenario, reported)

    async def _find_unproven(
        self,
        ledger_id: LedgerId,
        metadata: LedgerMetadata,
        end: EntryId,
        entries: EntrySet,
        bookie_ids: list[BookieId],
    ) -> EntrySet:
        """Return those of `entries` of which none of the bookies shows a replica."""
        for bookie_id in bookie_ids:
            if not (wanted := entries_placed_on(metadata, entries, [bookie_id])):
                continue
            if self.scenario.proof is Proof.READ:
                entries -= await self._read_intact(ledger_id, metadata, bookie_id, wanted)
            else:
                stored = await self._stored(ledger_id, metadata, end, bookie_id)
                entries -= listed_entries(metadata, bookie_id, end, stored)
        return entries

    async def _read_intact(
        self, ledger_id: LedgerId, metadata: LedgerMetadata, bookie_id: BookieId, wanted: EntrySet
    ) -> EntrySet:
        """Return those of the `wanted` entries that a bookie returns with a valid digest."""
        intact = EntrySet(wanted.step)
        async with self._readers[bookie_id]:
            if bookie_id in self.unresponsive:
                return intact
            try:
                for batch in batched(wanted, _ENTRIES_PER_BATCH):
                    found = await self._read_batch(ledger_id, metadata, bookie_id, batch)
                    intact |= EntrySet.of_ids(wanted.step, found)
            except BookKeeperError as error:
                self._note_failure(bookie_id, error)
        return intact

    async def _read_batch(
        self, ledger_id: LedgerId, metadata: LedgerMetadata, bookie_id: BookieId, entry_ids: Sequence[int]
    ) -> list[int]:
        """Return the intact entries. Those that batch reads do not provide are read one by one."""
        channel, digester = self.pool.channel(bookie_id), Digester.of(metadata)
        intact: list[int] = []
        while entry_ids and (bodies := await read_batch(channel, ledger_id, entry_ids, BATCH_BYTES)):
            received = entry_ids[: len(bodies)]
            if digester.verify_batch(ledger_id, received, bodies).invalid:
                break
            intact += received
            entry_ids = entry_ids[len(bodies) :]
        return [*intact, *await self._reader.intact(ledger_id, metadata, bookie_id, entry_ids)]

    def _note_failure(self, bookie_id: BookieId, error: BookKeeperError) -> None:
        if isinstance(error, NO_RESPONSE):
            self.unresponsive[bookie_id] = strip_bookie_prefix(str(error), bookie_id)

    async def _last_entry(self, ledger_id: LedgerId, bookie_id: BookieId) -> int | None:
        """Return the id of a bookie's last entry, or None if it cannot serve the ledger."""
        async with self._turns[bookie_id]:
            if bookie_id in self.unresponsive:
                return None
            try:
                _, entry = await self.pool.channel(bookie_id).read_lac(ledger_id)
                return INVALID_ENTRY_ID if entry is None else read_header(entry).entry_id
            except NEGATIVE:
                return INVALID_ENTRY_ID
            except BookKeeperError as error:
                self._note_failure(bookie_id, error)
                return None

    async def _stored(
        self, ledger_id: LedgerId, metadata: LedgerMetadata, end: EntryId, bookie_id: BookieId
    ) -> Availability | None:
        try:
            stored = await self._lister.stored(ledger_id, metadata, end, 0, bookie_id)
        except BookKeeperError:
            return Availability()
        return stored if isinstance(stored, Availability | None) else Availability()

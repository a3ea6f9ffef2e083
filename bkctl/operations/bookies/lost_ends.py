"""Closes a ledger whose end no recovery can determine, after an operator has accepted the loss.

A recovery needs enough bookies of the last segment to deny the entry after the end. It cannot get these
denials from a bookie that is gone, is in limbo or has a corrupt replica.

The ledger then ends at the last entry that the remaining bookies have without a gap, and never before a known
LAC. A corrupt entry that intact ones follow is not a gap: it stays inside the ledger as a lost entry.
It also ends before an entry that may be left over from an earlier ledger with the same id, or whose
replicas differ without a majority.
"""

import asyncio
import logging
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass

from bkctl.autorecovery.auditor.bookie_check import BookieCheck
from bkctl.autorecovery.auditor.lost_bookies import OUTAGE_GRACE_S
from bkctl.client.bookkeeper import BookKeeper
from bkctl.errors import DataUnknownError, DigestMatchError, ReadError
from bkctl.formats.entry import Digester, read_header
from bkctl.formats.entry_set import EntrySet, step_of
from bkctl.quorum.lac import NEGATIVE, lac_of_response
from bkctl.quorum.recovery_read import RecoveryRead
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.replicas.fragments import segments_with_ends
from bkctl.replicas.sources import SegmentReader
from bkctl.runtime.tasks import ConcurrentMap
from bkctl.types import BookieId, BookieIndex, EntryId, LedgerId, LedgerMetadata, MetadataState, Versioned

_POLL_S = 1.0
_WINDOW_ENTRIES = 1_000  # the search for stored entries stops after this many missing ones
_READS_AT_ONCE = 64
_UNDECIDED = (DataUnknownError, ReadError)  # the bookie is in limbo, or cannot read its replica

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class LedgerEnd:
    """The end of an unclosed ledger, as the registered bookies report it.

    `unknown` means that a recovery cannot confirm this end. `discarded` counts intact entries after a gap.
    """

    last_entry_id: EntryId
    length: int
    unknown: bool
    discarded: int

    def applied_to(self, metadata: LedgerMetadata) -> LedgerMetadata:
        return metadata.with_closed(self.last_entry_id, self.length)


class LedgerEndFinder:
    """Examines and fences unclosed ledgers. The caller decides whether to close them."""

    def __init__(self, client: BookKeeper, bookie_check: BookieCheck) -> None:
        self._client = client
        self._bookie_check = bookie_check

    async def registered(self, needed: Collection[BookieId]) -> frozenset[BookieId]:
        """Return the registered bookies. After a metadata outage, first give `needed` time to register."""
        outage = self._client.metadata.registration.outage
        while not (registered := await self._bookie_check.registered()).issuperset(needed):
            if not outage.ended_within(OUTAGE_GRACE_S):
                break
            await asyncio.sleep(_POLL_S)
        return registered

    async def fence(
        self, ledger_id: LedgerId, found: Versioned[LedgerMetadata], registered: Collection[BookieId]
    ) -> tuple[Versioned[LedgerMetadata], LedgerEnd]:
        """Stop the writer as a recovery does, and return the new metadata and the final end.

        Raises MetadataVersionError if the ledger has changed since `found` was read.
        """
        if found.value.state is MetadataState.OPEN:
            in_recovery = found.value.with_state(MetadataState.IN_RECOVERY)
            found = await self._client.metadata.ledgers.write(ledger_id, in_recovery, found.version)
        return found, await self.examine(ledger_id, found.value, registered)

    async def examine(
        self, ledger_id: LedgerId, metadata: LedgerMetadata, registered: Collection[BookieId]
    ) -> LedgerEnd:
        """Find the end on the registered bookies `registered`. Raises BookKeeperError if one does not
        respond."""
        schedule, segment = RoundRobinSchedule.of(metadata), metadata.last_segment
        lac = stored_until = segment.first_entry_id - 1
        deciding = []
        for index, bookie_id in enumerate(segment.ensemble):
            if bookie_id in registered:
                with suppress(*_UNDECIDED):
                    its_lac, its_last = await self._last_entry(ledger_id, metadata, bookie_id)
                    lac, stored_until = max(lac, its_lac), max(stored_until, its_last)
                    deciding.append(BookieIndex(index))
        last, first_unreadable, intact = await self._tail(ledger_id, metadata, registered, lac, stored_until)
        leftover, running = None, {*segment.ensemble} & {*registered}
        if metadata.state is MetadataState.IN_RECOVERY and len(deciding) == len(running):
            leftover = await self._find_leftover(ledger_id, metadata, deciding, intact.within(lac + 1, last))
        if leftover is not None:
            last = leftover - 1
        discarded = intact.count - intact.within(lac + 1, last).count
        readable, length = await self._last_readable(ledger_id, metadata, registered, last)
        recoverable = (
            leftover is None
            and schedule.covers_ensemble(deciding)
            and readable == last
            and await self._is_decided(ledger_id, metadata, registered, EntryId(first_unreadable))
        )
        return LedgerEnd(EntryId(last), length, not recoverable, discarded)

    async def _find_leftover(
        self,
        ledger_id: LedgerId,
        metadata: LedgerMetadata,
        deciding: Collection[BookieIndex],
        intact: EntrySet,
    ) -> int | None:
        """Return the first of the `intact` entries that a recovery cannot choose a replica of, or None."""
        schedule, digester = RoundRobinSchedule.of(metadata), Digester.of(metadata)

        async def if_left_over(entry_id: int) -> int | None:
            read = RecoveryRead(schedule, EntryId(entry_id), digester.digest_bytes)
            for index in filter(deciding.__contains__, schedule.write_set(EntryId(entry_id))):
                channel = self._client.pool.channel(metadata.last_segment.ensemble[index], recovery=True)
                with suppress(DigestMatchError, *NEGATIVE, *_UNDECIDED):
                    body = await channel.read_entry(ledger_id, entry_id, fence_key=digester.master_key)
                    digester.open_entry(body, ledger_id, entry_id)
                    read.found(index, body)
            most, second, *_ = [*sorted((len(holders) for _, holders in read.versions), reverse=True), 0, 0]
            return None if most > second else entry_id

        async with ConcurrentMap(if_left_over, intact, _READS_AT_ONCE) as results:
            async for leftover in results:
                if leftover is not None:
                    return leftover
        return None

    async def _last_entry(
        self, ledger_id: LedgerId, metadata: LedgerMetadata, bookie_id: BookieId
    ) -> tuple[int, int]:
        """Return the LAC and the last entry of one bookie; -1 if it has none or they are corrupt."""
        digester, channel = Digester.of(metadata), self._client.pool.channel(bookie_id, recovery=True)
        lac = last = -1
        with suppress(DigestMatchError, *NEGATIVE):
            body = await channel.read_last(ledger_id, fence_key=_fence_key(metadata))
            header = digester.open_last_entry(body, ledger_id)
            lac, last = header.lac, header.entry_id
        with suppress(DigestMatchError, *NEGATIVE, *_UNDECIDED):  # readers also believe an explicit LAC
            packet, _ = await channel.read_lac(ledger_id)
            lac = max(lac, lac_of_response(digester, ledger_id, packet, None))
        return lac, last

    async def _tail(
        self,
        ledger_id: LedgerId,
        metadata: LedgerMetadata,
        registered: Collection[BookieId],
        lac: int,
        stored_until: int,
    ) -> tuple[int, int, EntrySet]:
        """Read past `lac`. Return the end, the first unreadable entry, and the intact entries."""
        sources = SegmentReader(
            self._client.copies.entries, ledger_id, metadata, metadata.last_segment, registered
        )
        step, start = step_of(metadata), lac + 1
        intact = corrupt = EntrySet(step)
        first, more = start, True
        while more:
            window = EntrySet.of_ranges(step, [(first, first + _WINDOW_ENTRIES - 1)])
            first += _WINDOW_ENTRIES
            more = first <= stored_until
            async for salvage in sources.read_all(window - sources.unavailable(window)):
                intact |= EntrySet.of_ids(step, salvage.found)
                corrupt |= EntrySet.of_ids(step, salvage.corrupt)
                # A bookie in limbo reports no LAC, but its entries carry one.
                lac = max([lac, *(read_header(body).lac for body in salvage.found.values())])
                more = more or bool(salvage.found)
        unreadable = EntrySet.of_ranges(step, [(start, first)]) - intact
        gap = (unreadable - corrupt).within(lac + 1, first).first
        last = max([lac, *(run[1] for run in intact.within(start, gap).runs)])
        return last, unreadable.first, intact

    async def _last_readable(
        self, ledger_id: LedgerId, metadata: LedgerMetadata, registered: Collection[BookieId], last: int
    ) -> tuple[int, int]:
        """Return the last intact entry up to `last`, and the ledger's length there, or (-1, 0)."""
        for segment, segment_last in reversed(list(segments_with_ends(metadata, last))):
            sources = SegmentReader(self._client.copies.entries, ledger_id, metadata, segment, registered)
            end, count = segment_last, 1
            while end >= segment.first_entry_id:
                start = max(segment.first_entry_id, end + 1 - count)
                window, newest = EntrySet.of_ranges(step_of(metadata), [(start, end)]), (-1, 0)
                async for salvage in sources.read_all(window - sources.unavailable(window)):
                    newest = max([newest, *((e, read_header(b).length) for e, b in salvage.found.items())])
                if newest[0] >= 0:
                    return newest
                end, count = start - 1, 2 * count
        return -1, 0

    async def _is_decided(
        self,
        ledger_id: LedgerId,
        metadata: LedgerMetadata,
        registered: Collection[BookieId],
        entry_id: EntryId,
    ) -> bool:
        """Whether a recovery gets past this entry: enough bookies deny it, or a writer has just added it."""
        schedule, denials = RoundRobinSchedule.of(metadata), 0
        key = _fence_key(metadata)
        for index in schedule.write_set(entry_id):
            if (bookie_id := metadata.last_segment.ensemble[index]) in registered:
                try:
                    body = await self._client.pool.channel(bookie_id).read_entry(
                        ledger_id, entry_id, fence_key=key
                    )
                    Digester.of(metadata).open_entry(body, ledger_id, entry_id)
                    return True
                except NEGATIVE:
                    denials += 1
                except (DigestMatchError, *_UNDECIDED) as error:
                    log.debug("ledger %d: %s", ledger_id, error)
        return denials >= schedule.entry_coverage


def _fence_key(metadata: LedgerMetadata) -> bytes | None:
    """Return the key for fencing reads once a recovery has begun, because they must not stop a writer.

    Only a fencing read reveals a possible leftover, or a replica that its bookie has released.
    """
    return Digester.of(metadata).master_key if metadata.state is MetadataState.IN_RECOVERY else None

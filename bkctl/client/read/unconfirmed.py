"""Finds the entries of an open ledger that bookies store, but that a new reader may not see.

A live writer confirms its entries within moments, and a killed one never does. An explicit LAC may have
reached only one bookie, so an entry counts as confirmed only if every possible reader learns of it.
"""

import asyncio
from contextlib import suppress

from bkctl.client.reader import LedgerReader, lac_wait_s
from bkctl.client.transport.pool import BookiePool
from bkctl.errors import BookKeeperError, ReadError
from bkctl.formats.entry import Digester, read_header
from bkctl.quorum.lac import NEGATIVE, guaranteed_lac, lac_of_response
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.runtime.backoff import Backoff
from bkctl.runtime.tasks import ConcurrentMap
from bkctl.types import INVALID_ENTRY_ID, BookieIndex, EntryId

_RECHECK_S, _RECHECK_S_MAX = 0.02, 0.25


class UnconfirmedEntries:
    """Asks the last ensemble of a reader's ledger. Its methods raise ReadError if too few bookies respond."""

    def __init__(self, pool: BookiePool, reader: LedgerReader, password: bytes | None) -> None:
        self._pool = pool
        self._reader = reader
        self._digester = Digester.of(reader.metadata, password)

    @property
    def _round_trip_s(self) -> float:
        return self._pool.channel(self._reader.metadata.last_segment.ensemble[0]).round_trip_s

    async def find(self) -> range:
        """Return the ids of the unconfirmed entries, which include all that may have been acknowledged."""
        metadata = self._reader.metadata
        if metadata.closed:
            return range(0)
        schedule, segment = RoundRobinSchedule.of(metadata), metadata.last_segment
        lacs: dict[BookieIndex, EntryId] = {}
        stored: list[int] = [INVALID_ENTRY_ID]

        async def ask(index: int) -> None:
            ledger_id = self._reader.ledger_id
            with suppress(BookKeeperError):
                try:
                    packet, last = await self._pool.channel(segment.ensemble[index]).read_lac(ledger_id)
                except NEGATIVE:
                    lacs[BookieIndex(index)] = INVALID_ENTRY_ID
                    return
                lacs[BookieIndex(index)] = lac_of_response(self._digester, ledger_id, packet, last)
                if last:
                    stored.append(read_header(last).entry_id)

        size = len(segment.ensemble)
        with suppress(TimeoutError):
            async with (
                asyncio.timeout(None) as limit,
                ConcurrentMap(ask, range(size), size, ordered=False) as asked,
            ):
                async for _ in asked:
                    if limit.when() is None and guaranteed_lac(schedule, lacs) is not None:
                        # A bookie that lags this far behind enough others is not heard by readers either.
                        grace_s = 2 * lac_wait_s(self._round_trip_s)
                        limit.reschedule(asyncio.get_running_loop().time() + grace_s)
        if (lac := guaranteed_lac(schedule, lacs)) is None:
            raise ReadError(f"ledger {self._reader.ledger_id}: too few bookies reported its last entry")
        return range(max(lac + 1, segment.first_entry_id), max(stored) + 1)

    async def stays_unconfirmed(self, entry_id: int, wait_s: float) -> bool:
        """Return whether an entry is still unconfirmed after its writer has had `wait_s` to confirm it."""
        backoff = Backoff(_RECHECK_S, _RECHECK_S_MAX)
        while entry_id in await self.find():
            if wait_s <= 0:
                return True
            delay_s = min(wait_s, backoff.take())
            wait_s -= delay_s + self._round_trip_s  # the writer has the time of the next query too
            await asyncio.sleep(delay_s)
        return False

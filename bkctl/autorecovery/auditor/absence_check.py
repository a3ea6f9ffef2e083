"""Checks the ledgers that were open while a bookie was in maintenance or briefly down.

If the ack quorum is smaller than the write quorum, a writer can continue without a bookie. No audit marks its
ledger, because the bookie never counted as lost.

Invariants:

1. A ledger is checked if it is unclosed, or if its metadata may have changed since the absence began.
2. An unclosed ledger is checked again later, because its writer needs time to notice the bookie's return.
3. A maintenance stays on record until its ledgers are checked, so that the next auditor can repeat the work.
   Other absences are known only to the auditor that has observed them.
"""

import asyncio
import logging
import math
from collections.abc import Collection, Mapping
from contextlib import suppress

from bkctl.autorecovery.auditor.bookie_check import BookieCheck, ledger_bookies
from bkctl.autorecovery.auditor.ledger_check import AllLedgersCheck
from bkctl.client.bookkeeper import BookKeeper
from bkctl.errors import CorruptDataError
from bkctl.formats.maintenance import Absence
from bkctl.types import BookieId, LedgerId, LedgerMetadata

_AGAIN_S = 60.0  # twice the longest interval at which a writer retries a bookie
_MARGIN_MS = 120_000  # a killed bookie stays registered for a while, and the store's servers differ in time

log = logging.getLogger(__name__)


class AbsenceCheck:
    """Gets the auditor's observations, and marks the ledgers of which a returned bookie lacks entries."""

    def __init__(self, client: BookKeeper, bookie_check: BookieCheck) -> None:
        self._store = client.metadata
        self._check = AllLedgersCheck(client, bookie_check, bookie_check.checker)
        self._clock = asyncio.get_running_loop().time
        self._changed = asyncio.Event()
        self._registered: frozenset[BookieId] = frozenset()
        self._left_s: dict[BookieId, float] = {}  # when each bookie went down, until its ledgers are selected
        self._recorded: set[Absence] = set()
        self._scanned: set[Absence] = set()
        self._due_s: dict[LedgerId, float] = {}
        self._unclosed: set[LedgerId] = set()  # those of `_due_s` that need two more checks

    def observe(self, registered: frozenset[BookieId], recorded: Collection[Absence]) -> None:
        """Note the registered bookies, and the ended maintenances that the store lists."""
        for bookie_id in self._registered - registered:
            self._left_s.setdefault(bookie_id, self._clock())
        self._registered = registered
        self._recorded = {each for each in recorded if each.bookie_id in registered}
        self._scanned &= self._recorded
        self._changed.set()

    async def run(self) -> None:
        """Run until cancelled. Raises MetadataStoreError."""
        while True:
            self._changed.clear()
            try:
                await self._select_ledgers()
                await self._check_due()
                next_s = min(self._due_s.values(), default=None)
            except CorruptDataError as error:
                log.warning("cannot check the ledgers of bookies that have returned: %s", error)
                next_s = self._clock() + _AGAIN_S
            with suppress(TimeoutError):
                async with asyncio.timeout_at(next_s):
                    await self._changed.wait()

    async def _select_ledgers(self) -> None:
        recorded, returned = self._recorded - self._scanned, self._left_s.keys() & self._registered
        since_ms: dict[BookieId, float] = {each.bookie_id: each.since_ms for each in recorded}
        for bookie_id in sorted(returned):
            now_ms = await self._store.maintenance.now_ms()
            left_ms = now_ms - (self._clock() - self._left_s[bookie_id]) * 1000
            since_ms[bookie_id] = min(left_ms, since_ms.get(bookie_id, math.inf))
        if since_ms:
            await self._scan(since_ms)
        self._scanned |= recorded & self._recorded
        for bookie_id in returned & self._registered:
            del self._left_s[bookie_id]

    async def _scan(self, since_ms: Mapping[BookieId, float]) -> None:
        async def select(ledger_id: LedgerId, metadata: LedgerMetadata, absent: set[BookieId]) -> None:
            if metadata.closed:
                first_ms = min(since_ms[bookie_id] for bookie_id in absent) - _MARGIN_MS
                if not await self._store.ledgers.may_have_changed(ledger_id, first_ms):
                    return
            else:
                self._unclosed.add(ledger_id)
            self._due_s[ledger_id] = self._clock()

        async for group in self._store.ledgers.scan(lambda _: None):  # the audit reports stray nodes
            await asyncio.gather(
                *(
                    select(ledger_id, found, absent)
                    for ledger_id, found in group
                    if isinstance(found, LedgerMetadata)
                    and found.ack_quorum_size < found.write_quorum_size
                    and (absent := ledger_bookies(found) & since_ms.keys())
                )
            )

    async def _check_due(self) -> None:
        now_s = self._clock()
        due = sorted(ledger_id for ledger_id, due_s in self._due_s.items() if due_s <= now_s)
        again = self._unclosed.intersection(due).union(await self._check.check_ledgers(due))
        self._unclosed -= again
        for ledger_id in due:
            del self._due_s[ledger_id]
        self._due_s |= dict.fromkeys(again, self._clock() + _AGAIN_S)
        if self._scanned and not self._due_s:
            await self._store.maintenance.remove_checked(self._scanned)

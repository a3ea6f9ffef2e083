"""Reads the last add confirmed of ledgers that are not closed, in a bounded time and without fencing them."""

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass

from bkctl.client.bookkeeper import BookKeeper
from bkctl.errors import BkctlError
from bkctl.formats.entry import Digester
from bkctl.inspection.bookie_status import query_lac
from bkctl.inspection.facts import LacResponse
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.runtime import running_time
from bkctl.runtime.tasks import map_concurrently
from bkctl.types import BookieId, BookieIndex, LedgerId, LedgerMetadata

_LEDGERS_AT_ONCE = 64


@dataclass(frozen=True, slots=True)
class CurrentLac:
    """What the last ensemble of a ledger reports.

    Attributes:
        lac: The highest LAC, or None if no bookie reported one.
        reports: The number of bookies that reported one.
        unresponsive: The bookies of that ensemble that did not respond.
        is_complete: Whether every ack quorum includes one that reported, so that `lac` cannot be too low.
        beyond_lac: How far the entries on those bookies extend after the LAC.
    """

    lac: int | None
    reports: int
    unresponsive: frozenset[BookieId]
    is_complete: bool
    beyond_lac: int = 0


async def read_current_lacs(
    client: BookKeeper, ledgers: Mapping[LedgerId, LedgerMetadata], timeout_s: float
) -> dict[LedgerId, CurrentLac]:
    """Query the last ensemble of each ledger. A bookie that once exceeds `timeout_s` is not asked again."""
    unresponsive: set[BookieId] = set()
    last_stored = dict.fromkeys(ledgers, -1)

    async def ask(ledger_id: LedgerId, bookie_id: BookieId) -> int | None:
        if bookie_id in unresponsive:
            return None
        try:
            digester = Digester.of(ledgers[ledger_id], None)
            async with running_time.timeout(timeout_s):
                status = await query_lac(client, ledger_id, bookie_id, digester)
            response, lac = status.response, status.lac
            if status.last_entry_id is not None:
                last_stored[ledger_id] = max(last_stored[ledger_id], status.last_entry_id)
        except TimeoutError:
            response, lac = LacResponse.SILENT, None
        except BkctlError:  # for example, the digest needs a password that the metadata lacks
            return None
        if response is LacResponse.SILENT:
            unresponsive.add(bookie_id)
        return lac

    async def read(ledger_id: LedgerId) -> CurrentLac:
        segment = ledgers[ledger_id].last_segment
        responses = await asyncio.gather(*(ask(ledger_id, each) for each in segment.ensemble))
        lacs = [lac for lac in responses if lac is not None]
        # The entries before the last segment are confirmed, although its bookies may not have heard so.
        highest = max(*lacs, segment.first_entry_id - 1) if lacs else None
        beyond = 0 if highest is None else max(last_stored[ledger_id] - highest, 0)
        reported = {BookieIndex(index) for index, lac in enumerate(responses) if lac is not None}
        is_complete = RoundRobinSchedule.of(ledgers[ledger_id]).covers_ensemble(reported)
        silent = frozenset(unresponsive.intersection(segment.ensemble))
        return CurrentLac(highest, len(lacs), silent, is_complete, beyond)

    ledger_ids = [each for each in ledgers if ledgers[each].segments]
    return dict(zip(ledger_ids, await map_concurrently(read, ledger_ids, _LEDGERS_AT_ONCE), strict=True))

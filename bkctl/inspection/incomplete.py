"""Finds bookies that lost entries and have not copied all of them back yet.

Such a bookie is registered and responds. It reports "data unknown" only for a ledger of which it may lack
entries (see `server.integrity`), so each bookie is queried for a sample of its ledgers.
"""

import asyncio
import random
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from functools import partial

from bkctl.client.transport.pool import BookiePool
from bkctl.errors import BookKeeperError
from bkctl.quorum.lac import NEGATIVE
from bkctl.runtime.tasks import ConcurrentMap
from bkctl.types import BookieId, LedgerId

_LEDGERS_MAX = 500  # of a bookie: enough to notice that it lacks something of one in a hundred
_REQUESTS_AT_ONCE = 32  # ledgers of a bookie


class LedgerSample:
    """A uniform random sample of each bookie's ledgers."""

    def __init__(self) -> None:
        self.by_bookie: defaultdict[BookieId, list[LedgerId]] = defaultdict(list)
        self._seen: Counter[BookieId] = Counter()

    def add(self, ledger_id: LedgerId, bookie_ids: Iterable[BookieId]) -> None:
        """Record that these bookies should have entries of the ledger."""
        for bookie_id in bookie_ids:
            kept = self.by_bookie[bookie_id]
            self._seen[bookie_id] += 1
            if len(kept) < _LEDGERS_MAX:
                kept.append(ledger_id)
            elif (place := random.randrange(self._seen[bookie_id])) < _LEDGERS_MAX:
                kept[place] = ledger_id


async def may_lack_entries(pool: BookiePool, bookie_id: BookieId, ledger_id: LedgerId) -> bool:
    """Return whether the bookie reports that it may have lost entries of the ledger, or does not respond."""
    try:
        await pool.channel(bookie_id).read_lac(ledger_id)
    except NEGATIVE:
        return False
    except BookKeeperError:
        return True
    return False


async def find_incomplete_bookies(pool: BookiePool, sample: LedgerSample) -> frozenset[BookieId]:
    """Return the bookies that may lack entries of a ledger in the sample."""

    async def lacks_any(bookie_id: BookieId, ledger_ids: Sequence[LedgerId]) -> bool:
        ask = partial(may_lack_entries, pool, bookie_id)
        async with ConcurrentMap(ask, ledger_ids, _REQUESTS_AT_ONCE) as responses:
            async for may_lack in responses:
                if may_lack:
                    return True
        return False

    found = await asyncio.gather(*(lacks_any(*asked) for asked in sample.by_bookie.items()))
    return frozenset(b for b, lacks in zip(sample.by_bookie, found, strict=True) if lacks)

"""Orders bookies by the space that they still accept, for disk-weighted placement.

Source: upstream BookieInfoReader.
"""

import asyncio
import random
from collections.abc import Callable, Iterable

from bkctl.client.settings import ClientSettings
from bkctl.client.transport.pool import BookiePool
from bkctl.errors import BookKeeperError
from bkctl.placement.weights import weighted_order, weights
from bkctl.runtime import running_time
from bkctl.types import BookieId

_TIMEOUT_S = 1.0  # the longest that a request may delay the creation of a ledger
_RETRY_S = 60.0  # after a failed request


class BookieInfoReader:
    """Caches the usable space of bookies. A bookie that has never responded counts as the fullest."""

    def __init__(
        self, pool: BookiePool, settings: ClientSettings, draw: Callable[[], float] = random.random
    ) -> None:
        self._pool = pool
        self._interval_s = settings.free_disk_interval_ms / 1000
        self._multiple_max = settings.weight_multiple_max
        self._draw = draw
        self._free: dict[BookieId, int] = {}
        self._due_s: dict[BookieId, float] = {}

    async def order(self, bookies: list[BookieId]) -> list[BookieId]:
        """Return the bookies in a random order that is weighted by usable and reclaimable space."""
        now = asyncio.get_running_loop().time()
        await self._refresh([b for b in bookies if self._due_s.get(b, 0) <= now])
        weight = weights({b: self._free.get(b, 0) for b in bookies}, self._multiple_max)
        return weighted_order(bookies, weight, [self._draw() for _ in bookies])

    async def _refresh(self, bookies: Iterable[BookieId]) -> None:
        await asyncio.gather(*map(self._refresh_one, bookies))

    async def _refresh_one(self, bookie_id: BookieId) -> None:
        now = asyncio.get_running_loop().time()
        self._due_s[bookie_id] = now + _RETRY_S
        try:
            async with running_time.timeout(_TIMEOUT_S):
                capacity = await self._pool.channel(bookie_id).capacity()
        except BookKeeperError, TimeoutError:
            return
        self._free[bookie_id] = max(1, capacity.usable_bytes + capacity.reclaimable_bytes)  # 0 is unknown
        self._due_s[bookie_id] = now + self._interval_s

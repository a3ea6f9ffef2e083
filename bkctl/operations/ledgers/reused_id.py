"""Checks the id that an operator chooses for a new ledger against the remains of a deleted one.

Bookies keep a deleted ledger's entries until their next garbage collection, and entries carry only the
ledger's id. A recovery of a new ledger with that id would therefore take the old entries for its own.
"""

import asyncio
from typing import TYPE_CHECKING

from bkctl.errors import BookKeeperError
from bkctl.runtime import running_time
from bkctl.types import BookieId, LedgerId

if TYPE_CHECKING:
    from bkctl.client.bookkeeper import BookKeeper

_RESPONSE_S = 2.0  # an unresponsive bookie must not hold up the creation for a whole read timeout


async def bookies_with_entries(client: "BookKeeper", ledger_id: LedgerId) -> list[BookieId]:
    """Return the registered bookies that list entries of this id, in order.

    The request also stops a garbage collection that is about to delete the id on a bookie. Bookies that do
    not respond are left out.
    """

    async def has_entries(bookie_id: BookieId) -> bool:
        try:
            async with running_time.timeout(_RESPONSE_S):
                return (await client.pool.channel(bookie_id).list_entries(ledger_id)).entry_count > 0
        except (BookKeeperError, TimeoutError):
            return False

    registration = client.metadata.registration
    bookie_ids = sorted((await registration.sets()).registered)
    found = await asyncio.gather(*map(has_entries, bookie_ids))
    return [bookie_id for bookie_id, has in zip(bookie_ids, found, strict=True) if has]

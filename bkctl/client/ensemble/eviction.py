"""Lets a writer's replacement bookie delete an earlier ledger that had the same id.

A bookie that was down when the id was reused still has that ledger. Once the metadata names the bookie, it
can no longer prove that none of its entries belong to the new ledger, so it would keep and serve them.
"""

import logging

from bkctl.client.transport.pool import BookiePool
from bkctl.errors import BookKeeperError
from bkctl.formats.ledger_identity import identity_of
from bkctl.runtime import running_time
from bkctl.types import BookieId, LedgerId, LedgerMetadata

_RESPONSE_S = 2.0  # adds may be waiting for the ensemble change

log = logging.getLogger(__name__)


async def evict_earlier_ledger(
    pool: BookiePool, ledger_id: LedgerId, metadata: LedgerMetadata, bookie_id: BookieId
) -> None:
    """Request the deletion. If it fails, the bookie still checks the id at the writer's first add."""
    try:
        async with running_time.timeout(_RESPONSE_S):
            await pool.channel(bookie_id).contents(ledger_id, identity_of(metadata), evict=True)
    except (BookKeeperError, TimeoutError) as error:
        log.info("ledger %d: cannot check %s for an earlier ledger: %r", ledger_id, bookie_id, error)

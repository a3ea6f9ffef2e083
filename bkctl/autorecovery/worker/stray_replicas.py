"""Finds a fragment on a bookie that the metadata does not name, after the metadata was restored.

A replica that moved after the backup is still on its new bookie, which keeps it while the bookies in the
metadata lack entries. If it is the only one, re-replication has no source, so the move is repeated in the
metadata instead. The caller holds the ledger's replication lock.
"""

import logging
from dataclasses import replace

from bkctl.autorecovery.auditor.bookie_check import BookieCheck
from bkctl.client.bookkeeper import BookKeeper
from bkctl.errors import BookKeeperError, MetadataStoreError, MetadataVersionError
from bkctl.metadata.generations import Generations
from bkctl.replicas.fragments import LedgerFragment, current_fragment, with_replacement
from bkctl.replicas.membership import MembershipCheck
from bkctl.types import BookieId, LedgerId, LedgerMetadata

log = logging.getLogger(__name__)


async def adopt_stray_replica(
    client: BookKeeper, bookie_check: BookieCheck, ledger_id: LedgerId, fragment: LedgerFragment
) -> bool:
    """Replace the fragment's bookie with one that has all its entries. Return whether there was one."""
    store = client.metadata
    if await Generations(store.tree, store.root, store.layout.manager).restore_id() is None:
        return False
    current = await store.ledgers.read(ledger_id)
    full_fragment = current_fragment(current.value, fragment)
    if full_fragment is None or not full_fragment.stripe.entry_count:
        return False
    for bookie_id in sorted(await bookie_check.registered()):
        wanted = with_replacement(current.value, full_fragment, bookie_id)
        if wanted is None or not await _has_fragment(
            client, bookie_check, ledger_id, wanted, full_fragment, bookie_id
        ):
            continue
        if not await store.underreplication.holds_lock(ledger_id):
            return False
        try:
            await store.ledgers.write(ledger_id, wanted, current.version)
        except MetadataVersionError:
            return False
        log.info(
            "ledger %d: %s has the replicas of %s and replaces it", ledger_id, bookie_id, fragment.bookie_id
        )
        return True
    return False


async def _has_fragment(
    client: BookKeeper,
    bookie_check: BookieCheck,
    ledger_id: LedgerId,
    metadata: LedgerMetadata,
    full_fragment: LedgerFragment,
    bookie_id: BookieId,
) -> bool:
    # One entry is checked first, because a bookie that cannot list its entries is read completely.
    first = replace(full_fragment.stripe, last=full_fragment.stripe.next_at(full_fragment.stripe.first))
    try:
        for stripe in (first, full_fragment.stripe):
            if await bookie_check.checker.find_missing_entries(ledger_id, metadata, stripe, bookie_id):
                return False
        await MembershipCheck(client, ledger_id, metadata, bookie_id).without_copy()
    except MetadataStoreError:
        raise
    except BookKeeperError as error:
        log.info("ledger %d: cannot use the replicas of %s: %s", ledger_id, bookie_id, error)
        return False
    return True

"""Keeps ledgers from depending on a bookie that is being decommissioned.

A decommissioned bookie may still run and serve entries, but its disks are about to be discarded. Two checks
in opposite order close the race between a decommission and an operation that names the bookie in a ledger:

- The decommission deletes the cookie, and then scans the ledgers once more.
- The operation writes the ledger, and then reads the cookie. It reverts its write if the cookie is gone.
"""

from collections.abc import Iterable

from bkctl.metadata.store import MetadataStore
from bkctl.types import BookieId


async def first_decommissioned(store: MetadataStore, bookie_ids: Iterable[BookieId]) -> BookieId | None:
    """Return a bookie that has no cookie and is not writable, or None. Raises MetadataStoreError."""
    wanted = [*bookie_ids]
    cookies = await store.cookies.read_many(wanted)
    without_cookie = [bookie_id for bookie_id in wanted if bookie_id not in cookies]
    writable = await store.registration.writable() if without_cookie else []
    return next((bookie_id for bookie_id in without_cookie if bookie_id not in writable), None)

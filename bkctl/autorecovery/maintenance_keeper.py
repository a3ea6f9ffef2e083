"""Ends the maintenance of bookies when it expires, and so restores lostBookieRecoveryDelay.

Every autorecovery process runs a keeper, because the auditor may be Apache BookKeeper's.
"""

import asyncio
import logging

from bkctl.errors import CorruptDataError, MetadataStoreError
from bkctl.metadata.retry import is_temporary
from bkctl.metadata.store import MetadataStore
from bkctl.runtime.tasks import wait_for

_RETRY_S = 1.0
_WAIT_S_MAX = 60.0  # the store's clock may be adjusted meanwhile

log = logging.getLogger(__name__)


async def keep_maintenance(store: MetadataStore) -> None:
    """Run until cancelled."""
    changed = asyncio.Event()
    end_watch = store.maintenance.watch(changed.set)  # it also fires in each new session
    try:
        await changed.wait()
        while True:
            changed.clear()
            try:
                wait_s = await _expire(store)
            except CorruptDataError as error:
                log.warning("%s", error)
                wait_s = None
            except MetadataStoreError as error:
                if not is_temporary(error):
                    raise
                log.debug("cannot check the maintenance of bookies: %s", error)
                wait_s = _RETRY_S
            await wait_for(changed, wait_s)
    finally:
        end_watch()


async def _expire(store: MetadataStore) -> float | None:
    """Remove the expired reservations. Return the seconds until the next check, or None if none is needed."""
    maintenance = store.maintenance
    await maintenance.register_keeper()
    if not (reservations := (await maintenance.state()).reservations):
        return None
    first = min(reservations, key=lambda each: each.until_ms)
    if (left_ms := first.until_ms - await maintenance.now_ms()) > 0:
        return min(left_ms / 1000 + 0.001, _WAIT_S_MAX)
    await maintenance.remove_expired()
    if first not in (await maintenance.state()).reservations:
        log.warning("the maintenance of bookie %s has expired", first.bookie_id)
    return _RETRY_S

"""Distinguishes a running bookie from a lost one whose registration has not expired yet."""

import asyncio
from typing import TYPE_CHECKING

from bkctl.errors import BkctlError, MetadataStoreError
from bkctl.metadata.registration import READONLY_PARENT, WRITABLE_PARENT
from bkctl.operations.progress import ProgressCallback, notify
from bkctl.types import BookieId

if TYPE_CHECKING:
    from bkctl.metadata.store import MetadataStore

_RESPONSE_TIMEOUT_MS = 3_000
_POLL_S = 0.25


async def is_running(
    store: "MetadataStore", bookie_id: BookieId, session_timeout_ms: int, progress: ProgressCallback | None
) -> bool:
    """Return whether a bookie is registered. If it does not respond, first wait for its session to expire.

    Only the metadata store decides, because an unresponsive bookie may still serve other clients. With a
    `session_timeout_ms` of 0, the bookie is not contacted.
    """
    owners = await _registration_owners(store, bookie_id)
    if not owners:
        return False
    never_expires = 0 in owners
    if never_expires or not session_timeout_ms or await _responds(store, bookie_id):
        return True
    wait_s = 2 * session_timeout_ms / 1000  # the store may round the timeout up, and expires sessions late
    notify(
        progress,
        f"bookie {bookie_id} is registered but does not respond; waiting up to {wait_s:.0f} s for its session"
        " to expire",
    )
    clock = asyncio.get_running_loop().time
    deadline_s = clock() + wait_s
    while True:
        timed_out = clock() >= deadline_s
        if not await _registration_owners(store, bookie_id):
            return False
        if timed_out:
            return True
        await asyncio.sleep(_POLL_S)


async def _registration_owners(store: "MetadataStore", bookie_id: BookieId) -> set[int]:
    # The bookie may move to the other list between two reads, so the first list is read again.
    parents = (WRITABLE_PARENT, READONLY_PARENT, WRITABLE_PARENT)
    found = [await store.tree.exists(f"{store.root}/{parent}/{bookie_id}") for parent in parents]
    return {stat.owner for stat in found if stat is not None}


async def _responds(store: "MetadataStore", bookie_id: BookieId) -> bool:
    from bkctl.client.factory import temporary_pool

    async with temporary_pool(store.registration.locate, _RESPONSE_TIMEOUT_MS) as pool:
        try:
            await pool.channel(bookie_id).bookie_info()
        except MetadataStoreError:
            raise
        except BkctlError:
            return False
    return True

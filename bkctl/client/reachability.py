"""Probes whether this machine reaches any bookie, for the rule in `quorum.reachability`.

Commands and administrative operations use this. Readers and writers do not, because they outlast outages.
"""

import asyncio
from collections.abc import Awaitable, Sequence
from typing import TYPE_CHECKING

from bkctl.errors import BookiesUnreachableError, BookKeeperError, ClientClosedError, RefusedError
from bkctl.quorum.reachability import Failure, Unreachable, find_unreachable
from bkctl.runtime.tasks import ConcurrentMap, cancel, shielded, supervised, wait_for
from bkctl.types import BookieId

if TYPE_CHECKING:
    from bkctl.client.bookkeeper import BookKeeper


_PROBES_AT_ONCE = 512  # if packets are dropped, each probe lasts for a whole timeout
# The first bookie has this long before the others are probed too. The round trips cover its lookup and TLS.
_HEAD_START_S, _HEAD_START_ROUND_TRIPS = 0.25, 8


async def probe_bookies(client: "BookKeeper") -> Unreachable | None:
    """Return the finding if no registered bookie responds. In a healthy cluster, only one is probed.

    Raises:
        MetadataStoreError: The registrations cannot be read.
    """
    registration, loop = client._metadata.registration, asyncio.get_running_loop()
    started_s = loop.time()
    registered = (await client._retry_store(registration.sets)).registered
    head_start_s = _HEAD_START_S + _HEAD_START_ROUND_TRIPS * (loop.time() - started_s)
    failures = await _probe_until_response(client, sorted(registered), head_start_s)
    if find_unreachable(registered, failures) is None:
        return None
    # Registrations may have expired meanwhile, and an outage of the store also fails the probes' lookups.
    return find_unreachable((await client._retry_store(registration.sets)).registered, failures)


async def _probe_until_response(
    client: "BookKeeper", bookie_ids: Sequence[BookieId], head_start_s: float
) -> dict[str, Failure]:
    failures: dict[str, Failure] = {}
    failed = asyncio.Event()

    async def responds(bookie_id: BookieId) -> bool:
        if bookie_id != bookie_ids[0]:
            await wait_for(failed, head_start_s)
        try:
            await client.pool.channel(bookie_id).capacity()
        except ClientClosedError:
            raise
        except BookKeeperError as error:
            if not (failure := Failure.of(error)).is_response:
                failures[bookie_id] = failure
                failed.set()
        return bookie_id not in failures

    async with ConcurrentMap(responds, bookie_ids, _PROBES_AT_ONCE, ordered=False) as probes:
        async for has_responded in probes:
            if has_responded:
                break
    return failures


async def require_bookies(client: "BookKeeper") -> None:
    """Raise BookiesUnreachableError if no registered bookie responds. Call it before the first change."""
    if unreachable := await probe_bookies(client):
        raise BookiesUnreachableError(str(unreachable))


async def with_bookies[T](client: "BookKeeper", query: Awaitable[T]) -> T:
    """Await a query that changes nothing beside `require_bookies`, so that the check adds no round trip.

    BookiesUnreachableError ends the query. It also replaces its result, its refusal or a bookie's error,
    because those would describe the bookies as down.
    """
    check = asyncio.create_task(require_bookies(client))
    try:
        async with supervised(lambda: shielded(check)):
            result = await query
    except BookKeeperError, RefusedError:
        await check
        raise
    else:
        await check
        return result
    finally:
        await cancel([check])

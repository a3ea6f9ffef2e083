"""Checks that a new writer could write, before it stops the current one. Nothing is changed."""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.replication import Replication, RequestedReplication
from bkctl.errors import (
    BookieHandleNotAvailableError,
    BookKeeperError,
    NoSuchLedgerOnMetadataServerError,
    NotEnoughBookiesError,
    RequestTimeoutError,
    SecurityError,
)
from bkctl.runtime.tasks import ConcurrentMap
from bkctl.streams.lock import owner_of
from bkctl.streams.store import StreamStore
from bkctl.types import BookieId

_UNREACHABLE = (BookieHandleNotAvailableError, RequestTimeoutError, SecurityError)


async def check_takeover(
    store: StreamStore, client: BookKeeper, name: str, requested: RequestedReplication, password: bytes
) -> None:
    """Raise the error that would leave the stream without a writer after a takeover.

    A stream whose lock is free passes, because its recovery needs fewer bookies than a new ledger.

    Raises:
        NotEnoughBookiesError: A new ledger would get no ensemble, or no ack quorum.
        BookKeeperError: The open segment could not be recovered, for example with this password.
    """
    if await owner_of(store, name) is None:
        return
    try:
        await _require_ensemble(store, client, requested)
        newest = (await store.versions(name)).highest.value
        for node in await store.nodes(name, newest):
            if not node.segment.completed:
                with suppress(NoSuchLedgerOnMetadataServerError):  # its writer stores nothing readable
                    await (await client.open_ledger_no_recovery(node.segment.ledger_id, password)).close()
    except BookKeeperError as error:
        raise type(error)(f"stream {name} was not taken over, and keeps its writer: {error}") from error


async def _require_ensemble(store: StreamStore, client: BookKeeper, requested: RequestedReplication) -> None:
    """Find an ensemble that responds, as a bookie that has died stays registered for a while."""
    sizes = (await store.call(partial(requested.choose, client.metadata.registration))).sizes
    unreachable: set[BookieId] = set()
    while True:
        try:
            ensemble = await store.call(partial(client.chooser.ensemble, sizes, {}, unreachable))
        except NotEnoughBookiesError as error:
            if not unreachable:
                raise
            raise NotEnoughBookiesError(f"no response from {', '.join(sorted(unreachable))}") from error
        if not (blocking := await _blocking_bookies(client, ensemble, sizes)):
            return
        unreachable.add(blocking[0])  # with one replacement, the ensemble may tolerate the others


async def _blocking_bookies(
    client: BookKeeper, ensemble: Sequence[BookieId], sizes: Replication
) -> list[BookieId]:
    """Return the members that do not respond, or none as soon as every entry would have its ack quorum."""
    responded = [False] * len(ensemble)

    async def probe(index: int) -> None:
        try:
            await client.pool.channel(ensemble[index]).capacity()
        except BookKeeperError as error:  # a rejection of this kind of request is also a response
            responded[index] = not isinstance(error, _UNREACHABLE)
        else:
            responded[index] = True

    async with ConcurrentMap(probe, range(len(ensemble)), len(ensemble), ordered=False) as probes:
        async for _ in probes:
            ring = responded * 2
            write_sets = (ring[first : first + sizes.write_quorum_size] for first in range(len(ensemble)))
            if min(map(sum, write_sets)) >= sizes.ack_quorum_size:
                return []
    return [bookie_id for bookie_id, has in zip(ensemble, responded, strict=True) if not has]

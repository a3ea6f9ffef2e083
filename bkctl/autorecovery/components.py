"""Assembles the components that check and re-replicate ledgers, for autorecovery and for operations."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import NamedTuple

from bkctl.autorecovery.auditor.adherence import Placement
from bkctl.autorecovery.auditor.bookie_check import BookieCheck
from bkctl.autorecovery.worker.fragment_replicator import FragmentReplicator
from bkctl.autorecovery.worker.throttle import ReplicationThrottle
from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.repair.entry_copier import EntryCopier
from bkctl.client.transport.pool import BookiePool
from bkctl.replicas.checker import LIST_TIMEOUT_MS, LedgerChecker
from bkctl.types import BookieId


class ReplicationComponents(NamedTuple):
    """A client, with the checker, the bookie check and the fragment replicator that use it."""

    client: BookKeeper
    checker: LedgerChecker
    bookie_check: BookieCheck
    fragment_replicator: FragmentReplicator


@asynccontextmanager
async def replication_components(
    client: BookKeeper,
    throttle: ReplicationThrottle,
    evacuating: frozenset[BookieId] = frozenset(),
    *,
    read_share: float = 0,
    placement: Placement | None = None,
    ignore_space: bool = False,
) -> AsyncIterator[ReplicationComponents]:
    """Create the components and their connection pools. The client stays open afterwards.

    The `evacuating` bookies receive no replicas. `read_share` is the fraction of entries that checks read to
    detect corruption. With `placement`, fragments that violate the placement policy are moved too. With
    `ignore_space`, copies also start where they do not fit.

    Raises RefusedError if bookies are evacuated and the placement settings cannot be honoured.
    """
    if evacuating:
        client.chooser.require_policy()
    locate, settings = client.metadata.addresses.locate, client.settings
    pool = BookiePool(
        locate,
        read_timeout_ms=settings.read_timeout_ms,
        add_timeout_ms=settings.add_timeout_ms,
        credentials=client.pool.credentials,
    )
    lists = BookiePool(locate, read_timeout_ms=LIST_TIMEOUT_MS, credentials=client.pool.credentials)
    checker = LedgerChecker(client, lists, read_share)
    bookie_check = BookieCheck(client, checker, placement)
    fragment_replicator = FragmentReplicator(
        client,
        bookie_check,
        EntryCopier(pool, client.chooser, settings),
        throttle,
        evacuating,
        ignore_space=ignore_space,
    )
    try:
        yield ReplicationComponents(client, checker, bookie_check, fragment_replicator)
    finally:
        try:
            await fragment_replicator.budget.close()
        finally:
            await pool.close()
            await lists.close()

"""Decides in which order, and how many at a time, a command copies or reads ledgers."""

from collections.abc import Awaitable, Callable, Collection, Sequence

from bkctl.autorecovery.worker.copy_size import is_small
from bkctl.autorecovery.worker.ranking import Ranking
from bkctl.metadata.store import MetadataStore
from bkctl.runtime.tasks import ConcurrentMap
from bkctl.types import LedgerId, LedgerMetadata

_REQUESTS_PER_S = 5_000  # if each ledger in the window has one request in flight
_LEDGERS_MAX = 256


def ledgers_at_once(store: MetadataStore, nearby: int) -> int:
    """Return a window of at least `nearby` ledgers, which grows with the distance of the store."""
    return max(nearby, min(_LEDGERS_MAX, int(store.tree.pace.round_trip_s * _REQUESTS_PER_S)))


async def readers_at_once(store: MetadataStore, ledger_ids: Collection[LedgerId], large_at_once: int) -> int:
    """Return a window for work that reads whole ledgers, in which at most `large_at_once` are large."""
    window = ledgers_at_once(store, large_at_once)
    if min(window, len(ledger_ids)) <= large_at_once:
        return large_at_once
    large = 0
    async for group in store.ledgers.read_many([*filter(store.ledgers.can_exist, ledger_ids)]):
        large += sum(isinstance(found, LedgerMetadata) and not is_small(found) for _, found in group)
    return window if large <= large_at_once else large_at_once


async def copy_by_urgency(
    store: MetadataStore,
    copy: Callable[[LedgerId], Awaitable[None]],
    ledger_ids: Sequence[LedgerId],
    large_at_once: int,
) -> None:
    """Call `copy` for each ledger, after all more urgent ones have finished.

    A small ledger spends its time in round trips, so more of them run together at a distance. More large ones
    would only share the bandwidth, and leave more unfinished copies after an interruption.
    """
    ranking = Ranking(store)
    groups = await ranking.groups(ledger_ids)
    factor = ledgers_at_once(store, large_at_once) // large_at_once

    def weight(ledger_id: LedgerId) -> int:
        return 1 if ledger_id in ranking.small else factor

    for group in groups:
        async with ConcurrentMap(copy, group, large_at_once * factor, ordered=False, weight=weight) as copies:
            async for _ in copies:
                pass

"""Ranks ledgers by the urgency of their repair, for workers and for commands."""

from collections.abc import Sequence

from bkctl.autorecovery.auditor.bookie_check import ledger_bookies
from bkctl.autorecovery.worker.copy_size import is_small
from bkctl.metadata.copies import CopyRecords
from bkctl.metadata.store import MetadataStore
from bkctl.replicas.space import replicas_left
from bkctl.runtime.tasks import together
from bkctl.types import BookieId, LedgerId, LedgerMetadata

Rank = tuple[int, bool]
"""The replicas that a ledger has left, and whether no copy of it has begun. The lowest rank goes first."""


class Ranking:
    """Ranks the ledgers of one scan. Every coroutine may raise MetadataStoreError.

    Attributes:
        small: The ledgers of the last call that are known to have little data.
    """

    def __init__(self, store: MetadataStore) -> None:
        self.small: set[LedgerId] = set()
        self._store = store
        self._cluster: tuple[frozenset[BookieId], set[LedgerId]] | None = None

    async def of(self, ledger_ids: Sequence[LedgerId]) -> dict[LedgerId, Rank]:
        """Return the ranks. A replica counts if its bookie is registered, and no marker names it."""
        if not ledger_ids:
            return {}
        store, ranks, self.small = self._store, {}, set()
        (registered, begun), markers = await together(
            self._read_cluster(), store.underreplication.missing_bookies(ledger_ids)
        )
        async for group in store.ledgers.read_many(ledger_ids):
            for ledger_id, metadata in group:
                left = 0  # a deleted or corrupt ledger takes no time
                if isinstance(metadata, LedgerMetadata):
                    lost = (ledger_bookies(metadata) - registered).union(markers.get(ledger_id, ()))
                    left = replicas_left(metadata, lost)
                    if is_small(metadata):
                        self.small.add(ledger_id)
                ranks[ledger_id] = left, ledger_id not in begun
        return ranks

    async def _read_cluster(self) -> tuple[frozenset[BookieId], set[LedgerId]]:
        if self._cluster is None:
            store = self._store
            sets, begun = await together(
                store.registration.sets(), CopyRecords(store.tree, store.root).ledgers()
            )
            self._cluster = sets.registered, begun
        return self._cluster

    async def groups(self, ledger_ids: Sequence[LedgerId]) -> list[list[LedgerId]]:
        """Group the ledgers by rank, the most urgent first. Each group keeps the given order."""
        if len(ledger_ids) < 2:
            return [list(ledger_ids)]
        groups: dict[Rank, list[LedgerId]] = {}
        for ledger_id, rank in (await self.of(ledger_ids)).items():
            groups.setdefault(rank, []).append(ledger_id)
        return [groups[rank] for rank in sorted(groups)]

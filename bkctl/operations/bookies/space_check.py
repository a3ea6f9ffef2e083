"""Predicts whether other bookies have the space for the replicas of those that leave."""

import asyncio
from collections.abc import Collection
from dataclasses import dataclass

from bkctl.autorecovery.worker.space_budget import SPACE_REMEDY, read_capacity
from bkctl.client.bookkeeper import BookKeeper
from bkctl.metadata.copies import CopyRecords
from bkctl.placement.fitting import Fit
from bkctl.replicas.space import needs_of
from bkctl.runtime.text import count_of, format_bytes
from bkctl.types import BookieId, LedgerId, LedgerMetadata


@dataclass(slots=True)
class SpaceCheck:
    """Adds up the ledgers of a scan. The `begun` ones are left out, because they have taken space already."""

    leaving: frozenset[BookieId]
    fit: Fit
    begun: Collection[LedgerId]
    needed_bytes: int = 0
    waiting_ledgers: int = 0

    @classmethod
    async def start(
        cls, client: BookKeeper, leaving: frozenset[BookieId], targets: Collection[BookieId]
    ) -> "SpaceCheck":
        """Ask the `targets` for their space. One that does not report it is assumed to have enough."""
        store, bookies = client.metadata, sorted(targets)
        await store.addresses.prefetch(bookies)
        capacities = await asyncio.gather(*(read_capacity(client, bookie_id) for bookie_id in bookies))
        fit = Fit(dict(zip(bookies, capacities, strict=True)), await client.chooser.hosts())
        records = await CopyRecords(store.tree, store.root).all()
        begun = {ledger_id for ledger_id, holders in records.items() if not holders.isdisjoint(targets)}
        return cls(leaving, fit, begun)

    def add(self, ledger_id: LedgerId, metadata: LedgerMetadata) -> None:
        if ledger_id not in self.begun:
            needs = needs_of(ledger_id, metadata, self.leaving)
            self.needed_bytes += sum(sum(need.sizes.values()) for need in needs)
            self.waiting_ledgers += False in [*map(self.fit.add, needs)]

    @property
    def problem(self) -> str | None:
        """What does not fit, and what to do about it."""
        if not self.waiting_ledgers:
            return None
        return (
            f"the replicas need {format_bytes(self.needed_bytes)}, and no bookie that may take them has space"
            f" for {count_of(self.waiting_ledgers, 'ledger')} ({format_bytes(self.fit.missing_bytes)});"
            f" {SPACE_REMEDY}"
        )

"""Predicts whether other bookies have the space for the replicas of those that leave."""

import asyncio
from collections.abc import Collection
from contextlib import aclosing
from dataclasses import dataclass

from bkctl.autorecovery.auditor.bookie_check import ledger_bookies
from bkctl.autorecovery.worker.space_budget import SPACE_REMEDY, read_capacity
from bkctl.client.bookkeeper import BookKeeper
from bkctl.formats.disk_parts import Capacity
from bkctl.metadata.copies import CopyRecords
from bkctl.metadata.store import MetadataStore
from bkctl.placement.fitting import Fit
from bkctl.replicas.space import needs_of
from bkctl.runtime.tasks import together
from bkctl.runtime.text import count_of, format_bytes
from bkctl.types import BookieId, LedgerId, LedgerMetadata


@dataclass(slots=True)
class SpaceCheck:
    """Adds up the ledgers of a scan. The `begun` ones are left out, because they have taken space already."""

    leaving: frozenset[BookieId]
    fit: Fit
    begun: set[LedgerId]
    needed_bytes: int = 0
    waiting_ledgers: int = 0
    repair_bytes: int = 0

    @classmethod
    async def start(
        cls, client: BookKeeper, leaving: frozenset[BookieId], targets: Collection[BookieId]
    ) -> "SpaceCheck":
        """Ask the `targets` for their space. One that does not report it is assumed to have enough."""
        store, bookies = client.metadata, sorted(targets)

        async def read_capacities() -> list[Capacity | None]:
            await store.addresses.prefetch(bookies)
            return await asyncio.gather(*(read_capacity(client, bookie_id) for bookie_id in bookies))

        capacities, hosts, records = await together(
            read_capacities(), client.chooser.hosts(), CopyRecords(store.tree, store.root).all()
        )
        fit = Fit(dict(zip(bookies, capacities, strict=True)), hosts)
        begun = {ledger_id for ledger_id, holders in records.items() if not holders.isdisjoint(targets)}
        return cls(leaving, fit, begun)

    async def reserve_for_repairs(self, store: MetadataStore) -> None:
        """Set aside the space for the marked ledgers of other, lost bookies. Call it before `add`.

        A copy of such a ledger counts in full even if it has begun, because it may be for either purpose.
        """
        registered = (await store.registration.sets()).registered
        if self.leaving.isdisjoint(registered):  # then this is a repair too
            return
        repairs = Fit({}, self.fit.hosts)
        repairs.room = self.fit.room
        async with aclosing(store.underreplication.list_marked()) as marked:
            async for group in store.ledgers.read_many(marked):
                for ledger_id, metadata in group:
                    if isinstance(metadata, LedgerMetadata):
                        lost = ledger_bookies(metadata) - registered - self.leaving
                        for need in needs_of(ledger_id, metadata, lost):
                            self.begun.discard(ledger_id)
                            self.repair_bytes += sum(need.sizes.values())
                            repairs.add(need)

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
        needed = format_bytes(self.needed_bytes)
        if self.repair_bytes:
            needed += f" after up to {format_bytes(self.repair_bytes)} for the repairs of lost bookies"
        return (
            f"the replicas need {needed}, and no bookie that may take them has space"
            f" for {count_of(self.waiting_ledgers, 'ledger')} ({format_bytes(self.fit.missing_bytes)});"
            f" {SPACE_REMEDY}"
        )

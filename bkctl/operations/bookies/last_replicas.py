"""Finds the entries whose last replica may be on one bookie, before its data is deleted."""

from dataclasses import dataclass

from bkctl.metadata.store import MetadataStore
from bkctl.operations.bookies.evacuation import closed_fragments_on, open_fragments_on
from bkctl.operations.bookies.recover import find_affected_ledgers
from bkctl.operations.ledgers.impact import measure_impact
from bkctl.operations.progress import ProgressCallback
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.replicas.lost_entries import entries_placed_on
from bkctl.runtime.text import count_of
from bkctl.types import BookieId, BookieIndex, LedgerId, LedgerMetadata


@dataclass(frozen=True, slots=True)
class BookieReplicas:
    """What depends on the data of a bookie.

    Attributes:
        ledgers: The number of ledgers that have replicas on it.
        last_replicas: Describes the entries that are assigned to no other running bookie, or is empty.
    """

    ledgers: int
    last_replicas: str = ""

    def __str__(self) -> str:
        if not self.ledgers:
            return "no ledger has a replica there"
        others = self.last_replicas or "each entry is also assigned to a running bookie"
        return f"it has replicas of {count_of(self.ledgers, 'ledger')}, and {others}"


async def find_replicas(
    store: MetadataStore, bookie_id: BookieId, progress: ProgressCallback | None = None
) -> BookieReplicas:
    """Determine what depends on a bookie. This reads the metadata of all ledgers."""
    leaving = frozenset([bookie_id])
    named = list((await find_affected_ledgers(store, leaving, progress=progress)).sizes)
    others = (await store.registration.sets()).registered - leaving
    sole: dict[LedgerId, int] = {}  # entries whose only replica may be on this bookie
    async for group in store.ledgers.read_many(named):
        for ledger_id, metadata in group:
            if not isinstance(metadata, LedgerMetadata):
                continue
            places = (place.entries for place in closed_fragments_on(metadata, leaving))
            count = sum((entries - entries_placed_on(metadata, entries, others)).count for entries in places)
            running = [BookieIndex(i) for i, b in enumerate(metadata.last_segment.ensemble) if b in others]
            is_covered = RoundRobinSchedule.of(metadata).every_write_set_has(1, running)
            if count or (open_fragments_on(metadata, leaving) and not is_covered):
                sole[ledger_id] = count
    if not sole:
        return BookieReplicas(len(named))
    impact = await measure_impact(store, list(sole))
    entries = "an unknown number of entries"
    if known := sum(sole.values()):
        entries = f"{'at least ' if impact.unclosed else ''}{count_of(known, 'entry')}"
    text = f"{entries} of {count_of(len(sole), 'ledger')} are on no running bookie{impact.users}"
    return BookieReplicas(len(named), text)

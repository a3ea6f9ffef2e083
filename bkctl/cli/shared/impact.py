"""Describes what depends on ledgers or on one bookie's data, for prompts and warnings."""

from collections.abc import Sequence

from bkctl.cli.context import metadata_store
from bkctl.cli.operation_events import show_events
from bkctl.operations.ledgers.impact import LedgerImpact, measure_impact
from bkctl.runtime.text import count_of
from bkctl.types import BookieId, LedgerId, LedgerMetadata


async def assess_impact(uri: str, ledger_ids: Sequence[LedgerId]) -> LedgerImpact:
    """Summarize the ledgers in a metadata session of its own."""
    async with metadata_store(uri) as store:
        return await measure_impact(store, ledger_ids)


async def describe_ledgers(uri: str, bookie_id: BookieId) -> str:
    """Return the clauses that continue a prompt. This reads the metadata of all ledgers."""
    from bkctl.operations.bookies.evacuation import closed_fragments_on, open_fragments_on
    from bkctl.operations.bookies.recover import find_affected_ledgers
    from bkctl.quorum.schedule import RoundRobinSchedule
    from bkctl.replicas.lost_entries import entries_placed_on

    leaving = frozenset([bookie_id])
    sole: dict[LedgerId, int] = {}  # entries whose only replica may be on this bookie
    async with metadata_store(uri) as store:
        with show_events() as progress:
            named = list((await find_affected_ledgers(store, leaving, progress=progress)).sizes)
        others = (await store.registration.sets()).registered - leaving
        async for group in store.ledgers.read_many(named):
            for ledger_id, metadata in group:
                if not isinstance(metadata, LedgerMetadata):
                    continue
                places = (place.entries for place in closed_fragments_on(metadata, leaving))
                count = sum(
                    (entries - entries_placed_on(metadata, entries, others)).count for entries in places
                )
                running = [i for i, b in enumerate(metadata.last_segment.ensemble) if b in others]
                is_covered = RoundRobinSchedule.of(metadata).every_write_set_has(1, running)  # type: ignore[arg-type]
                if count or (open_fragments_on(metadata, leaving) and not is_covered):
                    sole[ledger_id] = count
    if not named:
        return "; no ledger has a replica there"
    text = f"; it has replicas of {count_of(len(named), 'ledger')}"
    if not sole:
        return f"{text}, and each entry is also assigned to a running bookie"
    impact = await assess_impact(uri, list(sole))
    entries = f"{'at least ' if impact.unclosed else ''}{count_of(sum(sole.values()), 'entry')}"
    return f"{text}, and {entries} of {count_of(len(sole), 'ledger')} are on no running bookie{impact.users}"

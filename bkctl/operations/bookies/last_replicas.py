"""Finds the entries whose last replica may be on one bookie, before its data is deleted."""

from collections.abc import Sequence
from dataclasses import dataclass

from bkctl.client.bookkeeper import client_over
from bkctl.errors import BadInputError
from bkctl.formats.cookie import Cookie
from bkctl.inspection.incomplete import LedgerSample, find_incomplete_bookies
from bkctl.metadata.cluster import read_instance_id
from bkctl.metadata.store import MetadataStore
from bkctl.operations.bookies.evacuation import closed_fragments_on, open_fragments_on
from bkctl.operations.bookies.recover import find_affected_ledgers
from bkctl.operations.ledgers.impact import measure_impact
from bkctl.operations.progress import ProgressCallback, warn
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.replicas.lost_entries import entries_placed_on
from bkctl.runtime.text import count_of
from bkctl.types import BookieId, BookieIndex, LedgerId, LedgerMetadata


@dataclass(frozen=True, slots=True)
class BookieReplicas:
    """What depends on the data of a bookie.

    Attributes:
        ledgers: The number of ledgers that have replicas on it.
        last_replicas: Describes the entries that are assigned to no other running bookie, or is empty. A
            bookie that does not respond, or that is restoring its own entries, does not count.
    """

    ledgers: int
    last_replicas: str = ""

    def __str__(self) -> str:
        if not self.ledgers:
            return self.last_replicas or "no ledger has a replica there"
        others = self.last_replicas or "each entry is also assigned to a running bookie"
        return f"it has replicas of {count_of(self.ledgers, 'ledger')}, and {others}"


async def find_replicas_on_disk(
    store: MetadataStore, cookie: Cookie, progress: ProgressCallback | None = None
) -> BookieReplicas:
    """Determine what depends on the directories with this cookie, whichever bookie id the user has given."""
    if cookie.instance_id in (None, await read_instance_id(store.tree, store.root)):
        return await find_replicas(store, BookieId(cookie.bookie_id), progress)
    unknown = "its directories belong to another cluster, so their other replicas are unknown"
    async for _ in store.ledgers.ranges():
        return BookieReplicas(0, unknown)
    warn(progress, f"bookie {cookie.bookie_id}: {unknown}")  # as is usual after a format of the metadata
    return BookieReplicas(0)


async def find_replicas(
    store: MetadataStore, bookie_id: BookieId, progress: ProgressCallback | None = None
) -> BookieReplicas:
    """Determine what depends on a bookie. This reads the metadata of all ledgers."""
    leaving = frozenset([bookie_id])
    named = list((await find_affected_ledgers(store, leaving, progress=progress)).sizes)
    others = (await store.registration.sets()).registered - leaving
    others -= await _find_unreliable(store, named, others)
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


async def _find_unreliable(
    store: MetadataStore, ledger_ids: Sequence[LedgerId], registered: frozenset[BookieId]
) -> frozenset[BookieId]:
    """Return the registered bookies that do not respond, or that may lack entries of these ledgers."""
    sample = LedgerSample()
    async for group in store.ledgers.read_many(ledger_ids):
        for ledger_id, metadata in group:
            if isinstance(metadata, LedgerMetadata):
                members = {bookie_id for segment in metadata.segments for bookie_id in segment.ensemble}
                sample.add(ledger_id, members & registered)
    try:
        pool = client_over(store).pool
    except BadInputError:  # without usable credentials, no bookie can be asked
        return registered
    try:
        return await find_incomplete_bookies(pool, sample)
    finally:
        await pool.close()  # closing the client would also close the caller's store

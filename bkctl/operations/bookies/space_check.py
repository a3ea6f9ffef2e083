"""Predicts whether other bookies have the space for the replicas of those that leave."""

import asyncio
from collections.abc import Collection
from contextlib import aclosing, suppress
from dataclasses import dataclass, field

from bkctl.autorecovery.auditor.bookie_check import ledger_bookies
from bkctl.autorecovery.worker.space_budget import GRACE_REMEDY, SPACE_REMEDY, read_capacity
from bkctl.client.bookkeeper import BookKeeper
from bkctl.errors import BkctlError
from bkctl.formats.disk_parts import Capacity
from bkctl.formats.ledger_identity import identity_of
from bkctl.metadata.copies import CopyRecords, Position
from bkctl.metadata.deletion_pause import are_deletions_paused
from bkctl.metadata.store import MetadataStore
from bkctl.operations.bookies.evacuation import closed_fragments_on
from bkctl.placement.fitting import Fit
from bkctl.quorum.gaps import Stripe, gaps_of
from bkctl.quorum.lac import NEGATIVE
from bkctl.replicas.space import copy_bytes, needs_of
from bkctl.runtime import running_time
from bkctl.runtime.tasks import for_each, together
from bkctl.runtime.text import count_of, format_bytes
from bkctl.types import BookieId, LedgerId, LedgerMetadata, Segment

_LEDGERS_AT_ONCE = 16


@dataclass(slots=True)
class SpaceCheck:
    """Adds up the ledgers of a scan.

    Attributes:
        begun: The ledgers of which a target has an unfinished copy.
        continued: The targets of those copies whose rest fits, and has been counted.
    """

    leaving: frozenset[BookieId]
    fit: Fit
    begun: set[LedgerId]
    needed_bytes: int = 0
    waiting_ledgers: int = 0
    repair_bytes: int = 0
    continued: dict[LedgerId, dict[Position, BookieId]] = field(default_factory=dict)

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
        if any(each and each.pool_repair_bytes for each in capacities):
            sets, is_paused = await together(
                store.registration.sets(), are_deletions_paused(store.tree, store.root)
            )
            if leaving.isdisjoint(sets.registered) and not is_paused:
                capacities = [each and each.for_repairs() for each in capacities]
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

    async def reserve_for_begun(self, client: BookKeeper, only: Collection[LedgerId] | None = None) -> None:
        """Set aside the rest of each unfinished copy that can continue. `add` counts the others in full."""
        ledger_ids = sorted(each for each in self.begun if only is None or each in only)
        async for group in client.metadata.ledgers.read_many(ledger_ids):
            found = [(ledger_id, each) for ledger_id, each in group if isinstance(each, LedgerMetadata)]
            await for_each(lambda ledger: self._reserve_rest(client, *ledger), found, _LEDGERS_AT_ONCE)

    async def _reserve_rest(self, client: BookKeeper, ledger_id: LedgerId, metadata: LedgerMetadata) -> None:
        records = CopyRecords(client.metadata.tree, client.metadata.root)
        for fragment in closed_fragments_on(metadata, self.leaving):
            position = fragment.segment.first_entry_id, fragment.index
            for target in await records.targets(ledger_id, position):
                if self.fit.room.get(target) is None or target in fragment.segment.ensemble:
                    continue
                missing = await _count_missing(client, target, ledger_id, metadata, fragment.stripe)
                rest_bytes, room = copy_bytes(metadata, missing), self.fit.room[target]
                if room is not None and rest_bytes <= room.copy_bytes_for(ledger_id):
                    self.fit.room[target] = room.after_copy(ledger_id, rest_bytes)
                    self.needed_bytes += rest_bytes
                    self.continued.setdefault(ledger_id, {})[position] = target
                    break

    def add(self, ledger_id: LedgerId, metadata: LedgerMetadata) -> None:
        if targets := self.continued.get(ledger_id):
            metadata = metadata.with_segments(tuple(_moved(each, targets) for each in metadata.segments))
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
        remedy = str(SPACE_REMEDY)
        if any(room and room.pool_repair_bytes for room in self.fit.room.values()):
            remedy = f"{GRACE_REMEDY}, or {remedy}"
        return (
            f"the replicas need {needed}, and no bookie that may take them has space"
            f" for {count_of(self.waiting_ledgers, 'ledger')} ({format_bytes(self.fit.missing_bytes)});"
            f" {remedy}"
        )


def _moved(segment: Segment, targets: dict[Position, BookieId]) -> Segment:
    """Return the segment as it is after the copies to `targets`. No bookie takes two positions."""
    members = list(segment.ensemble)
    for (first_entry_id, index), target in targets.items():
        if first_entry_id == segment.first_entry_id and target not in members:
            members[index] = target
    return Segment(segment.first_entry_id, tuple(members))


async def _count_missing(
    client: BookKeeper, target: BookieId, ledger_id: LedgerId, metadata: LedgerMetadata, stripe: Stripe
) -> int:
    """Return how many entries of a stripe the target lacks. Only what it shows counts as copied."""
    try:
        async with running_time.timeout(client.settings.read_timeout_ms / 1000):
            stored = await client.pool.channel(target).list_entries(ledger_id, identity_of(metadata))
        return sum(gap.entries for gap in gaps_of(stored, stripe, stripe.entry_count).gaps)
    except NEGATIVE:
        return stripe.entry_count
    except BkctlError, TimeoutError:  # Apache BookKeeper's DbLedgerStorage provides no list
        return await _count_missing_by_reads(client, target, ledger_id, stripe)


async def _count_missing_by_reads(
    client: BookKeeper, target: BookieId, ledger_id: LedgerId, stripe: Stripe
) -> int:
    """Search for the end of the copied part, which a copy writes in ascending order.

    The bookie's last entry does not show it, because that may belong to a later segment.
    """

    async def has(entry_id: int) -> bool:
        with suppress(*NEGATIVE):
            await client.pool.channel(target).read_entry(ledger_id, entry_id)
            return True
        return False

    low, high = stripe.first, stripe.last + 1  # the first missing entry is in this range
    with suppress(BkctlError):  # then the rest counts as missing
        while low < high:
            middle = (low + high) // 2
            if (entry_id := stripe.next_at(middle)) < high and await has(entry_id):
                low = entry_id + 1
            else:
                high = middle
    return stripe.entries().within(low, stripe.last).count

"""Finds the entries of a ledger that have no intact replica, by reading them.

A bookie's list of entries cannot show this, because it includes corrupt entries.
"""

from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

from bkctl.client.bookkeeper import BookKeeper
from bkctl.errors import DataUnknownError, ReadError, WriteOnReadOnlyBookieError
from bkctl.formats.entry_set import EntrySet
from bkctl.metadata.store import MetadataStore
from bkctl.quorum.lac import NEGATIVE
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.replicas.fragments import segments_with_ends
from bkctl.replicas.sources import SegmentReader
from bkctl.types import BookieId, EntryId, LedgerId, LedgerMetadata

ENTRY_ID_MAX = 2**63 - 1


@dataclass(frozen=True, slots=True)
class LostRange:
    """A range of entry ids that contains lost entries.

    Attributes:
        first: The first entry id.
        last: The last entry id, or 2**63 - 1 if the end of the ledger is unknown.
        entries: The number of lost entries in the range, or 0 for an unknown end.
        holders: The bookies that should have them.
    """

    first: int
    last: int
    entries: int
    holders: tuple[BookieId, ...]


class UnreadableEntries(NamedTuple):
    """Entries without an intact replica on a registered bookie.

    A `corrupt` entry has at least one corrupt replica, and an `absent` entry has no replica at all.
    """

    corrupt: EntrySet
    absent: EntrySet

    @property
    def entries(self) -> EntrySet:
        return self.corrupt | self.absent


async def find_unreadable(
    client: BookKeeper,
    ledger_id: LedgerId,
    metadata: LedgerMetadata,
    registered: Collection[BookieId],
    wanted: EntrySet,
    on_read: Callable[[int], None] = lambda count: None,
) -> UnreadableEntries:
    """Read the `wanted` entries from the registered bookies `registered`.

    `on_read` is called with the number of entries of each batch. Raises ReadError if an entry may be on a
    registered bookie that does not respond, because that is no proof of loss.
    """
    corrupt = absent = EntrySet(wanted.step)
    for segment, last in segments_with_ends(metadata, ENTRY_ID_MAX):
        sources = SegmentReader(client.copies.entries, ledger_id, metadata, segment, registered)
        entries = wanted.within(segment.first_entry_id, last)
        absent |= (unavailable := sources.unavailable(entries))
        async for salvage in sources.read_all(entries - unavailable):
            if salvage.corrupt or salvage.absent:
                corrupt |= EntrySet.of_ids(wanted.step, salvage.corrupt)
                absent |= EntrySet.of_ids(wanted.step, salvage.absent)
            on_read(len(salvage.decided))
    return UnreadableEntries(corrupt, absent)


async def bookies_that_may_return(
    store: MetadataStore, bookie_ids: Collection[BookieId], registered: Collection[BookieId]
) -> list[BookieId]:
    """Return the bookies that are not registered but have a cookie, and so may return with their data.

    Raises RefusedError if a shard is older, because it may lack cookies or the ledger's current ensembles.
    """
    absent = sorted(set(bookie_ids).difference(registered))
    found = [bookie_id for bookie_id in absent if await store.cookies.read_bytes(bookie_id) is not None]
    await store.shards.require_current("cannot determine whether entries are lost")
    return found


async def bookies_with_offline_directory(
    client: BookKeeper, ledger_id: LedgerId, bookie_ids: Collection[BookieId]
) -> list[BookieId]:
    """Return those of the registered `bookie_ids` whose directory for this ledger is offline.

    Raises BookKeeperError if one does not respond.
    """
    offline = []
    for bookie_id in sorted(bookie_ids):
        channel = client.pool.channel(bookie_id)
        try:
            with suppress(DataUnknownError):
                await channel.read_lac(ledger_id)
                continue
            # Only this request tells it from limbo. Some Apache BookKeeper bookies never respond to it.
            await channel.list_entries(ledger_id)
        except WriteOnReadOnlyBookieError:
            offline.append(bookie_id)
        except (*NEGATIVE, DataUnknownError, ReadError):
            continue
    return offline


def entries_placed_on(
    metadata: LedgerMetadata, entries: EntrySet, bookie_ids: Collection[BookieId]
) -> EntrySet:
    """Return those of `entries` whose write set includes one of the bookies."""
    runs = (run for run, holders in _runs(metadata, entries) if not set(holders).isdisjoint(bookie_ids))
    return EntrySet(entries.step, runs)


def bookies_holding(metadata: LedgerMetadata, entries: EntrySet) -> set[BookieId]:
    """Return the bookies that should have any of `entries`."""
    return {bookie_id for _, holders in _runs(metadata, entries) for bookie_id in holders}


def lost_ranges(metadata: LedgerMetadata, entries: EntrySet, count_max: int) -> list[LostRange]:
    """Describe `entries` as at most `count_max` ascending ranges that cover all of them."""
    found = []
    for first, last in entries.spans(count_max):
        part = entries.within(first, last)
        holders = bookies_holding(metadata, part)
        members = dict.fromkeys(b for segment in metadata.segments for b in segment.ensemble if b in holders)
        found.append(LostRange(first, last, part.count, tuple(members)))
    return found


def _runs(metadata: LedgerMetadata, entries: EntrySet) -> Iterator[tuple[tuple[int, int], list[BookieId]]]:
    """Yield the runs of `entries`, cut at segment boundaries, each with its write set."""
    schedule = RoundRobinSchedule.of(metadata)
    for segment, last in segments_with_ends(metadata, ENTRY_ID_MAX):
        for run in entries.within(segment.first_entry_id, last).runs:
            yield run, [segment.ensemble[index] for index in schedule.write_set(EntryId(run[0]))]

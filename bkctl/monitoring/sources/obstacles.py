"""Determines from a ledger's metadata why autorecovery cannot re-replicate it."""

import re
from collections.abc import Collection, Iterator
from typing import NamedTuple

from bkctl.formats.entry_set import EntrySet
from bkctl.formats.loss_record import LossRecord
from bkctl.placement.hosts import NO_HOSTS, Hosts
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.types import BookieId, BookieIndex, EntryId, LedgerMetadata, Segment, is_unfinished_import

UNFINISHED_IMPORT = "its import has not finished"


class Obstacle(NamedTuple):
    """The reason why a ledger cannot be re-replicated, as far as its metadata shows.

    `unreadable` means that some entries are on no registered bookie, or that the ledger's end cannot be
    determined.
    """

    reason: str
    unreadable: bool


def find_obstacle(
    metadata: LedgerMetadata,
    registered: Collection[BookieId],
    writable: Collection[BookieId],
    hosts: Hosts = NO_HOSTS,
) -> Obstacle | None:
    """Return the most severe obstacle to re-replicating a ledger, or None.

    `registered` includes read-only bookies. Entries whose loss an operator has accepted are not an obstacle.
    """
    if is_unfinished_import(metadata):  # its archive has all entries
        return Obstacle(UNFINISHED_IMPORT, False)
    schedule = RoundRobinSchedule.of(metadata)
    no_replacement = None
    for segment, end in _segments(metadata):
        gone = [bookie_id for bookie_id in segment.ensemble if bookie_id not in registered]
        if not gone:
            continue
        if end is None and len(gone) == len(segment.ensemble):
            return Obstacle("all bookies of its last ensemble are lost", True)
        if end is None and not schedule.covers_ensemble(
            [
                BookieIndex(index)
                for index, bookie_id in enumerate(segment.ensemble)
                if bookie_id in registered
            ]
        ):
            return Obstacle(
                "its end is unknown, because too many bookies of its last ensemble are lost", True
            )
        stripe_end = min(segment.first_entry_id + len(segment.ensemble), end or 0)
        for entry_id in range(segment.first_entry_id, stripe_end):
            if all(segment.ensemble[index] in gone for index in schedule.write_set(EntryId(entry_id))):
                ids = range(entry_id, end or 0, len(segment.ensemble))  # these share one write set
                record = LossRecord.of(metadata)
                if lost := EntrySet(record.step, [(ids[0], ids[-1])]) - record.entries:
                    return Obstacle(f"all bookies that had entry {lost.first} are lost", True)
        if set(writable) <= set(segment.ensemble):
            no_replacement = Obstacle("no replacement bookie is writable", False)
        elif hosts.declared and not hosts.count_replaceable(
            segment.ensemble, metadata.write_quorum_size, gone, writable
        ):
            no_replacement = Obstacle("every spare bookie is on a host that already has its entries", False)
    return no_replacement


def cause_of(reason: str) -> str:
    """Return the reason of an obstacle without its entry id, so that ledgers can be counted by cause."""
    return re.sub(r"entry \d+", "some entries", reason)


def _segments(metadata: LedgerMetadata) -> Iterator[tuple[Segment, int | None]]:
    """Yield each non-empty segment with its exclusive end, which is None if the segment is still open."""
    for segment, end in metadata.finished_segments():
        if segment.first_entry_id < end:
            yield segment, end
    if not metadata.closed:
        yield metadata.last_segment, None

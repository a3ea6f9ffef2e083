"""Computes how much space the copies of a ledger need, and how urgent they are. It performs no I/O."""

from collections.abc import Container

from bkctl.placement.fitting import CopyNeed
from bkctl.placement.quorums import write_quorums
from bkctl.quorum.gaps import Stripe
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.replicas.fragments import segments_with_ends
from bkctl.types import BookieId, BookieIndex, LedgerId, LedgerMetadata

_STORAGE_BYTES = 28  # what a bookie adds to an entry in its entry log and its index
ENTRY_OVERHEAD_BYTES = 40 + _STORAGE_BYTES  # including the entry's header and CRC


def stored_bytes(entry_count: int, sent_bytes: int) -> int:
    """Return the disk space for entries that have `sent_bytes` in all, including their headers."""
    return sent_bytes + entry_count * _STORAGE_BYTES


def copy_bytes(metadata: LedgerMetadata, entry_count: int) -> int:
    """Estimate the disk space for some entries of a ledger. Payloads count only once it is closed."""
    payload_bytes = metadata.length * entry_count // max(1, metadata.last_entry_id + 1)
    return entry_count * ENTRY_OVERHEAD_BYTES + (payload_bytes if metadata.closed else 0)


def replicas_left(metadata: LedgerMetadata, lost: Container[BookieId]) -> int:
    """Return the fewest replicas that a write set of the ledger has outside the `lost` bookies."""
    return min(
        sum(bookie_id not in lost for bookie_id in members)
        for segment in metadata.segments
        for members in write_quorums(segment.ensemble, metadata.write_quorum_size)
    )


def needs_of(ledger_id: LedgerId, metadata: LedgerMetadata, leaving: Container[BookieId]) -> list[CopyNeed]:
    """Return the copies that replace the `leaving` bookies. An open segment counts as empty."""
    schedule, left = RoundRobinSchedule.of(metadata), replicas_left(metadata, leaving)
    end = metadata.last_entry_id if metadata.closed else metadata.last_segment.first_entry_id - 1
    needs = []
    for segment, last in segments_with_ends(metadata, end):
        stripes = (
            Stripe(schedule, BookieIndex(index), segment.first_entry_id, last)
            for index, bookie_id in enumerate(segment.ensemble)
            if bookie_id in leaving
        )
        if sizes := {int(stripe.index): copy_bytes(metadata, stripe.entry_count) for stripe in stripes}:
            needs.append(CopyNeed(ledger_id, left, segment.ensemble, metadata.write_quorum_size, sizes))
    return needs

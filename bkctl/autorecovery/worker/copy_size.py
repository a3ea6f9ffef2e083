"""Determines the disk space that the copy of a fragment needs.

The metadata has only the mean size of a closed ledger's entries. Each entry carries the ledger's length so
far, so two reads give the size of any range, also in an open ledger.
"""

from bkctl.formats.entry import HEADER
from bkctl.formats.entry_set import EntrySet
from bkctl.replicas.sources import SegmentReader
from bkctl.replicas.space import ENTRY_OVERHEAD_BYTES, copy_bytes, stored_bytes
from bkctl.types import BookieId, EntryId, LedgerMetadata

SMALL_COPY_BYTES = 1 << 20  # a smaller copy is not worth additional requests
_READS = 2


def is_small(metadata: LedgerMetadata) -> bool:
    """Return whether a whole replica of the ledger is known to be a small copy."""
    return metadata.closed and copy_bytes(metadata, metadata.last_entry_id + 1) < SMALL_COPY_BYTES


async def measure_copy(sources: SegmentReader, metadata: LedgerMetadata, entries: EntrySet) -> int:
    """Estimate the disk space for those of `entries` that have a source."""
    entries -= sources.unavailable(entries)
    estimate = copy_bytes(metadata, entries.count)
    if entries.count <= _READS:
        return estimate
    first, last = entries.first, EntryId(max(last for _, last in entries.runs))
    spans_ledger = last - first + 2 * entries.step > metadata.last_entry_id
    if metadata.closed and spans_ledger:
        return estimate
    bodies, failed = [], set[BookieId]()
    for entry_id in (first, last):
        if (salvage := await sources.read([entry_id], failed)) is None or entry_id not in salvage.found:
            return estimate
        bodies.append(salvage.found[entry_id])
    before, after = (int(HEADER.unpack_from(body)[-1]) for body in bodies)
    others = entries.count - 1
    payload_bytes = max(0, after - before) * others // (last - first)  # a writer may add entries in any order
    return stored_bytes(1, len(bodies[0])) + others * ENTRY_OVERHEAD_BYTES + payload_bytes

"""Finds lost entries in the *parts* that interrupted copies have left outside a ledger's ensembles.

A part cannot be compared with its source any more, so it is used only for entries that an operator is about
to give up. Its bookie must also have had no entry with the ledger's id when the copy began, because those of
an earlier ledger have valid digests too.
"""

from collections.abc import Collection
from typing import NamedTuple

from bkctl.client.bookkeeper import BookKeeper
from bkctl.formats.entry_set import EntrySet
from bkctl.formats.ledger_identity import identity_of
from bkctl.metadata.copies import CopyRecords
from bkctl.replicas.fragments import (
    find_missing_fragments,
    movable_ranges,
    with_replacement,
    with_replacement_in,
)
from bkctl.replicas.lost_entries import find_unreadable
from bkctl.types import BookieId, LedgerId, LedgerMetadata


class Rescue(NamedTuple):
    """Metadata that names the bookies of parts, and the entries that are lost nevertheless."""

    metadata: LedgerMetadata
    lost: EntrySet


async def bookies_with_parts(
    client: BookKeeper, ledger_id: LedgerId, metadata: LedgerMetadata
) -> dict[BookieId, bool]:
    """Return the targets of the unfinished copies, and whether each one's part may be used."""
    records = CopyRecords(client.metadata.tree, client.metadata.root)
    return await records.parts(ledger_id, identity_of(metadata))


async def plan_rescue(
    client: BookKeeper,
    ledger_id: LedgerId,
    metadata: LedgerMetadata,
    registered: Collection[BookieId],
    lost: EntrySet,
) -> Rescue:
    """Split the segments of a closed ledger so that parts provide as many of the `lost` entries as possible.

    The result may be stored only if the ledger's replication lock has been held since before the call.
    Raises ReadError if a registered bookie with a part does not respond.
    """
    rescue = Rescue(metadata, lost)
    if lost and metadata.closed:
        for bookie_id, is_usable in (await bookies_with_parts(client, ledger_id, metadata)).items():
            if not is_usable or bookie_id not in registered:
                continue
            while better := await _use_part(client, ledger_id, rescue, bookie_id, registered):
                rescue = better
    return rescue


async def _use_part(
    client: BookKeeper,
    ledger_id: LedgerId,
    rescue: Rescue,
    bookie_id: BookieId,
    registered: Collection[BookieId],
) -> Rescue | None:
    """Give a bookie the ranges of one fragment that it has intact. Return None if that saves no entry."""
    metadata, lost = rescue
    fragments = find_missing_fragments(metadata, metadata.last_entry_id, {})
    for fragment in sorted(fragments, key=lambda each: each.bookie_id in registered):
        needed = fragment.entries & lost
        if not needed or (replaced := with_replacement(metadata, fragment, bookie_id)) is None:
            continue
        lacking = await find_unreadable(client, ledger_id, replaced, {bookie_id}, fragment.entries)
        ranges = movable_ranges(metadata, fragment, lacking.entries)
        if saved := needed & EntrySet.of_ranges(lost.step, ranges):
            return Rescue(with_replacement_in(metadata, fragment, bookie_id, ranges), lost - saved)
    return None

"""The fast path for a sequence of add responses that belong to many ledgers."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, cast

from bkctl.native import loop
from bkctl.quorum.fast_path import FastPath
from bkctl.types import BookieId, EntryId

if TYPE_CHECKING:
    from bkctl.quorum.acks import AckWatermarks
    from bkctl.quorum.add_pipeline import AddPipeline


@loop
def note_stored(
    writers: Mapping[int, FastPath], bookie_id: BookieId, runs: Sequence[tuple[int, int, int]]
) -> tuple[list[tuple[int, EntryId]], list[tuple[int, int, int]]]:
    """Record that a bookie has stored `runs`, each given as ledger id, first entry and last entry.

    Returns the new last acknowledged entry of each ledger that advanced, and the runs that need the slow
    path. Those runs are unprocessed, because their ledger is not in `writers` or `stored_next` declined them.

    Adjacent runs are joined first if only other bookies' entries lie between them, so that a stripe costs
    either path as much as consecutive entries do.
    """
    acked: list[tuple[int, EntryId]] = []
    rest: list[tuple[int, int, int]] = []
    position = 0
    while position < len(runs):
        ledger_id, first, last = runs[position]
        position += 1
        path = writers.get(ledger_id)
        if path is not None and (index := path.index_of.get(bookie_id)) is not None:
            acks = cast("AckWatermarks", path.acks)
            # Entries below the watermark may be in a segment where the bookie has another stripe.
            while position < len(runs) and first >= acks.watermark(index):
                if runs[position][:2] != (ledger_id, acks.next_stored(index, last + 1)):
                    break
                last = runs[position][2]
                position += 1
        try:
            known = None
            if path is not None:
                known = cast("AddPipeline", path.adds).stored_next(bookie_id, first, last)
        except AssertionError:  # the writer's slow path raises it again
            known = None
        if known is None:
            rest.append((ledger_id, first, last))
        elif known >= 0:
            acked.append((ledger_id, known))
    return acked, rest

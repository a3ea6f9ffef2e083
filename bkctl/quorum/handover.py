"""The replacement of a working bookie, during which both it and its replacement receive the adds.

While the metadata write of an ensemble change has no known outcome, readers may end up with either ensemble.
An entry that is on both bookies counts for both ensembles, so acknowledgements need not wait for the store.

1. The writer announces the spare in the metadata (`formats.announced_spare`), so that it accepts adds.
2. The spare receives all adds of the ensemble position, but no acknowledgement depends on it.
3. Once it has stored an entry, the writer proposes the new ensemble. Until it knows the outcome, it
   acknowledges only the entries that the spare has stored too.

If the spare fails in step 2, the ensemble stays as it is.

There is no upstream counterpart.
"""

from bkctl.quorum.acks import AckWatermarks
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.types import BookieId, BookieIndex, EntryId


class Handover:
    """Tracks what `spare` has stored of the entries after `acked` that belong on the position `index`."""

    def __init__(
        self, schedule: RoundRobinSchedule, index: BookieIndex, spare: BookieId, acked: EntryId
    ) -> None:
        self.index = index
        self.spare = spare
        self.proposed = False  # whether the store may hold the ensemble with the spare
        self._acks = AckWatermarks(schedule, acked)

    def store(self, first_entry_id: int, last_entry_id: int) -> None:
        """Record that the spare has stored its entries in first..last."""
        self._acks.store(self.index, first_entry_id, last_entry_id)

    @property
    def stored_through(self) -> EntryId:
        """The entry up to which the spare lacks nothing."""
        return EntryId(self._acks.watermark(self.index) - 1)

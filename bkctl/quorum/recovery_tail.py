"""Plans the reads of a recovery from the last entries that the bookies returned when they were fenced.

The *tail* consists of the entries between the last add confirmed and the highest of those. Their lengths
bound its size as in `spans`, so many small entries can be requested at once. This only decides when and where
an entry is read. The end of the ledger still depends on nothing but the responses to those reads.
"""

from collections.abc import Sequence

from bkctl.quorum.spans import Extent, ReadLimits, SpanPlanner
from bkctl.types import BookieIndex, EntryId

READS_MAX = 8  # entries of unknown size that are requested, or that wait for an earlier one
SPAN_BYTES = 8 << 20  # the reads in flight belong to at most two spans
_GROWTH = 16  # reads in flight for each entry whose length has proved right
_SMALL_ENTRY_BYTES = 16 << 10


class RecoveryTail:
    """Decides how far a recovery reads ahead, and from which bookies.

    `last_entries` describes the last entry of each bookie, in the order of their responses. `probe` is the
    entry that is being read to learn the size of those before it.
    """

    def __init__(self, lac: EntryId, last_entries: dict[BookieIndex, Extent]) -> None:
        self.probe: EntryId | None = None
        self._lac = lac
        self._last = max(last_entries.values(), default=Extent(lac, 0, 0, 0))
        self._sources = {index: last.entry_id for index, last in last_entries.items()}
        self._planner = SpanPlanner(ReadLimits(1, SPAN_BYTES // 8, 4), self._last.length)
        self._found: Extent | None = None  # the latest entry in order
        self._span = range(0)  # the latest one
        self._lengths_are_wrong = False

    def record_source(self, index: BookieIndex, last_entry_id: int) -> None:
        """Make a bookie the last choice for the entries up to its last one, unless it is a source already."""
        self._sources.setdefault(index, last_entry_id)

    def avoid(self, index: BookieIndex) -> None:
        """Stop relying on a bookie that has failed, is slow, or lacks an entry."""
        self._sources.pop(index, None)

    def first_replicas(self, entry_id: EntryId, write_set: Sequence[BookieIndex]) -> Sequence[BookieIndex]:
        """Return the fastest bookie that should have an entry of a large tail, or else the write set."""
        is_large = self._last.entry_id - self._lac > READS_MAX or self._last.size_bytes > _SMALL_ENTRY_BYTES
        if is_large and entry_id > self._lac:
            for index, last_entry_id in self._sources.items():
                if entry_id <= last_entry_id and index in write_set:
                    return (index,)
        return write_set

    def record_entry(self, entry: Extent) -> None:
        """Record the next entry in order. Its `size_bytes` is that of its payload."""
        if self._found is not None and entry.length != self._found.length + entry.size_bytes:
            self._lengths_are_wrong = True
        self._found = entry
        self._planner.record_batch(entry)

    def choose_probe(self, unrequested: EntryId) -> EntryId | None:
        """Start the next span if it is due, and return its probe if it needs one."""
        found = self._found
        if found is None or self._lengths_are_wrong or self.probe is not None:
            return None
        rest = range(max(unrequested, self._span.stop), self._last.entry_id + 1)
        if not rest or found.entry_id + 1 < self._span.start:
            return None
        if self._planner.rest_fits():
            self._span = range(rest.start, rest.stop + 1)  # with the entry whose absence ends the ledger
        elif (index := self._planner.choose_probe(rest, 0)) is not None:
            self.probe = EntryId(rest[index])
        return self.probe

    def accept_probe(self, probe: Extent | None) -> bool:
        """Return whether the probe ends a span. `probe` is None if it was unreadable."""
        assert self.probe is not None
        end, self.probe = self.probe + 1, None
        if is_accepted := self._planner.accept_probe(probe):
            self._span = range(self._span.stop, end)
        return is_accepted

    def reads_max(self, window_bytes: int) -> int:
        """Return how many of the entries after the recorded ones may be requested."""
        found, last = self._found, self._last
        if found is None:
            entry_bytes, count = last.size_bytes, READS_MAX
        elif found.entry_id >= last.entry_id:
            return READS_MAX
        elif self._lengths_are_wrong:
            entry_bytes, count = found.size_bytes, READS_MAX
        else:
            entry_bytes = (last.length - found.length) // (last.entry_id - found.entry_id)
            measured = self._span.stop - 1 - found.entry_id
            count = max(READS_MAX, min(measured, _GROWTH * (found.entry_id - self._lac)))
        return min(count, 1 + window_bytes // max(1, entry_bytes))

"""Compares the last entries of a ledger's bookies, to find a second writer's entries before a recovery.

A bookie that has missed entries accepts those of a second writer with the same ledger id. Its replica then
differs from the others wherever they overlap, so one comparison for each pair of bookies reveals it. Bookies
with the same last entry have returned it with their fence. Otherwise, their highest common entry is read
together with the recovery's first reads.

This module performs no I/O. There is no upstream counterpart.
"""

from bkctl.formats.entry import read_header
from bkctl.formats.entry_versions import has_same_content
from bkctl.quorum.reads import entry_ids_between
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.types import BookieIndex, EntryId

Comparison = tuple[EntryId, BookieIndex]
"""An entry that two bookies should have, and the bookie from which it is read."""


class LastEntries:
    """The last entries in the segment that begins at `first_entry_id`, and what their comparisons show.

    Attributes:
        awaited: The comparisons whose entry has not arrived yet.
        conflict: If bookies have different versions of an entry, the holders of each version.
    """

    def __init__(self, schedule: RoundRobinSchedule, first_entry_id: EntryId, digest_bytes: int) -> None:
        self.awaited: set[Comparison] = set()
        self.conflict: list[set[BookieIndex]] = []
        self._schedule = schedule
        self._first_entry_id = first_entry_id
        self._digest_bytes = digest_bytes
        self._last: dict[BookieIndex, EntryId] = {}
        self._samples: dict[EntryId, dict[BookieIndex, bytes]] = {}
        self._empty: set[BookieIndex] = set()
        self._agreeing: dict[BookieIndex, set[BookieIndex]] = {}

    def record_last(self, index: BookieIndex, body: bytes | None, rewritten: range) -> list[Comparison]:
        """Record a bookie's verified last entry, or None if it has none. Return the entries to read.

        The `rewritten` entries are not compared, because the recovery has made them equal.
        """
        if body is None or (entry_id := EntryId(read_header(body).entry_id)) < self._first_entry_id:
            self._empty.add(index)
            return []
        self._last[index], self._agreeing[index] = entry_id, set()
        self.awaited.add((entry_id, index))
        self.compare(index, entry_id, body)
        if self._schedule.entry_coverage == 1:
            return []  # no bookie can have missed an acknowledged entry
        wanted = {
            (common, each)
            for other in self._last
            if (common := self._common_entry(index, other)) is not None and common not in rewritten
            for each in (index, other)
            if each not in self._samples.get(common, ())
        } - self.awaited
        self.awaited |= wanted
        return sorted(wanted)

    def _common_entry(self, one: BookieIndex, other: BookieIndex) -> EntryId | None:
        """Return the highest entry that both should have. It must be a last one, unless one is far ahead."""
        lower, higher = sorted((self._last[one], self._last[other]))
        count = self._schedule.ensemble_size if higher - lower >= self._schedule.ensemble_size else 1
        entry_ids = reversed(entry_ids_between(max(self._first_entry_id, lower + 1 - count), lower))
        return next((e for e in entry_ids if {one, other} <= {*self._schedule.write_set(e)}), None)

    def compare(self, index: BookieIndex, entry_id: EntryId, body: bytes | None) -> None:
        """Handle a bookie's verified entry, or None if it has not provided it. Only awaited ones count."""
        if (entry_id, index) not in self.awaited:
            return
        self.awaited.remove((entry_id, index))
        if body is None:
            return
        samples = self._samples.setdefault(entry_id, {})
        for other, sample in samples.items():
            if has_same_content(sample, body, self._digest_bytes):
                self._agreeing[index].add(other)
                self._agreeing[other].add(index)
            else:
                self.conflict = [{index}, {other}]
        samples[index] = body

    def is_trusted(self, index: BookieIndex) -> bool:
        """Return whether a bookie's entries need no confirmation, because no ack quorum can have others."""
        return len(self._agreeing.get(index, set()) | self._empty | {index}) >= self._schedule.entry_coverage

    def outvoted(self) -> set[BookieIndex]:
        """Return the bookies of the `conflict` that contradict a trusted one, and are not trusted."""
        losers = [holders for holders in self.conflict if not any(map(self.is_trusted, holders))]
        return set().union(*losers) if len(losers) < len(self.conflict) else set()

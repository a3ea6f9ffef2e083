"""Decides how many entries a reader may request, so that their size is bounded before they arrive.

A read of one entry has no limit in bytes, and earlier entries say nothing certain about later ones. However,
each entry carries the length of the ledger up to itself, so two entries reveal the size of all entries
between them. A reader therefore first reads the last entry of a *span*, which is called the *probe*. It
requests the others in batches if the span is small enough, and otherwise probes a nearer entry. Outside of
spans, each batch is a single entry. Estimates only choose which entry to probe.

A writer that adds entries out of order records their lengths in that order. If a batch exceeds its span for
this reason, all further batches are single entries.
"""

from bisect import bisect_right
from collections.abc import Sequence
from typing import NamedTuple

from bkctl.types import INVALID_ENTRY_ID

_FILL = 0.75  # the share of the limit that a span is expected to use, so that few probes are too far
OVERHEAD_BYTES = 128  # the approximate memory of an entry without its payload
_SPAN_ENTRIES_MIN = 5  # fewer entries are read sooner without a probe
_SINGLES_AFTER_FAILURE = 16


class ReadLimits(NamedTuple):
    """The limits of a reader that reads ahead.

    Attributes:
        batch_entries: The maximum number of entries in a batch.
        batch_bytes: The average size of the batches of a span.
        batches: The number of batches in flight.
    """

    batch_entries: int
    batch_bytes: int
    batches: int

    @property
    def span_bytes(self) -> int:
        """The maximum size of a span. It exceeds what is in flight, so that probes are rare."""
        return 2 * self.batches * self.batch_bytes


class Extent(NamedTuple):
    """The size of a batch that was read, and the id and ledger length of its last entry."""

    entry_id: int
    length: int
    entries: int
    size_bytes: int


class SpanPlanner:
    """Plans the spans of one pass over ascending entries. `total_length` is that of a closed ledger."""

    def __init__(self, limits: ReadLimits, total_length: int | None) -> None:
        self._limits = limits
        self._total_length = total_length
        self._known = Extent(INVALID_ENTRY_ID, 0, 0, 0)  # precedes all entries that are not planned yet
        self._too_far: Extent | None = None  # the nearest probe that was rejected
        self._entry_bytes = 0.0  # an estimate, or 0
        self._singles = 0  # the entries to read singly before the next probe
        self._lengths_are_wrong = False

    @property
    def entry_bytes(self) -> float:
        """The estimated size of the next entries, or 0 if none was read."""
        return self._entry_bytes

    def widen(self, batches: int) -> None:
        """Allow spans for at least this many batches in flight."""
        if batches > self._limits.batches:
            self._limits = self._limits._replace(batches=batches)

    def rest_fits(self) -> bool:
        """Return whether all remaining entries of the ledger form a span, which then needs no probe."""
        return (
            self._total_length is not None and not self._lengths_are_wrong and self._fits(self._total_length)
        )

    def choose_probe(self, entry_ids: Sequence[int], start: int) -> int | None:
        """Return the index of the probe for a span from `entry_ids[start]`, or None to read without one."""
        small = 0 < 2 * self._entry_bytes <= self._limits.batch_bytes
        if not small or self._singles or self._lengths_are_wrong or self.rest_fits():
            return None
        first = entry_ids[start]
        last = self._known.entry_id + int(_FILL * self._limits.span_bytes / self._entry_bytes)
        if (far := self._too_far) is not None and first < far.entry_id and not self._fits(far.length):
            last = min(last, (first + far.entry_id) // 2)
        end = bisect_right(entry_ids, last, start)
        return end - 1 if end - start >= _SPAN_ENTRIES_MIN else None

    def accept_probe(self, probe: Extent | None) -> bool:
        """Return whether the entries up to a probe form a span. `probe` is None if it was unreadable."""
        if probe is None:
            self._singles = _SINGLES_AFTER_FAILURE
            return False
        span_bytes = abs(probe.length - self._known.length)
        self._entry_bytes = OVERHEAD_BYTES + span_bytes / (probe.entry_id - self._known.entry_id)
        if not self._fits(probe.length):
            self._too_far = probe
            return False
        self._known = probe
        return True

    def batch_entries(self) -> int:
        """Return the number of entries in each batch of the latest span."""
        if self._lengths_are_wrong:
            return 1
        fitting = int(self._limits.batch_bytes / max(self._entry_bytes, OVERHEAD_BYTES))
        return max(1, min(fitting, self._limits.batch_entries))

    def record_batch(self, batch: Extent | None) -> None:
        """Record the next batch in order. `batch` is None if it had no readable entry."""
        self._singles = max(0, self._singles - 1)
        if batch is None:
            return
        if batch.entries > 1 and batch.size_bytes > self._limits.span_bytes + batch.entries * OVERHEAD_BYTES:
            self._lengths_are_wrong = True
        if batch.entry_id > self._known.entry_id:
            self._known = batch
            # The estimate falls gradually, so that one small entry among large ones causes no probe.
            self._entry_bytes = max(OVERHEAD_BYTES + batch.size_bytes / batch.entries, self._entry_bytes / 2)

    def _fits(self, length: int) -> bool:
        return abs(length - self._known.length) <= self._limits.span_bytes

"""The counters of a namespace's records, and their snapshots. See `client.statistics` for thread safety."""

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Self

from bkctl.client.statistics import (
    ClientStatistics,
    Meter,
    OperationStatistics,
    check_earlier,
    count_error,
    snapshot_of,
)
from bkctl.formats.log_record import RECORD_HEADER_BYTES
from bkctl.quorum.add_pipeline import Payload
from bkctl.runtime.histogram import Histogram
from bkctl.streams.writer_state import WriterState


@dataclass(frozen=True, slots=True)
class NamespaceStatistics:
    """A snapshot of what a namespace has done since it was opened, returned by `LogNamespace.statistics`.

    Attributes:
        writes: The records of all writers, timed from the call until they are durable.
        records_read: The records that readers have decoded, which they do one entry at a time.
        queued_records: The records that are buffered in writers or in flight.
        queued_bytes: Their size with headers, which is what backpressure limits.
        writers: The writers that have neither been closed nor failed.
        ledgers: The statistics of the entries that hold the records.
    """

    writes: OperationStatistics
    records_read: int
    queued_records: int
    queued_bytes: int
    writers: int
    ledgers: ClientStatistics

    def since(self, earlier: Self) -> Self:
        """Return the statistics of the period after an earlier snapshot; see `ClientStatistics.since`."""
        check_earlier(self, earlier)
        return replace(
            self,
            writes=self.writes.since(earlier.writes),
            records_read=self.records_read - earlier.records_read,
            ledgers=self.ledgers.since(earlier.ledgers),
        )


class NamespaceCounters:
    """The counters that all writers and readers of a namespace share."""

    def __init__(self) -> None:
        self.writes = Meter(Histogram())
        self.records_read = 0
        self.writers: set[WriterMeter] = set()

    def snapshot(self, ledgers: ClientStatistics) -> NamespaceStatistics:
        writers = self.writers.copy()
        return NamespaceStatistics(
            writes=snapshot_of(self.writes, ledgers.adds.seconds),
            records_read=self.records_read,
            queued_records=sum(writer.queued_records for writer in writers),
            queued_bytes=sum(writer.queued_bytes for writer in writers),
            writers=len(writers),
            ledgers=ledgers,
        )


class WriterMeter:
    """Counts and times the records of one writer, by the numbers that its state gives them."""

    def __init__(self, counters: NamespaceCounters, state: WriterState) -> None:
        self._writers = counters.writers
        self._meter = counters.writes
        self._state = state
        self._counted = 0  # the number of the next record to count
        self._began_ns = 0  # of that record, unless it starts one of `_batches`
        self._batches: deque[tuple[int, int]] = deque()  # the first record and the time of later batches
        # A record set has one number. These are that number, and the records and bytes to add for it.
        self._sets: deque[tuple[int, int, int]] = deque()
        self._further_members = 0  # the sum of those records
        self._writers.add(self)

    @property
    def queued_records(self) -> int:
        return max(0, self._state.submitted_count - self._counted) + self._further_members

    @property
    def queued_bytes(self) -> int:
        return self._state.buffer.waiting_bytes

    def begin_batch(self) -> None:
        """Time the following records from now."""
        first, batches = self._state.submitted_count, self._batches
        if batches and batches[-1][0] == first:
            batches.pop()
        if first == self._counted:
            self._began_ns = self._meter.now_ns()
        else:
            batches.append((first, self._meter.now_ns()))

    def note_set(self, members: Sequence[Payload]) -> None:
        """Note that the record that was just buffered is a set of these members."""
        further_bytes = sum(map(len, members)) - len(self._state.buffer.payloads[-1])
        self._sets.append((self._state.submitted_count - 1, len(members) - 1, further_bytes))
        self._further_members += len(members) - 1

    def count_stored(self, size: int) -> None:
        """Count the records that the state has just stored. `size` includes their headers."""
        end, batches = self._state.stored_count, self._batches
        size -= RECORD_HEADER_BYTES * (end - self._counted)
        while batches and batches[0][0] < end:
            first, began_ns = batches.popleft()
            members, further_bytes = self._pop_sets(first)
            self._meter.record(self._began_ns, first - self._counted + members, 0)
            self._counted, self._began_ns, size = first, began_ns, size + further_bytes
        members, further_bytes = self._pop_sets(end) if self._sets else (0, 0)
        self._meter.record(self._began_ns, end - self._counted + members, size + further_bytes)
        self._counted = end

    def _pop_sets(self, end: int) -> tuple[int, int]:
        """Return the records and bytes to add for the sets before record `end`."""
        records = size = 0
        while self._sets and self._sets[0][0] < end:
            _, further_members, further_bytes = self._sets.popleft()
            records, size = records + further_members, size + further_bytes
        self._further_members -= records
        return records, size

    def stop(self, error: BaseException) -> None:
        """Count all queued records as failed, and the writer as ended."""
        self._writers.remove(self)
        count_error(self._meter, error, self.queued_records)

"""The state machine of a stream's reader: its position and what it reads next. It performs no I/O.

    listed ──> ReadSegment(segment, entry) ── entry ... ── ended ──> listed ──> ...
       ├─────> WAIT: until the list of segments changes
       └─────> END: the stream has ended

A log segment is identified by its number and its ledger together. DistributedLog's Java writers delete an
empty segment and reuse its number, and a reader that has seen the first segment must also read the second.

Source: upstream BKLogReadHandler, BKAsyncLogReader, ReadAheadEntryReader.
"""

import enum
from collections.abc import Callable, Sequence
from typing import NamedTuple

from bkctl.errors import CorruptDataError, RecordsGoneError
from bkctl.formats.dlsn import FIRST, Dlsn
from bkctl.formats.log_record import END_OF_STREAM, FLAGS, position_of, split_records, unwrap_entry
from bkctl.formats.log_segment import LogSegment, Truncation
from bkctl.native import loop
from bkctl.runtime.text import count_of
from bkctl.streams.segments import (
    records_before,
    records_in,
    retained_from,
    start_sequence_id,
    user_records_of,
)

UNKNOWN = -1  # the sequence id while the previous segment is not completed


class LogRecord(NamedTuple):
    """A record that was read from a stream.

    Attributes:
        dlsn: The position of the record.
        txid: The transaction id. Unless the writer chose one, it is the time of the write in milliseconds
            since the epoch.
        payload: The content of the record.
        sequence_id: The number of records that the stream had before this one, or -1 if it is not known yet.
    """

    dlsn: Dlsn
    txid: int
    payload: bytes
    sequence_id: int


class ReadSegment(NamedTuple):
    """The instruction to read the ledger of `segment`, starting at `entry_id`."""

    segment: LogSegment
    entry_id: int


class Pause(enum.Enum):
    """The reason why there is nothing to read."""

    WAIT = "until the list of segments changes"
    END = "the stream has ended"


class Gap(NamedTuple):
    """A range of records that were removed before a reader could read them.

    Attributes:
        after: The first position that the reader missed.
        before: The position at which the reader continues.
        records: The number of missed records, or None if it is unknown.
    """

    after: Dlsn
    before: Dlsn
    records: int | None

    def describe(self) -> str:
        """Return a one-line description of the gap for users."""
        count = "the records" if self.records is None else count_of(self.records, "record")
        verb = "was truncated before it was" if self.records == 1 else "were truncated before they were"
        return f"{count} from {self.after} on {verb} read"


class GivenUpGap(Gap):
    """A gap of records whose loss an operator has accepted."""

    explanation = "an operator has given up the unknown end of their segment"

    def describe(self) -> str:
        return f"any records between {self.after} and {self.before} are lost: {self.explanation}"


class ReaderState:
    """Tracks the position of one reader, and detects records that were removed before it read them.

    `next` is the position that is read next. If `resumes` is set, every record from `start` on is expected;
    otherwise reading starts at the oldest remaining record. Expected records that are gone raise
    RecordsGoneError, also on every further attempt. With `skip_gaps`, they are instead added to `gaps` and
    passed to `on_gap`.
    """

    def __init__(
        self,
        start: Dlsn = FIRST,
        *,
        resumes: bool = False,
        skip_gaps: bool = False,
        on_gap: Callable[[Gap], None] | None = None,
    ) -> None:
        self.next = start
        self.gaps: list[Gap] = []
        self.expected: int | None = None  # the sequence id of the record at `position`, if it is known
        self._skip_gaps = skip_gaps
        self._on_gap = on_gap
        self._resumes = resumes
        self._segment: LogSegment | None = None  # the segment that was read last
        self._newest: LogSegment | None = None  # the newest segment known to have records
        self._base: int | None = None  # the sequence id of the first record of `_segment`
        self._jumped_from: Dlsn | None = None  # start of a skipped range, which may have had no records
        self._ended = False

    @property
    def position(self) -> Dlsn:
        """The first position that was neither read nor reported as a gap."""
        return self._jumped_from or self.next

    def needs_count(self, segments: Sequence[LogSegment]) -> bool:
        """Return whether the position is truncated, so that only `expected` shows if records were lost."""
        return self.expected is None and self._resumes and self.position < retained_from(segments)

    def listed(self, segments: Sequence[LogSegment]) -> ReadSegment | Pause:
        """Return what to read next, given the stream's current segments. Raises RecordsGoneError."""
        if self._ended and self._jumped_from is None:
            return Pause.END
        self._require_same_stream(segments)
        if self.expected is None and self._resumes:
            self.expected = records_before(segments, self.position)
        last, found = self._segment, None
        for segment in segments:
            if last is not None and segment.number == last.number and segment.ledger_id != last.ledger_id:
                self.next = Dlsn(segment.number, 0, 0)  # an empty segment's number was reused
            if segment.number < self.next.segment:
                continue
            if segment.truncation is not Truncation.TRUNCATED and not segment.empty:
                self._jump(segment.first)
                found = segment
                break
            if segment.number == self.next.segment and self.next > segment.last:
                self.next = Dlsn(segment.number + 1, 0, 0)
            self._jump(Dlsn(segment.number + 1, 0, 0))
        self._resumes = True
        # Inside a segment, only the entry has the sequence id, so `entry` checks that jump.
        if self._jumped_from is not None and self.next == Dlsn(self.next.segment, 0, 0):
            self._check_jump(self._jumped_from, self.next, records_before(segments, self.next))
        return Pause.WAIT if found is None else self._enter(found, segments)

    def _require_same_stream(self, segments: Sequence[LogSegment]) -> None:
        """Raise if the newest completed segment is gone, because only deleting the stream removes it."""
        known = self._newest
        if known is not None and not any(segment.ledger_id == known.ledger_id for segment in segments):
            if not segments or segments[0].number <= known.number:
                raise RecordsGoneError(
                    f"the stream was deleted or replaced while it was read at {self.position}"
                )
            known = None
        full = next((each for each in reversed(segments) if each.completed and not each.empty), None)
        self._newest = known if full is None or (known is not None and known.number > full.number) else full

    def _jump(self, target: Dlsn) -> None:
        if target > self.next:
            if self._resumes:
                self._jumped_from = self.position
            self.next = target

    def _enter(self, segment: LogSegment, segments: Sequence[LogSegment]) -> ReadSegment:
        if self._segment is None or segment.ledger_id != self._segment.ledger_id:
            start = start_sequence_id(segments, segment.number)
            self._base = self.expected if start is None else start
        self._segment = segment
        return ReadSegment(segment, self.next.entry_id)

    def entry(self, entry_id: int, payload: bytes) -> list[LogRecord]:
        """Process the next entry, and return its user records.

        Raises:
            CorruptDataError: The entry cannot be decoded.
            RecordsGoneError: Records before this entry were skipped.
        """
        segment = self._segment
        assert segment is not None
        _, next_entry, next_slot = self.next
        records, position = self._records(segment, entry_id, payload)
        if self._base is None:
            records = [record._replace(sequence_id=UNKNOWN) for record in records]
        if entry_id == next_entry and next_slot > 0:
            records = [record for record in records if record.dlsn.slot >= next_slot]
        expected = None if self._base is None else self._base + position
        if self._jumped_from is not None:
            reached = None if expected is None else expected - len(records)
            self._check_jump(self._jumped_from, records[0].dlsn if records else self.next, reached)
        if records and not segment.completed:
            self._newest = segment
        self.next = Dlsn(segment.number, entry_id + 1, 0)
        self.expected = expected
        return records

    def _records(self, segment: LogSegment, entry_id: int, payload: bytes) -> tuple[list[LogRecord], int]:
        """Return an entry's user records, and the segment's record count up to the end of the entry."""
        number, before = segment.number, (self._base or 0) - 1
        try:
            plain = unwrap_entry(payload) if segment.enveloped else payload
            records = user_records(plain, number, entry_id, before, Dlsn, LogRecord)
        except CorruptDataError:
            records = None
        if records:
            return records, records[-1].sequence_id - before
        stored = records_in(payload, segment, entry_id)  # it has special records, or is corrupt
        self._ended = self._ended or any(record.flags & END_OF_STREAM for record in stored)
        records = [
            LogRecord(Dlsn(number, entry_id, r.slot), r.txid, r.payload, before + r.position)
            for r in user_records_of(stored)
        ]
        return records, stored[-1].position

    def _check_jump(self, wanted: Dlsn, reached: Dlsn, sequence_id: int | None) -> None:
        """Report a gap if there were records between `wanted` and `reached`, which has `sequence_id`."""
        records = None
        if self.expected is not None and sequence_id is not None and 0 <= self.expected <= sequence_id:
            records = sequence_id - self.expected
        if records != 0:
            self._report(Gap(wanted, reached, records))
        self._jumped_from, self.expected = None, sequence_id

    def _report(self, gap: Gap) -> None:
        if not self._skip_gaps:
            raise RecordsGoneError(
                f"{gap.describe()}; to continue at {gap.before}, open a reader with skip_gaps=True"
            )
        self.gaps.append(gap)
        if self._on_gap is not None:
            self._on_gap(gap)

    def skip_entry(self, explanation: str) -> bool:
        """Skip the next entry, which is lost, and report a gap. Return False without `skip_gaps`."""
        if self._skip_gaps:
            gap = GivenUpGap(self.position, Dlsn(self.next.segment, self.next.entry_id + 1, 0), None)
            gap.explanation = explanation
            self._report(gap)
            self.next, self._jumped_from, self.expected = gap.before, None, None
        return self._skip_gaps

    def ended(self, *, end_given_up: bool = False) -> None:
        """Advance to the next segment after a closed ledger was read to its end.

        `end_given_up` means that an operator closed the ledger although it may have had more entries. That is
        reported as a gap, which may raise RecordsGoneError.
        """
        segment = self._segment
        assert segment is not None
        if end_given_up:
            self._report(GivenUpGap(self.position, Dlsn(segment.number + 1, 0, 0), None))
            self._jumped_from = None
        elif segment.completed and self.next <= segment.last:  # the ledger is shorter than its segment
            self._jumped_from = self.position
        self.next = Dlsn(segment.number + 1, 0, 0)


@loop
def user_records(
    plain: bytes,
    number: int,
    entry_id: int,
    before: int,
    position_type: type[Dlsn],
    record_type: type[LogRecord],
) -> list[LogRecord] | None:
    """Decode the uncompressed records of an entry, on the fast path for plain user records.

    `before` is the sequence id of the segment's first record minus one. The result is None if any record has
    a flag or the data is corrupt.
    """
    found = split_records(plain)
    if found is None or any(meta & FLAGS for meta in found[0]):
        return None
    new = tuple.__new__  # bypasses the slow NamedTuple constructor
    return [
        new(
            record_type,
            (new(position_type, (number, entry_id, slot)), txid, payload, before + position_of(meta)),
        )
        for slot, (meta, txid, payload) in enumerate(zip(*found, strict=True))
    ]

"""The state machine of a stream's writer. It performs no I/O and reads no clock.

Records are buffered in submission order. `next` determines whether they can be packed into entries now, or
whether a log segment must start first. Records that arrive while others are in flight share an entry.

    no segment ── begin ──> segment ── rolls ──> no segment ── begin ──> ...
                               ├── recovered: buffers the records that it lacks again ──> no segment
                               └── failed, closed: accepts no more records

A segment rolls when it reaches its age or size limit, but only after all its records are stored. Records are
therefore always acknowledged in stream order.

Source: upstream BKLogSegmentWriter, BKAbstractLogWriter.
"""

import enum
from bisect import bisect_right
from collections import deque
from collections.abc import Iterator, Sequence
from itertools import accumulate, chain, count, islice
from typing import Any, NamedTuple

from bkctl.errors import BadInputError, CorruptDataError
from bkctl.formats.dlsn import FIRST, Dlsn
from bkctl.formats.log_record import (
    PAYLOAD_BYTES_MAX,
    RECORD_HEADER_BYTES,
    RECORD_SET,
    TXID_MAX,
    Codec,
    StoredRecord,
    control_record,
    end_record,
    meta_of,
    pack_record,
    pack_records,
    pack_set,
    payload_sizes,
    seal,
    set_bytes,
)
from bkctl.formats.log_segment import LogSegment
from bkctl.streams.options import checked_txid
from bkctl.streams.record_buffer import RecordBuffer

FULL_BYTES = 128 * 1024  # of buffered records, which are then sent without waiting for more
ENTRY_BYTES = 320 * 1024  # an entry exceeds this only if it has a single record
ENTRIES_IN_FLIGHT_MAX = 64  # further records wait and share entries
_CLOCK_STEP_MS = 3_600_000  # a record may precede its segment by as long as the segment took to start


class NextAction(enum.Enum):
    """What the writer must do next."""

    WAIT = "for records, or for the entries in flight"
    SEND = "entries"
    BEGIN = "a segment"
    ROLL = "to the next segment"


class _Records(NamedTuple):
    """The content of an entry, as it was buffered."""

    payloads: list[bytes]
    txids: list[int]
    is_set: bool


class _Entry(NamedTuple):
    """An entry in flight, which holds the writer's records with the numbers `first` to `end` - 1.

    `slots` is the number of its records, or of the members if it is a record set.
    """

    first: int
    end: int
    slots: int
    position: int  # of its last record in the segment
    txid: int  # of its last record
    size: int
    entry_id: int
    records: _Records | None  # only if they may have to be sent again


class _Singles(NamedTuple):
    """Consecutive single-record appends, for the records with the numbers `first` to `end` - 1.

    `outcomes` yields the futures that are not completed yet.
    """

    first: int
    end: int
    outcomes: Iterator[Any]


class _Many(NamedTuple):
    """A multi-record append, for the records with the numbers `first` to `end` - 1."""

    first: int
    end: int
    outcome: Any


class StoredCalls(NamedTuple):
    """Appends whose records are stored.

    If `last` is set, the single future belongs to the records from `first` to `last`. Otherwise, each future
    belongs to one record, in consecutive slots of one entry starting at `first`.
    """

    outcomes: list[Any]
    first: Dlsn
    last: Dlsn | None


class WriterState:
    """Packs a stream's records into entries, assigns their positions, and decides when to roll.

    `max_txid` is the highest transaction id that the stream has so far. With `resends`, records are kept
    until they are stored, which `recovered` requires.
    """

    def __init__(
        self, max_txid: int, codec: Codec, *, segment_bytes: int, segment_ms: float, resends: bool = False
    ) -> None:
        self.buffer = RecordBuffer(max_txid)
        self.segment: LogSegment | None = None  # the open segment
        self.last: tuple[int, StoredRecord] | None = None  # its last stored entry id and record
        self.unseen = False  # whether readers cannot see the last entry yet
        self.stored_count = 0  # of this writer's records, where a record set counts as one
        self.visible_count = 0  # of those that every new reader sees
        self.roll_requested = False  # whether the next record starts a new segment
        self._codec = codec
        self._segment_bytes = segment_bytes
        self._segment_ms = segment_ms
        self._resends = resends
        self._next_entry_id = 0  # in the open segment
        self._begun_ms = 0
        self._position = 0
        self._packed_txid = 0  # of the last record in an entry
        self._segment_size = 0
        self._sets: dict[int, int] = {}  # buffered record sets: record number → member count
        self._sent: deque[_Entry] = deque()
        self._sent_bytes = 0
        self._calls: deque[_Singles | _Many] = deque()  # the calls that are not completed yet
        self._began = FIRST  # position of the oldest call's first record, once that is stored
        self._given = 0  # number of records so far, except the buffered single appends

    # -- records -------------------------------------------------------------------------------------

    def take(self, payload: bytes, txid: int | None, now_ms: int, outcome: Any) -> None:
        """Buffer a record whose caller waits on `outcome`.

        The default `txid` is `now_ms`, or the last transaction id if that is higher.

        Raises:
            BadInputError: The record is invalid. The state is unchanged.
        """
        buffer, size = self.buffer, len(payload)
        buffer.last_txid = txid = self._checked(txid, now_ms, size)
        buffer.payloads.append(payload)
        buffer.txids.append(txid)
        buffer.outcomes.append(outcome)
        buffer.waiting_bytes += size + RECORD_HEADER_BYTES

    def take_many(self, payloads: Sequence[bytes], txid: int | None, now_ms: int, outcome: Any) -> None:
        """Buffer consecutive records whose caller receives the first and the last position; see `take`."""
        buffer, sizes = self.buffer, payload_sizes(payloads)
        assert sizes is not None, "all are bytes"
        total, largest = sizes
        buffer.last_txid = txid = self._checked(txid, now_ms, largest)
        buffer.payloads += payloads
        buffer.txids += [txid] * len(payloads)
        self._join_singles()
        first, self._given = self._given, self._given + len(payloads)
        self._calls.append(_Many(first, self._given, outcome))
        buffer.waiting_bytes += total + RECORD_HEADER_BYTES * len(payloads)

    def take_set(self, payloads: Sequence[bytes], txid: int | None, now_ms: int, outcome: Any) -> None:
        """Buffer records as one atomic record set; see `take_many`."""
        txid = self._checked(txid, now_ms, set_bytes(payloads))
        number = self.submitted_count
        self.take_many((pack_set(payloads, self._codec),), txid, now_ms, outcome)
        self._sets[number] = len(payloads)

    def _join_singles(self) -> None:
        if singles := self.buffer.outcomes:
            first, self._given = self._given, self._given + len(singles)
            self._calls.append(_Singles(first, self._given, iter(singles)))
            self.buffer.outcomes = []

    def _checked(self, txid: int | None, now_ms: int, size: int) -> int:
        """Validate a record and return its transaction id. Raises BadInputError."""
        last = self.buffer.last_txid
        if last == TXID_MAX:
            raise BadInputError("the stream has ended and accepts no more records")
        if size > PAYLOAD_BYTES_MAX:
            raise BadInputError(f"record of {size} bytes: at most {PAYLOAD_BYTES_MAX} are allowed")
        return max(now_ms, last) if txid is None else checked_txid("txid", txid, last)

    @property
    def submitted_count(self) -> int:
        """The value of `stored_count` once all records so far are stored."""
        return self._given + len(self.buffer.outcomes)

    @property
    def busy(self) -> bool:
        """Whether any record is buffered or in flight."""
        return bool(self.buffer.payloads or self._sent)

    @property
    def full(self) -> bool:
        """Whether the buffered records fill an entry, which should be sent immediately."""
        return self.buffer.waiting_bytes - self._sent_bytes >= self._full_bytes

    @property
    def _full_bytes(self) -> int:
        """The size of a full entry. It doubles while the bookies are busy, since larger ones cost less."""
        return 2 * FULL_BYTES if self._sent else FULL_BYTES

    def open_buffer(self, waiting_bytes_max: int) -> None:
        """Let the buffer accept records until they fill an entry or reach `waiting_bytes_max`."""
        buffer = self.buffer
        buffer.waiting_bytes_max = min(waiting_bytes_max, buffer.waiting_bytes + self._full_bytes)

    def next(self, now_ms: int, *, may_roll: bool = True) -> NextAction:
        """Return the next action. Clear `may_roll` to keep the segment while no new one can start."""
        if not self.buffer.payloads:
            return NextAction.WAIT
        if self.segment is None:
            return NextAction.BEGIN
        age_ms = now_ms - self._begun_ms
        # After the clock is set back, the segment would otherwise stay open, and so never expire.
        is_set_back = self._segment_size > 0 and age_ms < -_CLOCK_STEP_MS
        is_due = self._segment_size >= self._segment_bytes or age_ms >= self._segment_ms or is_set_back
        if (is_due or self.roll_requested) and may_roll:
            return NextAction.WAIT if self._sent else NextAction.ROLL
        return NextAction.SEND if len(self._sent) < ENTRIES_IN_FLIGHT_MAX else NextAction.WAIT

    @property
    def first_waiting_txid(self) -> int:
        return self.buffer.txids[0]

    def begin(self, segment: LogSegment, now_ms: int) -> None:
        """Start writing to a new log segment."""
        self.segment, self._begun_ms = segment, now_ms
        self.roll_requested = False
        self._next_entry_id = 0
        self.last, self._position, self._segment_size, self.unseen = None, 0, 0, False

    def rolled(self) -> None:
        """Stop writing to the current log segment."""
        assert not self._sent
        self.segment = None

    # -- entries -------------------------------------------------------------------------------------

    def entries(self) -> list[bytes]:
        """Pack all buffered records, and return the entries in the order in which to add them."""
        self._join_singles()
        payloads, txids = self.buffer.payloads, self.buffer.txids
        self.buffer.payloads, self.buffer.txids = [], []
        before, start = self._given - len(payloads), 0
        sets, self._sets = self._sets, {}
        made: list[bytes] = []
        for end in _cuts(payloads, [number - before for number in sets]):
            first, position, txid = before + start, self._position + 1, txids[end - 1]
            slots = sets.get(first, end - start)
            if first in sets:
                records = pack_record(payloads[start], txid, position, RECORD_SET)
            else:
                records = pack_records(payloads[start:end], txids[start:end], position)
            self._position += slots
            self._packed_txid = txid
            kept = _Records(payloads[start:end], txids[start:end], first in sets) if self._resends else None
            self._sent.append(
                _Entry(
                    first, before + end, slots, self._position, txid, len(records), self._next_entry_id, kept
                )
            )
            self._next_entry_id += 1
            self._sent_bytes += len(records)
            made.append(seal(records, self._codec))
            start = end
        self._segment_size += sum(map(len, made))
        return made

    def stored(self, first_entry_id: int, last_entry_id: int) -> Iterator[StoredCalls]:
        """Record that the oldest entries in flight are durable, and return the completed calls in order.

        The caller must exhaust the iterator before it calls another method.
        """
        entries = [self._sent.popleft() for _ in range(first_entry_id, last_entry_id + 1)]
        stored_bytes = sum(entry.size for entry in entries)
        self._sent_bytes -= stored_bytes
        self.buffer.waiting_bytes -= stored_bytes
        newest = entries[-1]
        self.stored_count = newest.end
        self.last = last_entry_id, StoredRecord(newest.slots - 1, meta_of(newest.position), newest.txid, b"")
        self.unseen = True
        return chain.from_iterable(map(self._placed, entries, count(first_entry_id)))

    def _placed(self, entry: _Entry, entry_id: int) -> Iterator[StoredCalls]:
        """Yield the calls that one stored entry completes."""
        assert self.segment is not None
        calls, number = self._calls, self.segment.number
        while calls and calls[0].first < entry.end:
            call = calls[0]
            begin, end = max(call.first, entry.first), min(call.end, entry.end)
            if isinstance(call, _Singles):
                outcomes = list(islice(call.outcomes, end - begin))
                yield StoredCalls(outcomes, Dlsn(number, entry_id, begin - entry.first), None)
            elif call.first == begin:
                self._began = Dlsn(number, entry_id, begin - entry.first)
            if call.end > end:
                break
            calls.popleft()
            if isinstance(call, _Many):
                last = Dlsn(number, entry_id, entry.slots - 1 - (entry.end - end))
                yield StoredCalls([call.outcome], self._began, last)

    def commit(self) -> bytes | None:
        """Return a control entry that makes the last entry visible to readers, or None if it already is."""
        if not self.unseen or self.last is None:
            return None
        self.unseen = False
        return self.control_entry()

    def control_entry(self) -> bytes:
        """Return a control entry that may follow all entries so far, even if some are in flight."""
        self._next_entry_id += 1
        return seal(control_record(self._packed_txid, self._position), self._codec)

    def end(self) -> bytes:
        """Return the end-of-stream entry. All records must be stored."""
        assert not self.busy
        self.buffer.last_txid = self._packed_txid = TXID_MAX
        return seal(end_record(self._position), self._codec)

    def ended(self, entry_id: int) -> None:
        """Record that the end-of-stream entry is stored."""
        self.last = entry_id, StoredRecord(0, meta_of(self._position), TXID_MAX, b"")
        self.unseen = True

    def recovered(self, last_entry_id: int) -> list[StoredCalls]:
        """Leave the open segment, whose ledger was closed at `last_entry_id` after a failure.

        The entries in flight up to that one are stored, and their completed calls are returned in order. The
        records of the others return to the front of the buffer.

        Raises:
            CorruptDataError: The ledger lacks an acknowledged entry.
        """
        assert self.segment is not None
        if self.last is not None and last_entry_id < self.last[0]:
            raise CorruptDataError(
                f"ledger {self.segment.ledger_id} was closed at entry {last_entry_id}, "
                f"although entry {self.last[0]} was acknowledged"
            )
        calls: list[StoredCalls] = []
        while self._sent and (entry_id := self._sent[0].entry_id) <= last_entry_id:
            calls += self.stored(entry_id, entry_id)
        payloads: list[bytes] = []
        txids: list[int] = []
        sets: dict[int, int] = {}
        for entry in self._sent:
            assert entry.records is not None
            payloads += entry.records.payloads
            txids += entry.records.txids
            if entry.records.is_set:
                sets[entry.first] = entry.slots
        self.buffer.payloads = payloads + self.buffer.payloads
        self.buffer.txids = txids + self.buffer.txids
        self._sets = sets | self._sets
        self._sent.clear()
        self._sent_bytes = 0
        self.rolled()
        return calls

    def failed(self) -> list[Any]:
        """Drop all pending records after a failure, and return their futures, oldest first."""
        self._join_singles()
        outcomes = [o for c in self._calls for o in ([c.outcome] if isinstance(c, _Many) else c.outcomes)]
        self._calls.clear()
        self._sent.clear()
        self.buffer.payloads, self.buffer.txids, self._sets = [], [], {}
        self.buffer.waiting_bytes = self.buffer.waiting_bytes_max = self._sent_bytes = 0
        return outcomes


def _cuts(payloads: list[bytes], sets: Sequence[int]) -> Iterator[int]:
    """Yield the end index of each entry. The record sets at the indexes `sets` get their own entries."""
    start = 0
    for place in sets:
        for end in _sized_cuts(payloads[start:place]):
            yield start + end
        yield place + 1
        start = place + 1
    for end in _sized_cuts(payloads[start:] if start else payloads):
        yield start + end


def _sized_cuts(payloads: list[bytes]) -> Iterator[int]:
    """Yield the end index of each entry of at most ENTRY_BYTES. A larger record gets its own entry."""
    if not payloads:
        return
    sizes = payload_sizes(payloads)
    if sizes is not None and sizes[0] + RECORD_HEADER_BYTES * len(payloads) <= ENTRY_BYTES:
        yield len(payloads)
        return
    ends = list(accumulate(len(payload) + RECORD_HEADER_BYTES for payload in payloads))
    start, before = 0, 0
    while start < len(ends):
        start = max(start + 1, bisect_right(ends, before + ENTRY_BYTES))
        before = ends[start - 1]
        yield start

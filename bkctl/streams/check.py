"""Verifies the consistency of a stream: its log segments, their ledgers, and every record.

Source: upstream DistributedLogAdmin.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing
from typing import NamedTuple

from bkctl.client.bookkeeper import BookKeeper
from bkctl.errors import BookKeeperError, CorruptDataError, UnconfirmedEndError
from bkctl.formats.log_record import TXID_MAX, StoredRecord
from bkctl.formats.log_segment import LogSegment, Truncation
from bkctl.quorum.reads import Entry
from bkctl.runtime.text import count_of
from bkctl.streams.segments import records_in, start_sequence_id, user_records_of
from bkctl.streams.small_segments import SmallSegments
from bkctl.streams.store import StreamStore
from bkctl.streams.stream_end import StreamEnd


class StreamFinding(NamedTuple):
    """An inconsistency in a log segment, or in one of its entries if `entry_id` is set.

    If `is_unconfirmed` is set, it is no inconsistency: records at the end could not be checked.
    """

    segment: int
    entry_id: int | None
    what: str
    is_unconfirmed: bool = False


class SegmentCheck:
    """Checks the records of one log segment against each other and its metadata. It performs no I/O."""

    def __init__(self, segment: LogSegment, txid: int) -> None:
        self.segment = segment
        self.records = 0
        self.txid = txid  # the highest so far, including earlier segments
        self._last: tuple[int, int] | None = None

    def entry(self, entry_id: int, records: Sequence[StoredRecord]) -> str | None:
        """Check the records of the next entry, and return a description of a problem or None."""
        wrong = None
        for record in user_records_of(records):
            self.records += 1
            self._last = entry_id, record.slot
            if record.position != self.records:
                wrong = f"record {self.records} of the segment is numbered {record.position}"
                self.records = record.position
            if record.txid < self.txid:
                wrong = f"transaction id {record.txid} follows {self.txid}"
            self.txid = max(self.txid, record.txid)
        return wrong

    def end(self) -> str | None:
        """Compare a completed segment's metadata with its records, and return a mismatch or None."""
        segment = self.segment
        if not segment.completed:
            return None
        if segment.records != self.records:
            return (
                f"the metadata counts {count_of(segment.records, 'record')}, but there are {self.records:,}"
            )
        if self._last is not None and self._last > (segment.last_entry_id, segment.last_slot):
            return f"the last record is at {self._last}, after {segment.last}, the end in the metadata"
        if self.records and segment.last_txid not in (self.txid, TXID_MAX):
            return f"the last transaction id is {self.txid}, but the metadata records {segment.last_txid}"
        return None


async def check_stream(
    store: StreamStore, client: BookKeeper, name: str, password: bytes
) -> AsyncIterator[tuple[LogSegment, int, list[StreamFinding]]]:
    """Read a whole stream, and yield each log segment with its record count and its findings.

    Raises:
        NotFoundError: The stream does not exist.
        CorruptDataError: The list of segments is invalid.
    """
    segments = await store.segments(name)
    txid, end = 0, StreamEnd(store, client, name, password)
    async with aclosing(SmallSegments(client, password)) as ahead:
        for segment in segments:
            if segment.truncation is Truncation.TRUNCATED or segment.empty:
                continue
            following, found = SegmentCheck(segment, txid), list[StreamFinding]()
            start = start_sequence_id([s for s in segments if s.number < segment.number], segment.number)
            if segment.start_sequence_id is not None and start != segment.start_sequence_id and start:
                what = f"{count_of(segment.start_sequence_id, 'record')} should precede it, but {start:,} do"
                found.append(StreamFinding(segment.number, None, what))
            try:
                if (small := await ahead.take(segment, segments)) is not None:
                    await _check_entries(small.entries_from(0), following, found)
                else:
                    await _check_ledger(client, end, password, following, found)
            except UnconfirmedEndError as error:
                found.append(StreamFinding(segment.number, None, str(error), is_unconfirmed=True))
            except BookKeeperError as error:
                found.append(StreamFinding(segment.number, None, f"ledger {segment.ledger_id}: {error}"))
            else:
                if not found and (wrong := following.end()):
                    found.append(StreamFinding(segment.number, None, wrong))
            txid = following.txid
            yield segment, following.records, found


async def _check_ledger(
    client: BookKeeper,
    end: StreamEnd,
    password: bytes,
    following: SegmentCheck,
    found: list[StreamFinding],
) -> None:
    """Check all entries of a segment and append to `found`. Raises BookKeeperError if a read fails."""
    segment = following.segment
    async with await client.open_ledger_no_recovery(segment.ledger_id, password) as reader:
        if segment.completed and not reader.closed:
            found.append(StreamFinding(segment.number, None, f"ledger {segment.ledger_id} is not closed"))
        await _check_entries(
            reader.entries() if reader.closed else end.entries(reader, segment, 0), following, found
        )


async def _check_entries(
    entries: AsyncIterator[Entry], following: SegmentCheck, found: list[StreamFinding]
) -> None:
    segment = following.segment
    async for entry in entries:
        try:
            wrong = following.entry(entry.entry_id, records_in(entry.payload, segment, entry.entry_id))
        except CorruptDataError as error:
            wrong = str(error)
        if wrong:
            found.append(StreamFinding(segment.number, entry.entry_id, wrong))

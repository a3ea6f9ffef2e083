"""Looks up positions in a stream by transaction id, time, or distance from the end.

Source: upstream ReadUtils.
"""

from collections.abc import AsyncGenerator, Iterator, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass
from functools import partial

from bkctl.client.arguments import NUMBER, WAIT, checked
from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.reader import LedgerReader
from bkctl.errors import EntryGivenUpError
from bkctl.formats.dlsn import FIRST, Dlsn
from bkctl.formats.log_record import StoredRecord
from bkctl.formats.log_segment import LogSegment, Truncation
from bkctl.streams.segments import (
    at_time,
    first_retained,
    records_before,
    records_in,
    retained_from,
    start_sequence_id,
    user_records_of,
    with_txid,
)
from bkctl.streams.start import POSITION
from bkctl.streams.store import StreamStore
from bkctl.streams.stream_end import CONFIRMATION_MS, StreamEnd, UnconfirmedEnd
from bkctl.types import EntryId

_ENTRIES_BACK = 16  # entries per read when scanning backwards; each has up to about 1 MB
_BYTES_BACK = _ENTRIES_BACK << 20


@dataclass(frozen=True, slots=True)
class LastRecord:
    """The last user record of a stream.

    Attributes:
        dlsn: The position of the record.
        txid: Its transaction id.
        sequence_id: The number of records before it, or None if that is not known yet.
    """

    dlsn: Dlsn
    txid: int
    sequence_id: int | None


@checked(position=POSITION, txid=NUMBER, time_ms=NUMBER, count=NUMBER, wait_ms=WAIT)
class Positions:
    """Looks up positions in one stream. `LogNamespace.positions` returns an instance.

    Lookups see only confirmed records, and do not disturb the writer. They raise `NotFoundError` if the
    stream does not exist, and `BookKeeperError` if a ledger cannot be read. `last` and `count` raise
    `UnconfirmedEndError` instead of leaving out acknowledged records.
    """

    def __init__(
        self, store: StreamStore, client: BookKeeper, name: str, password: bytes, *, follows: bool = False
    ) -> None:
        self.client = client
        self._end = StreamEnd(store, client, name, password)
        self._segments = partial(store.segments, name)
        self._open = partial(client.open_ledger_no_recovery, password=password, follows=follows)

    async def oldest(self) -> Dlsn:
        """Return the oldest position that is not truncated."""
        return first_retained(await self._segments()) or FIRST

    async def newest(self) -> Dlsn:
        """Return the position after the last record that readers can see."""
        segments = await self._segments()
        if not segments:
            return FIRST
        newest = segments[-1]
        if newest.completed:
            return Dlsn(newest.number + 1, 0, 0)
        async with await self._open(newest.ledger_id) as reader:
            return Dlsn(newest.number, reader.last_add_confirmed + 1, 0)

    async def unconfirmed_end(self, wait_ms: float = CONFIRMATION_MS) -> UnconfirmedEnd | None:
        """Check whether a killed or stalled writer has left records that readers and lookups may not see.

        Args:
            wait_ms: The time that the holder of the stream's lock gets to confirm the records that are stored
                now, in milliseconds. The call returns as soon as it does.

        Returns:
            Where those records begin, or None if there are none or their writer is making progress.
        """
        return await self._end.unconfirmed(wait_ms)

    async def at_txid(self, txid: int) -> Dlsn:
        """Find the first record whose transaction id is at least `txid`.

        Args:
            txid: The transaction id to search for.

        Returns:
            The position of that record, or `newest()` if there is none.
        """
        return await self._first_with(with_txid(await self._segments(), txid), txid)

    async def at_time(self, time_ms: int) -> Dlsn:
        """Find the first record that was written at or after a time.

        The result is exact if the transaction ids are timestamps in milliseconds, which is the default.
        Otherwise, it is the start of the log segment that was being written at that time.

        Args:
            time_ms: The time, in milliseconds since the epoch.

        Returns:
            The position of that record, or `newest()` if there is none.
        """
        segments = await self._segments()
        found = at_time(segments, time_ms)
        if found is None:
            return await self.newest()
        segment, has_times = found
        if not has_times:
            return max(segment.first, retained_from(segments))
        return await self._first_with([s for s in segments if s.number >= segment.number], time_ms)

    async def _first_with(self, segments: list[LogSegment], txid: int) -> Dlsn:
        for segment in segments:
            if segment.truncation is Truncation.TRUNCATED or segment.empty:
                continue
            async with await self._open(segment.ledger_id) as reader:
                if (found := await _search(reader, segment, txid)) is not None:
                    return max(found, segment.first)
        return await self.newest()

    async def back(self, count: int) -> Dlsn:
        """Find the position from which the last `count` records are read.

        Args:
            count: The number of records.

        Returns:
            That position, or the position of the oldest record if the stream has fewer records.
        """
        position = None
        for segment in _newest_first(await self._segments()):
            if segment.completed and segment.truncation is Truncation.ACTIVE and 0 < segment.records <= count:
                position, count = segment.first, count - segment.records  # its ledger need not be read
            elif count > 0:
                async with aclosing(self._backwards(segment, visible=True)) as entries:
                    async for entry_id, records in entries:
                        for record in reversed(records):
                            position, count = Dlsn(segment.number, entry_id, record.slot), count - 1
                            if count <= 0:
                                return position
        return position or await self.newest()

    async def last(self, *, visible: bool = False) -> LastRecord | None:
        """Find the last acknowledged record.

        Args:
            visible: Find the last one that readers can see at once, even if unconfirmed ones follow it.

        Returns:
            That record, or None if the stream has no records.
        """
        segments = await self._segments()
        for segment in _newest_first(segments):
            async with aclosing(self._backwards(segment, visible=visible)) as entries:
                async for entry_id, records in entries:
                    start, record = start_sequence_id(segments, segment.number), records[-1]
                    sequence_id = None if start is None else start + record.position - 1
                    return LastRecord(Dlsn(segment.number, entry_id, record.slot), record.txid, sequence_id)
        return None

    async def count(self, segments: Sequence[LogSegment]) -> int:
        """Count the records in log segments, including those of an open segment.

        Args:
            segments: The stream's log segments.

        Returns:
            The number of records.
        """
        total = sum(segment.records for segment in segments if segment.completed)
        for segment in (each for each in segments if not each.completed):
            async with await self._open(segment.ledger_id) as reader:
                await self._end.require_confirmed(reader, segment)
                if (last := await last_record(reader, segment)) is not None:
                    total += last[1].position
        return total

    async def count_after(self, position: Dlsn, last: LastRecord) -> int | None:
        """Count the records after a position that are not truncated.

        Args:
            position: The position after which to count, such as that of a subscriber.
            last: The last record to count, as returned by `last`.

        Returns:
            The number of records, or None if it cannot be determined yet.
        """
        segments = await self._segments()
        done = await self.records_before(segments, max(position.following(), retained_from(segments)))
        return None if done is None or last.sequence_id is None else last.sequence_id + 1 - done

    async def records_before(self, segments: Sequence[LogSegment], position: Dlsn) -> int | None:
        """Count the records that the stream has had before a position, including truncated ones.

        Args:
            segments: The stream's log segments, in order.
            position: The position before which to count.

        Returns:
            The number of records, or None if the position's segment was deleted or the segment before it is
            not completed.

        Raises:
            BookKeeperError: The entry at the position could not be read.
        """
        if (count := records_before(segments, position)) is not None:
            return count
        segment = next((each for each in reversed(segments) if each.number <= position.segment), None)
        start = None if segment is None else start_sequence_id(segments, segment.number)
        if segment is None or start is None:
            return None
        async with await self._open(segment.ledger_id) as reader:
            last = Dlsn(segment.number, reader.last_add_confirmed, 0)
            entry_id = min(position, last).entry_id
            if entry_id < 0:
                return start
            records = await _records(reader, segment, entry_id)
        following = [
            each for each in user_records_of(records) if (segment.number, entry_id, each.slot) >= position
        ]
        return start + (following[0].position - 1 if following else records[-1].position)

    async def _backwards(
        self, segment: LogSegment, *, visible: bool
    ) -> AsyncGenerator[tuple[int, list[StoredRecord]]]:
        """Yield the entries of a segment that contain user records, newest first."""
        async with await self._open(segment.ledger_id) as reader:
            if not visible:
                await self._end.require_confirmed(reader, segment)
            end, count = int(reader.last_add_confirmed), 2  # the last entry is often a control record
            while end >= segment.min_entry_id:
                first = max(segment.min_entry_id, end - count + 1)
                entries = await reader.read(EntryId(first), EntryId(end))
                for entry in reversed(entries):
                    records = user_records_of(records_in(entry.payload, segment, entry.entry_id))
                    if (segment.number, entry.entry_id) == segment.first[:2]:
                        records = [record for record in records if record.slot >= segment.min_slot]
                    if records:
                        yield entry.entry_id, records
                # An entry carries the length of the ledger so far, which bounds the size of all earlier ones.
                is_rest_small = entries[0].length <= _BYTES_BACK
                end, count = first - 1, min(8 * count, 64 * _ENTRIES_BACK) if is_rest_small else _ENTRIES_BACK


def _newest_first(segments: Sequence[LogSegment]) -> Iterator[LogSegment]:
    """Yield the segments that may have records that are not truncated."""
    for segment in reversed(segments):
        if segment.truncation is Truncation.TRUNCATED:
            return
        if not segment.empty:
            yield segment


async def _records(reader: LedgerReader, segment: LogSegment, entry_id: int) -> list[StoredRecord]:
    (entry,) = await reader.read(EntryId(entry_id), EntryId(entry_id))
    return records_in(entry.payload, segment, entry_id)


async def last_record(reader: LedgerReader, segment: LogSegment) -> tuple[int, StoredRecord] | None:
    """Return the last confirmed entry id and the last readable record of any kind, or None if empty.

    Entries that were given up remain part of the segment, so that readers report them.
    """
    last = reader.last_add_confirmed
    for entry_id in range(last, -1, -1):
        with suppress(EntryGivenUpError):
            return last, (await _records(reader, segment, entry_id))[-1]
    return None if last < 0 else (last, StoredRecord(0, 0, segment.first_txid, b""))


async def _search(reader: LedgerReader, segment: LogSegment, txid: int) -> Dlsn | None:
    """Find the first record with at least `txid` by binary search, since the ids never decrease."""
    low, high = segment.min_entry_id, reader.last_add_confirmed + 1
    while low < high:
        middle = (low + high) // 2
        if (await _records(reader, segment, middle))[-1].txid < txid:
            low = middle + 1
        else:
            high = middle
    for entry_id in range(low, reader.last_add_confirmed + 1):
        for record in user_records_of(await _records(reader, segment, entry_id)):
            if record.txid >= txid:
                return Dlsn(segment.number, entry_id, record.slot)
    return None

"""Pure functions on a stream's list of log segments: ordering, sequence ids, truncation and search.

Source: upstream BKLogWriteHandler, BKLogReadHandler, ReadUtils.
"""

from collections.abc import Container, Iterable, Sequence
from dataclasses import replace
from itertools import pairwise

from bkctl.errors import CorruptDataError
from bkctl.formats.dlsn import FIRST, Dlsn
from bkctl.formats.log_record import CONTROL, END_OF_STREAM, StoredRecord, open_entry
from bkctl.formats.log_segment import LogSegment, Truncation

_MILLISECONDS = range(10**12, 10**14)  # transaction ids that are plausible timestamps, from 2001 on


def sorted_segments(found: Iterable[LogSegment]) -> list[LogSegment]:
    """Sort segments by number. Raises CorruptDataError if a number is missing, repeated or unset."""
    segments = sorted(found, key=lambda segment: segment.number)
    if segments and segments[0].number < 1:
        raise CorruptDataError(
            "the stream has segments of version 1, without numbers: bkctl cannot read them"
        )
    for segment, following in pairwise(segments):
        if following.number != segment.number + 1:
            raise CorruptDataError(
                f"the stream's segments are not in sequence: {following.number} follows {segment.number}"
            )
    return segments


def start_sequence_id(segments: Sequence[LogSegment], number: int) -> int | None:
    """Return the number of user records before segment `number`, or None if it is not known yet.

    It is unknown while the previous segment is not completed. Segments of version 4 or lower do not store it,
    so each gets its own range of ids, as in DistributedLog.
    """
    before = None
    for segment in segments:
        if segment.number == number:
            if segment.start_sequence_id is not None:
                return segment.start_sequence_id
            if segment.version < 5:
                return _old_start(segment)
        if segment.number == number - 1:
            before = segment
    if before is None:
        return 0
    if not before.completed:
        return None
    start = _old_start(before) if before.version < 5 else before.start_sequence_id
    return None if start is None else start + before.records


def _old_start(segment: LogSegment) -> int:
    return -(1 << 63) + (segment.number << 32)


def first_retained(segments: Sequence[LogSegment]) -> Dlsn | None:
    """Return the oldest position that is not truncated, or None if no such segment exists."""
    for segment in segments:
        if segment.truncation is not Truncation.TRUNCATED:
            return segment.first
    return None


def retained_from(segments: Sequence[LogSegment]) -> Dlsn:
    """Return the position before which all records are truncated, even if no record follows it."""
    return first_retained(segments) or (Dlsn(segments[-1].number + 1, 0, 0) if segments else FIRST)


def records_before(segments: Sequence[LogSegment], position: Dlsn) -> int | None:
    """Return how many records the stream has had before `position`, including truncated ones.

    The result is None if the metadata does not determine it, because the position is inside a segment or in
    one that was deleted.
    """
    if position <= FIRST:
        return 0
    segment = next((each for each in reversed(segments) if each.number <= position.segment), None)
    start = None if segment is None else start_sequence_id(segments, segment.number)
    if segment is None or start is None or start < 0:
        return None
    if position <= Dlsn(segment.number, 0, 0):
        return start
    return start + segment.records if segment.completed and position > segment.last else None


def after_truncation(segments: Sequence[LogSegment], end: Dlsn) -> list[LogSegment]:
    """Return the segments as they are marked once the records before `end` are truncated."""
    changed = {new.number: new for _, new in truncation_changes(segments, end)}
    return [changed.get(segment.number, segment) for segment in segments]


def truncation_changes(segments: Sequence[LogSegment], end: Dlsn) -> list[tuple[LogSegment, LogSegment]]:
    """Return (before, after) for each segment that changes if the records before `end` are truncated.

    A truncation is never reverted, and an open segment is never marked.
    """
    changes: list[tuple[LogSegment, LogSegment]] = []
    for segment in segments:
        if not segment.completed or segment.truncation is Truncation.TRUNCATED:
            continue
        if segment.number < end.segment or segment.last < end:
            changes.append((segment, segment.with_truncation(Truncation.TRUNCATED)))
        elif segment.number == end.segment and segment.first < end:
            changes.append((segment, segment.with_truncation(Truncation.PARTIAL, end)))
    return changes


def removable(segments: Sequence[LogSegment]) -> list[LogSegment]:
    """Return the truncated segments that can be deleted, oldest first.

    The newest completed segment is always kept, because it holds the count of all earlier records.
    """
    complete_segment = [segment for segment in segments if segment.completed]
    found: list[LogSegment] = []
    for segment in complete_segment[:-1]:
        if segment.truncation is not Truncation.TRUNCATED:
            break
        found.append(segment)
    return found


def retention_cutoff(
    segments: Sequence[LogSegment], expired: Container[int], unread: Dlsn | None
) -> Dlsn | None:
    """Return the truncation point that removes the oldest segments, as far as they are `expired`, or None.

    `unread` is the first record that some subscriber has not read. Its segment and all later ones are kept.
    """
    end = None
    for segment in segments:
        if segment.number not in expired and segment.truncation is not Truncation.TRUNCATED:
            break
        if unread is not None and unread.segment <= segment.number:
            break
        end = Dlsn(segment.number + 1, 0, 0)
    return end


def with_txid(segments: Sequence[LogSegment], txid: int) -> list[LogSegment]:
    """Return the segments from the first one that may contain a transaction id of at least `txid`."""
    found = list(segments)
    while len(found) > 1 and found[0].completed and found[0].last_txid < txid:
        found.pop(0)
    return found


def at_time(segments: Sequence[LogSegment], time_ms: int) -> tuple[LogSegment, bool] | None:
    """Return the segment that was being written at a time, and whether its txids look like timestamps.

    The result is None if all segments were completed earlier.
    """
    for segment in segments:
        if segment.completed_ms is None or segment.completed_ms >= time_ms:
            return segment, segment.first_txid in _MILLISECONDS
    return None


def complete_segment(
    segment: LogSegment, last: tuple[int, StoredRecord] | None, segments: Sequence[LogSegment], now_ms: int
) -> LogSegment:
    """Return the completed form of an open segment whose ledger is closed.

    `last` is the entry id and the record at its end, or None if it is empty. DistributedLog deletes an empty
    segment and reuses its number. bkctl keeps it, because a reader that knows the number would skip the new
    segment.
    """
    whole = replace(
        segment,
        completed_ms=now_ms,
        last_txid=segment.first_txid,
        start_sequence_id=start_sequence_id(segments, segment.number),
    )
    if last is None:
        return whole
    entry_id, record = last
    return replace(
        whole,
        last_txid=record.txid,
        records=record.position,
        last_entry_id=entry_id,
        last_slot=record.slot,
    )


def records_in(payload: bytes, segment: LogSegment, entry_id: int) -> list[StoredRecord]:
    """Decode an entry of `segment` into at least one record. Raises CorruptDataError naming the entry."""
    try:
        records = open_entry(payload, enveloped=segment.enveloped)
        if not records:
            raise CorruptDataError("it has no record")
        return records
    except CorruptDataError as error:
        raise CorruptDataError(
            f"segment {segment.number}, entry {entry_id} of ledger {segment.ledger_id}: {error}"
        ) from None


def user_records_of(records: Iterable[StoredRecord]) -> list[StoredRecord]:
    """Return the records without control records and end-of-stream markers."""
    return [record for record in records if not record.flags & (CONTROL | END_OF_STREAM)]

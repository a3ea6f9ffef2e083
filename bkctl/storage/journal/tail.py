"""Separates a journal file's torn tail, which was never acknowledged, from corruption of synced records.

A record is dropped only if nothing shows that it was synced, and if a lost sector, which reads as zeros,
explains its state. The decision does not depend on the file being the newest, so it is the same after another
crash. A sector of the last group commit that turns into zeros after its sync looks exactly like a lost one.

Files without commit records (`formats.journal_commit`) do not show whether zeros were written. There, the
entry's digest decides. An entry that remains in doubt is replayed as a `SuspectRecord`.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace

from bkctl.formats import journal_commit
from bkctl.formats.entry import LEDGER_LENGTH
from bkctl.formats.journal import (
    HEADER_BYTES,
    RECORD_HEAD_BYTES,
    SECTOR_BYTES,
    VERSION_PADDED,
    JournalRecord,
    RecordKind,
    Scan,
    ScanEnd,
    Stop,
    SuspectRecord,
    entry_log_header,
    is_garbage,
)
from bkctl.formats.journal_commit import ZERO_SECTOR, Commit, CommitHeader
from bkctl.formats.record_scan import has_crc

Read = Callable[[int, int], bytes]
"""Reads from the file, given a size and an offset."""

DigestCheck = Callable[[JournalRecord], bool | None]
"""Returns whether an entry matches the digest in its ledger's metadata, or None if that is unknown."""

_BLOCK_BYTES = 256 * 1024
_HEADER_FILLERS = entry_log_header(VERSION_PADDED)[HEADER_BYTES:]
_KEY_ZEROS = bytes(4)  # a master key is a hash, so it does not end in these by chance


def complete_end(read: Read, file_bytes: int, header: CommitHeader) -> tuple[int, int]:
    """Return the offset before which the commit records rule out a torn write, and the end of the data."""
    header_end = _header_end(read)
    data_end, last = 0, Commit(header_end, header_end, 0, 0)
    for end, sector in _data_sectors_backwards(read, file_bytes):
        data_end = data_end or end
        if commit := journal_commit.parse(header.salt, sector, end):
            last = commit
            break
    if header.serial and data_end > last.end:
        return last.end, data_end
    complete, zero_sectors = last.synced, 0
    for start in range(last.synced, last.end, _BLOCK_BYTES):
        for end, sector in _sectors(read(min(_BLOCK_BYTES, last.end - start), start), start):
            zero_sectors += sector == ZERO_SECTOR
            commit = journal_commit.parse(header.salt, sector, end)
            if commit is not None and zero_sectors <= commit.zero_sectors:
                complete = end
    return complete, data_end


def _header_end(read: Read) -> int:
    """Return where the first group commit starts. The fillers of a future entry log belong to the header."""
    has_fillers = read(len(_HEADER_FILLERS), HEADER_BYTES) == _HEADER_FILLERS
    return HEADER_BYTES + len(_HEADER_FILLERS) if has_fillers else HEADER_BYTES


def _data_sectors_backwards(read: Read, file_bytes: int) -> Iterator[tuple[int, bytes]]:
    for start in reversed(range(HEADER_BYTES, file_bytes, _BLOCK_BYTES)):
        block = read(_BLOCK_BYTES, start)
        if block != bytes(len(block)):
            yield from (found for found in reversed(_sectors(block, start)) if found[1] != ZERO_SECTOR)


def _sectors(block: bytes, start: int) -> list[tuple[int, bytes]]:
    """Return the end offset and the bytes of each complete sector of a block."""
    ends = range(SECTOR_BYTES, len(block) + 1, SECTOR_BYTES)
    return [(start + end, block[end - SECTOR_BYTES : end]) for end in ends]


def trim_by_commits(
    scans: Iterable[Scan], read: Read, salt: int, complete: int, data_end: int
) -> Iterator[Scan]:
    """Yield the scans without torn records. Corruption before `complete` ends them with BAD_RECORD."""
    tail: list[JournalRecord] = []  # the records since the last commit record before `complete`
    for scan in scans:
        records: list[JournalRecord] = []
        end = scan.end
        for record in scan.records if end is None else [*scan.records, None]:
            position = scan.position if record is None else record.position
            group_end = min(position, complete)
            if group_end % SECTOR_BYTES == 0 and tail and tail[-1].end < group_end:
                commit = journal_commit.parse(salt, read(SECTOR_BYTES, group_end - SECTOR_BYTES), group_end)
                if commit and (commit.is_corrupt or commit.ids == journal_commit.sum_ids(tail)):
                    records += tail
                    tail = []
                elif commit:
                    detail = f"the ids of the records up to byte {group_end} do not match their checksum"
                    yield replace(
                        scan,
                        records=records,
                        end=ScanEnd(Stop.BAD_RECORD, tail[0].position, group_end, detail),
                    )
                    return
            if record is not None:
                tail.append(record)
        if end is not None:
            reached = tail[0].position if tail else end.position
            if reached >= complete:
                end = _explain_end(read, tail, end)
                if end.stop is not Stop.BAD_RECORD:
                    tail, end = _cut(tail, end, lambda record: _may_be_torn(read, record))
                    records += tail
                    end = _torn_at(end.position, end) if data_end > complete else end
            elif end.stop is not Stop.BAD_RECORD:
                detail = f"a group commit is incomplete, although the file was written up to byte {complete}"
                end = ScanEnd(Stop.BAD_RECORD, reached, end.scan_position, detail)
        yield replace(scan, records=records, end=end)


def trim_by_digests(
    scans: Iterable[Scan],
    read: Read,
    version: int,
    *,
    check_digest: DigestCheck,
    check_rest: Callable[[ScanEnd, int], ScanEnd],
) -> Iterator[Scan]:
    """Yield the scans of a file without commit records, omitting the records that are known to be torn.

    `check_rest` receives the end and the position of the last record, and examines the bytes after them.
    """
    tail: list[JournalRecord] = []
    with_crc: dict[int, bool] = {}  # whether the first entry after a ledger's key record has a CRC

    def may_start_group(position: int) -> bool:
        return version < VERSION_PADDED or position % SECTOR_BYTES == 0

    def fails_digest(record: JournalRecord) -> bool:
        if not _may_be_torn(read, record):
            return False
        if record.kind is not RecordKind.ENTRY:
            return (
                record.kind is RecordKind.LEDGER_KEY
                and any(record.value)
                and record.body.endswith(_KEY_ZEROS)
            )
        if ZERO_SECTOR in record.body and not any(record.body[LEDGER_LENGTH]):
            return True  # the length includes this payload, so the header was lost, possibly with the ids
        matches = check_digest(record)
        return with_crc.get(record.ledger_id, False) if matches is None else not matches

    for scan in scans:
        records, end = [], scan.end
        for record in scan.records:
            if may_start_group(record.position):
                records += tail
                tail = []
            is_entry = record.kind is RecordKind.ENTRY
            if record.kind is RecordKind.LEDGER_KEY:
                with_crc.pop(record.ledger_id, None)
            elif is_entry and record.ledger_id not in with_crc:
                with_crc[record.ledger_id] = has_crc(record.body)
            tail.append(SuspectRecord(*record) if is_entry and ZERO_SECTOR in record.body else record)
        if end is not None:
            end = check_rest(_explain_end(read, tail, end), tail[-1].position if tail else end.position)
            is_last = end.stop is Stop.END_OF_FILE or (end.stop is Stop.ZERO_LENGTH and not end.detail)
            if end.stop is not Stop.BAD_RECORD:
                if not may_start_group(end.position):  # the group lacks its padding
                    tail, end = _cut(tail, end, lambda record: _may_be_torn(read, record))
                elif is_last or (tail and tail[-1].end == end.position and end.stop is Stop.ZERO_LENGTH):
                    tail, end = _cut(tail, end, fails_digest)
            records += tail
        yield replace(scan, records=records, end=end)


def _explain_end(read: Read, tail: list[JournalRecord], end: ScanEnd) -> ScanEnd:
    """Return `end` as BAD_RECORD only if no lost sector can have misled the scan of the last group."""
    for position in (*(record.position for record in tail), end.position):
        if _touches_zero_sector(read, position, position + RECORD_HEAD_BYTES):
            return _torn_at(end.position, end) if end.stop is Stop.BAD_RECORD else end
        if is_garbage(read(RECORD_HEAD_BYTES, position)):
            return ScanEnd(Stop.BAD_RECORD, position, end.scan_position, "bytes that are not a record")
    return end


def _cut(
    tail: list[JournalRecord], end: ScanEnd, is_torn: Callable[[JournalRecord], bool]
) -> tuple[list[JournalRecord], ScanEnd]:
    """Return the records before the first torn one, and their end."""
    for number, record in enumerate(tail):
        if is_torn(record):
            return tail[:number], _torn_at(record.position, end)
    return tail, end


def _torn_at(position: int, end: ScanEnd) -> ScanEnd:
    return ScanEnd(Stop.UNFINISHED, position, end.scan_position, "a sector did not reach the disk")


def _may_be_torn(read: Read, record: JournalRecord) -> bool:
    return not has_crc(record.body) and _touches_zero_sector(read, record.position, record.end)


def _touches_zero_sector(read: Read, start: int, end: int) -> bool:
    start -= start % SECTOR_BYTES
    return journal_commit.count_zero_sectors(read(end + -end % SECTOR_BYTES - start, start)) > 0

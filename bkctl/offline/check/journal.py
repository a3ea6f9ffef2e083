"""Verifies a journal file's structure and digests, and reports what corruption hides from a replay.

A journal has no checksums of its own. The check detects invalid records and padding, nonzero bytes where
zeros belong, digest mismatches in entries and explicit LACs, and conflicting master keys. A crash affects
only the last group commit: some of its sectors are all zeros, or the file ends early. That is a "torn tail".
Anything else is corruption.

See `formats.journal`.
"""

import enum
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from struct import Struct

from bkctl.errors import CorruptDataError
from bkctl.formats import journal as fmt
from bkctl.formats import journal_commit
from bkctl.formats.journal import JournalRecord, RecordKind, ScanEnd, Stop
from bkctl.formats.small_files import LogMark
from bkctl.offline.corruption import (
    CORRUPTIONS_MAX,
    Corruption,
    covered_bytes,
    first_nonzero,
    has_zero_sector,
    merge_corruptions,
)
from bkctl.offline.digests import DigestCheck, KnownDigests
from bkctl.offline.entry_search import RECORD_BYTES_MIN, next_entry, reclassify_torn
from bkctl.offline.files import Read, data_end, next_nonzero, open_read_only
from bkctl.storage.fs import OsFs
from bkctl.storage.journal.files import scan_file, scan_untorn

_LENGTH = Struct(">i")
_PADDING = Struct(">ii")
_FILLER_HEAD_BYTES = _LENGTH.size + len(fmt.FILLER_IDS)
_FENCE_BYTES = 16
_RESUMES_MAX = 1000  # scans resumed after corruption, per file
_SEARCH_BYTES = 4 << 20


class JournalState(enum.StrEnum):
    """The overall result for one journal file."""

    OK = "ok"
    EMPTY = "empty"
    TORN_TAIL = "torn tail"  # normal after a crash
    TRUNCATED = "truncated"
    DAMAGED = "damaged"
    UNREADABLE = "unreadable"


@dataclass(slots=True)
class JournalReport:
    """The result of verifying one journal file.

    `damages` is sorted by position, and `lost_bytes` is the size of the unreadable records. A replay stops at
    the first corruption, so it also loses the intact records after it: `records_behind` counts them, and
    `ledgers_behind` lists their ledgers.
    """

    path: Path
    state: JournalState = JournalState.OK
    version: int | None = None
    records: int = 0
    entries: int = 0
    digests: DigestCheck | None = None
    damages: list[Corruption] = field(default_factory=list)
    damage_count: int = 0
    data_end: int = 0
    lost_bytes: int = 0
    records_behind: int = 0
    ledgers_behind: list[int] = field(default_factory=list)
    error: str | None = None


def verify(path: Path, known: KnownDigests, *, is_last: bool, mark: LogMark | None = None) -> JournalReport:
    """Verify every record of a journal file, using a few MiB of memory plus a few bytes per ledger.

    `is_last` means that the directory has no newer file, so a crash may have truncated this one. `mark` is
    the journal's log mark, if it points into this file.

    Raises OSError, and the errors of `file_status`.
    """
    report = JournalReport(path)
    with open_read_only(path) as (read, file_bytes):
        if file_bytes == 0:
            report.state = JournalState.EMPTY
            return report
        try:
            report.version = fmt.parse_header(read(0, fmt.HEADER_BYTES))
        except CorruptDataError as error:
            report.state, report.error = JournalState.UNREADABLE, str(error)
            return report
        check = _Check(path, read, file_bytes, report, known)
        end = check.run()
        check.set_state(end, is_last, mark)
    return report


class _Check:
    """One pass over a journal file, which fills in a `JournalReport`."""

    def __init__(
        self, path: Path, read: Read, file_bytes: int, report: JournalReport, known: KnownDigests
    ) -> None:
        assert report.version is not None
        self._path = path
        self._read = read
        self._file_bytes = file_bytes
        self._report = report
        self._version: int = report.version
        self._known = known
        self._commits = journal_commit.parse_header(read(0, fmt.HEADER_BYTES))
        self._digests = report.digests = DigestCheck(known)
        self._expected = fmt.data_start(self._version)  # where the next record or padding should start
        self._group_start = self._expected  # of the last scanned group
        self._last: JournalRecord | None = None
        self._keys: dict[int, bytes] = {}
        self._pieces: list[tuple[int, int]] = []  # (position of a scanned chunk, records before it)
        self._last_of_ledger: dict[int, int] = {}  # ledger id -> position of its last record

    def run(self) -> ScanEnd:
        """Scan to the end of the data, resuming after each corruption, and return how the last scan ended."""
        self._check_header()
        position, resumes = 0, 0
        while True:
            end = self._scan(position)
            resumed = None
            if end.stop is Stop.BAD_RECORD:
                start = self._suspect_start(end.position)
                resumed = self._resume_position(start) if resumes < _RESUMES_MAX else None
                lost_end = data_end(self._read, end.position, self._file_bytes)
                lost_end = lost_end if resumed is None else resumed
                self._add(Corruption(start, max(lost_end, start + 1), end.detail))
            if resumed is None:
                break
            position, resumes = resumed, resumes + 1
            self._group_start = resumed
        self._digests.settle()
        return end

    def _check_commits(self) -> None:
        """Report what only the commit records reveal, such as corrupt ids of entries without a digest."""
        (end,) = (scan.end for scan in scan_untorn(OsFs(), self._path) if scan.end)
        if end.stop in (Stop.BAD_RECORD, Stop.UNFINISHED):
            self._add(
                Corruption(end.position, end.scan_position, end.detail, torn=end.stop is Stop.UNFINISHED)
            )

    def set_state(self, end: ScanEnd, is_last: bool, mark: LogMark | None) -> None:
        """Derive the file's overall state from the corruption that was found."""
        report = self._report
        self._check_tail(end, mark)
        if self._commits is not None and not (report.damages or self._digests.damages):
            self._check_commits()
        report.data_end = data_end(self._read, 0, self._file_bytes)
        corruptions = merge_corruptions([*report.damages, *self._digests.damages])
        corruptions = reclassify_torn(corruptions, self._read, self._known)
        report.damage_count = max(len(corruptions), self._digests.bad)
        report.damages = corruptions[:CORRUPTIONS_MAX]
        cut = end.stop is Stop.TORN  # the file itself is too short, although bookies preallocate
        if any(not corruption.torn or corruption.position < self._group_start for corruption in corruptions):
            report.state = JournalState.DAMAGED
        elif cut and not is_last:
            report.state = JournalState.TRUNCATED
        elif cut or corruptions:
            report.state = JournalState.TORN_TAIL
        report.lost_bytes = covered_bytes(corruptions)
        if corruptions:
            first = corruptions[0].position
            report.records_behind = report.records - self._records_up_to(first)
            behind = (ledger for ledger, at in self._last_of_ledger.items() if at > first)
            report.ledgers_behind = sorted(behind)

    def _suspect_start(self, position: int) -> int:
        """Return where corruption at `position` may really start: at the previous entry, unless verified."""
        last = self._last
        if last is None or last.position + 4 + len(last.body) != position:
            return position
        if last.kind is not RecordKind.ENTRY or self._known.is_verified(
            last.ledger_id, last.entry_id, last.body
        ):
            return position
        return last.position

    def _check_header(self) -> None:
        if self._version >= fmt.VERSION_PADDED:
            zeros_at = 8
            zeros_end = fmt.HEADER_BYTES if self._commits is None else journal_commit.HEADER_AT
            found = first_nonzero(self._read(zeros_at, zeros_end - zeros_at))
            if found is not None:
                self._add(
                    Corruption(zeros_at + found, zeros_at + found + 1, "a byte of the header is not zero")
                )

    def _scan(self, position: int) -> ScanEnd:
        self._expected = max(position, fmt.data_start(self._version))
        for scan in scan_file(OsFs(), self._path, position):
            self._pieces.append((self._expected, self._report.records))
            self._check_records(scan.records)
            if scan.end is not None:
                if scan.end.position > self._expected:
                    self._check_gap(scan.end.position)
                return scan.end
        raise AssertionError("a scan without an end")

    def _check_records(self, found: Sequence[JournalRecord]) -> None:
        by_ledger: dict[int, tuple[list[int], list[int], list[bytes]]] = {}
        expected, entries = self._expected, 0
        for kind, ledger_id, entry_id, body, position in found:
            if position != expected:
                self._expected = expected
                self._check_gap(position)
                self._group_start = position
            expected = position + 4 + len(body)
            if kind is RecordKind.ENTRY and ledger_id >= 0:
                entries += 1
                group = by_ledger.get(ledger_id)
                if group is None:
                    group = by_ledger[ledger_id] = ([], [], [])
                group[0].append(entry_id)
                group[1].append(position + 4)
                group[2].append(body)
            else:
                self._check_meta(JournalRecord(kind, ledger_id, entry_id, body, position))
            self._last_of_ledger[ledger_id] = position
        self._expected = expected
        self._last = found[-1] if found else self._last
        for ledger_id, (entry_ids, positions, bodies) in by_ledger.items():
            self._digests.check(ledger_id, entry_ids, positions, bodies)
        self._report.records += len(found)
        self._report.entries += entries

    def _check_meta(self, record: JournalRecord) -> None:
        """Check a non-entry record, or an entry with an invalid ledger id."""
        detail = ""
        value = record.value
        if record.ledger_id < 0:
            detail = f"a record of ledger {record.ledger_id}"
        elif record.kind is RecordKind.UNKNOWN:
            detail = f"a record of an unknown kind, {record.entry_id}"
        elif record.kind is RecordKind.FENCE and len(record.body) != _FENCE_BYTES:
            detail = f"a fence of {len(record.body)} bytes"
        elif record.kind is RecordKind.IDENTITY and not value:
            detail = f"an identity of ledger {record.ledger_id} with a wrong checksum"
        elif record.kind is RecordKind.EXPLICIT_LAC:
            detail = self._known.lac_corruption(record.ledger_id, value)
        elif (
            record.kind is RecordKind.LEDGER_KEY
            and any(value)
            and self._keys.setdefault(record.ledger_id, value) != value
        ):
            detail = f"a conflicting master key for ledger {record.ledger_id}"
        if detail:
            torn = has_zero_sector(record.body, record.position + 4)
            end = record.position + 4 + len(record.body)
            self._add(Corruption(record.position, end, detail, record.ledger_id, None, torn))

    def _check_gap(self, end: int) -> None:
        """Check the bytes from `_expected` to `end`: padding, or records whose content was never written."""
        position = self._expected
        while position < end:
            head = self._read(position, _FILLER_HEAD_BYTES)
            length = int(_LENGTH.unpack_from(head)[0])
            if size := self._commit_bytes(position):
                self._check_commit(position, position + size)
            elif length == fmt.PADDING_MASK:
                size = _PADDING.size + int(_PADDING.unpack_from(head)[1])
                self._check_padding(position, size, _PADDING.size)
            elif head[_LENGTH.size :] == fmt.FILLER_IDS:
                size = _LENGTH.size + length
                self._check_padding(position, size, _FILLER_HEAD_BYTES)
            else:
                size = _LENGTH.size + length
                detail = f"a record of {length} bytes, all zeros"
                self._add(Corruption(position, position + size, detail, torn=True))
            position += size

    def _commit_bytes(self, position: int) -> int:
        return fmt.commit_bytes(self._read(position, _FILLER_HEAD_BYTES + fmt.COMMIT_BYTES))

    def _check_commit(self, position: int, end: int) -> None:
        if self._commits is not None:
            sector = self._read(end - fmt.SECTOR_BYTES, fmt.SECTOR_BYTES)
            commit = journal_commit.parse(self._commits.salt, sector, end)
            if commit is None or not sector.endswith(journal_commit.pack(self._commits.salt, commit)):
                self._add(Corruption(position, end, "a corrupt commit record"))

    def _check_padding(self, position: int, size: int, head_bytes: int) -> None:
        """Check that padding has only zeros after its header, and aligns its group to a sector."""
        end = position + size
        found = first_nonzero(self._read(position + head_bytes, size - head_bytes))
        at = end if found is None else position + head_bytes + found
        commit_bytes = 0 if self._commits is None else head_bytes + fmt.COMMIT_BYTES
        if end % fmt.SECTOR_BYTES and (end + (commit_bytes or self._commit_bytes(end))) % fmt.SECTOR_BYTES:
            self._add(
                Corruption(position, end, f"padding of {size} bytes, which does not end where a sector does")
            )
        elif found is not None and at - at % fmt.SECTOR_BYTES > position:
            self._add(
                Corruption(position, at + 1, f"padding of {size} bytes, which is not zero from byte {at} on")
            )
        elif found is not None:
            self._add(Corruption(at, at + 1, "a byte of the padding is not zero"))

    def _resume_position(self, position: int) -> int | None:
        """Return the position of the next intact records after corruption at `position`, or None."""
        if self._version == 1 and position == 0:
            return None  # it does not parse as version 1 either, so the format is unknown
        entry_at = next_entry(self._read, position + RECORD_BYTES_MIN, self._file_bytes, self._known)
        if self._version < fmt.VERSION_PADDED:
            return entry_at
        at = position + fmt.SECTOR_BYTES - position % fmt.SECTOR_BYTES
        search_end = data_end(self._read, at, self._file_bytes) if entry_at is None else entry_at
        while at < search_end:
            group_at = fmt.find_groups(self._read(at, 2 * _SEARCH_BYTES), self._version)
            if group_at is not None:
                return at + group_at if entry_at is None else min(entry_at, at + group_at)
            at += _SEARCH_BYTES
        return entry_at

    def _check_tail(self, end: ScanEnd, mark: LogMark | None) -> None:
        """Check the bytes after the end of the data, and whether the mark agrees with this end."""
        if mark is not None and mark.offset > end.scan_position and end.stop is not Stop.BAD_RECORD:
            detail = f"the data ends here, but lastMark points to byte {mark.offset}"
            self._add(Corruption(end.position, mark.offset, detail))
        if end.stop is Stop.TORN:
            self._add(Corruption(end.position, self._file_bytes, end.detail, torn=True))
        if end.stop not in (Stop.ZERO_LENGTH, Stop.UNFINISHED):
            return
        zeros_at = end.position
        if end.stop is Stop.UNFINISHED:
            zeros_at = end.scan_position - _LENGTH.size
            self._add(Corruption(end.position, zeros_at, end.detail, torn=True))
        elif self._version >= fmt.VERSION_PADDED and zeros_at % fmt.SECTOR_BYTES:
            self._add(Corruption(zeros_at, zeros_at, "the last flush was not finished", torn=True))
        position = next_nonzero(self._read, zeros_at, self._file_bytes)
        if position is None:
            return
        behind_end = data_end(self._read, position, self._file_bytes)
        if self._version < fmt.VERSION_PADDED and not self._report.records:
            detail = f"version {self._version} has its records here, but the data begins at byte {position}"
            self._add(Corruption(4, behind_end, detail))
            return
        # A disk writes whole sectors, so a crash cannot leave zeros before other bytes of the same sector.
        sector_end = zeros_at + fmt.SECTOR_BYTES - zeros_at % fmt.SECTOR_BYTES
        detail = f"the data ends here, but further bytes begin at byte {position}"
        self._add(Corruption(zeros_at, behind_end, detail, torn=position >= sector_end))

    def _records_up_to(self, position: int) -> int:
        """Return the number of records that start at or before `position`."""
        pieces = [piece for piece in self._pieces if piece[0] <= position]
        if not pieces:
            return 0
        start, count = pieces[-1]
        scan = next(scan_file(OsFs(), self._path, start))
        return count + sum(record.position <= position for record in scan.records)

    def _add(self, corruption: Corruption) -> None:
        if len(self._report.damages) < CORRUPTIONS_MAX:
            self._report.damages.append(corruption)

"""Verifies an entry log: its structure, its digests where possible, and its ledgers map.

An entry log has no checksums of its own. The check detects an invalid header, invalid sizes, stray bytes
between entries, and digest mismatches. In a sealed log it also compares each ledger's bytes with the map. A
crash truncates the log that was being written, which leaves no map and a "torn tail". Anything else is
corruption. The map may list more than the log has, as far as intact hole fillers explain that.

See `formats.entry_log`.
"""

import enum
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from bkctl.errors import CorruptDataError
from bkctl.formats import entry_log as fmt
from bkctl.formats import journal as journal_format
from bkctl.formats import journal_commit
from bkctl.formats.entry_log import Header
from bkctl.offline.corruption import (
    CORRUPTIONS_MAX,
    Corruption,
    covered_bytes,
    first_nonzero,
    merge_corruptions,
)
from bkctl.offline.digests import DigestCheck, KnownDigests
from bkctl.offline.entry_logs import read_ledgers_map
from bkctl.offline.entry_search import RECORD_BYTES_MIN, next_entry, reclassify_torn
from bkctl.offline.files import Read, data_end, file_status, next_nonzero, open_read_only
from bkctl.runtime.text import count_of
from bkctl.storage.fs import OsFs
from bkctl.storage.journal.files import torn_tail_start

_WINDOW_BYTES = 4 << 20
_RESUMES_MAX = 1000
_ZEROS = "zeros instead of entries"

EntryCallback = Callable[[list[int], list[bytes]], None]
"""Receives entries of one ledger: their positions, as used in locations, and their bytes."""


class LogState(enum.StrEnum):
    """The overall result for one entry log."""

    OK = "ok"
    EMPTY = "empty"  # preallocated, or never written
    TORN_TAIL = "torn tail"  # normal after a crash
    DAMAGED = "damaged"
    UNREADABLE = "unreadable"


@dataclass(slots=True)
class LogReport:
    """The result of verifying one entry log.

    Attributes:
        has_map: Whether the ledgers map is readable.
        damages: The corrupt ranges, sorted by position.
        lost_bytes: The size of the entries that cannot be read or trusted.
        lost_by_ledger: The bytes that the ledgers map of a corrupt log lists, but that are not intact in it.
    """

    path: Path
    state: LogState = LogState.OK
    sealed: bool = False
    has_map: bool = False
    entries: int = 0
    ledgers: int = 0
    digests: DigestCheck | None = None
    damages: list[Corruption] = field(default_factory=list)
    damage_count: int = 0
    lost_bytes: int = 0
    lost_by_ledger: dict[int, int] = field(default_factory=dict)
    entries_behind: int = 0  # intact entries after the first corruption
    error: str | None = None


def verify(path: Path, known: KnownDigests, found: EntryCallback | None = None) -> LogReport:
    """Verify every entry of a log, using a few 4 MiB windows and a few bytes of memory per ledger.

    `found` receives each entry that has a valid size and ids, even if its digest does not match. Entries
    arrive in log order, except those that were hidden behind a wrong size.

    Raises OSError, and the errors of `files.file_status`.
    """
    report = LogReport(path)
    with open_read_only(path) as (read, file_bytes):
        if file_bytes == 0:
            report.state = LogState.EMPTY
            return report
        head = read(0, fmt.HEADER_BYTES)
        header = None
        try:
            header = fmt.unpack_header(head)
        except CorruptDataError as error:
            if len(head) < fmt.HEADER_BYTES or head.startswith(_MAGIC):
                report.state, report.error = LogState.UNREADABLE, str(error)
                return report
            report.damages.append(Corruption(0, len(_MAGIC), str(error)))
        _Check(read, file_bytes, header, report, known, found).run(head)
    return report


def verify_in_use(path: Path, known: KnownDigests, found: EntryCallback) -> LogReport:
    """Verify a log as `verify` does, and again if a running bookie has punched it meanwhile."""
    while True:
        before = file_status(path).st_ctime_ns
        report = verify(path, known, found)
        if (
            report.state is not LogState.DAMAGED
            or not report.sealed
            or file_status(path).st_ctime_ns == before
        ):
            return report


_MAGIC = fmt.pack_header()[:4]


class _LedgerBytes:
    """One ledger in a log: its bytes, including size fields, and the position of its first entry."""

    __slots__ = ("first_position", "size_bytes")

    def __init__(self, first_position: int) -> None:
        self.first_position = first_position
        self.size_bytes = 0


class _Check:
    """One pass over an entry log, which fills in a `LogReport`."""

    def __init__(
        self,
        read: Read,
        file_bytes: int,
        header: Header | None,
        report: LogReport,
        known: KnownDigests,
        found: EntryCallback | None,
    ) -> None:
        self._read = read
        self._found = found
        self._file_bytes = file_bytes
        self._header = header
        self._report = report
        self._known = known
        self._digests = report.digests = DigestCheck(known)
        self._ledgers: dict[int, _LedgerBytes] = {}
        self._window = b"", 0  # the last bytes read, and their position
        self._pieces: list[tuple[int, int]] = []  # (position of a window, number of entries before it)
        self._last_position: int | None = None  # of the last entry's size field, until a non-entry follows
        self._hole_bytes = 0
        self._map_at: int | None = None  # where a ledgers map was found
        self._end = file_bytes  # end of the entries, if the header specifies it

    def run(self, head: bytes) -> None:
        header, report = self._header, self._report
        ledgers_map: dict[int, int] | None = None
        map_error = ""
        if header is not None:
            self._check_header(header, head)
            report.sealed = header.ledgers_map_offset != 0
        if header is not None and report.sealed:
            try:
                ledgers_map = read_ledgers_map(self._read, self._file_bytes, header)
                self._end = header.ledgers_map_offset
                report.has_map = True
            except CorruptDataError as error:
                map_error = str(error)
        if header is not None and header.is_journal and not report.damages:
            self._exclude_torn_tail()
        self._walk()
        if header is not None and map_error:
            self._report_map(header, map_error)
        structural = [corruption for corruption in report.damages if corruption.position >= fmt.HEADER_BYTES]
        self._digests.settle()
        if header is not None and ledgers_map is not None:
            self._compare_map(header, ledgers_map, bool(structural))
        self._set_state()

    def _check_header(self, header: Header, head: bytes) -> None:
        if header.is_journal:
            expected = journal_format.entry_log_header(journal_format.parse_header(head))
            if commits := journal_commit.parse_header(head):
                expected = journal_commit.extend_header(expected, commits)
            if not expected.startswith(head):
                self._add(
                    Corruption(
                        0, len(head), "this cannot be the header of a journal that became an entry log"
                    )
                )
            return
        fields_end = fmt.FIELDS_END if header.map_checksum is None else fmt.CHECKSUM_END
        fields_end = fmt.HOLES_END if header.hole_bytes else fields_end
        found = first_nonzero(head[fields_end:])
        if found is not None:
            at = fields_end + found
            self._add(Corruption(at, at + 1, "a byte of the header is not zero"))
        if header.version < 1 and header.ledgers_map_offset:
            self._add(
                Corruption(4, 8, "the header has version 0, which has no ledgers map, but it refers to one")
            )
        if header.ledgers_count and not header.ledgers_map_offset:
            at = fmt.MAP_OFFSET_AT
            detail = f"the header has no ledgers map offset, but a ledger count of {header.ledgers_count}"
            self._add(Corruption(at, fmt.FIELDS_END, detail))

    def _exclude_torn_tail(self) -> None:
        """End the walk before the records that a replay omits, so that no rebuilt index refers to them."""
        if (start := torn_tail_start(OsFs(), self._report.path)) is not None:
            end = max(data_end(self._read, start, self._file_bytes), start + 1)
            self._add(Corruption(start, end, "a group commit that a crash interrupted", torn=True))
            self._end = start

    def _walk(self) -> None:
        position, resumes = fmt.FIRST_POSITION, 0
        while position < self._end:
            position = self._check_entries(position)
            if position >= self._end or self._map_at is not None:
                return
            behind = self._skip_non_entry(position)
            if isinstance(behind, int):
                position, self._last_position = behind, None
                continue
            start = self._suspect_start(position)
            resumed = None
            if resumes < _RESUMES_MAX:
                resumed = next_entry(
                    self._read,
                    start + (1 if behind.detail == _ZEROS else RECORD_BYTES_MIN),
                    self._end,
                    self._known,
                )
            end = resumed or max(data_end(self._read, position, self._end), position + 1)
            torn = behind.torn and resumed is None and not self._report.sealed
            if start == position:
                self._add(Corruption(position, end, behind.detail, torn=torn))
            elif resumed is not None or not torn:
                detail = f"an entry whose size may be wrong: at byte {position} follows {behind.detail}"
                self._add(Corruption(start, end, detail))
            else:
                self._add(Corruption(position, end, behind.detail, torn=True))
            if resumed is None:
                return
            position, resumes = resumed, resumes + 1

    def _suspect_start(self, position: int) -> int:
        """Return where corruption at `position` may really start: at the previous entry, unless verified."""
        if self._last_position is None or self._last_position >= position:
            return position
        start = self._last_position
        entry = self._read(start + fmt.SIZE_BYTES, position - start - fmt.SIZE_BYTES)
        _, ledger_id, entry_id = fmt.ENTRY_HEAD.unpack(self._read(start, fmt.ENTRY_HEAD.size))
        return position if self._known.is_verified(ledger_id, entry_id, entry) else start

    def _check_entries(self, position: int) -> int:
        """Verify entries from `position` on, and return the position of the first non-entry."""
        wanted_bytes = fmt.ENTRY_HEAD.size
        while position < self._end:
            window, base = self._window_at(position, wanted_bytes)
            start = position - base
            at, wanted_bytes = self._check_window(window, start, base)
            if at == start and (wanted_bytes <= len(window) - start or position + wanted_bytes > self._end):
                return position
            position = base + at
            if wanted_bytes > journal_format.RECORD_BYTES_MAX:
                return position
        return position

    def _window_at(self, position: int, wanted_bytes: int) -> tuple[bytes, int]:
        """Return a window with `wanted_bytes` from `position` on, if the log has them, and its position.

        The last window is reused, because a former journal has other records after every few entries.
        """
        window, base = self._window
        if not base <= position <= base + len(window) - min(wanted_bytes, self._end - position):
            size_bytes = min(max(_WINDOW_BYTES, wanted_bytes), self._end - position)
            self._window = window, base = self._read(position, size_bytes), position
            self._pieces.append((position, self._report.entries))
        return window, base

    def _check_window(self, data: bytes, start: int, position: int) -> tuple[int, int]:
        """Verify the entries in `data` from `start` on. Return their end, and the size of the next item.

        `position` is the offset of `data` in the log.
        """
        by_ledger: dict[int, tuple[list[int], list[int], list[bytes]]] = {}
        at, end, taken, last = start, len(data), 0, 0
        wanted_bytes = fmt.ENTRY_HEAD.size
        unpack = fmt.ENTRY_HEAD.unpack_from
        while at + fmt.ENTRY_HEAD.size <= end:
            size, ledger_id, entry_id = unpack(data, at)
            if size < fmt.ENTRY_BYTES_MIN or ledger_id < 0 or entry_id < 0:
                wanted_bytes = 0
                break
            behind = at + fmt.SIZE_BYTES + size
            if behind > end:
                wanted_bytes = fmt.SIZE_BYTES + size
                break
            group = by_ledger.get(ledger_id)
            if group is None:
                group = by_ledger[ledger_id] = ([], [], [])
            group[0].append(entry_id)
            group[1].append(position + at + fmt.SIZE_BYTES)
            group[2].append(data[at + fmt.SIZE_BYTES : behind])
            last, at = at, behind
            taken += 1
        self._report.entries += taken
        self._last_position = position + last if taken else self._last_position
        for ledger_id, (entry_ids, positions, entries) in by_ledger.items():
            ledger = self._ledgers.get(ledger_id)
            if ledger is None:
                ledger = self._ledgers[ledger_id] = _LedgerBytes(positions[0])
            ledger.size_bytes += sum(map(len, entries)) + fmt.SIZE_BYTES * len(entries)
            self._digests.check(ledger_id, entry_ids, positions, entries)
            if self._found is not None:
                self._found(positions, entries)
        return at, wanted_bytes

    def _skip_non_entry(self, position: int) -> "int | Corruption":
        """Skip the non-entry at `position`. Return the position to continue at, or the corruption."""
        window, base = self._window_at(position, min(fmt.PADDING_ALIGNMENT, self._end - position))
        data = window[position - base : position - base + fmt.PADDING_ALIGNMENT]
        if data[0] == fmt.PADDING_BYTE:
            padding = data[: fmt.PADDING_ALIGNMENT - position % fmt.PADDING_ALIGNMENT]
            wrong = padding.lstrip(bytes([fmt.PADDING_BYTE]))
            if wrong:
                at = position + len(padding) - len(wrong)
                return Corruption(position, position, f"byte {at} is neither padding nor an entry")
            return position + len(padding)
        if len(data) < fmt.ENTRY_HEAD.size:
            zeros = first_nonzero(data) is None
            return (
                self._end if zeros else Corruption(position, position, "the log ends in an entry", torn=True)
            )
        size, ledger_id, entry_id = fmt.ENTRY_HEAD.unpack_from(data)
        if size == 0:
            found = next_nonzero(self._read, position, self._end)
            return self._end if found is None else Corruption(position, position, _ZEROS)
        if size < fmt.ENTRY_BYTES_MIN:
            return Corruption(position, position, f"an entry of {size} bytes")
        if (ledger_id, entry_id) == fmt.MAP_IDS:
            self._map_at = position
            return self._end
        if (ledger_id, entry_id) == fmt.HOLE_IDS:
            if not fmt.is_hole_head(data, position):
                return Corruption(position, position, "the filler of a hole does not match its checksum")
            self._hole_bytes += fmt.SIZE_BYTES + size
        filler = ledger_id == -1  # also in a log written with direct I/O, and in a former journal
        is_journal = self._header is None or self._header.is_journal  # without a header, either is possible
        if (filler or (is_journal and ledger_id >= 0)) and position + fmt.SIZE_BYTES + size <= self._end:
            return position + fmt.SIZE_BYTES + int(size)
        if ledger_id < 0 or entry_id < 0:
            return Corruption(position, position, f"an entry with ids {ledger_id} and {entry_id}")
        detail = f"an entry of {size} bytes, and the log ends before it does"
        return Corruption(position, position, detail, torn=size <= journal_format.RECORD_BYTES_MAX)

    def _report_map(self, header: Header, error: str) -> None:
        """Determine whether the header or the ledgers map is corrupt, given that they disagree."""
        offset, header_count = header.ledgers_map_offset, header.ledgers_count
        if self._map_at is None:
            if fmt.HEADER_BYTES <= offset < self._file_bytes:
                self._add(Corruption(offset, min(self._file_bytes, offset + fmt.MAP_HEAD.size), error))
            else:
                self._add(Corruption(fmt.MAP_OFFSET_AT, fmt.MAP_COUNT_AT, error))
            return
        if self._map_at != offset:
            detail = f"the header specifies byte {offset} for the ledgers map, which begins at {self._map_at}"
            self._add(Corruption(fmt.MAP_OFFSET_AT, fmt.MAP_COUNT_AT, detail))
            return
        by_size, by_count, end = self._map_counts(offset)
        if by_size == by_count != header_count:
            detail = (
                f"the header specifies {count_of(header_count, 'ledger')}, the ledgers map holds {by_count}"
            )
            self._add(Corruption(fmt.MAP_COUNT_AT, fmt.FIELDS_END, detail))
        elif by_size == by_count:
            self._add(Corruption(offset, end, "the ledgers map lists a ledger twice"))
        else:
            self._add(Corruption(offset, offset + fmt.MAP_HEAD.size, error))

    def _map_counts(self, position: int) -> tuple[int, int, int]:
        """Return the map's ledger count by its batch sizes, the count by its count fields, and its end."""
        by_size = by_count = 0
        while True:
            head = self._read(position, fmt.MAP_HEAD.size)
            if len(head) < fmt.MAP_HEAD.size or fmt.ENTRY_HEAD.unpack_from(head)[1:] != fmt.MAP_IDS:
                return by_size, by_count, position
            pairs_bytes = fmt.ENTRY_HEAD.unpack_from(head)[0] + fmt.SIZE_BYTES - fmt.MAP_HEAD.size
            if pairs_bytes < 0:
                return by_size, by_count, position
            by_size += pairs_bytes // fmt.MAP_PAIR.size
            by_count += int(fmt.MAP_HEAD.unpack(head)[3])
            position += fmt.MAP_HEAD.size + pairs_bytes

    def _compare_map(self, header: Header, ledgers_map: dict[int, int], structural: bool) -> None:
        """Compare each ledger's bytes in the map with its bytes in the log.

        If only the log has a ledger, either the entry or a ledger id in the map is corrupt; in the latter
        case the byte counts agree. A former journal may also contain entries that were copied to another log.
        """
        was_journal = fmt.unpack_filler(self._read(fmt.FIRST_POSITION, fmt.FILLER_BYTES)) > 0
        corrupt_ledgers = {corruption.ledger_id for corruption in self._digests.damages}
        found_bytes = {ledger_id: ledger.size_bytes for ledger_id, ledger in self._ledgers.items()}
        unmapped = {i: n for i, n in found_bytes.items() if i not in ledgers_map and not self._known_bad(i)}
        lacking_bytes = sum(max(0, size - found_bytes.get(i, 0)) for i, size in ledgers_map.items())
        is_punched = not structural and lacking_bytes <= min(self._hole_bytes, header.hole_bytes)
        for index, (ledger_id, mapped_bytes) in enumerate(ledgers_map.items()):
            found = found_bytes.get(ledger_id, 0)
            if found == mapped_bytes or (was_journal if found > mapped_bytes else is_punched):
                continue
            twin = next((i for i, size in unmapped.items() if not found and size == mapped_bytes), None)
            if twin is not None:
                del unmapped[twin]
            elif structural or ledger_id in corrupt_ledgers or (unmapped and found < mapped_bytes):
                if found < mapped_bytes:
                    self._report.lost_by_ledger[ledger_id] = mapped_bytes - found
                continue
            at = _pair_position(header.ledgers_map_offset, index)
            detail = f"the ledgers map lists {mapped_bytes} bytes of ledger {ledger_id}, the log has {found}"
            self._add(Corruption(at, at + fmt.MAP_PAIR.size, detail, ledger_id))
        for ledger_id in unmapped if not (structural or was_journal) else ():
            at = self._ledgers[ledger_id].first_position
            detail = f"an entry of ledger {ledger_id}, which the ledgers map does not have"
            self._add(Corruption(at, at + 8, detail, ledger_id))

    def _known_bad(self, ledger_id: int) -> bool:
        """Return whether the digest check has already found the ids of the ledger's first entry corrupt."""
        start = self._ledgers[ledger_id].first_position
        return any(start <= corruption.position < start + 16 for corruption in self._digests.damages)

    def _set_state(self) -> None:
        report = self._report
        report.ledgers = len(self._ledgers)
        corruptions = merge_corruptions([*report.damages, *self._digests.damages])
        corruptions = reclassify_torn(corruptions, self._read, self._known)
        report.damage_count = max(len(corruptions), self._digests.bad)
        report.damages = corruptions[:CORRUPTIONS_MAX]
        if corruptions:
            end = data_end(self._read, corruptions[0].position, self._file_bytes)
            torn = corruptions[0].torn and corruptions[0].end >= end and not report.sealed
            report.state = LogState.TORN_TAIL if torn else LogState.DAMAGED
        first = next(
            (corruption for corruption in corruptions if corruption.position >= fmt.HEADER_BYTES), None
        )
        report.lost_bytes = covered_bytes(
            [d for d in corruptions if fmt.HEADER_BYTES <= d.position < self._end]
        )
        if first is not None:
            report.entries_behind = report.entries - self._entries_up_to(first.position)

    def _entries_up_to(self, position: int) -> int:
        """Return the number of entries that start at or before `position`."""
        pieces = [piece for piece in self._pieces if piece[0] <= position]
        if not pieces:
            return 0
        at, count = pieces[-1]
        while at <= position:
            head = self._read(at, fmt.ENTRY_HEAD.size)
            if len(head) < fmt.ENTRY_HEAD.size:
                break
            size, ledger_id, _ = fmt.ENTRY_HEAD.unpack(head)
            if size < fmt.ENTRY_BYTES_MIN or (ledger_id < 0 and not self._is_hole(at)):
                break
            at += fmt.SIZE_BYTES + size
            count += ledger_id >= 0
        return count

    def _is_hole(self, position: int) -> bool:
        return fmt.is_hole_head(self._read(position, fmt.HOLE_HEAD.size), position)

    def _add(self, corruption: Corruption) -> None:
        if len(self._report.damages) < CORRUPTIONS_MAX:
            self._report.damages.append(corruption)


def _pair_position(map_offset: int, index: int) -> int:
    """Return the position of the `index`-th pair in a ledgers map with full batches."""
    batches = index // 10_000 + 1
    return map_offset + batches * fmt.MAP_HEAD.size + index * fmt.MAP_PAIR.size

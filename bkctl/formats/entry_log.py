"""The entry log format: header, entries, ledgers map, file names and ids, and scanning.

    header[1024] | entry* | ledgers map (sealed logs only)

    header       `BKLO` | version i32 | ledgers map offset i64 | ledgers count i32
                 | `mapc` | CRC32 i32 | `hole` | hole bytes i32 | zeros
    entry        size i32 | ledger id i64 | entry id i64 | ...         size counts what follows it
    ledgers map  batches of <= 10,000 ledgers, each shaped as an entry of ledger -1, entry -2:
                 size i32 | -1 i64 | -2 i64 | n i32 | n * (ledger id i64, bytes i64)

The CRC32 protects the ledgers map. Only bkctl writes it and the tag `mapc`, and upstream ignores both.

Integers are big-endian. A location is `log id << 32 | position`, where the position is that of the entry's
ledger id, four bytes after the start of its size field.

Logs from upstream's direct I/O writer are read in the same way. A filler entry of ledger -1 follows their
header, and 0xF0 bytes pad them to the next multiple of 4096.

A log may have started as a journal (see `storage.journal.entry_logs`). Until it is sealed, it has a journal's
header and records, of which those with a negative entry id are skipped. A filler follows the header. Once the
log is sealed, the filler records how many bytes belong to no entry in the ledgers map:

    filler       508 i32 | -1 i64 | -0x2000 i64 | bytes i64 | zeros

In a sealed log, a *hole filler* can replace consecutive dead records, so that its inside can be deallocated:

    hole filler  size i32 | -1 i64 | -3 i64 | CRC32 i32 | anything     the CRC covers its position and size

The ledgers map never changes, so it then lists bytes that the log no longer has. Only such a log has the tag
`hole`, and the number after it is at least the size of all its hole fillers.

Source: upstream DefaultEntryLogger, EntryLogMetadata.
"""

import re
import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping, MutableMapping
from dataclasses import dataclass
from itertools import batched
from struct import Struct
from typing import NamedTuple

from bkctl.errors import CorruptDataError
from bkctl.formats import journal
from bkctl.native import loop

HEADER_BYTES = 1024
FIRST_POSITION = HEADER_BYTES
LOG_ID_MAX = 2**31 - 1
SIZE_BYTES = 4  # the size field in front of an entry
ENTRY_BYTES_MIN = 16  # the two ids
ENTRY_BYTES_MAX = 128 << 20  # far above what a bookie accepts
FILLER_BYTES = journal.SECTOR_BYTES  # follows the header of a log that was a journal
HOLE_FILLER_BYTES_MAX = 4 << 20  # upstream's direct I/O reader loads a whole record

# The values below are part of the on-disk format and must not change.
_MAGIC = b"BKLO"
_VERSION = 1
_MAP_VERSION_MIN = 1  # version 0 has no ledgers map
MAP_IDS = (-1, -2)  # a batch of the ledgers map has these ids in place of ledger id and entry id
HOLE_IDS = (-1, -3)
_MAP_BATCH_LEDGERS = 10_000
PADDING_BYTE = 0xF0
PADDING_ALIGNMENT = 4096

_HEADER = Struct(">4siqi")
FIELDS_END = _HEADER.size
MAP_OFFSET_AT, MAP_COUNT_AT = 8, 16  # in the header
_SEAL = Struct(">qi")
_CHECKSUM_TAG = b"mapc"
_CHECKSUM = Struct(">4sI")  # follows the seal
CHECKSUM_END = _HEADER.size + _CHECKSUM.size
_HOLES_TAG = b"hole"
_HOLES = Struct(">4sI")  # follows the checksum
HOLES_END = CHECKSUM_END + _HOLES.size
HOLE_HEAD = Struct(">iqqI")  # size, HOLE_IDS, CRC32
_HOLE_RANGE = Struct(">qq")
ENTRY_HEAD = Struct(">iqq")  # size, ledger id, entry id
MAP_HEAD = Struct(">iqqi")  # size, MAP_IDS, number of pairs
MAP_PAIR = Struct(">qq")  # ledger id, bytes of its entries
_FILLER = Struct(">iqqq")
ENTRY_ROW = Struct("=qqqq")  # in memory only: offset of the entry, its size, ledger id, entry id
assert _HEADER.size == 20
assert ENTRY_HEAD.size == SIZE_BYTES + ENTRY_BYTES_MIN
assert MAP_HEAD.size == 24

_NAME = re.compile(r"([0-9a-f]{1,8})\.log")
_YEAR_2026_S = 1_767_225_600
_COMPACTED_NAME = re.compile(r"([0-9a-f]{1,8})\.log\.[0-9a-f]{1,8}\.compacted")
_NOT_ZERO = re.compile(rb"[^\0]")
_SCAN_WINDOW_BYTES = 1 << 20
_SCAN_BATCH_ENTRIES = 4096

Read = Callable[[int, int], bytes]
"""`read(position, size_bytes)` returns the bytes there, and fewer only at the end of the file."""


@dataclass(frozen=True, slots=True)
class Header:
    """The header of an entry log.

    `ledgers_map_offset` is 0 until the log is sealed. `is_journal` means that the file still has a journal's
    header. `map_checksum` is None in logs that upstream sealed. `hole_bytes` is 0 if there are no holes.
    """

    version: int = _VERSION
    ledgers_map_offset: int = 0
    ledgers_count: int = 0
    is_journal: bool = False
    map_checksum: int | None = None
    hole_bytes: int = 0


@dataclass(frozen=True, slots=True)
class ScannedEntry:
    """An entry found by `scan`. `position` is the offset of its bytes, as in a location."""

    ledger_id: int
    entry_id: int
    position: int
    entry: bytes


class ScannedBatch(NamedTuple):
    """Entries found by `scan_batches`: an `ENTRY_ROW` for each, and bytes of the log from `position` on."""

    rows: bytes
    position: int
    data: bytes


def pack_header() -> bytes:
    """Return the 1024-byte header of a new log."""
    return _HEADER.pack(_MAGIC, _VERSION, 0, 0).ljust(HEADER_BYTES, b"\0")


def pack_seal(ledgers_map_offset: int, ledgers_count: int, ledgers_map: bytes = b"") -> tuple[bytes, int]:
    """Return the (bytes, position) to write into the header once the ledgers map is in the file.

    Without `ledgers_map`, the header gets no checksum, like those that upstream writes.
    """
    seal = _SEAL.pack(ledgers_map_offset, ledgers_count)
    return seal + _pack_checksum(ledgers_map) if ledgers_map else seal, MAP_OFFSET_AT


def _pack_checksum(ledgers_map: bytes) -> bytes:
    return _CHECKSUM.pack(_CHECKSUM_TAG, zlib.crc32(ledgers_map))


def pack_filler(other_bytes: int) -> tuple[bytes, int]:
    """Return the (bytes, position) of the filler in a log that was a journal."""
    return _FILLER.pack(FILLER_BYTES - SIZE_BYTES, -1, journal.RecordKind.FENCE, other_bytes), FIRST_POSITION


def unpack_filler(data: bytes) -> int:
    """Return how many bytes of a log belong to no entry in its ledgers map, or 0 without a filler.

    `data` starts immediately after the header.
    """
    if len(data) < _FILLER.size:
        return 0
    *ids, other_bytes = _FILLER.unpack_from(data)
    return other_bytes if ids == [FILLER_BYTES - SIZE_BYTES, -1, journal.RecordKind.FENCE] else 0


def pack_holes(map_checksum: int, hole_bytes: int) -> tuple[bytes, int]:
    """Return the (bytes, position) to write into the header before the log gets further hole fillers."""
    return _CHECKSUM.pack(_CHECKSUM_TAG, map_checksum) + _HOLES.pack(_HOLES_TAG, hole_bytes), FIELDS_END


def pack_hole_head(start: int, end: int) -> bytes:
    """Return the head of a hole filler that replaces the records from `start` to `end`."""
    return HOLE_HEAD.pack(end - start - SIZE_BYTES, *HOLE_IDS, zlib.crc32(_HOLE_RANGE.pack(start, end)))


def is_hole_head(data: bytes, position: int) -> bool:
    """Return whether these bytes from `position` on begin with the intact head of a hole filler."""
    size = int.from_bytes(data[:SIZE_BYTES])
    is_plausible = HOLE_HEAD.size <= SIZE_BYTES + size <= HOLE_FILLER_BYTES_MAX
    return is_plausible and data.startswith(pack_hole_head(position, position + SIZE_BYTES + size))


def scan_fillers(read: Read, start: int, end: int) -> Iterator[tuple[int, int, bool]]:
    """Yield the start and end of each consecutive filler in a range, and whether it is a hole filler."""
    while end - start >= ENTRY_HEAD.size and len(head := read(start, HOLE_HEAD.size)) >= ENTRY_HEAD.size:
        size, ledger_id, entry_id = ENTRY_HEAD.unpack_from(head)
        is_hole, following = is_hole_head(head, start), start + SIZE_BYTES + size
        if ledger_id != -1 or size < ENTRY_BYTES_MIN or following > end:
            return
        if (ledger_id, entry_id) == HOLE_IDS and not is_hole:
            return
        yield start, following, is_hole
        start = following


def unpack_header(data: bytes) -> Header:
    """Decode a header. Raises CorruptDataError if it is too short or has an unknown magic or version."""
    if len(data) < _HEADER.size:
        raise CorruptDataError(f"entry log header: {len(data)} bytes, need {_HEADER.size}")
    magic, version, offset, count = _HEADER.unpack_from(data)
    if magic == journal.MAGIC:
        journal.parse_header(data)
        return Header(is_journal=True)
    if magic != _MAGIC:
        raise CorruptDataError(f"entry log header: magic {magic!r} is not {_MAGIC!r}")
    if not 0 <= version <= _VERSION:
        raise CorruptDataError(f"entry log header: version {version} is unknown")
    data = data.ljust(HEADER_BYTES, b"\0")
    tag, checksum = _CHECKSUM.unpack_from(data, FIELDS_END)
    if tag != _CHECKSUM_TAG:
        return Header(version, offset, count)
    tag, hole_bytes = _HOLES.unpack_from(data, CHECKSUM_END)
    return Header(version, offset, count, False, checksum, hole_bytes if tag == _HOLES_TAG else 0)


def pack_location(log_id: int, position: int) -> int:
    return log_id << 32 | position


def unpack_location(location: int) -> tuple[int, int]:
    """Split a location into (log id, position). Raises CorruptDataError if it is out of range."""
    log_id, position = location >> 32, location & 0xFFFF_FFFF
    if not (0 <= log_id <= LOG_ID_MAX and HEADER_BYTES + SIZE_BYTES <= position <= LOG_ID_MAX):
        raise CorruptDataError(f"entry location {location:#x} is out of range")
    return log_id, position


def file_name(log_id: int) -> str:
    return f"{log_id:x}.log"


def parse_file_name(name: str) -> int | None:
    """Return the log id in a file name, or None if the file is not an entry log."""
    match = _NAME.fullmatch(name)
    return int(match[1], 16) if match else None


def compacting_name(log_id: int) -> str:
    """Return the name of the log that a transactional compaction is writing."""
    return f"{log_id:x}.log.compacting"


def compacted_name(log_id: int, source_id: int) -> str:
    """Return the name of the finished log `log_id` that will replace the log `source_id`."""
    return f"{log_id:x}.log.{source_id:x}.compacted"


def compacted_log_ids(names: Iterable[str]) -> list[int]:
    """Return the log ids of the files named `<hex id>.log.<hex source>.compacted`."""
    return [int(match[1], 16) for match in map(_COMPACTED_NAME.fullmatch, names) if match]


def next_log_id(log_ids: Iterable[int], compacted_ids: Iterable[int], last_id: int | None) -> int:
    """Return the id for a new log. `last_id` is the content of the file `lastId`, or None.

    Ids wrap around to 0, so the newest log is also identified as the one before the widest gap. The caller
    must still skip ids whose file exists. Upstream ignores a `last_id` of 0, and so reuses the id of a
    deleted first log. If a rollback brought that log back, the index would point into it.
    """
    taken = list(log_ids)
    recorded = max(taken, default=-1) if last_id is None else last_id
    gap_start, _ = largest_gap([*taken, *compacted_ids])
    return following_log_id(max(recorded, gap_start - 1))


def log_id_at(time_ms: int) -> int:
    """Return an id that no directory has reached at this time, if it creates at most one log in a second.

    The id counts the seconds since 2026. Even a wrong clock leaves half of the ids before they wrap around.
    """
    return min(max(0, time_ms // 1000 - _YEAR_2026_S), LOG_ID_MAX // 2)


def following_log_id(log_id: int) -> int:
    return log_id + 1 if log_id < LOG_ID_MAX else 0


def largest_gap(ids: Iterable[int]) -> tuple[int, int]:
    """Return the (start, exclusive end) of the first widest range of unused ids."""
    start, end = 0, 0
    low = 0
    for log_id in [*sorted(set(ids)), LOG_ID_MAX]:
        if log_id - low > end - start:
            start, end = low, log_id
        low = log_id + 1
    return start, end


def pack_ledgers_map(ledger_bytes: Mapping[int, int]) -> bytes:
    """Encode the trailer of a sealed log from each ledger's entry bytes, including their size fields."""
    pairs, batches = ledger_bytes.items(), []
    for batch in batched(pairs, _MAP_BATCH_LEDGERS):  # other threads run between two batches
        size = MAP_HEAD.size - SIZE_BYTES + MAP_PAIR.size * len(batch)
        head = MAP_HEAD.pack(size, *MAP_IDS, len(batch))
        batches.append(head + b"".join(MAP_PAIR.pack(*pair) for pair in batch))
    return b"".join(batches)


def unpack_ledgers_map(data: bytes, header: Header) -> dict[int, int]:
    """Decode the ledgers map, preserving its order. Raises CorruptDataError as `read_ledgers_map` does.

    `data` extends from `header.ledgers_map_offset` to the end of the file.
    """
    sizes: dict[int, int] = {}
    read_ledgers_map(sizes, data, header)
    return sizes


def read_ledgers_map(sizes: MutableMapping[int, int], data: bytes, header: Header) -> int:
    """Decode a ledgers map into `sizes`, and return its checksum; see `unpack_ledgers_map`.

    Raises:
        CorruptDataError: The log is not sealed, or its map is corrupt. A `scan` can rebuild the map.
    """
    if header.version < _MAP_VERSION_MIN or header.ledgers_map_offset == 0:
        raise CorruptDataError("entry log has no ledgers map")
    at = 0
    while len(data) - at >= SIZE_BYTES:
        if int.from_bytes(data[at : at + SIZE_BYTES], "big", signed=True) <= 0:
            break
        if len(data) - at < MAP_HEAD.size:
            raise CorruptDataError("ledgers map: truncated")
        size, ledger_id, entry_id, count = MAP_HEAD.unpack_from(data, at)
        end = at + SIZE_BYTES + size
        if (ledger_id, entry_id) != MAP_IDS or end > len(data):
            raise CorruptDataError("ledgers map: invalid batch header")
        if count < 0 or size != MAP_HEAD.size - SIZE_BYTES + MAP_PAIR.size * count:
            raise CorruptDataError(f"ledgers map: {count} ledgers do not match {size} bytes")
        sizes.update(MAP_PAIR.iter_unpack(data[at + MAP_HEAD.size : end]))
        at = end
    if not sizes or len(sizes) != header.ledgers_count:
        raise CorruptDataError(f"ledgers map: {len(sizes)} ledgers, the header has {header.ledgers_count}")
    checksum = zlib.crc32(data[:at])
    if header.map_checksum not in (None, checksum):
        raise CorruptDataError("ledgers map: checksum mismatch")
    return checksum


def unpack_entry_size(window: bytes, at: int, ledger_id: int, entry_id: int) -> int:
    """Return the size of the entry whose size field is at `at`, after checking its ids.

    Raises:
        CorruptDataError: The data ends there, the size is invalid, or the ids differ.
    """
    if len(window) - at < ENTRY_HEAD.size:
        raise CorruptDataError(f"entry {entry_id} of ledger {ledger_id}: the entry log ends before it")
    size, found_ledger_id, found_entry_id = ENTRY_HEAD.unpack_from(window, at)
    if size < ENTRY_BYTES_MIN:
        raise CorruptDataError(f"entry {entry_id} of ledger {ledger_id}: size field {size}")
    if found_ledger_id != ledger_id or found_entry_id != entry_id:
        raise CorruptDataError(
            f"entry {entry_id} of ledger {ledger_id}: its location holds "
            f"entry {found_entry_id} of ledger {found_ledger_id}"
        )
    return int(size)


def scan(read: Read, file_bytes: int, *, entry_bytes_max: int = LOG_ID_MAX) -> Iterator[ScannedEntry]:
    """Yield the entries of `scan_batches` one at a time."""
    for rows, position, data in scan_batches(read, file_bytes, entry_bytes_max=entry_bytes_max):
        for at, size, ledger_id, entry_id in ENTRY_ROW.iter_unpack(rows):
            yield ScannedEntry(ledger_id, entry_id, position + at, data[at : at + size])


def scan_batches(read: Read, file_bytes: int, *, entry_bytes_max: int = LOG_ID_MAX) -> Iterator[ScannedBatch]:
    """Yield every entry of a log in file order, skipping padding. No batch is empty.

    The scan ends before a torn last entry of an unsealed log. An empty file has no entries. Memory use is
    bounded by `entry_bytes_max`.

    Raises:
        CorruptDataError: A size is invalid, or a sealed log ends within an entry. All earlier entries have
            been yielded.
    """
    if file_bytes == 0:
        return
    sealed = unpack_header(read(0, HEADER_BYTES)).ledgers_map_offset > 0
    position, start, window = FIRST_POSITION, FIRST_POSITION, b""
    while file_bytes - position >= ENTRY_HEAD.size:
        at = position - start
        if len(window) - at < ENTRY_HEAD.size:
            start, window, at = position, read(position, min(_SCAN_WINDOW_BYTES, file_bytes - position)), 0
            if len(window) < ENTRY_HEAD.size:
                return
        rows, end = split_entries(window, at, _SCAN_BATCH_ENTRIES, entry_bytes_max)
        if rows:
            yield ScannedBatch(rows, start, window)
        if end > at:
            position = start + end
            continue
        size, ledger_id, entry_id = ENTRY_HEAD.unpack_from(window, at)
        if size < ENTRY_BYTES_MIN:
            position = start + _after_padding(window, at, start)
            continue
        if position + SIZE_BYTES + size > file_bytes:
            if sealed:
                raise CorruptDataError(f"entry log position {position}: {size} bytes reach past its end")
            return
        if size > entry_bytes_max:
            raise CorruptDataError(f"entry log position {position}: an entry of {size} bytes")
        if ledger_id < 0 or entry_id < 0:
            position += SIZE_BYTES + size
            continue
        window_bytes = min(max(SIZE_BYTES + size, _SCAN_WINDOW_BYTES), file_bytes - position)
        start, window = position, read(position, window_bytes)
        if len(window) < SIZE_BYTES + size:
            return


@loop
def split_entries(data: bytes, at: int, count_max: int, entry_bytes_max: int, /) -> tuple[bytes, int]:
    """Follow the size fields from `at` through up to `count_max` records that lie completely in `data`.

    Returns:
        An `ENTRY_ROW` for each record without a negative id, and the offset after the last record.
    """
    if not 0 <= at <= len(data) or count_max < 0:
        raise ValueError("split_entries: outside the data, or a negative count")
    rows = []
    for _ in range(count_max):
        if len(data) - at < ENTRY_HEAD.size:
            break
        size, ledger_id, entry_id = ENTRY_HEAD.unpack_from(data, at)
        if not ENTRY_BYTES_MIN <= size <= min(entry_bytes_max, len(data) - at - SIZE_BYTES):
            break
        if ledger_id >= 0 and entry_id >= 0:
            rows.append(ENTRY_ROW.pack(at + SIZE_BYTES, size, ledger_id, entry_id))
        at += SIZE_BYTES + size
    return b"".join(rows), at


def _after_padding(window: bytes, at: int, start: int) -> int:
    """Return the offset in `window` at which to resume, given that no entry starts at `at`."""
    if window[at] == PADDING_BYTE:
        position = start + at
        return at + PADDING_ALIGNMENT - position % PADDING_ALIGNMENT
    if window[at]:
        raise CorruptDataError(
            f"entry log position {start + at}: no entry begins with {window[at : at + 4].hex()}"
        )
    # Zeros are preallocated space, or data that a power loss destroyed. The next size field may begin with up
    # to three zero bytes, so it may start that far before the first non-zero byte.
    found = _NOT_ZERO.search(window, at)
    return max(at + 1, (found.start() if found else len(window)) - SIZE_BYTES + 1)

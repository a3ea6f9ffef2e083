"""The journal format. A bookie syncs each change to a file `<hex id>.txn` before it responds.

All integers are big-endian, and the values are part of the on-disk format. The header depends on the version:

    version 1      none, records from offset 0
    version 2-4    `BKLG` | version i32                         records from offset 8
    version 5-6    `BKLG` | version i32 | 504 zero bytes        records from offset 512

A record is `length i32 | ledgerId i64 | entryId i64 | rest`, where the length counts from the ledger id.
Only an identity has a checksum of its own, which also covers the two ids.

    entry          entryId >= 0     rest of the client entry (so the body is the entry itself)
    ledger key     -0x1000          keyLength i32 | master key           from version 3
    fence          -0x2000          nothing                              from version 4
    explicit LAC   -0x8000          length i32 | bytes of the client     from version 6
    identity       -0x20000         see `ledger_identity` | CRC32        from version 5; only bkctl knows it
    padding        -256 i32 instead of a length | padLength i32 | zeros  from version 5
    filler         the fence of ledger -1, then zeros   padding in a file that also becomes an entry log
    commit         padding, or -0x10000 of ledger -1    ends a group commit; see `journal_commit`

From version 5 on, padding makes every flush end at a multiple of the journal's alignment, which is a multiple
of 512. Zeros may follow the data, so a length of 0 marks its end.

Source: upstream Journal, JournalChannel, with two differences:

- A record whose body is all zeros is dropped. Only its length reached the disk, so it was never acknowledged.
  Upstream replays it as entry 0 of ledger 0.
- A record that was torn by a crash during the write ends the data. Upstream treats the zeros after the torn
  part as the rest of the record.
"""

import enum
import re
import struct
import zlib
from dataclasses import dataclass, replace
from typing import NamedTuple

from bkctl.errors import CorruptDataError

MAGIC = b"BKLG"
VERSION_DEFAULT = 6
VERSIONS_WRITABLE = (4, 5, 6)
VERSION_EXPLICIT_LAC = 6
VERSION_IDENTITY = 5  # which Pulsar configures
VERSION_PADDED = 5
HEADER_BYTES = 512
SECTOR_BYTES = 512  # alignments are multiples of it
PADDING_MASK = -256
COMMIT_BYTES = 36  # of a commit record, after its prefix
RECORD_HEAD_BYTES = 28  # the length, the ids and an entry's LAC
_TORN_MASKS = (-1 << 24, -1 << 16)  # a mask of which one or two bytes reached the disk

# Far above any entry a bookie accepts (nettyMaxFrameSizeBytes, 5 MiB unless configured).
RECORD_BYTES_MAX = 128 * 1024 * 1024

_HEADER = struct.Struct(">4si")
_LENGTH = struct.Struct(">i")
_PADDING = struct.Struct(">ii")
_PREFIX = struct.Struct(">iqq")
_META = struct.Struct(">iqqi")  # length, ledger id, entry id, length of the value
_IDS = struct.Struct(">qq")
_LAC = struct.Struct(">q")
assert (_HEADER.size, _PADDING.size, _PREFIX.size, _META.size) == (8, 8, 20, 24)

_IDS_BYTES = _IDS.size
_CRC_BYTES = 4
FILLER_IDS = _IDS.pack(-1, -0x2000)  # the body of a filler begins with these
_PADDING_START = _PADDING.pack(PADDING_MASK, 0), _LENGTH.size  # with the offset of its size field
_FILLER_START = _LENGTH.pack(0) + FILLER_IDS, 0
_COMMIT_IDS = _IDS.pack(-1, -0x10000)
_COMMIT_PREFIXES = (
    _PADDING.pack(PADDING_MASK, COMMIT_BYTES),
    _LENGTH.pack(_IDS_BYTES + COMMIT_BYTES) + _COMMIT_IDS,
)
_UNUSUAL_BYTES = 1 << 16  # few random lengths are smaller
_ENTRY_ID_PLAUSIBLE_MAX = 1 << 48
NO_LEDGER = FILLER_IDS[:8]  # readers of entry logs skip records of this ledger
_ZEROS = bytes(64 * 1024)
_ZERO_LENGTH = bytes(_LENGTH.size)
_FILE_NAME = re.compile(r"([0-9a-f]{1,16})\.txn")


class RecordKind(enum.IntEnum):
    """The type of a record, encoded as a reserved entry id. ENTRY stands for all non-negative ids."""

    ENTRY = 0
    LEDGER_KEY = -0x1000
    FENCE = -0x2000
    EXPLICIT_LAC = -0x8000
    IDENTITY = -0x20000  # Apache BookKeeper and older releases skip it as unknown
    UNKNOWN = -1  # any other negative id; written by a newer bookie, and skipped during replay


_META_KINDS = {kind.value: kind for kind in RecordKind if kind not in (RecordKind.ENTRY, RecordKind.UNKNOWN)}
_META_VERSION_MIN = {
    RecordKind.LEDGER_KEY: 3,
    RecordKind.FENCE: 4,
    RecordKind.EXPLICIT_LAC: VERSION_EXPLICIT_LAC,
}


class JournalRecord(NamedTuple):
    """A journal record. `body` begins with the two ids, and `position` is the offset of its length.

    `value` is the master key for LEDGER_KEY, the client's packet for EXPLICIT_LAC, the ledger's identity for
    an IDENTITY whose checksum matches, and otherwise empty.
    """

    kind: RecordKind
    ledger_id: int
    entry_id: int
    body: bytes
    position: int

    @property
    def value(self) -> bytes:
        if self.kind in (RecordKind.LEDGER_KEY, RecordKind.EXPLICIT_LAC):
            return self.body[_IDS_BYTES + _LENGTH.size :]
        if self.kind is RecordKind.IDENTITY and self.body == _with_crc(self.body[:-_CRC_BYTES]):
            return self.body[_IDS_BYTES:-_CRC_BYTES]
        return b""

    @property
    def end(self) -> int:
        return self.position + _LENGTH.size + len(self.body)


class SuspectRecord(JournalRecord):
    """An entry with zeros that its file cannot distinguish from a lost sector."""

    __slots__ = ()


class Stop(enum.Enum):
    """Why a scan stopped."""

    END_OF_FILE = "end of file"
    ZERO_LENGTH = "zero length"  # the normal end, in the zeros after the data
    TORN = "torn record"  # the file ends within a record or padding
    UNFINISHED = "unfinished record"  # never acknowledged: its end may be missing
    BAD_RECORD = "bad record"  # bytes that neither a writer nor a crash produces


@dataclass(frozen=True, slots=True)
class ScanEnd:
    """Where a scan stopped, and why.

    `position` is the offset of the first byte that is not part of a complete record. `scan_position` is the
    offset after the last bytes that were examined. Like upstream, bkctl sets the log mark there after a
    replay.
    """

    stop: Stop
    position: int
    scan_position: int
    detail: str = ""


@dataclass(frozen=True, slots=True)
class Scan:
    """The records in one chunk of a journal file.

    If `end` is None, the caller continues at `position` with at least `wanted_bytes`.
    """

    records: list[JournalRecord]
    position: int
    wanted_bytes: int
    end: ScanEnd | None


GUARD_NAME = "bkctl-directory-not-online.txn"
"""Exists while a ledger directory is offline or being restored, and while ledgers are in limbo.

Apache BookKeeper and older releases of bkctl would deny the missing entries. They do not start with this
file, because its name has no journal id. See `directory_record`.
"""


def file_name(journal_id: int) -> str:
    assert 0 <= journal_id < 1 << 63, journal_id
    return f"{journal_id:x}.txn"


def parse_file_name(name: str) -> int | None:
    """Return the id in a journal's file name, or None for any other file.

    Raises:
        CorruptDataError: The name ends in `.txn` but has no valid id. Upstream rejects such a directory too.
    """
    if not name.endswith(".txn") or name == GUARD_NAME:
        return None
    match = _FILE_NAME.fullmatch(name)
    if match is None or (journal_id := int(match[1], 16)) >= 1 << 63:
        raise CorruptDataError(f"{name!r} is not a journal file name: want <hex id>.txn; move it away")
    return journal_id


def header(version: int) -> bytes:
    """Return the header of a new file."""
    assert version in VERSIONS_WRITABLE, version
    return _HEADER.pack(MAGIC, version).ljust(data_start(version), b"\0")


def data_start(version: int) -> int:
    """Return the file offset of the first record."""
    if version >= VERSION_PADDED:
        return HEADER_BYTES
    return _HEADER.size if version > 1 else 0


def parse_header(data: bytes) -> int:
    """Return the version of a file that begins with `data`, of which 8 bytes suffice.

    Raises:
        CorruptDataError: The version is unknown.
    """
    if len(data) < _HEADER.size or not data.startswith(MAGIC):
        return 1
    version = int(_HEADER.unpack_from(data)[1])
    if not 1 <= version <= VERSION_DEFAULT:
        raise CorruptDataError(f"journal version {version} is not known: want 1 to {VERSION_DEFAULT}")
    return version


def entry_log_header(version: int) -> bytes:
    """Return the header of a journal file that will also become an entry log.

    Entry logs have a 1024-byte header. The filler after it indicates that there may be gaps between entries;
    see `formats.entry_log`.
    """
    return header(version) + 2 * filler_record(SECTOR_BYTES, 2 * SECTOR_BYTES)


def ledger_key_record(ledger_id: int, master_key: bytes) -> bytes:
    return _meta_record(ledger_id, RecordKind.LEDGER_KEY, master_key)


def explicit_lac_record(ledger_id: int, explicit_lac: bytes) -> bytes:
    """Return the record for a client's LAC packet. Only version 6 files may contain it."""
    return _meta_record(ledger_id, RecordKind.EXPLICIT_LAC, explicit_lac)


def identity_record(ledger_id: int, identity: bytes) -> bytes:
    """Return the record for a ledger's identity, which other readers skip as unknown."""
    body = _with_crc(_IDS.pack(ledger_id, RecordKind.IDENTITY) + identity)
    return _LENGTH.pack(len(body)) + body


def _with_crc(data: bytes) -> bytes:
    return data + zlib.crc32(data).to_bytes(_CRC_BYTES)


def fence_record(ledger_id: int) -> bytes:
    return _PREFIX.pack(_IDS_BYTES, ledger_id, RecordKind.FENCE)


def _meta_record(ledger_id: int, kind: RecordKind, value: bytes) -> bytes:
    return _META.pack(_IDS_BYTES + _LENGTH.size + len(value), ledger_id, kind, len(value)) + value


def filler_record(position: int, alignment_bytes: int) -> bytes:
    """Return a padding record that both journal readers and entry log readers skip.

    In a journal, it is the fence of a nonexistent ledger. In an entry log, it is an entry of ledger -1, like
    the ledgers map. It needs 20 bytes. If fewer remain, it extends to the next block boundary.
    """
    return filled(position, alignment_bytes, *_FILLER_START)


def filler(version: int, *, entry_log: bool) -> tuple[bytes, int]:
    """Return the prefix of a flush's padding and the offset of its size field, as `filled` needs them."""
    if version < VERSION_PADDED:
        return b"", 0
    return _FILLER_START if entry_log else _PADDING_START


def commit_prefix(*, entry_log: bool) -> bytes:
    """Return the start of a commit record, which makes Apache BookKeeper and older releases skip it.

    Readers of entry logs do not know padding, and older releases reject a filler with content, so a file that
    becomes an entry log uses a record of an unknown kind.
    """
    return _COMMIT_PREFIXES[entry_log]


def commit_bytes(data: bytes, at: int = 0) -> int:
    """Return the size of the commit record at `at`, or 0 if there is none."""
    for prefix in _COMMIT_PREFIXES:
        if data.startswith(prefix, at) and any(data[at + len(prefix) : at + len(prefix) + COMMIT_BYTES]):
            return len(prefix) + COMMIT_BYTES
    return 0


def is_garbage(head: bytes) -> bool:
    """Return whether these `RECORD_HEAD_BYTES` have the length of a large entry, but not its fields."""
    if len(head) < RECORD_HEAD_BYTES or head.endswith(b"\0"):  # the write may have ended within them
        return False
    length, ledger_id, entry_id = _PREFIX.unpack_from(head)
    (lac,) = _LAC.unpack_from(head, _PREFIX.size)
    return int(length) > _UNUSUAL_BYTES and bool(
        ledger_id < -1 or min(abs(entry_id), abs(lac)) > _ENTRY_ID_PLAUSIBLE_MAX
    )


def filled(position: int, alignment_bytes: int, start: bytes, size_at: int) -> bytes:
    """Return a record that begins with `start` and extends the file to a multiple of the alignment."""
    gap_bytes = -position % alignment_bytes
    if gap_bytes == 0 or not start:
        return b""
    if gap_bytes < len(start):
        gap_bytes += alignment_bytes
    size_end = size_at + _LENGTH.size
    return (start[:size_at] + _LENGTH.pack(gap_bytes - size_end) + start[size_end:]).ljust(gap_bytes, b"\0")


def _is_void(body: bytes) -> bool:
    """Return whether this is the body of a filler or a commit record, or a prefix that a crash left of it."""
    return body.startswith(_COMMIT_IDS) or FILLER_IDS.startswith(body.rstrip(b"\0"))


def scan_records(
    data: bytes,
    position: int,
    version: int,
    *,
    at_end_of_file: bool,
    record_bytes_max: int = RECORD_BYTES_MAX,
) -> Scan:
    """Parse the records in `data`, which holds a file's bytes from offset `position` on.

    `at_end_of_file` means that nothing follows `data`. Corruption is reported as the end of the scan, and is
    never raised.
    """
    records: list[JournalRecord] = []
    at, item_bytes = 0, 0
    end: ScanEnd | None = None
    while end is None:
        at += item_bytes
        item_bytes = _LENGTH.size
        if at + item_bytes > len(data):
            break
        (length,) = _LENGTH.unpack_from(data, at)
        if _IDS_BYTES <= length <= record_bytes_max:
            item_bytes += length
            next_bytes = 0 if at_end_of_file else _LENGTH.size  # of the next record
            if at + item_bytes + next_bytes > len(data):
                item_bytes += next_bytes
                break
            record = _record(data[at + _LENGTH.size : at + item_bytes], position + at)
            if version >= VERSION_PADDED and _is_unfinished(data, at + item_bytes, position):
                end = _end(Stop.UNFINISHED, position + at, "a record of a flush that was not finished")
                end = replace(end, scan_position=end.scan_position + item_bytes)
            elif record.entry_id < 0 and (corruption := _meta_corruption(record, version)):
                end = _end(Stop.BAD_RECORD, position + at, corruption)
            elif record.ledger_id > 0 or not _is_void(record.body):
                records.append(record)
        elif length == PADDING_MASK and version >= VERSION_PADDED:
            item_bytes = _padding_bytes(data, at)
            if corruption := _padding_corruption(data, at, item_bytes, record_bytes_max):
                end = _end(Stop.BAD_RECORD, position + at, corruption)
            elif at + item_bytes > len(data):
                break
        elif length == 0:
            end = _end(Stop.ZERO_LENGTH, position + at)
        elif length in _TORN_MASKS and version >= VERSION_PADDED and _is_blank(data, at, position):
            end = _end(Stop.UNFINISHED, position + at, "padding that was cut off in its mask")
        elif at + _PREFIX.size > len(data):
            break  # shorter than any record: the rest was cut off
        else:
            end = _end(Stop.BAD_RECORD, position + at, f"a record of {length} bytes")
    if end is None and at_end_of_file:
        stop = Stop.TORN if at < len(data) else Stop.END_OF_FILE
        end = ScanEnd(stop, position + at, position + len(data), f"{len(data) - at} bytes of the next record")
    return Scan(records, position + at, item_bytes, end)


def _is_unfinished(data: bytes, at: int, position: int) -> bool:
    """Return whether the record before `at` may be torn, because it ends in zeros and zeros follow.

    A complete flush ends at a multiple of 512, with padding if needed. Such a record therefore belongs to an
    incomplete flush, and was never acknowledged.
    """
    return (
        data[at : at + _LENGTH.size] == _ZERO_LENGTH
        and data[at - 1] == 0
        and (position + at) % SECTOR_BYTES != 0
    )


def _is_blank(data: bytes, at: int, position: int) -> bool:
    """Return whether only zeros follow the four bytes at `at`, up to the end of the sector."""
    at += _LENGTH.size
    rest = data[at : at + -(position + at) % SECTOR_BYTES]
    return not any(rest)


def _record(body: bytes, position: int) -> JournalRecord:
    ledger_id, entry_id = _IDS.unpack_from(body)
    kind = RecordKind.ENTRY if entry_id >= 0 else _META_KINDS.get(entry_id, RecordKind.UNKNOWN)
    return JournalRecord(kind, ledger_id, entry_id, body, position)


def _meta_corruption(record: JournalRecord, version: int) -> str:
    """Describe what is wrong with a record that is not an entry, or return "" if it is valid."""
    kind = record.kind
    if version < _META_VERSION_MIN.get(kind, 1):
        return f"a {kind.name} record in a file of version {version}"
    if kind in (RecordKind.LEDGER_KEY, RecordKind.EXPLICIT_LAC):
        value_bytes = len(record.body) - _IDS_BYTES - _LENGTH.size
        if value_bytes < 0 or _LENGTH.unpack_from(record.body, _IDS_BYTES)[0] != value_bytes:
            return f"a {kind.name} record whose inner length is wrong"
    return ""


def _padding_bytes(data: bytes, at: int) -> int:
    """Return the size of the padding record at `at`, including its 8-byte header."""
    if at + _PADDING.size > len(data):
        return _PADDING.size
    return _PADDING.size + int(_PADDING.unpack_from(data, at)[1])


def _padding_corruption(data: bytes, at: int, item_bytes: int, record_bytes_max: int) -> str:
    """Describe what is wrong with the padding record at `at`, or return "" if it is valid."""
    if not _PADDING.size <= item_bytes <= record_bytes_max:
        return f"padding of {item_bytes} bytes"
    if item_bytes > SECTOR_BYTES and data[at + _PADDING.size : at + item_bytes].strip(b"\0"):
        return f"padding of {item_bytes} bytes that reaches over records"
    return ""


def _end(stop: Stop, position: int, detail: str = "") -> ScanEnd:
    return ScanEnd(stop, position, position + _LENGTH.size, detail)


def find_groups(data: bytes, version: int) -> int | None:
    """Return the offset of a complete group commit that is followed by another one, or None.

    `data` starts at a multiple of 512 in the file, after the point where a scan ended. A crash tears only the
    last group commit, so two groups there prove that the bytes before them were corrupted later. A single
    group may be part of the torn write, because sectors reach the disk in any order. Versions without padding
    have no detectable groups.
    """
    if version < VERSION_PADDED:
        return None
    for start in range(0, len(data), len(_ZEROS)):
        block = data[start : start + len(_ZEROS)]
        if block == _ZEROS[: len(block)]:
            continue  # preallocated space, which is most of the data
        for at in range(start, start + len(block), SECTOR_BYTES):
            if data[at : at + _LENGTH.size] != _ZERO_LENGTH and _begins_two_groups(data, at):
                return at
    return None


def _begins_two_groups(data: bytes, at: int) -> bool:
    """Return whether plausible records, padding to a sector boundary, and another record start at `at`."""
    record_count, padded = 0, False
    while at + _PREFIX.size + _LAC.size <= len(data):
        length, ledger_id, entry_id = _PREFIX.unpack_from(data, at)
        filler = data.startswith((FILLER_IDS, _COMMIT_IDS), at + _LENGTH.size)
        if (length == PADDING_MASK or filler) and record_count:
            padding_bytes = _LENGTH.size + length if filler else _padding_bytes(data, at)
            at += padding_bytes
            at += commit_bytes(data, at)
            if padding_bytes < _PADDING.size or at % SECTOR_BYTES:
                return False
            record_count, padded = 0, True
            continue
        if not _IDS_BYTES <= length <= RECORD_BYTES_MAX or ledger_id < 0:
            return False
        if entry_id >= 0:
            lac = int(_LAC.unpack_from(data, at + _PREFIX.size)[0])
            plausible = length >= _IDS_BYTES + _LAC.size and -1 <= lac <= int(entry_id)
        else:
            plausible = entry_id in _META_KINDS
        if not plausible or padded:
            return plausible
        record_count += 1
        at += _LENGTH.size + length
    return False

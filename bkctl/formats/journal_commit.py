"""Commit records, which show whether a group commit reached the disk completely. Upstream has none.

A journal is written over zeros, so a sector that a power failure loses reads as zeros. A group commit is
therefore complete if its last sector is there, and if it has no more zero sectors than were written. Unlike a
checksum, this count distinguishes a torn write from flipped bits, and usually reads one word of each sector.

From version 5 on, each group commit ends with a record that other readers skip; see `journal.commit_prefix`.
Its last bytes, which are also the last of a sector, are:

    tag u64             the file's salt plus the offset after this record, so that no payload resembles it
    synced u64          the offset up to which the file was durable when this group was written
    zero sectors u32    how many sectors from `synced` on were written as zeros
    ids u64             the sum of `ledger id * M + entry id` over the group's records
    check u64           tag ^ (synced * M + zero sectors + ids), where M is 0x9E3779B97F4A7C15

Digests protect the payloads, but an entry with a corrupt id would be denied, hence the sum.

The header of such a file ends with `BKGC | salt u64 | previous end u64 | serial u8 | CRC32 u32`.
"""

import zlib
from collections.abc import Sequence
from struct import Struct
from typing import NamedTuple

from bkctl.formats.journal import COMMIT_BYTES, HEADER_BYTES, SECTOR_BYTES, JournalRecord
from bkctl.native import loop

ZERO_SECTOR = bytes(SECTOR_BYTES)

_COMMIT = Struct(">QQIQQ")
_RECORD_HEAD = Struct(">Iqq")
assert _COMMIT.size == COMMIT_BYTES
_MAGIC = b"BKGC"
_HEADER = Struct(">4sQQ?")
_CRC_BYTES = 4
HEADER_AT = HEADER_BYTES - _HEADER.size - _CRC_BYTES
_MULTIPLIER = 0x9E3779B97F4A7C15
_U64 = (1 << 64) - 1


class CommitHeader(NamedTuple):
    """The part of a file's header that announces commit records."""

    salt: int
    previous_end: int  # the synced size of the file with the preceding id, or 0 if another process wrote it
    serial: bool  # each group is synced before the next one is written


class Commit(NamedTuple):
    """A commit record that ends at the offset `end`."""

    end: int
    synced: int
    zero_sectors: int
    ids: int

    @property
    def is_corrupt(self) -> bool:
        return self.synced == self.end


def salt_for(journal_id: int) -> int:
    return journal_id * _MULTIPLIER & _U64


def extend_header(header: bytes, fields: CommitHeader) -> bytes:
    """Return a file's header with these fields in its unused bytes."""
    packed = _HEADER.pack(_MAGIC, *fields)
    return header[:HEADER_AT] + packed + zlib.crc32(packed).to_bytes(_CRC_BYTES) + header[HEADER_BYTES:]


def parse_header(header: bytes) -> CommitHeader | None:
    """Return the fields in a file's first sector, or None if they are missing or corrupt."""
    if len(header) < HEADER_BYTES:
        return None
    fields = CommitHeader(*_HEADER.unpack_from(header, HEADER_AT)[1:])
    return fields if extend_header(header, fields) == header else None


def pack(salt: int, commit: Commit) -> bytes:
    tag = salt + commit.end & _U64
    return _COMMIT.pack(tag, *commit[1:], _check(tag, commit))


def parse(salt: int, sector: bytes, end: int) -> Commit | None:
    """Return the commit record in the sector that ends at `end`, or None.

    A record that is recognizable but corrupt counts as synced, because a crash does not flip bits.
    """
    expected = salt + end & _U64
    tag, synced, zero_sectors, ids, check = _COMMIT.unpack_from(sector, SECTOR_BYTES - COMMIT_BYTES)
    commit = Commit(end, synced, zero_sectors, ids)
    if check == _check(expected, commit) and synced < end and synced % SECTOR_BYTES == 0:
        return commit
    return Commit(end, end, 0, 0) if tag == expected else None


def _check(tag: int, commit: Commit) -> int:
    return tag ^ (commit.synced * _MULTIPLIER + commit.zero_sectors + commit.ids & _U64)


def sum_ids(records: Sequence[JournalRecord]) -> int:
    return sum(r.ledger_id for r in records) * _MULTIPLIER + sum(r.entry_id for r in records) & _U64


@loop
def summarize_group(parts: list[bytes | bytearray | memoryview], padding: bytes, /) -> tuple[int, int]:
    """Return the number of zero sectors and the sum of the ids of a group with the records in `parts`."""
    data = b"".join([*parts, padding])
    at = ids = 0
    while at + _RECORD_HEAD.size <= len(data) - len(padding):
        length, ledger_id, entry_id = _RECORD_HEAD.unpack_from(data, at)
        ids += ledger_id * _MULTIPLIER + entry_id
        at += max(4 + length, _RECORD_HEAD.size)
    return count_zero_sectors(data), ids & _U64


def count_zero_sectors(data: bytes) -> int:
    """Return how many complete sectors of `data` contain only zeros."""
    count, at = 0, data.find(ZERO_SECTOR)
    while at >= 0:
        at += -at % SECTOR_BYTES
        count += data.startswith(ZERO_SECTOR, at)
        at = data.find(ZERO_SECTOR, at + SECTOR_BYTES)
    return count

"""Finds the records in part of an entry log and verifies their CRCs, continuing after any corruption.

Unlike `entry_log.scan`, this scan trusts neither the log's header nor a size field. Where no plausible record
starts, it advances byte by byte. It can therefore mistake payload for a record, and only the index can tell
which records are entries.
"""

from array import array
from collections.abc import Iterable
from itertools import filterfalse
from struct import Struct

import numpy as np
from numpy.typing import NDArray

from bkctl.formats.entry import HEADER, HEADER_BYTES, keyless_digests
from bkctl.formats.entry_log import ENTRY_BYTES_MAX, ENTRY_BYTES_MIN, ENTRY_HEAD, PADDING_BYTE, SIZE_BYTES
from bkctl.native import loop
from bkctl.types import DigestType

RECORD_BYTES_MAX = (8 << 20) - 8192  # a larger record counts as a gap
HEAD_BYTES = SIZE_BYTES + HEADER_BYTES
ENTRY_ID_MAX = 1 << 48  # nine years at a million adds per second, so a larger id is payload

ROW = np.dtype([(name, np.int64) for name in ("offset", "size", "ledger_id", "entry_id", "flags")])
"""One record. `offset` and `size` are those of its entry, which follows the size field."""

HAS_CRC = 1  # the entry matches a CRC32C or CRC32 digest
AFTER_GAP = 2  # unrecognized bytes lie between the previous record and this one

CRC_TYPES = (None, DigestType.CRC32, DigestType.CRC32C)

_RESERVED_ID_MIN = -0x20000  # fillers, ledgers maps and a journal's other records have small negative ids
_LONG_HEAD = Struct(">iqqqq")


@loop
def has_crc(entry: bytes, /) -> bool:
    """Return whether the entry matches a CRC32C or CRC32 digest, which proves that it is intact."""
    return keyless_digests([entry])[0] is not None


@loop
def without_crc(entries: Iterable[bytes], /) -> list[bytes]:
    """Return the entries that match no CRC. The compiled loop releases the GIL if they are large."""
    return list(filterfalse(has_crc, entries))


@loop
def match_crcs(data: bytes, offsets: NDArray[np.int64], sizes: NDArray[np.int64], /) -> bytes:
    """Return a byte for each entry in `data`: the index in `CRC_TYPES` of the digest that it matches."""
    spans = list(zip(offsets.tolist(), sizes.tolist(), strict=True))
    if any(at < 0 or size < 0 or at + size > len(data) for at, size in spans):
        raise ValueError("match_crcs: outside the data")
    return bytes(map(CRC_TYPES.index, keyless_digests([data[at : at + size] for at, size in spans])))


@loop
def scan_records(
    data: bytes | memoryview, position: int, after: int, in_gap: bool
) -> tuple[bytes, int, bool]:
    """Scan `data` from `position`, up to the first record that continues in the `after` bytes that follow it.

    Returns:
        The records as an array of `ROW`, and the `position` and `in_gap` with which the scan continues.
    """
    if position < 0 or after < 0:
        raise ValueError("scan_records: a negative position or size")
    rows, end = array("q"), len(data)
    while end - position >= (_LONG_HEAD.size if after else ENTRY_HEAD.size):
        size, ledger_id, entry_id = ENTRY_HEAD.unpack_from(data, position)
        start = position + SIZE_BYTES
        fits = ENTRY_BYTES_MIN <= size <= RECORD_BYTES_MAX and start + size <= end + after
        if in_gap and entry_id > ENTRY_ID_MAX:  # random bytes, whose size field would hide the next records
            position += 1
        elif fits and _RESERVED_ID_MIN <= entry_id < 0 and ledger_id >= -1:
            position = start + size
        elif fits and size >= HEADER_BYTES and _is_plausible(*HEADER.unpack_from(data, start)):
            if start + size > end:
                break
            flags = HAS_CRC * has_crc(bytes(data[start : start + size])) | AFTER_GAP * in_gap
            rows.extend((start, size, ledger_id, entry_id, flags))
            position, in_gap = start + size, False
        else:
            in_gap |= data[position] != PADDING_BYTE
            position += 1
    return rows.tobytes(), position, in_gap


def find_heads(data: bytes, end: int) -> NDArray[np.void]:
    """Return a `ROW` without flags for every plausible record, even if it starts within another.

    Its size field and header must lie in `data`, and the rest before the offset `end`.
    """
    count = len(data) - HEAD_BYTES + 1
    if count <= 0:
        return np.empty(0, ROW)
    sizes = np.ndarray(count, ">i4", data, strides=(1,)).astype(np.int32)
    starts = np.flatnonzero((sizes >= HEADER_BYTES) & (sizes <= ENTRY_BYTES_MAX))
    ledger_id, entry_id, lac, length = np.ndarray((count, 4), ">i8", data, SIZE_BYTES, (1, 8))[starts].T
    rows = np.zeros(len(starts), ROW)
    rows["offset"], rows["size"] = starts + SIZE_BYTES, sizes[starts]
    rows["ledger_id"], rows["entry_id"] = ledger_id, entry_id
    plausible = ((ledger_id | entry_id | length) >= 0) & (lac >= -1) & (lac <= entry_id)
    return rows.compress(plausible & (entry_id <= ENTRY_ID_MAX) & (rows["offset"] + rows["size"] <= end))


def _is_plausible(ledger_id: int, entry_id: int, lac: int, length: int) -> bool:
    return min(ledger_id, entry_id, length) >= 0 and -1 <= lac <= entry_id

"""The file `bkctl-grace` in `current` of a ledger directory, which keeps grace periods across restarts.

A deleted ledger or a moved replica stays on a bookie for its *grace period*, so that `undo` can restore it.
Apache BookKeeper ignores the file. Integers are big-endian.

    "BKP1" | deleted ledgers u32 | moved replicas u32 | the records of both | CRC32 of all that
    record: ledger id i64 | fingerprint i64 | elapsed running time in ms u32

Further bytes are ignored, because the file is overwritten in place and truncated afterwards.
"""

import zlib
from struct import Struct

from bkctl.errors import CorruptDataError

GRACE_PERIOD_S = 600
"""The running time for which a bookie keeps a ledger after it has found it deleted or moved."""

NAME = "bkctl-grace"
RECORD_FIELDS = [("ledger_id", ">i8"), ("fingerprint", ">i8"), ("elapsed_ms", ">u4")]
SIZE_BYTES_MAX = 256 << 20

_MAGIC = b"BKP1"
_HEADER = Struct(">4sII")
_RECORD_BYTES = 20
_CRC_BYTES = 4


def encode(deleted: bytes, moved: bytes) -> bytes:
    """Return the file with these packed records."""
    body = _HEADER.pack(_MAGIC, len(deleted) // _RECORD_BYTES, len(moved) // _RECORD_BYTES) + deleted + moved
    return body + zlib.crc32(body).to_bytes(_CRC_BYTES)


def decode(data: bytes) -> tuple[bytes, bytes]:
    """Return the packed records of the deleted ledgers and of the moved replicas. Raises CorruptDataError."""
    if len(data) < _HEADER.size:
        raise CorruptDataError(f"{NAME} is truncated")
    magic, deleted_count, moved_count = _HEADER.unpack_from(data)
    middle = _HEADER.size + deleted_count * _RECORD_BYTES
    end = middle + moved_count * _RECORD_BYTES
    if magic != _MAGIC or data[end : end + _CRC_BYTES] != zlib.crc32(data[:end]).to_bytes(_CRC_BYTES):
        raise CorruptDataError(f"{NAME} is corrupt")
    return data[_HEADER.size : middle], data[middle:end]

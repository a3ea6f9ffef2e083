"""The file `bkctl-gc` in `current` of a ledger directory, which keeps the garbage collector's schedules.

Apache BookKeeper ignores it. Integers are big-endian.

    "BKG1" | the times of `ScheduleTimes`, i64 each | CRC32 of all that
"""

import zlib
from struct import Struct
from typing import NamedTuple

from bkctl.errors import CorruptDataError

NAME = "bkctl-gc"

_MAGIC = b"BKG1"
_BODY = Struct(">4s4q")
_CRC_BYTES = 4

SIZE_BYTES = _BODY.size + _CRC_BYTES


class ScheduleTimes(NamedTuple):
    """When the current interval of each periodic task began, in ms since 1970."""

    collection_ms: int
    moved_replicas_ms: int
    minor_ms: int
    major_ms: int


def encode(times: ScheduleTimes) -> bytes:
    body = _BODY.pack(_MAGIC, *times)
    return body + zlib.crc32(body).to_bytes(_CRC_BYTES)


def decode(data: bytes) -> ScheduleTimes:
    """Parse the file. Raises CorruptDataError."""
    body, crc = data[: _BODY.size], data[_BODY.size :]
    if len(data) != SIZE_BYTES or not body.startswith(_MAGIC) or zlib.crc32(body) != int.from_bytes(crc):
        raise CorruptDataError(f"{NAME} is corrupt")
    return ScheduleTimes(*_BODY.unpack(body)[1:])

"""The file `bkctl-superseded` in `current` of a ledger directory; see `storage.superseded`.

Apache BookKeeper ignores it. Integers are big-endian.

    "BKU1" | n x (i64 log id, i64 ledger id, i64 bytes) | CRC32 of all that
"""

import zlib
from collections.abc import Iterable
from itertools import starmap
from struct import Struct

from bkctl.errors import CorruptDataError

NAME = "bkctl-superseded"
ALL_LEDGERS = -1  # a row with this ledger id applies to each ledger of its log
ROWS_MAX = 16384
ROW = Struct(">qqq")

_MAGIC = b"BKU1"
_CRC_BYTES = 4

SIZE_BYTES_MAX = len(_MAGIC) + ROWS_MAX * ROW.size + _CRC_BYTES

Row = tuple[int, int, int]


def encode(rows: Iterable[Row]) -> bytes:
    body = _MAGIC + b"".join(starmap(ROW.pack, rows))
    return body + zlib.crc32(body).to_bytes(_CRC_BYTES)


def decode(data: bytes) -> list[Row]:
    """Parse the file. Raises CorruptDataError."""
    body, crc = data[:-_CRC_BYTES], data[-_CRC_BYTES:]
    rows = body[len(_MAGIC) :]
    if not body.startswith(_MAGIC) or len(rows) % ROW.size or zlib.crc32(body) != int.from_bytes(crc):
        raise CorruptDataError(f"{NAME} is corrupt")
    return [*ROW.iter_unpack(rows)]

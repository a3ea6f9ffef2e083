"""The DistributedLog sequence number (DLSN), which is the position of a record in a stream.

    u8 1 | i64 segment number | i64 entry id | i64 slot        the stored form, in base64
    u8 0 | the same fields | 175 zero bytes                    written by old subscribers

The human-readable form is `2,300,4`.

Source: upstream DLSN.
"""

import base64
import binascii
import re
import struct
from collections.abc import Iterable
from typing import NamedTuple

from bkctl.errors import BadInputError, CorruptDataError
from bkctl.native import loop

_LAYOUT = struct.Struct(">bqqq")
_OLD_BYTES = 200
_TEXT = re.compile(r"(-?[0-9]{1,19}),(-?[0-9]{1,19}),(-?[0-9]{1,19})")
_NUMBER_MAX = (1 << 63) - 1


class Dlsn(NamedTuple):
    """The position of a record in a stream (DistributedLog sequence number).

    Positions compare as tuples, in stream order. `str()` returns the form `2,300,4`.

    Attributes:
        segment: The number of the log segment, normally starting at 1.
        entry_id: The entry in the segment's ledger.
        slot: The index of the record in that entry. Each member of a record set has its own slot.
    """

    segment: int
    entry_id: int
    slot: int

    def __str__(self) -> str:
        return f"{self.segment},{self.entry_id},{self.slot}"

    def following(self) -> "Dlsn":
        """Return the smallest position after this one. It need not hold a record."""
        return self._replace(slot=self.slot + 1)


FIRST = Dlsn(1, 0, 0)
BEFORE_FIRST = Dlsn(1, 0, -1)


@loop
def format_positions(positions: Iterable[Dlsn]) -> list[str]:
    """Return `str` of each position. The fields must fit into 64 bits."""
    return list(map(str, positions))


def parse(text: str) -> Dlsn:
    """Parse `2,300,4`, or the base64 form that DistributedLog's tools print. Raises BadInputError."""
    match = _TEXT.fullmatch(text.strip().replace(" ", ""))
    if match:
        numbers = [int(number) for number in match.groups()]
        if all(abs(number) <= _NUMBER_MAX for number in numbers):
            return Dlsn(*numbers)
    elif text.strip():
        try:
            return decode(text.strip().encode())
        except CorruptDataError, UnicodeEncodeError:
            pass
    raise BadInputError(f"{text!r} is not a position (DLSN); write SEGMENT,ENTRY,SLOT as in 2,300,4")


def encode(dlsn: Dlsn) -> bytes:
    return base64.b64encode(_LAYOUT.pack(1, *dlsn))


def decode(data: bytes) -> Dlsn:
    """Decode the stored base64 form. Raises CorruptDataError."""
    try:
        stored = base64.b64decode(data, validate=True)
    except binascii.Error:
        stored = b""
    if len(stored) >= _LAYOUT.size:
        version, *numbers = _LAYOUT.unpack_from(stored)
        if len(stored) == {0: _OLD_BYTES, 1: _LAYOUT.size}.get(version):
            return Dlsn(*numbers)
    raise CorruptDataError(f"{data[:80]!r} is not a DLSN in base64")

"""Fast decoding of plain v3 adds, reads and long polls, which the Java client sends by default.

    frame        length 4 | 0A size | header | tag | size | addRequest or readRequest
    header       08 version 3 | 10 operation | 18 txnId
    addRequest   08 ledgerId | 10 entryId | 1A 14 master key 20 | 22 size | entry
    readRequest  08 ledgerId | 10 entryId
    long poll    08 ledgerId | 10 entryId -1 | 20 previousLAC | 28 timeOut | A0 06 flag ENTRY_PIGGYBACK

A request is *plain* if its fields are in numerical order, as every known client writes them, and it has no
priority or further fields. All other requests are decoded by the slower protobuf runtime.
"""

import re
from typing import NamedTuple

from bkctl.formats.entry import HEADER_BYTES, LAC_HEADER
from bkctl.formats.frame import LENGTH, LENGTH_BYTES
from bkctl.formats.index import ID_MAX, entry_key, ledger_key
from bkctl.native import loop

_NUMBER = rb"([\x80-\xff]{0,9}[\x00-\x7f])"
_ADD = re.compile(
    rb"\x0a(.)(\x08\x03\x10\x02\x18%b)\xaa\x06%b(\x08%b\x10%b\x1a\x14(.{20})\x22%b)" % ((_NUMBER,) * 5),
    re.DOTALL,
)
_READ = re.compile(rb"\x0a(.)(\x08\x03\x10\x01\x18%b)\xa2\x06(.)(\x08%b\x10%b)" % ((_NUMBER,) * 3), re.DOTALL)
POLL_END = b"\xa0\x06\x02"
_POLL = re.compile(
    rb"\x0a(.)(\x08\x03\x10\x01\x18%b)\xa2\x06(.)(\x08%b\x10\xff{9}\x01\x20%b\x28%b%b)"
    % (*(_NUMBER,) * 4, POLL_END),
    re.DOTALL,
)
_READ_HEADER = b"\x08\x03\x10\x01\x18"
_HEADER_AT = LENGTH_BYTES + 2
_MASK = 0xFFFF_FFFF_FFFF_FFFF  # negative numbers are encoded in 64 bits


class PlainAdd(NamedTuple):
    """A decoded plain add. `entry` and `end` are offsets in the receive buffer."""

    master_key: bytes
    ids: tuple[int, int]  # ledger and entry
    txn_id: int
    entry: int  # where the entry starts
    end: int

    @property
    def owner(self) -> bytes:
        """The master key followed by the ledger id."""
        return self.master_key + ledger_key(self.ids[0])


PlainRead = tuple[int, bytes, bytes, int]
"""A decoded plain read: the ledger id, the entry key, the header to echo, and the end of the frame."""


class PollRequest(NamedTuple):
    """A long poll, which need not be plain."""

    txn_id: int
    ledger_id: int
    previous_lac: int
    timeout_ms: int
    wants_entry: bool  # it asks for the entry after `previous_lac`
    body: bytes  # the encoded request, for the responses that are not served from a cache


def plain_poll(body: bytes) -> PollRequest | None:
    """Decode a frame without its length. Return None if it is not a plain long poll."""
    found = _POLL.fullmatch(body)
    if found is None:
        return None
    header_bytes, header, txn_id, read_bytes, read, *numbers = found.groups()
    ledger_id, previous_lac, timeout_ms = map(_number, numbers)
    if header_bytes[0] != len(header) or read_bytes[0] != len(read) or max(ledger_id, timeout_ms) > ID_MAX:
        return None
    if previous_lac > ID_MAX:
        previous_lac -= _MASK + 1
    return PollRequest(_number(txn_id), ledger_id, previous_lac, timeout_ms, True, body)


def plain_add(buffer: bytearray, position: int, end: int) -> PlainAdd | None:
    """Decode the frame at `position`. Return None if it is incomplete or not a plain add."""
    stop = _end_of_frame(buffer, position, end)
    found = _ADD.match(buffer, position + LENGTH_BYTES, stop)
    if found is None:
        return None
    header_bytes, header, txn_id, add_bytes, add, ledger_id, entry_id, master_key, entry_bytes = (
        found.groups()
    )
    entry = found.end()
    if (
        header_bytes[0] != len(header)
        or _number(add_bytes) != stop - entry + len(add)
        or not HEADER_BYTES <= _number(entry_bytes) == stop - entry
    ):
        return None
    ids = _number(ledger_id), _number(entry_id)
    if LAC_HEADER.unpack_from(buffer, entry) != ids:  # these are never negative
        return None
    return PlainAdd(master_key, ids, _number(txn_id), entry, stop)


def begins_read(buffer: bytearray, position: int) -> bool:
    """Return whether the frame at `position` is a read request, plain or not."""
    return buffer.startswith(_READ_HEADER, position + _HEADER_AT)


@loop
def plain_read(buffer: bytearray, position: int, end: int, /) -> PlainRead | None:
    """Decode the frame at `position`. Return None if it is incomplete or not a plain read by entry id."""
    stop = _end_of_frame(buffer, position, end)
    found = _READ.match(buffer, position + LENGTH_BYTES, stop)
    if found is None or found.end() != stop:
        return None
    header_bytes, header, _txn_id, read_bytes, read, *numbers = found.groups()
    ids = _number(numbers[0]), _number(numbers[1])
    if header_bytes[0] != len(header) or read_bytes[0] != len(read) or max(ids) > ID_MAX:
        return None
    return ids[0], entry_key(*ids), header, stop


def _end_of_frame(buffer: bytearray, position: int, end: int) -> int:
    """Return the end of the frame at `position`, or 0 if it is incomplete."""
    if end - position < LENGTH_BYTES:
        return 0
    stop: int = position + LENGTH_BYTES + LENGTH.unpack_from(buffer, position)[0]
    return stop if stop <= end else 0


def _number(varint: bytes) -> int:
    value = 0
    for byte in reversed(varint):
        value = value << 7 | byte & 0x7F
    return value & _MASK

"""The bookie's hot path, which copies runs of add requests into the write cache.

A *run* is a sequence of complete v2 add frames with the same packet header, or of plain v3 adds (see
`plain_v3`). It may interleave several ledgers. Each entry is copied once, from the receive buffer to the
write cache. The journal, the write cache and the entry log share the record layout:

    frame    length 4 | packet header 4 | master key 20 | entry
    record                                       size 4 | entry

The module performs no I/O, and works on buffers that the caller owns.
"""

import struct
from collections.abc import Callable, Iterator

from bkctl.formats import request_v3 as v3
from bkctl.formats.entry import HEADER
from bkctl.formats.frame import LENGTH_BYTES, V3_FIRST_BYTE
from bkctl.formats.index import entry_key
from bkctl.formats.request_v2 import MASTER_KEY_BYTES
from bkctl.formats.result_code import ResultCode
from bkctl.native import loop
from bkctl.native.extension import NEIGHBOURS
from bkctl.native.ledger_state import LedgerState
from bkctl.wire.plain_v3 import plain_add

_FRAME = struct.Struct(">II20sqqq")  # length, packet header, master key, ledger id, entry id and LAC
_FIRST = struct.Struct(">I2xH20sqq")  # the length, flags, master key and ids of the same frame
_RESPONSE = struct.Struct(">IIIqq")  # length, packet header, result code, ledger id and entry id
_SIZE = struct.Struct(">I")
_ENTRY_ID = struct.Struct(">q")

_KEY_END = 28  # in a frame: the start of the entry
_ENTRY_ID_AT = 36
_FRAME_BYTES_MIN = _KEY_END + 32  # an entry has a header of 32 bytes

_v3_response = v3.AddResponseEncoder().encode


_Add = tuple[bytes, int, int, int, int, int, bytes]
"""The master key, ledger id, entry id and LAC of an add, the start and end of its entry, and its response."""


@loop
def first_add(buffer: bytearray, position: int, /) -> tuple[int, int, bytes, int, int] | None:
    """Return (record size, flags, master key, ledger id, entry id) of the add at `position`.

    The caller must have checked the opcode of a v2 frame. Returns None if the frame is incomplete, is shorter
    than an entry header, has a negative entry id, or is a v3 request other than a plain add.
    """
    if len(buffer) - position < _FRAME_BYTES_MIN:
        return None
    if buffer[position + LENGTH_BYTES] == V3_FIRST_BYTE:
        add = plain_add(buffer, position, len(buffer))
        return None if add is None else (LENGTH_BYTES + add.end - add.entry, 0, add.master_key, *add.ids)
    length, flags, master_key, ledger_id, entry_id = _FIRST.unpack_from(buffer, position)
    if entry_id < 0 or not _FRAME_BYTES_MIN <= LENGTH_BYTES + length <= len(buffer) - position:
        return None
    return length - MASTER_KEY_BYTES, flags, master_key, ledger_id, entry_id


def end_of_same(
    buffer: bytearray, position: int, end: int, wanted: Callable[[int], bool] | None = None
) -> int:
    """Return the end of the complete frames with the first one's packet header, master key and ledger.

    If `wanted` is given, the sequence also ends at the first entry id for which it returns False. A first v3
    frame is always included, and the following ones only if all are plain.
    """
    if buffer[position + LENGTH_BYTES] == V3_FIRST_BYTE:
        return _end_of_same_plain(buffer, position, end, wanted)
    same = buffer[position + LENGTH_BYTES : position + _ENTRY_ID_AT]
    while buffer[position + LENGTH_BYTES : position + _ENTRY_ID_AT] == same:
        (length,) = _SIZE.unpack_from(buffer, position)
        after = position + LENGTH_BYTES + length
        if after > end or after - position < _FRAME_BYTES_MIN:
            break
        if wanted is not None and not wanted(_ENTRY_ID.unpack_from(buffer, position + _ENTRY_ID_AT)[0]):
            break
        position = after
    return position


def _end_of_same_plain(
    buffer: bytearray, position: int, end: int, wanted: Callable[[int], bool] | None
) -> int:
    first = plain_add(buffer, position, end)
    if first is None:
        return position + LENGTH_BYTES + int.from_bytes(buffer[position : position + LENGTH_BYTES])
    position = first.end
    while (add := plain_add(buffer, position, end)) is not None and add.owner == first.owner:
        if wanted is not None and not wanted(add.ids[1]):
            break
        position = add.end
    return position


@loop
def take_add_run[L: LedgerState](
    buffer: bytearray,
    position: int,
    end: int,
    first: L,
    ledgers: tuple[dict[int, L], ...],
    journals: int,
    arena: memoryview,
    used: int,
    index: dict[bytes, int],
    last_entry: dict[int, int],
) -> tuple[int, int, int, bytes, list[L]]:
    """Copy the run at `position` into `arena` from offset `used` on, and add it to a `RecordIndex`.

    The first frame must be valid for `first_add`, and `first` is its ledger, which the caller has checked.
    `ledgers` holds the shards of the bookie's ledger dictionary. The run ends before the first frame that

    - has a different packet header, or is not a plain v3 add although the first one is;
    - is incomplete, is shorter than an entry header, or has a negative entry id;
    - does not fit into the arena;
    - belongs to a ledger that is not in `ledgers`, is not ready for the master key, is `watched`, or uses a
      different journal (ledger id modulo `journals`);
    - may replace an entry because it does not raise the ledger's `highest_entry_id`.

    The caller handles that frame. If it is the first one, the run is empty. `last_entry` is updated with the
    highest entry id of each ledger, and each ledger gets the `added_ns` of the first.

    Returns:
        The end of the run in `buffer` and in `arena`, the number of entries, their responses, and the ledgers
        whose LAC has advanced.
    """
    first_frame = first_add(buffer, position)
    if first_frame is None:
        return position, used, 0, b"", []
    _, _, first_key, first_id, _ = first_frame
    view, responses = memoryview(buffer), []
    raised: dict[int, L] = {}
    for master_key, ledger_id, entry_id, lac, entry_start, entry_end, response in _adds(
        buffer, position, end
    ):
        record_end = used + _SIZE.size + entry_end - entry_start
        if record_end > len(arena) or ledger_id % journals != first_id % journals:
            break
        if ledger_id == first_id and master_key == first_key:
            ledger = first
        else:
            other = ledgers[ledger_id // NEIGHBOURS % len(ledgers)].get(ledger_id)
            if other is None or other.watched or not other.ready_for(master_key):
                break
            ledger = other
        if entry_id <= ledger.highest_entry_id:
            break
        ledger.highest_entry_id = entry_id
        ledger.added_ns = first.added_ns
        _SIZE.pack_into(arena, used, entry_end - entry_start)
        arena[used + _SIZE.size : record_end] = view[entry_start:entry_end]
        index[entry_key(ledger_id, entry_id)] = used
        if entry_id > last_entry.get(ledger_id, -1):
            last_entry[ledger_id] = entry_id
        if ledger.max_lac is None or lac > ledger.max_lac:
            ledger.max_lac = lac
            raised[ledger_id] = ledger
        responses.append(response)
        position, used = entry_end, record_end
    return position, used, len(responses), b"".join(responses), list(raised.values())


def split_first_add(buffer: bytearray, position: int, end: int) -> tuple[bytes, bytes, int]:
    """Return the entry, the successful response and the end of a frame that is valid for `first_add`."""
    *_, entry_start, entry_end, response = next(_adds(buffer, position, end))
    return bytes(buffer[entry_start:entry_end]), response, entry_end


def _adds(buffer: bytearray, position: int, end: int) -> Iterator[_Add]:
    decode = _v3_adds if buffer[position + LENGTH_BYTES] == V3_FIRST_BYTE else _v2_adds
    return decode(buffer, position, end)


def _v2_adds(buffer: bytearray, position: int, end: int) -> Iterator[_Add]:
    """Decode the complete, valid v2 adds at `position` that have the first one's packet header."""
    (first_header,) = _SIZE.unpack_from(buffer, position + LENGTH_BYTES)
    response_header = (first_header & 0xFF000000) | 0x00010000  # the request's version, and the add opcode
    while end - position >= _FRAME_BYTES_MIN:
        length, header, master_key, ledger_id, entry_id, lac = _FRAME.unpack_from(buffer, position)
        frame_end = position + LENGTH_BYTES + length
        if header != first_header or entry_id < 0 or not position + _FRAME_BYTES_MIN <= frame_end <= end:
            return
        response = _RESPONSE.pack(_RESPONSE.size - LENGTH_BYTES, response_header, 0, ledger_id, entry_id)
        yield master_key, ledger_id, entry_id, lac, position + _KEY_END, frame_end, response
        position = frame_end


def _v3_adds(buffer: bytearray, position: int, end: int) -> Iterator[_Add]:
    """Decode the complete, plain v3 adds at `position`."""
    while (add := plain_add(buffer, position, end)) is not None:
        ledger_id, entry_id, lac, _ = HEADER.unpack_from(buffer, add.entry)
        response = _v3_response(add.txn_id, ResultCode.EOK.status, ledger_id, entry_id)
        yield add.master_key, ledger_id, entry_id, lac, add.entry, add.end, response
        position = add.end


def rejected_responses(responses: bytes, code: ResultCode) -> bytes:
    """Convert successful v2 or v3 add responses into failures with `code`."""
    rejections, position = bytearray(), 0
    while position < len(responses):
        body = position + LENGTH_BYTES
        end = body + int.from_bytes(responses[position:body])
        if responses[body] == V3_FIRST_BYTE:
            rejections += v3.rejected_add(responses[body:end], code)
        else:
            rejections += (
                responses[position : body + 4] + code.rc.to_bytes(4, signed=True) + responses[body + 8 : end]
            )
        position = end
    return bytes(rejections)

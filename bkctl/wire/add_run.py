"""The bookie's hot path, which copies runs of add requests into the write cache.

A *run* is a sequence of complete v2 add frames with the same packet header, or of plain v3 adds (see
`plain_v3`). It may interleave several ledgers. Each entry is copied once, from the receive buffer to the
write cache. The journal, the write cache and the entry log share the record layout:

    frame    length 4 | packet header 4 | master key 20 | entry
    record                                       size 4 | entry

The Python implementation overwrites the last four bytes of the master key with the size, so that a record is
one slice of the buffer. It copies frames of equal size together, as the rows of a numpy array, and others one
by one. The module performs no I/O, and works on buffers that the caller owns.
"""

import struct
from collections.abc import Callable
from typing import NamedTuple, TypeVar, cast

import numpy as np

from bkctl.formats import request_v3 as v3
from bkctl.formats.entry import HEADER
from bkctl.formats.frame import LENGTH_BYTES, V3_FIRST_BYTE
from bkctl.formats.index import entry_key
from bkctl.formats.request_v2 import MASTER_KEY_BYTES
from bkctl.formats.result_code import ResultCode
from bkctl.native import loop
from bkctl.native.ledger_state import LedgerState
from bkctl.runtime.sharded_dict import NEIGHBOURS
from bkctl.wire.plain_v3 import plain_add

# length i32 | packet header i32 | master key 20 + ledger id i64 | entry id i64 | LAC i64
_FRAME = struct.Struct(">II28s8sq")
_FIRST = struct.Struct(">I2xH20sqq")  # the length, flags, master key and ids of the same frame
_SIZE = struct.Struct(">I")
_ENTRY_ID = struct.Struct(">q")

FRAME_HEAD_BYTES = _FRAME.size
_OWNER_AT = 8  # in a frame: master key and ledger id
_KEY_END = 28  # in a frame: the start of the entry
_ENTRY_ID_AT = 36
_LAC_AT = 44
_FRAME_BYTES_MIN = _KEY_END + 32  # an entry has a header of 32 bytes
_NEGATIVE = b"\x80"  # first byte of a negative big-endian id

# Column types of the frame table. A "V" type is raw bytes.
_HEAD = np.dtype(f"V{_OWNER_AT}")
_OWNER = np.dtype(f"V{_ENTRY_ID_AT - _OWNER_AT}")
_KEY = np.dtype("V16")
_LAC = np.dtype(">i8")
_LENGTH = np.dtype(">u4")
_BYTE = np.dtype(np.uint8)
_v3_response = v3.AddResponseEncoder().encode
_COLUMNS_MIN = 32  # for fewer frames, a table costs more than it saves
_COLUMNS_MAX = 4096  # frames per table; bounds the wasted work if they turn out to differ
_SAMPLED_FRAMES = (1, 3, 7, _COLUMNS_MIN - 1)  # compared first; detects two alternating sizes


_L = TypeVar("_L", bound=LedgerState)

# An *owner* is master key ‖ ledger id, the bytes that all adds of one ledger share.
_Admit = Callable[[bytes], bool]
"""Returns whether a run may continue with the adds of an owner."""


class _Run(NamedTuple):
    """The progress of a run. `keys` holds each entry's 16-byte ledger id ‖ entry id, in arrival order."""

    keys: list[bytes]
    owners: list[bytes]  # for each entry
    lacs: list[int]  # for each entry, the last add confirmed that it carries
    end: int  # where the run stops in the receive buffer
    used: int  # where the last record ends in the arena

    def highest(self) -> dict[bytes, tuple[bytes, int]]:
        """Return the highest key and the highest LAC of each owner."""
        keys, owners, lacs = self.keys, self.owners, self.lacs
        if owners and owners.count(owners[0]) == len(owners):
            return {owners[0]: (max(keys), max(lacs))}
        found: dict[bytes, tuple[bytes, int]] = {}
        for owner, key, lac in zip(owners, keys, lacs, strict=True):
            before = found.get(owner)
            found[owner] = (key, lac) if before is None else (max(key, before[0]), max(lac, before[1]))
        return found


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
def take_add_run(
    buffer: bytearray,
    position: int,
    end: int,
    first: _L,
    ledgers: tuple[dict[int, _L], ...],
    journals: int,
    arena: memoryview,
    used: int,
    index: dict[bytes, int],
    last_entry: dict[int, int],
) -> tuple[int, int, int, bytes, list[_L]]:
    """Copy the run at `position` into `arena` from offset `used` on, and add it to a `RecordIndex`.

    The first frame must be valid for `first_add`, and `first` is its ledger, which the caller has checked.
    `ledgers` holds the shards of the bookie's ledger dictionary. The run ends before the first frame that

    - has a different packet header, or is not a plain v3 add although the first one is;
    - is incomplete, is shorter than an entry header, or has a negative entry id;
    - does not fit into the arena;
    - belongs to a ledger that is not in `ledgers`, is not ready for the master key, or uses a different
      journal (ledger id modulo `journals`).

    The caller handles that frame. If it is the first one, the run is empty. `last_entry` is updated with the
    highest entry id of each ledger.

    Returns:
        The end of the run in `buffer` and in `arena`, the number of entries, their responses, and the ledgers
        whose LAC has advanced.
    """
    add = first_add(buffer, position)
    if add is None:
        return position, used, 0, b"", []
    own = add[2] + add[3].to_bytes(8, signed=True)
    admitted = {own: first}
    journal = int.from_bytes(own[MASTER_KEY_BYTES:]) % journals

    def admit(owner: bytes) -> bool:
        if owner in admitted:
            return True
        ledger_id = int.from_bytes(owner[MASTER_KEY_BYTES:], signed=True)
        part = ledgers[ledger_id // NEIGHBOURS % len(ledgers)]
        ledger = part.get(ledger_id) if ledger_id % journals == journal else None
        if ledger is None or not ledger.ready_for(owner[:MASTER_KEY_BYTES]):
            return False
        admitted[owner] = ledger
        return True

    run = _Run([], [], [], position, used)
    if buffer[position + LENGTH_BYTES] == V3_FIRST_BYTE:
        run, responses = _take_plain_adds(buffer, run, end, admit, arena, index)
    else:
        (header,) = _SIZE.unpack_from(buffer, position + LENGTH_BYTES)
        while count := _equal_frames(buffer, run.end, end, header, len(arena) - run.used):
            before = run.end
            run = _take_columns(buffer, run, count, admit, arena, index)
            if run.end == before:
                break
        run = _take_one_by_one(buffer, run, end, header, admit, arena, index)
        responses = add_responses(header, run.keys)
    raised = []
    for owner, (key, lac) in run.highest().items():
        ledger, ledger_id = admitted[owner], int.from_bytes(key[:8])
        last_entry[ledger_id] = max(int.from_bytes(key[8:]), last_entry.get(ledger_id, -1))
        if ledger.max_lac is None or lac > ledger.max_lac:
            ledger.max_lac = lac
            raised.append(ledger)
    return run.end, run.used, len(run.keys), responses, raised


def _take_plain_adds(
    buffer: bytearray, run: _Run, end: int, admit: _Admit, arena: memoryview, index: dict[bytes, int]
) -> tuple[_Run, bytes]:
    """Extend `run` with plain v3 adds, and return it with their responses."""
    keys, owners, lacs, position, used = run
    responses, view = [], memoryview(buffer)
    while (add := plain_add(buffer, position, end)) is not None:
        start = used + _SIZE.size
        top = start + add.end - add.entry
        if top > len(arena) or not admit(add.owner):
            break
        _SIZE.pack_into(arena, used, top - start)
        arena[start:top] = view[add.entry : add.end]
        key = entry_key(*add.ids)
        index[key] = used
        keys.append(key)
        owners.append(add.owner)
        lacs.append(HEADER.unpack_from(buffer, add.entry)[2])
        responses.append(_v3_response(add.txn_id, ResultCode.EOK.status, *add.ids))
        used, position = top, add.end
    return _Run(keys, owners, lacs, position, used), b"".join(responses)


def _take_one_by_one(
    buffer: bytearray,
    run: _Run,
    end: int,
    header: int,
    admit: _Admit,
    arena: memoryview,
    index: dict[bytes, int],
) -> _Run:
    """Extend `run` frame by frame, up to the end that `take_add_run` describes."""
    unpack, pack_size, capacity = _FRAME.unpack_from, _SIZE.pack_into, len(arena)
    view = memoryview(buffer)
    keys, owners, lacs, position, used = run
    owner = b""
    last = end - _FRAME_BYTES_MIN
    while position <= last:
        length, head, own, entry, lac = unpack(buffer, position)
        stop = position + 4 + length
        if head != header or stop > end or length < _FRAME_BYTES_MIN - 4 or entry >= _NEGATIVE:
            break
        start = position + _KEY_END - 4  # the size takes the place of the key's last four bytes
        top = used + stop - start
        if top > capacity:
            break
        if own != owner:
            if not admit(own):
                break
            owner = own
        pack_size(buffer, start, length - 24)
        arena[used:top] = view[start:stop]
        key = own[20:] + entry
        index[key] = used
        keys.append(key)
        owners.append(owner)
        lacs.append(lac)
        used = top
        position = stop
    return _Run(keys, owners, lacs, position, used)


def _equal_frames(buffer: bytearray, position: int, end: int, header: int, free_bytes: int) -> int:
    """Estimate how many frames at `position` share one size and `header`, and fit into `free_bytes`.

    Returns 0 if there are too few for a table. Only a sample of the first frames and the last one are
    compared. If the last one differs, the count is halved.
    """
    if end - position < _COLUMNS_MIN * _FRAME_BYTES_MIN:
        return 0
    head = bytes(buffer[position : position + LENGTH_BYTES]) + _SIZE.pack(header)
    frame_bytes = LENGTH_BYTES + int.from_bytes(head[:LENGTH_BYTES])
    if frame_bytes < _FRAME_BYTES_MIN:
        return 0
    fitting = free_bytes // (frame_bytes - _KEY_END + LENGTH_BYTES)
    count = min((end - position) // frame_bytes, fitting, _COLUMNS_MAX)
    if count < _COLUMNS_MIN:
        return 0
    for number in _SAMPLED_FRAMES:
        if not buffer.startswith(head, position + number * frame_bytes):
            return 0
    while count >= _COLUMNS_MIN:
        if buffer.startswith(head, position + (count - 1) * frame_bytes):
            return count
        count //= 2
    return 0


def _take_columns(
    buffer: bytearray,
    run: _Run,
    count: int,
    admit: _Admit,
    arena: memoryview,
    index: dict[bytes, int],
) -> _Run:
    """Extend `run` with up to `count` frames, treating each frame as a row and each field as a column.

    No frame is consumed if any of them has a different size or packet header.
    """
    position, used = run.end, run.used
    head = bytes(buffer[position : position + _OWNER_AT])
    stride = LENGTH_BYTES + int.from_bytes(head[:LENGTH_BYTES])
    steps = (stride,)
    if np.ndarray(count, _HEAD, buffer, position, steps).tobytes() != head * count:
        return run
    if np.ndarray(count, _BYTE, buffer, position + _ENTRY_ID_AT, steps).max() >= _NEGATIVE[0]:
        return run
    owners = _owners(np.ndarray(count, _OWNER, buffer, position + _OWNER_AT, steps))
    for owner in dict.fromkeys(owners) if owners[0] is not owners[-1] else owners[:1]:
        if not admit(owner):
            count = owners.index(owner)
            break
    if not count:
        return run
    keys: list[bytes] = np.ndarray(count, _KEY, buffer, position + _KEY_END, steps).tolist()
    lacs: list[int] = np.ndarray(count, _LAC, buffer, position + _LAC_AT, steps).tolist()
    start = position + _KEY_END - LENGTH_BYTES  # the size overwrites the last four bytes of the key
    record_bytes = stride - _KEY_END + LENGTH_BYTES
    np.ndarray(count, _LENGTH, buffer, start, steps)[:] = record_bytes - LENGTH_BYTES
    shape = (count, record_bytes)
    end = used + count * record_bytes
    np.ndarray(shape, _BYTE, arena, used)[:] = np.ndarray(shape, _BYTE, buffer, start, (stride, 1))
    for key, at in zip(keys, range(used, end, record_bytes), strict=True):
        index[key] = at  # noqa: PERF403  (the compiled index has no `update`)
    run.keys.extend(keys)
    run.owners.extend(owners[:count])
    run.lacs.extend(lacs)
    return _Run(run.keys, run.owners, run.lacs, position + count * stride, end)


def _owners(column: "np.ndarray[tuple[int], np.dtype[np.void]]") -> list[bytes]:
    """Convert the column to a list. If all values are equal, the list repeats a single object."""
    first: bytes = column[0].tobytes()
    if column.tobytes() == first * len(column):
        return [first] * len(column)
    return cast(list[bytes], column.tolist())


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


def add_responses(header: int, keys: list[bytes]) -> bytes:
    """Return the successful v2 add responses for a run. Each echoes the version and the ids in 24 bytes."""
    prefix = struct.pack(">III", 24, (header & 0xFF000000) | 0x00010000, 0)
    return prefix + prefix.join(keys) if keys else b""

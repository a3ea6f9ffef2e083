"""The format of stream records, and of the ledger entries that contain them.

    entry       u8 1 | i32 codec | i32 plain length | i32 stored length | records, maybe compressed
    record      i64 meta | i64 txid | i32 length | payload
    record set  a record whose payload is
                i32 0x1000 + codec | i32 count | i32 plain length | i32 stored length | members
    member      i32 length | payload

In `meta`, bit 0 marks a control record, bit 1 the end of the stream, and bit 2 a record set. Bits 16-47 hold
the position, which is the number of user records in the segment up to this one. Old segments store records
without the entry header.

Source: upstream LogRecord, LogRecordSet, EnvelopedEntry, EnvelopedRecordSetReader.
"""

import enum
import struct
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import chain
from typing import NamedTuple

from bkctl.errors import CorruptDataError
from bkctl.native import loop

RECORD_BYTES_MAX = 1024 * 1024 - 8 * 1024
TXID_MAX = (1 << 63) - 1  # of the record that ends a stream

_ENTRY = struct.Struct(">biii")
_RECORD = struct.Struct(">qqi")
_SET = struct.Struct(">iiii")
_LENGTH = struct.Struct(">i")
_SET_VERSION = 0x1000
_PLAIN_BYTES_MAX = 8 * 1024 * 1024  # that a compressed entry may claim; Java writes less than 1 MiB
# For all record sets of one entry together. A writer accepts sets of at most 1 MiB and 260,000 records.
_SETS_BYTES_MAX = 32 * 1024 * 1024
_SETS_RECORDS_MAX = 270_000

RECORD_HEADER_BYTES = _RECORD.size
PAYLOAD_BYTES_MAX = RECORD_BYTES_MAX - _RECORD.size

CONTROL, END_OF_STREAM, RECORD_SET = 1, 2, 4
FLAGS = 7
POSITION_SHIFT, _POSITION_MASK = 16, 0xFFFF_FFFF


class Codec(enum.IntEnum):
    """The compression of a stream's entries.

    Attributes:
        NONE: No compression.
        LZ4: LZ4 block compression.
    """

    NONE = 0
    LZ4 = 1


class StoredRecord(NamedTuple):
    """A record as stored in an entry, which may be a control record. `slot` is its index in the entry."""

    slot: int
    meta: int
    txid: int
    payload: bytes

    @property
    def flags(self) -> int:
        return self.meta & FLAGS

    @property
    def position(self) -> int:
        """The number of user records in the segment, up to and including this one."""
        return position_of(self.meta)


def position_of(meta: int) -> int:
    return meta >> POSITION_SHIFT & _POSITION_MASK


def meta_of(position: int, flags: int = 0) -> int:
    return position << POSITION_SHIFT | flags


def pack_record(payload: bytes, txid: int, position: int, flags: int = 0) -> bytes:
    return _RECORD.pack(position << POSITION_SHIFT | flags, txid, len(payload)) + payload


@loop
def payload_sizes(payloads: Sequence[object]) -> tuple[int, int] | None:
    """Return the total and the largest size of the payloads, or None if any of them is not bytes."""
    if not set(map(type, payloads)) <= {bytes}:
        return None
    sizes = list(map(len, payloads))  # type: ignore[arg-type]  # all are bytes
    return sum(sizes), max(sizes, default=0)


@loop
def pack_records(payloads: list[bytes], txids: list[int], position: int) -> bytes:
    """Pack consecutive user records, the first of which has `position`."""
    first = position << POSITION_SHIFT
    metas = range(first, first + (len(payloads) << POSITION_SHIFT), 1 << POSITION_SHIFT)
    headers = map(_RECORD.pack, metas, txids, map(len, payloads), strict=False)
    return b"".join(chain.from_iterable(zip(headers, payloads, strict=True)))


def control_record(txid: int, position: int, payload: bytes = b"control") -> bytes:
    return pack_record(payload, txid, position, CONTROL)


def end_record(position: int) -> bytes:
    return pack_record(b"endOfStream", TXID_MAX, position, END_OF_STREAM)


def set_bytes(payloads: Sequence[bytes]) -> int:
    """Return the uncompressed size of a record set with these members."""
    return _SET.size + sum(map(len, payloads)) + _LENGTH.size * len(payloads)


def pack_set(payloads: Sequence[bytes], codec: Codec = Codec.NONE) -> bytes:
    """Return the payload of a record set with these members."""
    members = b"".join(_LENGTH.pack(len(payload)) + payload for payload in payloads)
    stored = _compressed(members, codec)
    return _SET.pack(_SET_VERSION | codec, len(payloads), len(members), len(stored)) + stored


def seal(records: bytes, codec: Codec = Codec.NONE) -> bytes:
    """Compress packed records and add the entry header."""
    stored = _compressed(records, codec)
    return _ENTRY.pack(1, codec, len(records), len(stored)) + stored


def open_entry(entry: bytes, *, enveloped: bool = True) -> list[StoredRecord]:
    """Decode all records of an entry, including control records, and expand record sets.

    Raises:
        CorruptDataError: The entry is empty or malformed.
    """
    if not entry:
        raise CorruptDataError(
            "the entry is empty: its writer lost the records, as the Java writer does with an unknown codec"
        )
    plain = unwrap_entry(entry) if enveloped else entry
    found = split_records(plain)
    if found is None:
        raise CorruptDataError(f"a record does not fit its entry of {len(plain)} bytes")
    metas, txids, payloads = found
    if any(meta & RECORD_SET for meta in metas):
        metas, txids, payloads = _without_sets(metas, txids, payloads)
    return list(map(_stored, zip(range(len(metas)), metas, txids, payloads, strict=True)))


_stored = partial(tuple.__new__, StoredRecord)  # bypasses the slow NamedTuple constructor


@loop
def split_records(records: bytes) -> tuple[list[int], list[int], list[bytes]] | None:
    """Split records into lists of metas, transaction ids and payloads, or return None if malformed."""
    metas: list[int] = []
    txids: list[int] = []
    payloads: list[bytes] = []
    offset, size = 0, len(records)
    while offset < size:
        start = offset + RECORD_HEADER_BYTES
        if start > size:
            return None
        meta, txid, length = _RECORD.unpack_from(records, offset)
        offset = start + length
        if length < 0 or offset > size:
            return None
        metas.append(meta)
        txids.append(txid)
        payloads.append(records[start:offset])
    return metas, txids, payloads


def _without_sets(
    metas: Sequence[int], txids: Sequence[int], payloads: Sequence[bytes]
) -> tuple[list[int], list[int], list[bytes]]:
    """Replace each record set with its members."""
    _check_expansion(metas, payloads)
    found: tuple[list[int], list[int], list[bytes]] = [], [], []
    for meta, txid, payload in zip(metas, txids, payloads, strict=True):
        members = [payload]
        if meta & RECORD_SET:
            members = list(_members(payload))
            meta &= ~RECORD_SET
        for place, member in enumerate(members):
            found[0].append(meta + (place << POSITION_SHIFT))
            found[1].append(txid)
            found[2].append(member)
    return found


def _check_expansion(metas: Sequence[int], payloads: Sequence[bytes]) -> None:
    """Limit the total size that an entry's record sets claim, before any of them is decompressed."""
    size = count = 0
    for meta, payload in zip(metas, payloads, strict=True):
        if meta & RECORD_SET and len(payload) >= _SET.size:
            _, members, plain_length, _ = _SET.unpack_from(payload)
            if members < 0 or plain_length < 0:
                raise CorruptDataError(f"a record set claims {members} records of {plain_length} bytes")
            size, count = size + plain_length, count + members
        else:
            count += 1
    if size > _SETS_BYTES_MAX or count > _SETS_RECORDS_MAX:
        raise CorruptDataError(
            f"its record sets expand to {count} records of {size} bytes; the limits are {_SETS_RECORDS_MAX} "
            f"records and {_SETS_BYTES_MAX} bytes"
        )


def unwrap_entry(entry: bytes) -> bytes:
    """Remove the entry header and return the decompressed records. Raises CorruptDataError."""
    if len(entry) < _ENTRY.size:
        raise CorruptDataError(f"an entry of {len(entry)} bytes is too short for its header")
    version, codec, plain_length, stored_length = _ENTRY.unpack_from(entry)
    if version != 1:
        raise CorruptDataError(f"version {version} of an entry with records is not known")
    return _decompressed(entry[_ENTRY.size :], codec & 3, plain_length, stored_length)


def _members(payload: bytes) -> Iterator[bytes]:
    if len(payload) < _SET.size:
        raise CorruptDataError("a record set is too short for its header")
    version, count, plain_length, stored_length = _SET.unpack_from(payload)
    if version & ~3 != _SET_VERSION:
        raise CorruptDataError(f"version {version:#x} of a record set is not known")
    members = _decompressed(payload[_SET.size :], version & 3, plain_length, stored_length)
    offset = 0
    for _ in range(count):
        if len(members) - offset < _LENGTH.size:
            raise CorruptDataError(f"a record set has fewer than its {count} records")
        (length,) = _LENGTH.unpack_from(members, offset)
        offset += _LENGTH.size
        if not 0 <= length <= len(members) - offset:
            raise CorruptDataError(f"a record of {length} bytes does not fit its set")
        yield members[offset : offset + length]
        offset += length


def _compressed(plain: bytes, codec: Codec) -> bytes:
    if codec is Codec.NONE:
        return plain
    import cramjam

    return bytes(cramjam.lz4.compress_block(plain, store_size=False))


def _decompressed(stored: bytes, codec: int, plain_length: int, stored_length: int) -> bytes:
    if stored_length != len(stored):
        raise CorruptDataError(f"{len(stored)} bytes are stored where {stored_length} should be")
    if codec == Codec.NONE:
        plain = stored
    elif codec != Codec.LZ4 or not 0 <= plain_length <= _PLAIN_BYTES_MAX:
        raise CorruptDataError(f"compression {codec} to {plain_length} bytes is not known")
    else:
        import cramjam

        output = bytearray(plain_length)
        try:
            plain = bytes(output[: cramjam.lz4.decompress_block_into(stored, output)])
        except cramjam.DecompressionError as error:
            raise CorruptDataError(f"compressed records are corrupt: {error}") from None
    if len(plain) != plain_length:
        raise CorruptDataError(f"records have {len(plain)} bytes where {plain_length} should be")
    return plain

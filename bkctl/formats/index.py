"""The keys and values of a bookie's two RocksDB indexes, `ledgers` and `locations`.

    locations   ledger id i64, entry id i64  ->  location i64 (see formats.entry_log)
    ledgers     ledger id i64                ->  LedgerData (protobuf)
                -0xDEAD i64, ledger id i64   ->  LedgerData of a tombstone

Integers are big-endian, so keys sort by (ledger, entry). Every stored entry begins with its 16-byte key.

Negative ledger ids are reserved in `ledgers`. One such key holds the storage flags. Tombstones, which only
bkctl writes, record ledgers that were fenced when they were deleted. Upstream ignores negative ids since
4.15. Older releases treat all tombstones as one ledger with a negative id, which no client requests.

Source: upstream LedgerMetadataIndex, EntryLocationIndex.
"""

import struct
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from struct import Struct

from google.protobuf.message import DecodeError

from bkctl.errors import CorruptDataError
from bkctl.formats.pb import storage_pb2

NO_LEFTOVERS = range(0)
ENTRY_KEY_BYTES = 16
LEDGER_KEY_BYTES = 8
ID_MAX = 2**63 - 1

# The values below are part of the on-disk format and must not change.
STORAGE_FLAGS_KEY = (-0xEEFD).to_bytes(8, "big", signed=True)
FLAG_NEEDS_INTEGRITY_CHECK = 1
_TOMBSTONES_ID = -0xDEAD

_ENTRY_KEY = Struct(">qq")
_I64 = Struct(">q")
assert _ENTRY_KEY.size == ENTRY_KEY_BYTES

entry_key = _ENTRY_KEY.pack
"""Packs (ledger id, entry id) into a `locations` key, which equals the first 16 bytes of the entry."""

unpack_entry_key: Callable[[bytes], tuple[int, int]] = _ENTRY_KEY.unpack
"""Returns the (ledger id, entry id) of a `locations` key."""

ledger_key = _I64.pack
"""Packs a ledger id into a `ledgers` key."""


@dataclass(frozen=True, slots=True)
class LedgerData:
    """The state that a bookie stores for a ledger besides its entries.

    Attributes:
        master_key: Empty if it is unknown, in which case the first key that a client sends is stored.
        explicit_lac: The client's LAC packet: ledger id, last add confirmed and digest.
        limbo: Whether the bookie may have lost entries or a fence of the ledger.
        identity: See `ledger_identity`. Upstream and earlier releases ignore it, and may drop it.
        leftovers: The ids of the entries that may belong to an earlier ledger with this id; likewise.
    """

    fenced: bool
    master_key: bytes
    explicit_lac: bytes | None = None
    limbo: bool | None = None
    identity: bytes | None = None
    leftovers: range = NO_LEFTOVERS


def pack_ledger_data(data: LedgerData) -> bytes:
    message = storage_pb2.LedgerData(exists=True, fenced=data.fenced, masterKey=data.master_key)
    if data.explicit_lac is not None:
        message.explicitLac = data.explicit_lac
    if data.limbo is not None:
        message.limbo = data.limbo
    if data.identity is not None:
        message.bkctlIdentity = data.identity
    if data.leftovers:
        message.bkctlFirstLeftover = data.leftovers.start
        message.bkctlLastLeftover = data.leftovers.stop - 1
    return message.SerializeToString(deterministic=True)


def unpack_ledger_data(value: bytes) -> LedgerData:
    """Decode a `ledgers` value. Raises CorruptDataError if it is malformed or lacks a required field."""
    try:
        message = storage_pb2.LedgerData.FromString(value)
    except DecodeError as exc:
        raise CorruptDataError(f"ledgers index: a value is not a LedgerData message: {exc}") from exc
    if not message.IsInitialized():
        raise CorruptDataError("ledgers index: a LedgerData lacks a required field")
    leftovers = NO_LEFTOVERS
    if message.HasField("bkctlLastLeftover"):
        leftovers = range(message.bkctlFirstLeftover, message.bkctlLastLeftover + 1)
    return LedgerData(
        message.fenced,
        message.masterKey,
        message.explicitLac if message.HasField("explicitLac") else None,
        message.limbo if message.HasField("limbo") else None,
        message.bkctlIdentity or None,
        leftovers,
    )


def rebuilt_ledger_key(ledger_id: int) -> bytes:
    """Return the 16-byte key that upstream's index rebuild writes. It overrides the 8-byte key."""
    return _ENTRY_KEY.pack(ledger_id, 0)


def unpack_ledger_key(key: bytes) -> int:
    """Return the ledger id in a key. Raises CorruptDataError unless the key has 8 or 16 bytes."""
    if len(key) not in (LEDGER_KEY_BYTES, ENTRY_KEY_BYTES):
        raise CorruptDataError(f"ledgers index: a key of {len(key)} bytes")
    return int(_I64.unpack_from(key)[0])


def tombstone_key(ledger_id: int) -> bytes:
    return _ENTRY_KEY.pack(_TOMBSTONES_ID, ledger_id)


def tombstone_key_range() -> tuple[bytes, bytes]:
    """Return the (first, exclusive end) key range of all tombstones."""
    return _ENTRY_KEY.pack(_TOMBSTONES_ID, 0), _ENTRY_KEY.pack(_TOMBSTONES_ID + 1, 0)


TOMBSTONE = pack_ledger_data(LedgerData(fenced=True, master_key=b""))
"""The value of every tombstone."""


def unpack_storage_flags(value: bytes) -> int:
    """Decode the storage flags. Raises CorruptDataError for a wrong size or an unknown flag."""
    if len(value) != _I64.size:
        raise CorruptDataError(f"ledgers index: storage flags of {len(value)} bytes")
    flags = int(_I64.unpack(value)[0])
    if flags & ~FLAG_NEEDS_INTEGRITY_CHECK:
        raise CorruptDataError(f"ledgers index: storage flags {flags:#x} are unknown")
    return flags


def pack_storage_flags(flags: int) -> bytes:
    return _I64.pack(flags)


pack_location_value = _I64.pack
"""Packs a location into a `locations` value."""

unpack_location: Callable[[bytes], tuple[int]] = _I64.unpack
"""Like `unpack_location_value`, but returns a 1-tuple and raises struct.error."""


def entry_key_range(ledger_id: int) -> tuple[bytes, bytes]:
    """Return the (first, exclusive end) key range of a ledger's entries."""
    return _ENTRY_KEY.pack(ledger_id, 0), _ENTRY_KEY.pack(ledger_id, ID_MAX)


def entry_ids_of_keys(keys: Iterable[bytes]) -> list[int]:
    """Return the entry ids of 16-byte keys, in the same order."""
    return _unpack_numbers(b"".join(keys))[1::2]


def _unpack_numbers(data: bytes) -> list[int]:
    return list(struct.unpack(f">{len(data) // _I64.size}q", data))


def unpack_location_value(value: bytes) -> int:
    """Decode a `locations` value. Raises CorruptDataError unless it has 8 bytes."""
    if len(value) != _I64.size:
        raise CorruptDataError(f"locations index: a value of {len(value)} bytes")
    return int(_I64.unpack(value)[0])


def unpack_location_values(values: Iterable[bytes]) -> list[int]:
    """Decode many location values, faster than `unpack_location_value` would."""
    stored = list(values)
    if set(map(len, stored)) <= {_I64.size}:
        return _unpack_numbers(b"".join(stored))
    return [unpack_location_value(value) for value in stored]

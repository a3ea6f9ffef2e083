"""The live bytes per ledger in an entry log, as stored in the optional `metadata-cache` database.

    key    i64 log id
    value  i16 0 | i64 log id | i64 total bytes | i64 remaining bytes | i64 n | n x (i64 ledger id, i64 bytes)

Source: upstream EntryLogMetadata, PersistentEntryLogMetadataMap.
"""

from collections.abc import Mapping, MutableMapping
from dataclasses import dataclass
from itertools import batched
from struct import Struct

from bkctl.errors import CorruptDataError
from bkctl.runtime.sharded_dict import dict_for

_KEY = Struct(">q")
_HEAD = Struct(">hqqqq")
_LEDGER = Struct(">qq")
_FORMAT = 0  # do not change
_LEDGERS_AT_ONCE = 4096  # a log may hold entries of a million ledgers


@dataclass(frozen=True, slots=True)
class EntryLogMetadata:
    """The usage of one entry log. Sizes include the size fields, and `ledger_bytes` is by ledger id."""

    log_id: int
    total_bytes: int
    remaining_bytes: int
    ledger_bytes: Mapping[int, int]


def pack_key(log_id: int) -> bytes:
    return _KEY.pack(log_id)


def encode(metadata: EntryLogMetadata) -> bytes:
    ledgers = metadata.ledger_bytes
    head = _HEAD.pack(_FORMAT, metadata.log_id, metadata.total_bytes, metadata.remaining_bytes, len(ledgers))
    batches = batched(ledgers.items(), _LEDGERS_AT_ONCE)  # other threads run between two batches
    return b"".join([head, *(b"".join(_LEDGER.pack(*item) for item in batch) for batch in batches)])


def decode(value: bytes) -> EntryLogMetadata:
    """Decode a value. Raises CorruptDataError for an unknown format or an inconsistent length."""
    if len(value) < _HEAD.size:
        raise CorruptDataError(f"entry log metadata of {len(value)} bytes")
    version, log_id, total_bytes, remaining_bytes, count = _HEAD.unpack_from(value)
    if version != _FORMAT or len(value) != _HEAD.size + count * _LEDGER.size:
        raise CorruptDataError(f"entry log metadata of format {version}, {count} ledgers, {len(value)} bytes")
    ledgers: MutableMapping[int, int] = dict_for(count)
    step = _LEDGERS_AT_ONCE * _LEDGER.size
    for at in range(_HEAD.size, len(value), step):
        ledgers.update(_LEDGER.iter_unpack(value[at : at + step]))
    return EntryLogMetadata(log_id, total_bytes, remaining_bytes, ledgers)

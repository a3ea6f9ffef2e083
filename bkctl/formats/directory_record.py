"""The record of which ledger directories of a bookie are offline or being restored (see server.directories).

`bkctl-directories` is in `current` of every journal directory and every online ledger directory, from the
first time that a directory goes offline or a ledger is in limbo. Integers are big-endian, and each `field` is
a u32 size and bytes.

    "BKD1" | epoch i64 | count u32 | count entries | CRC32 of all that
    entry: state u8 | complete u8 | joined i64 | since_ms i64 | fields: reason, mounts, stored, fenced

The last two fields are lists of ids as in `bookie_history`. While a directory is not online or ledgers are
in limbo, each journal directory also has the empty file `journal.GUARD_NAME`. That file never exists without
a record, because a bookie would take this for the loss of the record, and would not start.
"""

import enum
import zlib
from dataclasses import dataclass, field, replace
from struct import Struct
from struct import error as StructError  # noqa: N812

import numpy as np
from numpy.typing import NDArray

from bkctl.errors import CorruptDataError
from bkctl.formats.bookie_history import decode_ids, encode_ids

RECORD_NAME = "bkctl-directories"
RECORD_BYTES_MAX = 512 << 20

_MAGIC = b"BKD1"
_HEAD, _ENTRY, _SIZE = Struct(">4sqI"), Struct(">B?qq"), Struct(">I")


class ServiceState(enum.StrEnum):
    """Whether a ledger directory, together with its index directory, is in service."""

    ONLINE = "online"
    OFFLINE = "offline"
    RESTORING = "restoring"  # in service again, but its ledgers may still lack entries


_STATES = (ServiceState.ONLINE, ServiceState.OFFLINE, ServiceState.RESTORING)


def _no_ids() -> NDArray[np.int64]:
    return np.empty(0, np.int64)


@dataclass(frozen=True, slots=True, eq=False)
class DirectoryEntry:
    """The state of one ledger directory.

    Attributes:
        joined: The epoch at which it last came online. A disk whose own record has an earlier one is stale.
        since_ms: When the state last changed, or 0.
        reason: Why it went offline.
        mounts: The mount points that its ledger directory and index directory were on, if known.
        stored: The ledgers that it held when it went offline, ascending.
        fenced: Its fenced ledgers and tombstones at that time, ascending.
        complete: Whether those two lists are complete. They are not if it was unusable at startup.
    """

    state: ServiceState = ServiceState.ONLINE
    joined: int = 0
    since_ms: int = 0
    reason: str = ""
    mounts: tuple[str, ...] = ()
    stored: NDArray[np.int64] = field(default_factory=_no_ids)
    fenced: NDArray[np.int64] = field(default_factory=_no_ids)
    complete: bool = False

    def may_have_stored(self, ledger_id: int) -> bool:
        """Return whether the directory may have held the ledger when it went offline."""
        position = self.stored.searchsorted(ledger_id)
        return not self.complete or bool(position < len(self.stored) and self.stored[position] == ledger_id)


@dataclass(frozen=True, slots=True)
class DirectoryRecord:
    """The states of all ledger directories, in the configured order. Each change raises `epoch`."""

    epoch: int
    entries: tuple[DirectoryEntry, ...]

    def numbers(self, state: ServiceState) -> list[int]:
        """Return the positions of the directories that are in this state."""
        return [number for number, entry in enumerate(self.entries) if entry.state is state]

    @property
    def all_online(self) -> bool:
        return all(entry.state is ServiceState.ONLINE for entry in self.entries)

    def with_entry(self, number: int, entry: DirectoryEntry) -> "DirectoryRecord":
        """Return the next epoch's record, in which one entry is replaced."""
        entries = (*self.entries[:number], entry, *self.entries[number + 1 :])
        return replace(self, epoch=self.epoch + 1, entries=entries)

    def with_joined(self, number: int, entry: DirectoryEntry, now_ms: int) -> "DirectoryRecord":
        """Return the record in which a disk comes online. Its epoch is at least the time `now_ms`.

        A crash can leave later epochs only on a disk that is then replaced. Counting on from this record
        would repeat them, and that disk would look current if it were mounted again.
        """
        epoch = max(self.epoch + 1, now_ms)
        return replace(self.with_entry(number, replace(entry, joined=epoch)), epoch=epoch)

    def joined(self, number: int) -> int:
        """Return the epoch at which a directory last came online, or 0 if this record has none."""
        return self.entries[number].joined if number < len(self.entries) else 0


def encode(record: DirectoryRecord) -> bytes:
    parts = [_HEAD.pack(_MAGIC, record.epoch, len(record.entries))]
    for entry in record.entries:
        parts.append(_ENTRY.pack(_STATES.index(entry.state), entry.complete, entry.joined, entry.since_ms))
        texts = (text.encode(errors="replace") for text in (entry.reason, "\0".join(entry.mounts)))
        for value in (*texts, encode_ids(entry.stored), encode_ids(entry.fenced)):
            parts += (_SIZE.pack(len(value)), value)
    body = b"".join(parts)
    return body + _SIZE.pack(zlib.crc32(body))


def decode(data: bytes) -> DirectoryRecord:
    """Decode a record. Raises CorruptDataError."""
    body = data[: -_SIZE.size]
    if not body.startswith(_MAGIC) or data[-_SIZE.size :] != _SIZE.pack(zlib.crc32(body)):
        raise CorruptDataError("wrong format or checksum")
    try:
        _, epoch, count = _HEAD.unpack_from(body)
        position, entries = _HEAD.size, []
        for _ in range(count):
            entry, position = _decode_entry(body, position)
            entries.append(entry)
    except (StructError, IndexError) as error:
        raise CorruptDataError(f"invalid entry: {error}") from error
    return DirectoryRecord(epoch, tuple(entries))


def _decode_entry(body: bytes, position: int) -> tuple[DirectoryEntry, int]:
    state, complete, joined, since_ms = _ENTRY.unpack_from(body, position)
    position += _ENTRY.size
    values = []
    for _ in range(4):
        start = position + _SIZE.size
        position = start + _SIZE.unpack_from(body, position)[0]
        values.append(body[start:position])
    reason, mounts = (value.decode(errors="replace") for value in values[:2])
    stored, fenced = map(decode_ids, values[2:])
    points = tuple(filter(None, mounts.split("\0")))
    return DirectoryEntry(
        _STATES[state], joined, since_ms, reason, points, stored, fenced, complete
    ), position

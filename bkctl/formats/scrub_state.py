"""The file `bkctl-scrub` in `current` of a ledger directory, from which a scrub resumes after a restart.

Apache BookKeeper ignores it. Integers are big-endian.

    "BKS1" | the numbers of `ScrubProgress`, i64 each | row* | CRC32 of all that
    row    kind i64 | log id i64 | i64 | i64

    kind 1  a corrupt entry log
    kind 2  a suspect range of the log: its first and last position
    kind 3  an unrepaired entry in the log: its ledger id and entry id
    kind 4  an incident of corruption, with log id 0: its time and its number of entries

Readers skip rows of other kinds.
"""

import zlib
from dataclasses import astuple, dataclass, field, fields
from struct import Struct
from typing import NamedTuple

from bkctl.errors import CorruptDataError
from bkctl.formats.entry_set import Range

NAME = "bkctl-scrub"
BYTES_MAX = 64 << 20

_MAGIC = b"BKS1"
_CORRUPT_LOG, _RANGE, _ENTRY, _INCIDENT = 1, 2, 3, 4
_ROW = Struct(">4q")
_KEY = Struct(">qq")


@dataclass(slots=True)
class ScrubProgress:
    """The position of the current or last pass. Times are in ms since 1970, and 0 means never.

    Attributes:
        since_ms: When the first pass started.
        bytes_per_s: The rate that an operator requested; 0 is unlimited, and -1 follows the period.
        next_log_id: The lowest entry log that remains, or -1 once the pass has reached the index.
        next_ledger_id: The lowest ledger whose index entries remain.
        omitted: Whether the list of unrepaired entries had no capacity for some.
        failed: Whether the pass had to skip something.
    """

    since_ms: int = 0
    started_ms: int = 0
    completed_ms: int = 0
    running: int = False
    paused: int = False
    bytes_per_s: int = -1
    next_log_id: int = 0
    next_ledger_id: int = 0
    scanned_bytes: int = 0
    scanned_entries: int = 0
    omitted: int = False
    failed: int = False


_HEAD = Struct(f">4s{len(fields(ScrubProgress))}q")


class Incident(NamedTuple):
    """Corrupt entries that were found together, starting at `time_ms` since 1970."""

    time_ms: int
    entries: int


@dataclass(slots=True)
class ScrubState:
    """The content of the file. `unrepaired` maps each entry key to its log id."""

    progress: ScrubProgress = field(default_factory=ScrubProgress)
    corrupt_logs: set[int] = field(default_factory=set)
    ranges: dict[int, list[Range]] = field(default_factory=dict)
    unrepaired: dict[bytes, int] = field(default_factory=dict)
    incidents: list[Incident] = field(default_factory=list)


def encode(state: ScrubState) -> bytes:
    rows = [_ROW.pack(_CORRUPT_LOG, log_id, 0, 0) for log_id in sorted(state.corrupt_logs)]
    rows += [_ROW.pack(_RANGE, log_id, *each) for log_id, ranges in state.ranges.items() for each in ranges]
    rows += [_KEY.pack(_ENTRY, log_id) + key for key, log_id in state.unrepaired.items()]
    rows += [_ROW.pack(_INCIDENT, 0, *each) for each in state.incidents]
    body = _HEAD.pack(_MAGIC, *astuple(state.progress)) + b"".join(rows)
    return body + zlib.crc32(body).to_bytes(4)


def decode(data: bytes) -> ScrubState:
    """Decode the file. Raises CorruptDataError."""
    body, checksum = data[:-4], data[-4:]
    well_formed = (
        body.startswith(_MAGIC) and len(body) >= _HEAD.size and not len(body[_HEAD.size :]) % _ROW.size
    )
    if not well_formed or checksum != zlib.crc32(body).to_bytes(4):
        raise CorruptDataError("wrong format or checksum")
    state = ScrubState(ScrubProgress(*_HEAD.unpack_from(body)[1:]))
    for kind, log_id, first, second in _ROW.iter_unpack(body[_HEAD.size :]):
        if kind == _CORRUPT_LOG:
            state.corrupt_logs.add(log_id)
        elif kind == _RANGE:
            state.ranges.setdefault(log_id, []).append((first, second))
        elif kind == _ENTRY:
            state.unrepaired[_KEY.pack(first, second)] = log_id
        elif kind == _INCIDENT:
            state.incidents.append(Incident(first, second))
    return state

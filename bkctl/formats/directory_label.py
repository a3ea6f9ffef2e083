"""The label with which a bookie's directory proves what it is and how recent it is (see server.directories).

`bkctl-label` is in `current` of every journal, ledger and index directory, and Apache BookKeeper ignores it.
It is smaller than a sector, so that it can be rewritten in place. Integers are big-endian.

    "BKL1" | positions as a journal, ledger and index directory, each i32 or -1 | generation i64
    | committed i64 | CRC32 of all that

The metadata store has the counterpart as JSON: `{"committed": N, "joined": {"ledger directory 0": N}}`.
"""

import enum
import json
import zlib
from collections.abc import Mapping
from dataclasses import dataclass, field
from struct import Struct

from bkctl.errors import CorruptDataError
from bkctl.formats.bounded_json import parse_json

LABEL_NAME = "bkctl-label"
LABEL_BYTES_MAX = 512

_MAGIC = b"BKL1"
_LABEL = Struct(">4s3i2q")
_GENERATION_END = 1 << 62


class Role(enum.StrEnum):
    """What a directory stores."""

    JOURNAL = "journal"
    LEDGER = "ledger"
    INDEX = "index"


Positions = Mapping[Role, int]
"""A directory's position in the configured list of each role that it has."""


def describe_positions(positions: Positions) -> str:
    """Name a directory by its first role, as in "ledger directory 1"."""
    role = next(role for role in Role if role in positions)
    return f"{role} directory {positions[role]}"


def positions_conflict(configured: Positions, labelled: Positions) -> bool:
    """Return whether a label belongs to another directory.

    Gaining or losing a role is no conflict, because an operator may move an index to a disk of its own.
    """
    shared = configured.keys() & labelled.keys()
    return not shared or any(configured[role] != labelled[role] for role in shared)


@dataclass(frozen=True, slots=True)
class DirectoryLabel:
    """The label of one directory.

    Attributes:
        generation: Rises with each update of the labels, and is at least the time of that update in ms.
        committed: A generation that was durable in every directory in service before this label was written.
    """

    positions: Positions
    generation: int
    committed: int


@dataclass(frozen=True, slots=True)
class PublishedLabels:
    """What the metadata store knows of a bookie's labels. Older values only make the check less strict.

    Attributes:
        joined: The generation at which a disk last joined empty, by `describe_positions`.
    """

    committed: int = 0
    joined: Mapping[str, int] = field(default_factory=dict)


def encode_label(label: DirectoryLabel) -> bytes:
    positions = (label.positions.get(role, -1) for role in Role)
    body = _LABEL.pack(_MAGIC, *positions, label.generation, label.committed)
    return body + zlib.crc32(body).to_bytes(4)


def decode_label(data: bytes) -> DirectoryLabel:
    """Decode a label. Raises CorruptDataError."""
    body, checksum = data[: _LABEL.size], data[_LABEL.size :]
    if not body.startswith(_MAGIC) or checksum != zlib.crc32(body).to_bytes(4):
        raise CorruptDataError("wrong format or checksum")
    _, *numbers, generation, committed = _LABEL.unpack(body)
    positions = {role: number for role, number in zip(Role, numbers, strict=True) if number >= 0}
    if not (positions and _is_generation(generation) and _is_generation(committed)):
        raise CorruptDataError("invalid role or generation")
    return DirectoryLabel(positions, generation, committed)


def encode_published(published: PublishedLabels) -> bytes:
    return json.dumps({"committed": published.committed, "joined": dict(published.joined)}).encode()


def decode_published(data: bytes) -> PublishedLabels:
    """Decode the node in the metadata store. Raises CorruptDataError."""
    try:
        match parse_json(data):
            case {"committed": committed, "joined": dict(joined)}:
                if all(map(_is_generation, (committed, *joined.values()))):
                    return PublishedLabels(committed, joined)
    except ValueError as error:
        raise CorruptDataError(f"invalid JSON: {error}") from error
    raise CorruptDataError("a generation is missing or invalid")


def _is_generation(value: object) -> bool:
    return type(value) is int and 0 <= value < _GENERATION_END

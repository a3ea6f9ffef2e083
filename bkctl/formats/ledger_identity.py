"""The identity by which a bookie distinguishes a stored ledger from a later one with the same id.

No single field identifies every ledger. An undo or a restore creates a new node, Apache BookKeeper drops the
creator token with its first update, and the Java client stores a creation time only on request. The identity
therefore has all of them. Each is only tested for equality, so no client's clock needs to be correct.

    creator token i64 | the node's ctime i64 | the writer's ctime i64 | CRC32 of the immutable fields

Until the bookie has read the metadata, a ledger has a *provisional* identity. Its only value is the time at
which the bookie first stored the ledger, on the store's clock, negated and in place of the node's ctime.

Integers are big-endian, and 0 means that a value is missing. A list of identities, as in the file of
`storage.retained_journals`, is "BKN1", then `ledger id i64 | identity` for each, then a CRC32 of all that.
"""

import zlib
from collections.abc import Mapping
from dataclasses import dataclass
from struct import Struct

from bkctl.errors import CorruptDataError
from bkctl.types import LedgerMetadata, is_unfinished_import

MIXED = b"mixed"
"""In place of an identity: the stored entries belong to several ledgers with the same id."""

LIST_BYTES_MAX = 512 << 20

_IDENTITY = Struct(">3qI")
_LISTED = Struct(f">q{_IDENTITY.size}s")
_LIST_MAGIC = b"BKN1"
_MUTABLE_PREFIX = "bkctl."  # of the custom metadata that bkctl changes after the creation
_NEVER_MS = (1 << 63) - 1


@dataclass(frozen=True, slots=True)
class Cutoff:
    """The latest times at which the ledger of some stored entries can have been created.

    Attributes:
        node_ms: A node that existed at this time of the store belongs to the stored ledger.
        restored_ms: So does one that existed when a full restore ended, because that recreates every node.
        writer_ms: A restored node does not if its writer has stored a later time. A client's clock can thus
            prevent a bookie from serving an entry, but never cause it.
    """

    node_ms: int
    restored_ms: int = -1
    writer_ms: int = _NEVER_MS

    def admits(self, metadata: LedgerMetadata) -> bool:
        """Return whether the ledger is old enough."""
        created_ms = metadata.created_ms or 0
        is_restored = created_ms <= self.restored_ms and (metadata.ctime_ms or 0) <= self.writer_ms
        return created_ms <= self.node_ms or is_restored


ANY_NODE = Cutoff(_NEVER_MS)
"""The ledger is the stored one unless its identity disproves that."""

NO_NODE = Cutoff(-1)
"""The ledger is the stored one only if its identity proves that."""


def identity_of(metadata: LedgerMetadata) -> bytes:
    """Return the identity of a ledger whose metadata was read from the store."""
    ctime_ms = None if is_unfinished_import(metadata) else metadata.ctime_ms
    return _IDENTITY.pack(
        metadata.creator_token, metadata.created_ms or 0, ctime_ms or 0, _checksum_of_constants(metadata)
    )


def provisional_identity(stored_ms: int) -> bytes:
    """Return the identity of a ledger that was first stored no earlier than this time of the store."""
    return _IDENTITY.pack(0, -max(stored_ms, 1), 0, 0)


def is_from_metadata(recorded: bytes | None) -> bool:
    """Return whether an identity is neither missing nor provisional."""
    return recorded is not None and (len(recorded) != _IDENTITY.size or _IDENTITY.unpack(recorded)[1] >= 0)


def is_well_formed(identity: bytes) -> bool:
    return len(identity) == _IDENTITY.size


def node_time_ms(identity: bytes) -> int:
    """Return when the store created the ledger's node, or 0 if the identity does not show that."""
    return max(0, int(_IDENTITY.unpack(identity)[1])) if is_well_formed(identity) else 0


def _checksum_of_constants(metadata: LedgerMetadata) -> int:
    sizes = f"{metadata.ensemble_size} {metadata.write_quorum_size} {metadata.ack_quorum_size}"
    parts = [f"{sizes} {int(metadata.digest_type or 0)}".encode(), metadata.password or b""]
    for key, value in sorted(metadata.custom_metadata.items()):
        if not key.startswith(_MUTABLE_PREFIX):
            parts += key.encode(errors="replace"), value
    return zlib.crc32(b"\0".join(parts))


def is_stored_ledger(recorded: bytes | None, metadata: LedgerMetadata, cutoff: Cutoff) -> bool:
    """Return whether entries with the `recorded` identity belong to the ledger that has this metadata.

    The identity decides if it can, and otherwise the ledger's age. A younger node counts as another ledger,
    although it may come from an undo, because retaining the entries destroys nothing.
    """
    same = is_same(recorded, identity_of(metadata))
    return cutoff.admits(metadata) if same is None else same


def is_same(recorded: bytes | None, current: bytes) -> bool | None:
    """Return whether two identities belong to one ledger, or None if they do not show that."""
    if recorded == MIXED:
        return False
    if recorded is None or len(recorded) != _IDENTITY.size:
        return None
    old_token, old_node, old_ctime, old_constants = _IDENTITY.unpack(recorded)
    token, node, ctime, constants = _IDENTITY.unpack(current)
    if old_node < 0:  # a younger node may also come from an undo, so it proves no reuse
        return True if 0 < node <= -old_node else None
    if old_token and token:
        return bool(old_token == token)
    if node and old_node == node:
        return True
    if old_constants != constants:
        return False
    return bool(old_ctime == ctime) if old_ctime and ctime else None


def is_reuse(recorded: bytes | None, current: bytes) -> bool | None:
    """Return whether `current` is provably another ledger, or None if only the creator tokens differ.

    Apache BookKeeper's `ledgermetadata -restorefromfile` gives the same ledger a new token.
    """
    if is_same(recorded, current) is not False:
        return False
    same = is_same(recorded, _IDENTITY.pack(0, *_IDENTITY.unpack(current)[1:]))
    return None if same is None else not same


def updated_identity(recorded: bytes | None, current: bytes) -> bytes:
    """Return the identity to record. It keeps a dropped token, which a restore may bring back."""
    token, *others = _IDENTITY.unpack(current)
    if recorded is None or token or not is_same(recorded, current):
        return current
    return _IDENTITY.pack(_IDENTITY.unpack(recorded)[0], *others)


def encode_identities(identities: Mapping[int, bytes]) -> bytes:
    body = _LIST_MAGIC + b"".join(_LISTED.pack(*each) for each in identities.items())
    return body + zlib.crc32(body).to_bytes(4)


def decode_identities(data: bytes) -> dict[int, bytes]:
    """Decode the identities by ledger id. Raises CorruptDataError."""
    body, listed = data[:-4], data[len(_LIST_MAGIC) : -4]
    is_intact = body.startswith(_LIST_MAGIC) and data[-4:] == zlib.crc32(body).to_bytes(4)
    if not is_intact or len(listed) % _LISTED.size:
        raise CorruptDataError("wrong format or checksum")
    return dict(_LISTED.iter_unpack(listed))

"""The messages of Oxia's client protocol that the metadata driver uses, and the routing of keys to shards.

The protocol is proto3, so a sender omits a number that is 0 unless the field is optional. The fields
`expected_version_id`, `session_id` and `shard` are optional, and 0 is a valid value for each of them.

Source: Oxia's client.proto.
"""

import enum
from bisect import bisect_left
from copy import copy
from typing import NamedTuple

from xxhash import xxh3_64_intdigest

from bkctl.errors import CorruptDataError
from bkctl.formats.message import Field, Kind, Message, Schema

SERVICES = ("io.streamnative.oxia.proto.OxiaClient", "io.oxia.proto.v1.OxiaClient")
"""The names of the gRPC service. All servers so far have the first, and newer ones have both."""

MUST_NOT_EXIST = -1
"""The expected version id of a put that only creates."""

SESSION_TIMEOUT_MS_MIN, SESSION_TIMEOUT_MS_MAX = 2_000, 300_000

_XXH3_ROUTER = 1
_HASH_MAX = (1 << 32) - 1


class Status(enum.IntEnum):
    """The result of one get, put or delete."""

    OK = 0
    KEY_NOT_FOUND = 1
    UNEXPECTED_VERSION_ID = 2
    SESSION_DOES_NOT_EXIST = 3


class NotificationType(enum.IntEnum):
    """The kind of change that a notification reports."""

    CREATED = 0
    MODIFIED = 1
    DELETED = 2
    RANGE_DELETED = 3


def _number(number: int, name: str) -> Field:
    # Enums are read as numbers too, because an unknown status must not look like an omitted 0, which is OK.
    return Field(number, name, Kind.INT64)


def _text(number: int, name: str) -> Field:
    return Field(number, name, Kind.STRING)


def _one(number: int, name: str, schema: Schema) -> Field:
    return Field(number, name, Kind.MESSAGE, schema=schema)


def _many(number: int, name: str, schema: Schema) -> Field:
    return Field(number, name, Kind.MESSAGE, repeated=True, schema=schema)


EMPTY = Schema()

ASSIGNMENTS_REQUEST = Schema(_text(1, "namespace"))
_HASH_RANGE = Schema(Field(1, "min", Kind.FIXED32), Field(2, "max", Kind.FIXED32))
_ASSIGNMENT = Schema(_number(1, "shard"), _text(2, "leader"), _one(3, "range", _HASH_RANGE))
_NAMESPACE = Schema(_many(1, "assignments", _ASSIGNMENT), _number(2, "router"))
ASSIGNMENTS = Schema(_many(1, "namespaces", Schema(_text(1, "name"), _one(2, "shards", _NAMESPACE))))

_VERSION = Schema(
    _number(1, "version_id"),
    _number(2, "modifications_count"),
    Field(3, "created_ms", Kind.FIXED64),
    Field(4, "modified_ms", Kind.FIXED64),
    _number(5, "session_id"),
    _text(6, "client_identity"),
)
RECORD = Schema(
    _number(1, "status"), _one(2, "version", _VERSION), Field(3, "value", Kind.BYTES), _text(4, "key")
)

GET = Schema(_text(1, "key"), _number(2, "include_value"))
READ_REQUEST = Schema(_number(1, "shard"), _many(2, "gets", GET))
READ_RESPONSE = Schema(_many(1, "records", RECORD))

LIST_REQUEST = Schema(_number(1, "shard"), _text(2, "start"), _text(3, "end"))
LIST_RESPONSE = Schema(Field(1, "keys", Kind.STRING, repeated=True))

PUT = Schema(
    _text(1, "key"),
    Field(2, "value", Kind.BYTES),
    _number(3, "expected_version_id"),
    _number(4, "session_id"),
    _text(5, "client_identity"),
    _number(10, "override_modifications_count"),
)
DELETE = Schema(_text(1, "key"), _number(2, "expected_version_id"))
WRITE_REQUEST = Schema(_number(1, "shard"), _many(2, "puts", PUT), _many(3, "deletes", DELETE))
WRITE_RESULT = Schema(_number(1, "status"), _one(2, "version", _VERSION))
WRITE_RESPONSE = Schema(_many(1, "puts", WRITE_RESULT), _many(2, "deletes", WRITE_RESULT))

CREATE_SESSION_REQUEST = Schema(_number(1, "shard"), _number(2, "timeout_ms"), _text(3, "client_identity"))
CREATE_SESSION_RESPONSE = Schema(_number(1, "session_id"))
SESSION_REQUEST = Schema(_number(1, "shard"), _number(2, "session_id"))

NOTIFICATIONS_REQUEST = Schema(_number(1, "shard"), _number(2, "start_offset_exclusive"))
_CHANGE = Schema(_number(1, "type"), _number(2, "version_id"), _text(3, "range_end"))
NOTIFICATIONS = Schema(
    _number(1, "shard"),
    _number(2, "offset"),
    Field(3, "time_ms", Kind.FIXED64),
    _many(4, "changes", Schema(_text(1, "key"), _one(2, "change", _CHANGE))),
)


def key_hash(key: str) -> int:
    """Return the number that decides which shard stores `key`."""
    return xxh3_64_intdigest(key.encode()) & _HASH_MAX


def children_range(path: str) -> tuple[str, str]:
    """Return the first key and the exclusive end of the range that holds the children of `path`.

    Oxia orders keys by their depth first, and sorts a slash after every other byte.
    """
    prefix = path.removesuffix("/") + "/"
    return prefix, prefix + "/"


class Shard(NamedTuple):
    """A shard with the inclusive range of its key hashes. `leader` is empty during an election."""

    id: int
    leader: str
    min_hash: int
    max_hash: int

    def overlaps(self, other: "Shard") -> bool:
        return self.min_hash <= other.max_hash and other.min_hash <= self.max_hash


class ShardMap:
    """The shards of a namespace, which together cover every key exactly once."""

    def __init__(self, assignments: Message) -> None:
        """Build the map from the assignments of one namespace.

        Raises CorruptDataError if a key would have no shard or several, because a listing could then miss it.
        """
        if (router := assignments.get("router", 0)) != _XXH3_ROUTER:
            raise CorruptDataError(f"the namespace routes keys with the unknown method {router}")
        self.shards = sorted(map(_shard, assignments["assignments"]), key=lambda shard: shard.min_hash)
        self.by_id = {shard.id: shard for shard in self.shards}
        self._ends = [shard.max_hash for shard in self.shards]
        starts = [shard.min_hash for shard in self.shards]
        is_partition = [*starts, _HASH_MAX + 1] == [0, *(end + 1 for end in self._ends)]
        if not is_partition or len(self.by_id) < len(self.shards):
            raise CorruptDataError("the shards of the namespace do not cover every key exactly once")

    def __contains__(self, shard: Shard) -> bool:
        return self.by_id.get(shard.id) == shard

    def shard_of(self, key: str) -> Shard:
        return self.shard_at(key_hash(key))

    def shard_at(self, hashed: int) -> Shard:
        return self.shards[bisect_left(self._ends, hashed)]

    def with_leader(self, shard: Shard) -> "ShardMap":
        """Return a copy in which one of the shards has the leader of `shard`."""
        changed = copy(self)
        changed.by_id = self.by_id | {shard.id: self.by_id[shard.id]._replace(leader=shard.leader)}
        changed.shards = list(changed.by_id.values())
        return changed


def _shard(assignment: Message) -> Shard:
    hashes = assignment.get("range", {})
    return Shard(
        assignment.get("shard", 0), assignment.get("leader", ""), hashes.get("min", 0), hashes.get("max", 0)
    )

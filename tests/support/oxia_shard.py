"""The keys, sessions and change log of one shard of the Oxia test double (see `oxia_server`)."""

import time
from bisect import bisect_left, bisect_right, insort
from dataclasses import dataclass, field

from bkctl.formats.message import Message
from bkctl.formats.oxia import MUST_NOT_EXIST, NotificationType, Status, key_hash

EQUAL, FLOOR, CEILING, LOWER, HIGHER = range(5)

Rank = tuple[int, bytes]


@dataclass(frozen=True)
class Record:
    """A stored value. `version` is the protocol's message, and `hash` decided its shard."""

    value: bytes
    version: Message
    hash: int
    indexes: tuple[tuple[str, str], ...] = ()


@dataclass
class Session:
    """A session with one shard. `deadline_s` is on the monotonic clock."""

    identity: str
    timeout_s: float
    deadline_s: float


@dataclass(eq=False)
class ShardData:
    """One shard. The caller holds the server's lock."""

    id: int
    min_hash: int
    max_hash: int
    node: int
    natural_order: bool = False
    records: dict[str, Record] = field(default_factory=dict)
    ordered: list[tuple[Rank, str]] = field(default_factory=list)
    sessions: dict[int, Session] = field(default_factory=dict)
    log: list[Message] = field(default_factory=list)  # a batch of notifications for each offset
    next_version_id: int = 0
    is_fenced: bool = False  # for an election
    is_splitting: bool = False

    def rank(self, key: str) -> Rank:
        if self.natural_order:
            return 0, key.encode()
        return key.count("/") - key.endswith("//"), key.encode().replace(b"/", b"\xff")

    def keys(self, start: str, end: str, index: str | None = None) -> list[str]:
        """Return the keys in a range, or those whose key in the secondary index `index` is in it."""
        ordered = self.ordered if index is None else self._indexed(index)
        last = bisect_left(ordered, (self.rank(end),)) if end else len(ordered)
        return [entry[1] for entry in ordered[bisect_left(ordered, (self.rank(start),)) : last]]

    def _indexed(self, index: str) -> list[tuple[Rank, str, str]]:
        return sorted(
            (self.rank(secondary), key, secondary)
            for key, record in self.records.items()
            for name, secondary in record.indexes
            if name == index
        )

    def get(self, get: Message) -> Message:
        key, comparison, index = get.get("key", ""), get.get("comparison", EQUAL), get.get("index")
        found: Message = {}
        if comparison != EQUAL or index is not None:
            ordered = self.ordered if index is None else self._indexed(index)
            low = bisect_left(ordered, self.rank(key), key=lambda entry: entry[0])
            high = bisect_right(ordered, self.rank(key), key=lambda entry: entry[0])
            at = (low if low < high else -1, high - 1, low, low - 1, high)[comparison]
            if not 0 <= at < len(ordered):
                return {"status": Status.KEY_NOT_FOUND}
            key = ordered[at][1]
            found = {"key": key, "secondary_key": None if index is None else ordered[at][-1]}
        if (record := self.records.get(key)) is None:
            return {"status": Status.KEY_NOT_FOUND}
        return found | {
            "version": record.version,
            "value": record.value if get.get("include_value") else None,
        }

    def write(self, request: Message, *, overrides: bool = True) -> Message:
        """Apply puts, deletes and range deletions in that order. Each one succeeds or fails alone."""
        changes: dict[str, Message] = {}
        response = {
            "puts": [self._put(put, changes, overrides) for put in request.get("puts", ())],
            "deletes": [self._delete(delete, changes) for delete in request.get("deletes", ())],
            "ranges": [self._delete_range(each, changes) for each in request.get("ranges", ())],
        }
        self.log.append(
            {
                "shard": self.id,
                "offset": len(self.log),
                "time_ms": time.time_ns() // 1_000_000,
                "changes": [{"key": key, "change": change} for key, change in changes.items()],
            }
        )
        return response

    def _put(self, put: Message, changes: dict[str, Message], overrides: bool) -> Message:
        key = self._next_in_sequence(put) if put.get("deltas") else put["key"]
        old = self.records.get(key)
        if not _is_expected(old, put):
            return {"status": Status.UNEXPECTED_VERSION_ID}
        if "session_id" in put and put["session_id"] not in self.sessions:
            return {"status": Status.SESSION_DOES_NOT_EXIST}
        now_ms = time.time_ns() // 1_000_000
        version = {
            "version_id": self.next_version_id,
            "modifications_count": 0 if old is None else old.version["modifications_count"] + 1,
            "created_ms": now_ms if old is None else old.version["created_ms"],
            "modified_ms": now_ms,
            "session_id": put.get("session_id"),
            "client_identity": put.get("client_identity"),
        }
        if overrides and "override_version_id" in put:
            version["version_id"] = put["override_version_id"]
        else:
            self.next_version_id += 1
        if overrides and "override_modifications_count" in put:
            version["modifications_count"] = put["override_modifications_count"]
        indexes = tuple((each["name"], each.get("key", "")) for each in put.get("indexes", ()))
        self.store(key, Record(put.get("value", b""), version, routing_hash(put), indexes))
        kind = NotificationType.MODIFIED if version["modifications_count"] else NotificationType.CREATED
        changes[key] = {"type": kind, "version_id": version["version_id"]}
        return {"version": version, "key": key if put.get("deltas") else None}

    def store(self, key: str, record: Record) -> None:
        if key not in self.records:
            insort(self.ordered, (self.rank(key), key))
        self.records[key] = record

    def last_in_sequence(self, prefix: str) -> str | None:
        keys = self.keys(f"{prefix}-0", f"{prefix}-:")
        return keys[-1] if keys else None

    def _next_in_sequence(self, put: Message) -> str:
        last = self.last_in_sequence(put["key"])
        numbers = [] if last is None else [int(part) for part in last[len(put["key"]) + 1 :].split("-")]
        numbers += [0] * len(put["deltas"])
        suffixes = (f"-{number + delta:020d}" for number, delta in zip(numbers, put["deltas"], strict=False))
        return put["key"] + "".join(suffixes)

    def _delete(self, delete: Message, changes: dict[str, Message]) -> Message:
        old = self.records.get(delete["key"])
        if not _is_expected(old, delete):
            return {"status": Status.UNEXPECTED_VERSION_ID}
        if old is None:
            return {"status": Status.KEY_NOT_FOUND}
        self._remove(delete["key"])
        changes[delete["key"]] = {"type": NotificationType.DELETED}
        return {}

    def _delete_range(self, keys: Message, changes: dict[str, Message]) -> Message:
        start, end = keys.get("start", ""), keys.get("end", "")
        for key in self.keys(start, end):
            self._remove(key)
        changes[start] = {"type": NotificationType.RANGE_DELETED, "range_end": end}
        return {}

    def _remove(self, key: str) -> None:
        del self.records[key]
        del self.ordered[bisect_left(self.ordered, (self.rank(key), key))]

    def create_session(self, identity: str, timeout_s: float) -> int:
        """Start a session. Its id is an offset in the log, so it can be 0, and other shards reuse it."""
        session_id = len(self.log)
        self.sessions[session_id] = Session(identity, timeout_s, time.monotonic() + timeout_s)
        self.write({})
        return session_id

    def renew_sessions(self) -> None:
        """Give each session a full timeout, as a new leader does."""
        for session in self.sessions.values():
            session.deadline_s = time.monotonic() + session.timeout_s

    def end_session(self, session_id: int) -> None:
        del self.sessions[session_id]
        owned = [key for key, record in self.records.items() if record.version["session_id"] == session_id]
        self.write({"deletes": [{"key": key} for key in owned]})

    def part(self, shard_id: int, min_hash: int, max_hash: int) -> "ShardData":
        """Return a copy with all sessions, and the keys whose hashes are in a range."""
        part = ShardData(shard_id, min_hash, max_hash, self.node, self.natural_order)
        part.sessions = {key: Session(**vars(session)) for key, session in self.sessions.items()}
        part.log = [batch | {"shard": shard_id, "changes": []} for batch in self.log]
        part.next_version_id = self.next_version_id
        for key, record in self.records.items():
            if min_hash <= record.hash <= max_hash:
                part.store(key, record)
        return part


def routing_hash(put: Message) -> int:
    return key_hash(put.get("partition_key", put["key"]))


def _is_expected(record: Record | None, request: Message) -> bool:
    found = MUST_NOT_EXIST if record is None else record.version["version_id"]
    return bool(request.get("expected_version_id", found) == found)

"""A test double of an Oxia cluster, with fault injection.

It keeps everything in memory and serves the whole client protocol, so that Pulsar's Java programs can share
it with bkctl. It follows Oxia's protocol definition and documented behavior, and proves nothing about a real
server. Two nodes with their own ports lead the shards. Unlike Oxia, it rejects a key at the wrong shard.

`OxiaServer` runs on threads of this process, so its methods can be called from any thread or event loop.
`OxiaProcess` runs it as a separate process. To run one by hand:

    python -m tests.support.oxia_server [OPTIONS_AS_JSON]
"""

import json
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Self

import grpc

from bkctl.formats import oxia
from bkctl.formats.message import Field, Kind, Message, Schema, decode, encode
from tests.support.oxia_shard import ShardData, routing_hash

_HASHES = 1 << 32
_NODES = 2
_ITEMS_PER_MESSAGE = 100  # far fewer than Oxia sends, so that most long responses have several messages
_STREAMS_MAX = 2_000  # each open stream occupies a thread


def _extended(schema: Schema, *fields: Field) -> Schema:
    by_number = schema.by_number | {field.number: field for field in fields}
    return Schema(*(by_number[number] for number in sorted(by_number)))


def _many(number: int, name: str, schema: Schema) -> Field:
    return Field(number, name, Kind.MESSAGE, repeated=True, schema=schema)


# Pulsar uses these fields in addition to those of the driver.
_PUT = _extended(
    oxia.PUT,
    Field(6, "partition_key", Kind.STRING),
    Field(7, "deltas", Kind.INT64, repeated=True),
    _many(8, "indexes", Schema(Field(1, "name", Kind.STRING), Field(2, "key", Kind.STRING))),
    Field(9, "override_version_id", Kind.INT64),
)
_RANGE = Schema(Field(1, "start", Kind.STRING), Field(2, "end", Kind.STRING))
_WRITE_REQUEST = _extended(oxia.WRITE_REQUEST, _many(2, "puts", _PUT), _many(4, "ranges", _RANGE))
_PUT_RESULT = _extended(oxia.WRITE_RESULT, Field(3, "key", Kind.STRING))
_WRITE_RESPONSE = _extended(
    oxia.WRITE_RESPONSE, _many(1, "puts", _PUT_RESULT), _many(3, "ranges", oxia.WRITE_RESULT)
)
_GET = _extended(oxia.GET, Field(3, "comparison", Kind.INT64), Field(4, "index", Kind.STRING))
_READ_REQUEST = _extended(oxia.READ_REQUEST, _many(2, "gets", _GET))
_RECORDS = Schema(_many(1, "records", _extended(oxia.RECORD, Field(5, "secondary_key", Kind.STRING))))
_LIST_REQUEST = _extended(oxia.LIST_REQUEST, Field(4, "index", Kind.STRING))
_SEQUENCE_REQUEST = Schema(Field(1, "shard", Kind.INT64), Field(2, "key", Kind.STRING))
_SEQUENCE_RESPONSE = Schema(Field(1, "key", Kind.STRING))
_OPTIONAL = frozenset(("session_id", "client_identity", "value"))


def _encode_as_proto3(schema: Schema, message: Message) -> bytes:
    """Encode a response without the zeros that a real server omits."""

    def trimmed(value: Any) -> Any:
        if isinstance(value, dict):
            return {key: trimmed(item) for key, item in value.items() if item != 0 or key in _OPTIONAL}
        return list(map(trimmed, value)) if isinstance(value, list) else value

    return encode(schema, trimmed(message))


@dataclass
class _Fault:
    method: str
    skip: int
    times: int
    applied: bool
    action: Callable[[], object] | None


class OxiaServer:
    """The cluster. It serves from construction until `close`, and is a context manager.

    Args:
        namespaces: the namespaces that exist at first.
        shards: the number of shards in each namespace.
        token: the bearer token that every call must have.
        tls: the paths of a PEM key and certificate, and optionally of the CA that client certificates need.
        natural_order: sort keys by their bytes alone, as a namespace can be configured to.
        notifications: whether the namespaces have notifications.
        old_release: behave as before Oxia 0.16: the overrides of a put are ignored, and errors have codes
            that gRPC does not know.
        services: the names under which the gRPC service is offered.

    Attributes:
        address: `host:port` of the first node, for URIs.
        calls: the number of requests for each method. Each message of a write stream counts as "Write".
        misrouted: the keys that clients have sent to the wrong shard.
    """

    def __init__(
        self,
        namespaces: Sequence[str] = ("default",),
        *,
        shards: int = 3,
        token: str | None = None,
        tls: Sequence[str] = (),
        natural_order: bool = False,
        notifications: bool = True,
        old_release: bool = False,
        services: Sequence[str] = oxia.SERVICES,
    ) -> None:
        self.token = token
        self.calls = Counter[str]()
        self.misrouted: list[str] = []
        self._shard_count, self._natural_order = shards, natural_order
        self._notifications, self._old_release = notifications, old_release
        self._changed = threading.Condition()  # guards all state
        self._namespaces: dict[str, list[ShardData]] = {}
        self._shards: dict[int, ShardData] = {}
        self._next_shard_id = 0
        self._stale: dict[tuple[int, int], ShardData] = {}  # by node and shard
        self._snapshots: list[tuple[str, ShardData]] = []  # with their namespaces
        self._announcements = 0
        self._streams: dict[Any, int | None] = {}  # with the shard that each one belongs to
        self._faults: list[_Fault] = []
        self._is_available, self._is_frozen, self._holds_notifications = True, False, False
        self._is_electing = False
        self._closed = threading.Event()
        for name in namespaces:
            self.add_namespace(name)
        self._threads = ThreadPoolExecutor(_STREAMS_MAX, "oxia")
        self._servers: list[grpc.Server] = []
        self._addresses = [self._listen(node, tls, services) for node in range(_NODES)]
        self.address = self._addresses[0]
        self._reaper = threading.Thread(target=self._expire_idle_sessions, daemon=True)
        self._reaper.start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._closed.set()
        self.freeze(False)
        for server in self._servers:
            server.stop(None).wait()
        self._reaper.join()
        self._threads.shutdown()

    def url(self, namespace: str = "default") -> str:
        """Return the URL for a broker or for the target of a migration."""
        return f"oxia://{self.address}/{namespace}"

    def uri(self, namespace: str = "default") -> str:
        """Return the metadata service URI for bookies and clients."""
        return f"metadata-store:{self.url(namespace)}"

    # -- contents --------------------------------------------------------------------------------

    def add_namespace(self, name: str) -> None:
        with self._changed:
            size = _HASHES // self._shard_count + 1
            self._namespaces[name] = [
                self._register(
                    ShardData(
                        self._next_shard_id,
                        number * size,
                        min((number + 1) * size, _HASHES) - 1,
                        number % _NODES,
                        self._natural_order,
                    )
                )
                for number in range(self._shard_count)
            ]

    def _register(self, shard: ShardData) -> ShardData:
        self._shards[shard.id] = shard
        self._next_shard_id += 1
        return shard

    def keys(self, namespace: str = "default") -> list[str]:
        with self._changed:
            return sorted(key for shard in self._namespaces[namespace] for key in shard.records)

    def record(self, key: str, namespace: str = "default") -> Message | None:
        """Return the fields of a key's version together with its `value` and `shard`, or None."""
        with self._changed:
            shard = self._shard_of(key, namespace)
            found = shard.records.get(key)
            return None if found is None else found.version | {"value": found.value, "shard": shard.id}

    def put(
        self, key: str, value: bytes = b"", namespace: str = "default", *, times: int = 1, **fields: Any
    ) -> None:
        """Write a key as another client would, `times` in one request, without creating its parents.

        `fields` are those of a put.
        """
        with self._changed:
            shard = self._shard_of(fields.get("partition_key", key), namespace)
            shard.write({"puts": [{"key": key, "value": value, **fields}] * times})
            self._changed.notify_all()

    def delete(self, key: str, namespace: str = "default") -> None:
        """Delete a key as another client would, even if it has children."""
        with self._changed:
            self._shard_of(key, namespace).write({"deletes": [{"key": key}]})
            self._changed.notify_all()

    def _shard_of(self, key: str, namespace: str) -> ShardData:
        return next(shard for shard in self._namespaces[namespace] if oxia.key_hash(key) <= shard.max_hash)

    def shard_ids(self, namespace: str = "default") -> list[int]:
        """Return the ids of the shards, in the order of their hash ranges."""
        with self._changed:
            return [shard.id for shard in self._namespaces[namespace]]

    def shard_id_of(self, key: str, namespace: str = "default") -> int:
        with self._changed:
            return self._shard_of(key, namespace).id

    # -- shards that go back in time -------------------------------------------------------------

    def snapshot_shard(self, shard_id: int) -> int:
        """Copy a shard's keys, sessions and counters, and return the number for `restore_shard`."""
        with self._changed:
            shard = self._shards[shard_id]
            copy = shard.part(shard.id, shard.min_hash, shard.max_hash)
            self._snapshots.append((self._namespace_of(shard), copy))
            return len(self._snapshots) - 1

    def restore_shard(self, snapshot: int) -> None:
        """Restart a shard from a snapshot, which can be used again. No response reveals that.

        The shard's streams break, and the changes are not notified. It has the snapshot's sessions, each with
        a full timeout, and issues the later version ids and session ids again. If the shard has been split
        since, each part gets its range of the snapshot.
        """
        with self._changed:
            self._restart(*self._snapshots[snapshot])

    def empty_shard(self, shard_id: int) -> None:
        """Restart a shard without its data, as after the loss of its volumes. See `restore_shard`."""
        with self._changed:
            shard = self._shards[shard_id]
            empty = ShardData(shard.id, shard.min_hash, shard.max_hash, shard.node, shard.natural_order)
            self._restart(self._namespace_of(shard), empty)

    def _namespace_of(self, shard: ShardData) -> str:
        return next(name for name, shards in self._namespaces.items() if shard in shards)

    def _restart(self, namespace: str, data: ShardData) -> None:
        shards = self._namespaces[namespace]
        for at, old in enumerate(shards):
            if data.min_hash <= old.min_hash <= data.max_hash:
                new = shards[at] = self._shards[old.id] = data.part(old.id, old.min_hash, old.max_hash)
                new.node = old.node
                new.renew_sessions()
                for context in [each for each, shard_id in self._streams.items() if shard_id == old.id]:
                    context.cancel()
        self._changed.notify_all()

    # -- faults ----------------------------------------------------------------------------------

    def expire_sessions(self, namespace: str = "default", *, owner_of: str | None = None) -> None:
        """End every session, or only the one session, on one shard, that owns the key `owner_of`."""
        with self._changed:
            if owner_of is not None:
                shard = self._shard_of(owner_of, namespace)
                shard.end_session(shard.records[owner_of].version["session_id"])
            else:
                for shard in self._namespaces[namespace]:
                    for session_id in list(shard.sessions):
                        shard.end_session(session_id)
            self._changed.notify_all()

    def break_streams(self) -> None:
        """Cancel every open stream of assignments, notifications and writes."""
        with self._changed:
            streams = list(self._streams)
        for context in streams:
            context.cancel()

    def set_available(self, available: bool) -> None:
        """Fail every call with UNAVAILABLE, or stop doing so. Sessions expire meanwhile."""
        self._is_available = available
        if not available:
            self.break_streams()

    def freeze(self, frozen: bool = True) -> None:
        """Delay every new request until the server is unfrozen. Sessions expire meanwhile."""
        with self._changed:
            self._is_frozen = frozen
            self._changed.notify_all()

    def hold_notifications(self, held: bool = True) -> None:
        """Delay the notifications of changes until they are released."""
        with self._changed:
            self._holds_notifications = held
            self._changed.notify_all()

    def fail_next(self, method: str, *, times: int = 1, skip: int = 0, applied: bool = False) -> None:
        """Fail requests of a method with UNAVAILABLE, after `skip` others.

        With `applied`, a "Write" takes effect first, and a "List" or "Read" sends its first item.
        """
        with self._changed:
            self._faults.append(_Fault(method, skip, times, applied, None))

    def before_next(self, method: str, action: Callable[[], object], *, skip: int = 0) -> None:
        """Call `action` just before a request of a method is executed, after `skip` others."""
        with self._changed:
            self._faults.append(_Fault(method, skip, 1, False, action))

    def clear_faults(self) -> None:
        """Cancel what is pending of `fail_next` and `before_next`."""
        with self._changed:
            self._faults.clear()

    def start_election(self) -> None:
        """Fence every leader until `move_leaders`. Sessions are not found meanwhile, and do not expire."""
        with self._changed:
            self._is_electing = True
            self._changed.notify_all()

    def move_leaders(self, *, stale: bool = False) -> None:
        """Move every shard to the other node.

        With `stale`, the old leaders and the connected clients are not notified. The old leaders keep serving
        reads from their last state until one of them receives a write, which cannot be committed.
        """
        with self._changed:
            self._is_electing = False
            for shard in self._shards.values():
                if stale:
                    self._stale[shard.node, shard.id] = shard.part(shard.id, shard.min_hash, shard.max_hash)
                shard.node = (shard.node + 1) % _NODES
                shard.renew_sessions()
            if not stale:
                self._announce()

    def split(self, key: str, namespace: str = "default") -> None:
        """Replace the shard of `key` with two new shards, which both have its sessions."""
        with self._changed:
            old, shards = self._shard_of(key, namespace), self._namespaces[namespace]
            middle = (old.min_hash + old.max_hash) // 2
            at = shards.index(old)
            shards[at : at + 1] = [
                self._register(old.part(self._next_shard_id, *hashes))
                for hashes in ((old.min_hash, middle), (middle + 1, old.max_hash))
            ]
            del self._shards[old.id]
            self._announce()

    def _announce(self) -> None:
        self._stale.clear()
        self._announcements += 1
        self._changed.notify_all()

    def _expire_idle_sessions(self) -> None:
        last_s = time.monotonic()
        while not self._closed.wait(0.1):
            with self._changed:
                # A stall of the machine must not end sessions, so it does not count.
                stalled_s, last_s = max(time.monotonic() - last_s - 0.3, 0), time.monotonic()
                for shard in self._shards.values():
                    for session_id, session in list(shard.sessions.items()):
                        session.deadline_s += stalled_s
                        if session.deadline_s < last_s and not self._is_electing:
                            shard.end_session(session_id)
                            self._changed.notify_all()

    # -- gRPC ------------------------------------------------------------------------------------

    def _listen(self, node: int, tls: Sequence[str], services: Sequence[str]) -> str:
        unary, streamed = grpc.unary_unary_rpc_method_handler, grpc.unary_stream_rpc_method_handler
        both = grpc.stream_stream_rpc_method_handler
        methods = {
            "GetShardAssignments": (streamed, self._assignments, oxia.ASSIGNMENTS_REQUEST, oxia.ASSIGNMENTS),
            "Read": (streamed, self._read, _READ_REQUEST, _RECORDS),
            "List": (streamed, self._list, _LIST_REQUEST, oxia.LIST_RESPONSE),
            "RangeScan": (streamed, self._range_scan, _LIST_REQUEST, _RECORDS),
            "Write": (unary, self._write, _WRITE_REQUEST, _WRITE_RESPONSE),
            "WriteStream": (both, self._write_stream, _WRITE_REQUEST, _WRITE_RESPONSE),
            "GetNotifications": (streamed, self._notify, oxia.NOTIFICATIONS_REQUEST, oxia.NOTIFICATIONS),
            "GetSequenceUpdates": (streamed, self._sequence, _SEQUENCE_REQUEST, _SEQUENCE_RESPONSE),
            "CreateSession": (unary, self._create, oxia.CREATE_SESSION_REQUEST, oxia.CREATE_SESSION_RESPONSE),
            "KeepAlive": (unary, self._keep_alive, oxia.SESSION_REQUEST, oxia.EMPTY),
            "CloseSession": (unary, self._close_session, oxia.SESSION_REQUEST, oxia.EMPTY),
        }
        handlers = {
            name: kind(partial(serve, node), partial(decode, request), partial(_encode_as_proto3, response))
            for name, (kind, serve, request, response) in methods.items()
        }
        server = grpc.server(
            self._threads,
            [grpc.method_handlers_generic_handler(service, handlers) for service in services],
            options=[
                ("grpc.max_receive_message_length", -1),
                ("grpc.http2.max_ping_strikes", 0),
                ("grpc.so_reuseport", 0),
            ],
        )
        if tls:
            key, certificate, *authority = (Path(path).read_bytes() for path in tls)
            credentials = grpc.ssl_server_credentials(
                [(key, certificate)], b"".join(authority) or None, bool(authority)
            )
            port = server.add_secure_port("127.0.0.1:0", credentials)
        else:
            port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        self._servers.append(server)
        return f"127.0.0.1:{port}"

    def _admit(self, method: str, context: Any) -> bool:
        """Check the token and apply the faults. Return whether the request must fail after its effect."""
        self.calls[method] += 1
        self._changed.wait_for(lambda: not self._is_frozen)
        if not self._is_available:
            context.abort(grpc.StatusCode.UNAVAILABLE, "oxia: server not initialized yet")
        header = dict(context.invocation_metadata()).get("authorization")
        if self.token is not None and header != f"Bearer {self.token}":
            context.abort(grpc.StatusCode.UNAUTHENTICATED, "invalid token" if header else "empty token")
        fault = next((fault for fault in self._faults if fault.method == method), None)
        if fault is None:
            return False
        if fault.skip:
            fault.skip -= 1
            return False
        fault.times -= 1
        if not fault.times:
            self._faults.remove(fault)
        if fault.action is not None:
            fault.action()
        elif not fault.applied:
            _inject(context)
        return fault.applied

    def _fail(self, context: Any, code: grpc.StatusCode, text: str) -> None:
        context.abort(grpc.StatusCode.UNKNOWN if self._old_release else code, f"oxia: {text}")

    def _led(self, node: int, request: Message, context: Any, *, writes: bool = False) -> ShardData:
        """Return the request's shard as this node sees it, or fail if the node is not its leader."""
        shard_id = request.get("shard", 0)
        if (stale := self._stale.get((node, shard_id))) is not None:
            if not writes:
                return stale
            self._announce()
        shard = self._shards.get(shard_id)
        if shard is None or shard.node != node or self._is_electing:
            self._fail(context, grpc.StatusCode.ABORTED, f"node is not leader for shard {shard_id}")
        assert shard is not None
        return shard

    def _follow(
        self, context: Any, poll: Callable[[], list[Message]], shard_id: int | None = None
    ) -> Iterator[Message]:
        """Yield what `poll` returns after each change of the state, until the stream ends."""
        self._track(context, shard_id)
        while context.is_active():
            with self._changed:
                while context.is_active() and not (messages := poll()):
                    self._changed.wait()
            if context.is_active():
                yield from messages

    def _track(self, context: Any, shard_id: int | None) -> None:
        def ended() -> None:
            with self._changed:
                self._streams.pop(context, None)
                self._changed.notify_all()

        with self._changed:
            if context.add_callback(ended):
                self._streams[context] = shard_id

    def _assignments(self, _node: int, request: Message, context: Any) -> Iterator[Message]:
        name, sent = request.get("namespace") or "default", -1
        with self._changed:
            self._admit("GetShardAssignments", context)
            if name not in self._namespaces:
                self._fail(context, grpc.StatusCode.NOT_FOUND, "namespace not found")

        def poll() -> list[Message]:
            nonlocal sent
            if sent == self._announcements:
                return []
            sent = self._announcements
            assignments = [
                {
                    "shard": shard.id,
                    "leader": self._addresses[shard.node],
                    "range": {"min": shard.min_hash, "max": shard.max_hash},
                }
                for shard in self._namespaces[name]
            ]
            return [{"namespaces": [{"name": name, "shards": {"assignments": assignments, "router": 1}}]}]

        yield from self._follow(context, poll)

    def _read(self, node: int, request: Message, context: Any) -> Iterator[Message]:
        with self._changed:
            fails = self._admit("Read", context)
            records = list(map(self._led(node, request, context).get, request["gets"]))
        yield from _in_messages("records", records, context, fails)

    def _list(self, node: int, request: Message, context: Any) -> Iterator[Message]:
        with self._changed:
            fails = self._admit("List", context)
            keys = _keys(self._led(node, request, context), request)
        yield from _in_messages("keys", keys, context, fails)

    def _range_scan(self, node: int, request: Message, context: Any) -> Iterator[Message]:
        with self._changed:
            fails = self._admit("RangeScan", context)
            shard = self._led(node, request, context)
            records = [
                shard.get({"key": key, "include_value": 1}) | {"key": key} for key in _keys(shard, request)
            ]
        yield from _in_messages("records", records, context, fails)

    def _write(self, node: int, request: Message, context: Any) -> Message:
        with self._changed:
            fails = self._admit("Write", context)
            shard = self._led(node, request, context, writes=True)
            for put in request["puts"]:
                if not shard.min_hash <= routing_hash(put) <= shard.max_hash:
                    self.misrouted.append(put["key"])
                    context.abort(grpc.StatusCode.INVALID_ARGUMENT, f"{put['key']} is not in this shard")
            response = shard.write(request, overrides=not self._old_release)
            self._changed.notify_all()
        if fails:
            _inject(context)
        return response

    def _write_stream(self, node: int, requests: Iterator[Message], context: Any) -> Iterator[Message]:
        headers = dict(context.invocation_metadata())
        if "shard-id" not in headers or headers.get("namespace") not in self._namespaces:
            context.abort(grpc.StatusCode.INVALID_ARGUMENT, "the headers must name a shard and a namespace")
        self._track(context, int(headers["shard-id"]))
        for request in requests:
            yield self._write(node, request | {"shard": int(headers["shard-id"])}, context)

    def _notify(self, node: int, request: Message, context: Any) -> Iterator[Message]:
        with self._changed:
            self._admit("GetNotifications", context)
            if not self._notifications:
                text = "notifications not enabled on namespace"
                self._fail(context, grpc.StatusCode.FAILED_PRECONDITION, text)
            shard = self._led(node, request, context)
            offset = request.get("start_offset_exclusive", len(shard.log) - 1)
            self._track(context, shard.id)
        if "start_offset_exclusive" not in request:
            yield {"shard": shard.id, "offset": offset}

        def poll() -> list[Message]:
            nonlocal offset
            batches = self._led(node, request, context).log[offset + 1 :]
            if self._holds_notifications:
                return []
            offset += len(batches)
            return [batch for batch in batches if batch["changes"]]

        yield from self._follow(context, poll, shard.id)

    def _sequence(self, node: int, request: Message, context: Any) -> Iterator[Message]:
        sent = None
        with self._changed:
            self._admit("GetSequenceUpdates", context)

        def poll() -> list[Message]:
            nonlocal sent
            before, sent = sent, self._led(node, request, context).last_in_sequence(request["key"])
            return [] if sent in (before, None) else [{"key": sent}]

        yield from self._follow(context, poll)

    def _create(self, node: int, request: Message, context: Any) -> Message:
        with self._changed:
            self._admit("CreateSession", context)
            shard, timeout_ms = self._led(node, request, context, writes=True), request.get("timeout_ms", 0)
            if not oxia.SESSION_TIMEOUT_MS_MIN <= timeout_ms <= oxia.SESSION_TIMEOUT_MS_MAX:
                self._fail(context, grpc.StatusCode.INVALID_ARGUMENT, "invalid session timeout")
            session_id = shard.create_session(request.get("client_identity", ""), timeout_ms / 1000)
        return {"session_id": session_id or None}

    def _keep_alive(self, node: int, request: Message, context: Any) -> Message:
        with self._changed:
            self._admit("KeepAlive", context)
            self._require_session_table(context)
            shard = self._led(node, request, context)
            session = shard.sessions[self._session_id(shard, request, context)]
            session.deadline_s = time.monotonic() + session.timeout_s
        return {}

    def _close_session(self, node: int, request: Message, context: Any) -> Message:
        with self._changed:
            self._admit("CloseSession", context)
            self._require_session_table(context)
            shard = self._led(node, request, context, writes=True)
            shard.end_session(self._session_id(shard, request, context))
            self._changed.notify_all()
        return {}

    def _require_session_table(self, context: Any) -> None:
        """Oxia looks a session up without checking that the node still leads the shard."""
        if self._is_electing:
            self._fail(context, grpc.StatusCode.NOT_FOUND, "session not found")

    def _session_id(self, shard: ShardData, request: Message, context: Any) -> int:
        session_id: int = request.get("session_id", 0)
        if session_id not in shard.sessions:
            self._fail(context, grpc.StatusCode.NOT_FOUND, "session not found")
        return session_id


def _keys(shard: ShardData, request: Message) -> list[str]:
    return shard.keys(request.get("start", ""), request.get("end", ""), request.get("index"))


def _in_messages(name: str, items: list[Any], context: Any, fails: bool) -> Iterator[Message]:
    if fails:
        yield {name: items[:1]}
        _inject(context)
    for first in range(0, len(items), _ITEMS_PER_MESSAGE):
        yield {name: items[first : first + _ITEMS_PER_MESSAGE]}


def _inject(context: Any) -> None:
    context.abort(grpc.StatusCode.UNAVAILABLE, "injected fault")


class OxiaProcess:
    """An `OxiaServer` in a separate process, with the same arguments, attributes and methods.

    `before_next` is not available. The process ends with `close`, or when this one ends.
    """

    def __init__(self, namespaces: Sequence[str] = ("default",), **options: Any) -> None:
        self._lock = threading.Lock()
        self.process = subprocess.Popen(
            [sys.executable, "-m", __name__, json.dumps({"namespaces": namespaces, **options})],
            cwd=Path(__file__).parents[2],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self.address: str = self._response()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        if self.process.returncode is None:
            self.process.kill()
            self.process.communicate()

    def __getattr__(self, name: str) -> Any:
        return partial(self._call, name) if hasattr(OxiaServer, name) else self._call(name)

    def _call(self, name: str, *arguments: Any, **options: Any) -> Any:
        with self._lock:
            print(_to_json([name, arguments, options]), file=self.process.stdin, flush=True)
            return self._response()

    def _response(self) -> Any:
        assert self.process.stdout is not None
        line = self.process.stdout.readline()
        assert line, "the Oxia test double has exited; see its standard error"
        return _from_json(line)


def _to_json(value: object) -> str:
    return json.dumps(value, default=lambda data: {"hex": data.hex()})


def _from_json(line: str) -> Any:
    return json.loads(line, object_hook=lambda item: bytes.fromhex(item["hex"]) if "hex" in item else item)


def main() -> None:
    """Print the address, and then execute one `[name, arguments, options]` for each line of the input."""
    with OxiaServer(**json.loads(sys.argv[1] if len(sys.argv) > 1 else "{}")) as server:
        print(_to_json(server.address), flush=True)
        for line in sys.stdin:
            name, arguments, options = _from_json(line)
            member = getattr(server, name)
            print(_to_json(member(*arguments, **options) if callable(member) else member), flush=True)


if __name__ == "__main__":
    main()

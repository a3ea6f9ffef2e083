"""The client protocol, as one server of the Oxia test double serves it (see `oxia_server`)."""

import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, NoReturn

import grpc

from bkctl.formats import oxia
from bkctl.formats.message import Field, Kind, Message, Schema, decode, encode
from tests.support.oxia_cluster import Node
from tests.support.oxia_shard import ShardData, routing_hash

_ITEMS_PER_MESSAGE = 100  # far fewer than Oxia sends, so that most long responses have several messages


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


class OxiaService:
    """The gRPC methods of one node of `cluster`, which is an `OxiaServer`."""

    def __init__(self, cluster: Any, node: Node) -> None:
        self._cluster, self._node, self._lock = cluster, node, cluster.lock

    def handlers(self) -> dict[str, Any]:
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
        return {
            name: kind(serve, partial(decode, request), partial(_encode_as_proto3, response))
            for name, (kind, serve, request, response) in methods.items()
        }

    def _admit(self, method: str, context: Any) -> bool:
        """Check a new call, and apply the faults. Return whether the request must fail after its effect."""
        self._receive(method, context)
        header = dict(context.invocation_metadata()).get("authorization")
        if self._cluster.token is not None and header != f"Bearer {self._cluster.token}":
            context.abort(grpc.StatusCode.UNAUTHENTICATED, "invalid token" if header else "empty token")
        if self._node.assignments is None or not self._cluster.is_available:
            self._fail(context, grpc.StatusCode.UNAVAILABLE, "server not initialized yet")
        authority = context._rpc_event.call_details.host.decode()  # grpcio has no public accessor
        if authority not in self._node.assignments.authorities and not self._cluster.old_release:
            self._fail(context, grpc.StatusCode.PERMISSION_DENIED, f'unexpected authority "{authority}"')
        return self._apply_faults(method, context)

    def _receive(self, method: str, context: Any) -> None:
        self._cluster.calls[method] += 1
        self._stall(context, lambda: self._cluster.is_frozen or self._node.is_frozen)

    def _stall(self, context: Any, condition: Callable[[], bool]) -> None:
        """Wait while `condition` holds. The request is executed afterwards, even if its client has left."""
        self._lock.wait_for(lambda: not condition() or self._cluster.is_closing)
        if self._cluster.is_closing:
            context.abort(grpc.StatusCode.UNAVAILABLE, "the server is stopping")

    def _apply_faults(self, method: str, context: Any, operations: int = 1) -> bool:
        fault = next((fault for fault in self._cluster.faults if fault.method == method), None)
        if fault is None:
            return False
        if fault.skip >= operations:
            fault.skip -= operations
            return False
        fault.skip = 0
        fault.times -= 1
        if not fault.times:
            self._cluster.faults.remove(fault)
        if fault.action is not None:
            fault.action()
        elif not fault.applied:
            _inject(context)
        return fault.applied

    def _fail(self, context: Any, code: grpc.StatusCode, text: str) -> NoReturn:
        context.abort(grpc.StatusCode.UNKNOWN if self._cluster.old_release else code, f"oxia: {text}")
        raise AssertionError("abort raises an exception")

    def _led(self, request: Message, context: Any) -> ShardData:
        """Return the request's shard as this node sees it, or fail if the node is not its leader."""
        shard_id = request.get("shard", 0)
        shard = self._node.deposed.get(shard_id) or self._cluster.shards.get(shard_id)
        if shard is None or shard.node != self._node.number or shard.is_fenced:
            self._reject(shard_id, context, is_fenced=shard is not None and shard.is_fenced)
        return shard

    def _reject(self, shard_id: int, context: Any, *, is_fenced: bool = False) -> NoReturn:
        if not self._cluster.old_release:
            self._fail(context, grpc.StatusCode.ABORTED, "node is not leader")
        wrong_state = "Received message in the wrong state. In FENCED, should be LEADER."
        text = wrong_state if is_fenced else f"node is not leader for shard {shard_id}"
        context.abort(grpc.StatusCode.UNKNOWN, text)
        raise AssertionError("abort raises an exception")

    def _led_for_writing(self, request: Message, context: Any) -> ShardData:
        """Return the request's shard if this node can commit a write to it."""
        shard = self._led(request, context)
        if not self._node.is_reachable:
            self._stall(context, lambda: not self._node.is_reachable)
            if self._cluster.shards.get(shard.id) is not shard or shard.node != self._node.number:
                text = "failed to append to wal: oxia: resource unavailable"
                self._fail(context, grpc.StatusCode.UNAVAILABLE, text)
        elif shard.id in self._node.deposed:
            self._cluster.announce()
        shard = self._led(request, context)
        if shard.is_splitting:
            self._reject(shard.id, context)
        return shard

    def _follow(
        self, context: Any, poll: Callable[[], list[Message]], shard_id: int | None = None
    ) -> Iterator[Message]:
        """Yield what `poll` returns after each change of the state, until the stream ends."""
        self._track(context, shard_id)
        while context.is_active():
            with self._lock:
                while context.is_active() and (self._node.is_frozen or not (messages := poll())):
                    self._lock.of_shard[shard_id].wait()
            if context.is_active():
                yield from messages

    def _track(self, context: Any, shard_id: int | None) -> None:
        def ended() -> None:
            with self._lock:
                self._cluster.streams.pop(context, None)
                self._lock.of_shard[shard_id].notify_all()

        with self._lock:
            if context.add_callback(ended):
                self._cluster.streams[context] = shard_id

    def _assignments(self, request: Message, context: Any) -> Iterator[Message]:
        name, sent = request.get("namespace") or "default", None
        with self._lock:
            self._admit("GetShardAssignments", context)
            if name not in self._node.assignments.namespaces:
                self._fail(context, grpc.StatusCode.NOT_FOUND, "namespace not found")

        def poll() -> list[Message]:
            nonlocal sent
            if self._node.assignments in (sent, None):
                return []
            sent = self._node.assignments
            if name not in sent.namespaces:
                return [{}]
            shards = {"assignments": sent.namespaces[name], "router": 1}
            return [{"namespaces": [{"name": name, "shards": shards}]}]

        yield from self._follow(context, poll)

    def _read(self, request: Message, context: Any) -> Iterator[Message]:
        with self._lock:
            fails = self._admit("Read", context)
            records = list(map(self._led(request, context).get, request["gets"]))
        yield from _in_messages("records", records, context, fails)

    def _list(self, request: Message, context: Any) -> Iterator[Message]:
        with self._lock:
            fails = self._admit("List", context)
            keys = _keys(self._led(request, context), request)
        yield from _in_messages("keys", keys, context, fails)

    def _range_scan(self, request: Message, context: Any) -> Iterator[Message]:
        with self._lock:
            fails = self._admit("RangeScan", context)
            shard = self._led(request, context)
            records = [
                shard.get({"key": key, "include_value": 1}) | {"key": key} for key in _keys(shard, request)
            ]
        yield from _in_messages("records", records, context, fails)

    def _write(self, request: Message, context: Any) -> Message:
        with self._lock:
            return self._commit(request, context, fails=self._admit("Write", context))

    def _commit(self, request: Message, context: Any, *, fails: bool) -> Message:
        shard = self._led_for_writing(request, context)
        for put in request["puts"]:
            if not shard.min_hash <= routing_hash(put) <= shard.max_hash:
                self._cluster.misrouted.append(put["key"])
                context.abort(grpc.StatusCode.INVALID_ARGUMENT, f"{put['key']} is not in this shard")
        response = shard.write(request, overrides=not self._cluster.old_release)
        self._lock.of_shard[shard.id].notify_all()
        if fails:
            _inject(context)
        return response

    def _write_stream(self, requests: Iterator[Message], context: Any) -> Iterator[Message]:
        headers = dict(context.invocation_metadata())
        if "shard-id" not in headers or "namespace" not in headers:
            context.abort(grpc.StatusCode.INVALID_ARGUMENT, "the headers must name a shard and a namespace")
        shard = {"shard": int(headers["shard-id"])}
        with self._lock:  # as in Oxia, this can end the stream while the client sends its first request
            self._admit("WriteStream", context)
            self._led(shard, context)
            self._track(context, shard["shard"])
        for request in requests:
            operations = sum(len(request[kind]) for kind in ("puts", "deletes", "ranges"))
            method = "Write" if operations else "EmptyWrite"
            with self._lock:
                self._receive(method, context)
                fails = self._apply_faults(method, context, operations or 1)
                response = self._commit(request | shard, context, fails=fails)
            yield response

    def _notify(self, request: Message, context: Any) -> Iterator[Message]:
        with self._lock:
            self._admit("GetNotifications", context)
            if not self._cluster.notifications:
                text = "notifications not enabled on namespace"
                self._fail(context, grpc.StatusCode.FAILED_PRECONDITION, text)
            shard = self._led(request, context)
            offset = request.get("start_offset_exclusive", len(shard.log) - 1)
            self._track(context, shard.id)
        if "start_offset_exclusive" not in request:
            yield {"shard": shard.id, "offset": offset}

        def poll() -> list[Message]:
            nonlocal offset
            batches = self._led(request, context).log[offset + 1 :]
            if self._cluster.holds_notifications:
                return []
            offset += len(batches)
            return [batch for batch in batches if batch["changes"]]

        yield from self._follow(context, poll, shard.id)

    def _sequence(self, request: Message, context: Any) -> Iterator[Message]:
        sent = None
        with self._lock:
            self._admit("GetSequenceUpdates", context)

        def poll() -> list[Message]:
            nonlocal sent
            before, sent = sent, self._led(request, context).last_in_sequence(request["key"])
            return [] if sent in (before, None) else [{"key": sent}]

        yield from self._follow(context, poll, request.get("shard", 0))

    def _create(self, request: Message, context: Any) -> Message:
        with self._lock:
            self._admit("CreateSession", context)
            shard, timeout_ms = self._led_for_writing(request, context), request.get("timeout_ms", 0)
            if not oxia.SESSION_TIMEOUT_MS_MIN <= timeout_ms <= oxia.SESSION_TIMEOUT_MS_MAX:
                self._fail(context, grpc.StatusCode.INVALID_ARGUMENT, "invalid session timeout")
            session_id = shard.create_session(request.get("client_identity", ""), timeout_ms / 1000)
        return {"session_id": session_id or None}

    def _keep_alive(self, request: Message, context: Any) -> Message:
        with self._lock:
            self._admit("KeepAlive", context)
            self._require_session_table(request, context)
            shard = self._led(request, context)
            session = shard.sessions[self._session_id(shard, request, context)]
            session.deadline_s = time.monotonic() + session.timeout_s
        return {}

    def _close_session(self, request: Message, context: Any) -> Message:
        with self._lock:
            self._admit("CloseSession", context)
            self._require_session_table(request, context)
            shard = self._led_for_writing(request, context)
            shard.end_session(self._session_id(shard, request, context))
            self._lock.notify_all()
        return {}

    def _require_session_table(self, request: Message, context: Any) -> None:
        """Oxia looks a session up without checking that the node still leads the shard."""
        shard = self._cluster.shards.get(request.get("shard", 0))
        if shard is not None and shard.is_fenced:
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

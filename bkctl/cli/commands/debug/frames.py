"""Decodes request and response frames of the bookie protocol."""

import re
from collections.abc import Iterator
from typing import Any

from bkctl.cli.render import Row
from bkctl.cli.shared.offline_files import PayloadForm, entry_cells
from bkctl.errors import CorruptDataError
from bkctl.formats import request_v2 as v2
from bkctl.formats.frame import LENGTH_BYTES, RESPONSE_BYTES_MAX, V3_FIRST_BYTE, FrameDecoder
from bkctl.formats.result_code import BY_RC, BY_STATUS
from bkctl.offline.digests import KnownDigests

_NAMES = {v2.ADD_ENTRY: "add", v2.READ_ENTRY: "read", v2.AUTH: "auth", v2.BATCH_READ_ENTRY: "batch_read"}
_FLAGS = {
    v2.FENCING: "fencing",
    v2.RECOVERY_ADD: "recovery_add",
    v2.HIGH_PRIORITY: "high_priority",
    v2.STRIPED: "striped",
}
_ENTRIES = ("body", "lastEntryBody")  # message fields; an explicit LAC has its ids at the same offsets


def decode_frames(data: bytes, payload: PayloadForm | None) -> Iterator[Row]:
    """Yield a row for each frame. Raises CorruptDataError."""
    cutter, known = FrameDecoder(RESPONSE_BYTES_MAX), KnownDigests()
    for body in cutter.cut(data):
        if not body:
            raise CorruptDataError("a frame without content")
        fields = (
            _version_3(body, known, payload) if body[0] == V3_FIRST_BYTE else _version_2(body, known, payload)
        )
        yield {"kind": "frame", "bytes": LENGTH_BYTES + len(body), "fields": fields}
    if cutter.pending_bytes:
        raise CorruptDataError(f"the last {cutter.pending_bytes} bytes are the beginning of a longer frame")


def entry_fields(body: bytes, known: KnownDigests, payload: PayloadForm | None) -> dict[str, Any]:
    ledger_id, entry_id = (int.from_bytes(body[at : at + 8], signed=True) for at in (0, 8))
    return {
        "ledger_id": ledger_id,
        "entry_id": entry_id,
        **entry_cells(ledger_id, entry_id, body, known, payload),
    }


def _version_2(body: bytes, known: KnownDigests, payload: PayloadForm | None) -> dict[str, Any]:
    version, opcode, flags = v2.unpack_header(int.from_bytes(body[: v2.HEADER.size]))
    is_request = _is_request(body, opcode, flags)
    packet = v2.decode_request(body) if is_request else v2.decode_response(body)
    head: dict[str, Any] = {
        "version": version,
        "direction": "request" if is_request else "response",
        "operation": _NAMES[opcode],
        "flags": [name for bit, name in _FLAGS.items() if flags & bit],
    }
    match packet:
        case v2.AddRequest():
            return head | {"entry": entry_fields(packet.body, known, payload)}
        case v2.ReadRequest():
            return head | {"ledger_id": packet.ledger_id, "entry_id": packet.entry_id}
        case v2.BatchReadRequest():
            names = ("ledger_id", "entry_id", "request_id", "count_max", "bytes_max")
            pattern = {} if packet.pattern is None else packet.pattern._asdict()
            return head | {name: getattr(packet, name) for name in names} | pattern
        case v2.AuthPacket():
            return head | {
                "direction": None,
                "plugin": packet.plugin_name,
                "payload_bytes": len(packet.payload),
            }
    code = BY_RC.get(packet.rc)
    head |= {
        "rc": packet.rc,
        "code": code and code.name,
        "ledger_id": packet.ledger_id,
        "entry_id": packet.entry_id,
    }
    if isinstance(packet, v2.ReadResponse) and packet.entry:
        head["entry"] = entry_fields(packet.entry, known, payload)
    if isinstance(packet, v2.BatchReadResponse):
        head["entries"] = [entry_fields(entry, known, payload) for entry in v2.unpack_records(packet.records)]
    return head


def _is_request(body: bytes, opcode: int, flags: int) -> bool:
    """Return whether a v2 frame is a request. Only its length reveals the direction."""
    key = v2.MASTER_KEY_BYTES if flags & v2.FENCING else 0
    if opcode == v2.ADD_ENTRY:
        return len(body) != v2.RESPONSE.size - LENGTH_BYTES
    if opcode == v2.READ_ENTRY:
        return len(body) == v2.READ_REQUEST.size - LENGTH_BYTES + key
    pattern = v2.ID_PATTERN.size if flags & v2.STRIPED else 0
    return len(body) == v2.BATCH_READ_REQUEST.size - LENGTH_BYTES + (key or pattern)


def _version_3(body: bytes, known: KnownDigests, payload: PayloadForm | None) -> dict[str, Any]:
    from bkctl.formats import request_v3 as v3
    from bkctl.formats.pb import wire_pb2 as pb

    message: pb.Request | pb.Response
    try:
        message, fields = v3.decode_response(body), v3.RESPONSE_FIELD  # only responses have a status
    except CorruptDataError:
        message, fields = v3.decode_request(body), v3.REQUEST_FIELD
    header = message.header
    found: dict[str, Any] = {
        "version": 3,
        "direction": "response" if isinstance(message, pb.Response) else "request",
        "operation": pb.OperationType.Name(header.operation).lower(),
        "txn_id": header.txnId,
    }
    if isinstance(message, pb.Response):
        code = BY_STATUS.get(message.status)
        found |= {"status": message.status, "code": code and code.name}
    name = fields.get(header.operation)
    if name is not None and message.HasField(name):
        found |= _part(getattr(message, name), known, payload)
    return found


def _part(part: Any, known: KnownDigests, payload: PayloadForm | None) -> dict[str, Any]:
    """Return the fields of one operation, with entries decoded and master keys omitted."""
    found: dict[str, Any] = {}
    for field, value in part.ListFields():
        key = re.sub("(?<=[a-z])([A-Z]+)", r"_\1", field.name).lower()
        if field.name in _ENTRIES and len(value) >= v2.ENTRY_IDS_BYTES:
            found["entry"] = entry_fields(value, known, payload)
        elif isinstance(value, bytes):
            if field.name != "masterKey":
                found[f"{key}_bytes"] = len(value)
        elif field.enum_type is not None:
            if field.name != "status":  # duplicates the status of the response
                found[key] = field.enum_type.values_by_number[value].name
        else:
            found[key] = value
    return found

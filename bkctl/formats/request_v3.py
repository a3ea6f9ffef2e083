"""Version 3 of the bookie protocol, in which each frame holds one protobuf Request or Response.

Fields may come in any order. Unknown fields are ignored, and a missing required field is an error. Importing
this module takes 30 ms because of the protobuf runtime.

Source: upstream BookkeeperProtocol, PacketProcessorBaseV3.
"""

from typing import Any, cast

from google.protobuf.message import DecodeError

from bkctl.errors import CorruptDataError
from bkctl.formats.disk_parts import Capacity, estimate_capacity
from bkctl.formats.frame import pack_frame
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.formats.result_code import ResultCode

HIGH_PRIORITY = 100  # the value that the Java client sends; any positive value is equivalent

# The bits below are part of the wire protocol and must not change.
DEFERRED_SYNC = 0x1  # AddRequest.writeFlags: respond before the journal is synced
TOTAL_DISK_CAPACITY = 0x1  # GetBookieInfoRequest.requested
FREE_DISK_SPACE = 0x2

_ADD_TAG = b"\xaa\x06"  # of Request.addRequest
_ENTRY_TAG = 0x22  # of AddRequest.body

_NAMES = {
    pb.READ_ENTRY: "read",
    pb.ADD_ENTRY: "add",
    pb.AUTH: "auth",
    pb.WRITE_LAC: "writeLac",
    pb.READ_LAC: "readLac",
    pb.GET_BOOKIE_INFO: "getBookieInfo",
    pb.START_TLS: "startTLS",
    pb.FORCE_LEDGER: "forceLedger",
    pb.GET_LIST_OF_ENTRIES_OF_LEDGER: "getListOfEntriesOfLedger",
}
# The field of Request and Response for each operation. The remaining operations (RANGE_READ_ENTRY,
# RANGE_ADD_ENTRY, BATCH_READ_ENTRY) have no messages.
REQUEST_FIELD: dict[int, Any] = {operation: name + "Request" for operation, name in _NAMES.items()}
RESPONSE_FIELD: dict[int, Any] = {operation: name + "Response" for operation, name in _NAMES.items()}


def decode_request(body: bytes) -> pb.Request:
    """Decode a request, and check that it contains the message that its operation requires.

    Raises:
        CorruptDataError: The body is not a valid v3 request. The connection must be closed.
    """
    request = _decode(pb.Request(), body)
    field = REQUEST_FIELD.get(request.header.operation)
    if field is not None and not request.HasField(field):
        raise CorruptDataError(f"v3 request for operation {request.header.operation} without its {field}")
    if field == "authRequest":
        _check_text(request.authRequest)
    return request


def decode_add_prefix(start: bytes) -> pb.Request | None:
    """Decode an add from the `start` of its body, leaving the entry empty. Return None if that fails.

    The fields must be in numerical order, as every known client writes them.
    """
    try:
        request = pb.Request()
        header_end = 2 + start[1]  # a header has 6 to 24 bytes
        request.header.ParseFromString(start[2:header_end])
        if request.header.operation != pb.ADD_ENTRY or start[header_end : header_end + 2] != _ADD_TAG:
            return None
        _, at = _varint(start, header_end + 2)
        fields = at
        while start[at] != _ENTRY_TAG:
            size, after = _varint(start, at + 1)
            at = after if start[at] & 7 == 0 else after + size
        request.addRequest.ParseFromString(start[fields:at] + bytes([_ENTRY_TAG, 0]))
        return request if request.IsInitialized() else None
    except DecodeError, IndexError:
        return None


def _varint(data: bytes, at: int) -> tuple[int, int]:
    """Return the varint at `at` and the offset after it."""
    value = shift = 0
    while data[at] & 0x80:
        value |= (data[at] & 0x7F) << shift
        shift, at = shift + 7, at + 1
    return value | data[at] << shift, at + 1


def is_identity_request(request: pb.Request) -> bool:
    """Return whether the request asks the bookie to prove its identity; see `bookie_identity`."""
    return request.header.operation == pb.GET_BOOKIE_INFO and request.getBookieInfoRequest.HasField(
        "identity"
    )


def without_unknown_fields(request: pb.Request) -> pb.Request:
    """Return a copy of `request` without its unknown fields, so that keeping it does not retain them."""
    request.DiscardUnknownFields()
    return pb.Request.FromString(request.SerializeToString())


def decode_response(body: bytes) -> pb.Response:
    """Decode a response. A failure may omit the message of its operation.

    Raises:
        CorruptDataError: The body is not a valid v3 response.
    """
    response = _decode(pb.Response(), body)
    if response.header.operation == pb.AUTH:
        _check_text(response.authResponse)
    return response


def _decode[M: (pb.Request, pb.Response)](message: M, body: bytes) -> M:
    try:
        message.ParseFromString(body)
    except DecodeError as error:
        raise CorruptDataError(f"v3 message of {len(body)} bytes: {error}") from error
    if not message.IsInitialized():
        raise CorruptDataError(f"v3 message of {len(body)} bytes lacks a required field")
    return message


def _check_text(auth: pb.AuthMessage) -> None:
    if not isinstance(auth.authPluginName, str):  # the runtime returns bytes for invalid UTF-8
        raise CorruptDataError("v3 auth: the plugin name is not UTF-8")


def encode(message: pb.Request | pb.Response) -> bytes:
    """Return a message as a whole frame."""
    return pack_frame(message.SerializeToString())


def status_of(response: pb.Response) -> int:
    """Return the effective status: the inner one if it exists and the outer one is EOK, else the outer."""
    field = RESPONSE_FIELD.get(response.header.operation)
    if response.status != pb.EOK or field is None or not response.HasField(field):
        return int(response.status)
    return int(getattr(getattr(response, field), "status", pb.EOK))


def encode_response(request: pb.Request, code: ResultCode, **fields: Any) -> bytes:
    """Return the response frame for `request`, with its ids and `code` as the outer and inner status.

    `fields` sets further fields of the operation's response message, such as `body`, `maxLAC` or `lacBody`.
    An `entryId` among them overrides the requested one, as a piggybacked entry requires.
    """
    operation = request.header.operation
    requested = getattr(request, REQUEST_FIELD[operation])
    response = pb.Response(status=code.name)
    response.header.version = pb.VERSION_THREE
    response.header.operation = operation
    response.header.txnId = request.header.txnId
    inner = getattr(response, RESPONSE_FIELD[operation])
    inner.SetInParent()
    for name in inner.DESCRIPTOR.fields_by_name:
        if name == "capacity" and name in fields:  # a message cannot be assigned
            inner.capacity.CopyFrom(fields.pop(name))
        elif name in fields:
            setattr(inner, name, fields.pop(name))
        elif name == "status":
            inner.status = code.status
        elif name in ("ledgerId", "entryId"):
            setattr(inner, name, getattr(requested, name))
    assert not fields, fields
    return encode(response)


class AddResponseEncoder:
    """Encodes add responses at a quarter of the usual cost, by reusing one message object."""

    def __init__(self) -> None:
        self._response = pb.Response()
        self._header = self._response.header
        self._header.version = pb.VERSION_THREE
        self._header.operation = pb.ADD_ENTRY
        self._inner = self._response.addResponse

    def encode(self, txn_id: int, status: int, ledger_id: int, entry_id: int) -> bytes:
        """Return the response frame for an add. `status` is a `ResultCode.status`."""
        inner = self._inner
        self._header.txnId = txn_id
        self._response.status = inner.status = status  # type: ignore[assignment] # a number is fine
        inner.ledgerId = ledger_id
        inner.entryId = entry_id
        return encode(self._response)


def encode_read_response(txn_id: int, status: int, **fields: Any) -> bytes:
    """Return the frame of a read's response with these fields, at half the cost of `encode_response`.

    `status` is a `ResultCode.status`.
    """
    header = {"version": pb.VERSION_THREE, "operation": pb.READ_ENTRY, "txnId": txn_id}
    fields["status"] = status
    return encode(pb.Response(header=header, status=cast("pb.StatusCode", status), readResponse=fields))


def rejected_add(body: bytes, code: ResultCode) -> bytes:
    """Return a response frame with the failure `code`, given the body of the successful add response."""
    response = pb.Response.FromString(body)
    response.status = response.addResponse.status = code.status  # type: ignore[assignment]
    return encode(response)


def encode_rejection(request: pb.Request, code: ResultCode) -> bytes:
    """Return a response frame for `request` with only a header and a status.

    This is used for unsupported operations, for START_TLS, and for requests before authentication.
    """
    return encode(pb.Response(header=request.header, status=code.name))


def new_request(operation: pb.OperationType, txn_id: int, *, priority: int = 0) -> pb.Request:
    """Return a request with only its header set. The caller fills in the operation's message."""
    request = pb.Request()
    request.header.version = pb.VERSION_THREE
    request.header.operation = operation
    request.header.txnId = txn_id
    if priority:
        request.header.priority = priority
    return request


def encode_deferred_add(txn_id: int, ledger_id: int, entry_id: int, master_key: bytes, body: bytes) -> bytes:
    """Return the frame of a deferred-sync add, which a later FORCE_LEDGER makes durable."""
    request = new_request(pb.ADD_ENTRY, txn_id)
    add = request.addRequest
    add.ledgerId = ledger_id
    add.entryId = entry_id
    add.masterKey = master_key
    add.body = body
    add.writeFlags = DEFERRED_SYNC
    return encode(request)


def capacity_message(capacity: Capacity) -> pb.BookieCapacity:
    """Return the figures for which Apache BookKeeper's response has no fields."""
    return pb.BookieCapacity(
        usableBytes=capacity.usable_bytes,
        poolCopyBytes=capacity.pool_copy_bytes,
        directoryPools=capacity.directory_pools,
        reclaimableBytes=capacity.reclaimable_bytes,
        reclaimableCopyBytes=capacity.reclaimable_copy_bytes,
        garbageBytes=capacity.garbage_bytes,
        thresholdRatio=capacity.threshold_ratio,
        poolRepairBytes=capacity.pool_repair_bytes,
    )


def read_capacity(response: pb.Response) -> Capacity:
    """Return the capacity in a response, or an estimate if it has none. Raises CorruptDataError."""
    info = response.getBookieInfoResponse
    if not info.HasField("capacity"):
        return estimate_capacity(info.totalDiskCapacity, info.freeDiskSpace)
    message = info.capacity
    return Capacity(
        info.totalDiskCapacity,
        info.freeDiskSpace,
        message.usableBytes,
        tuple(message.poolCopyBytes),
        tuple(message.directoryPools),
        message.reclaimableBytes,
        message.reclaimableCopyBytes,
        message.garbageBytes,
        message.thresholdRatio,
        pool_repair_bytes=tuple(message.poolRepairBytes),
    )

"""Authorizes the requests of clients with limited permissions, with one check per run of adds or reads.

| Permission | Requests |
|---|---|
| read | entry reads, batch reads, LAC reads, entry lists, long polls |
| write | adds, including deferred-sync adds; force; explicit LAC writes; the reuse of a ledger id |
| recover | fencing reads, recovery adds; bookie info that requests space for repairs |
| any | bookie info (disk space) |
| none | identity requests |
"""

from functools import cache
from typing import NamedTuple

from bkctl.formats import request_v2 as v2
from bkctl.formats import request_v3 as v3
from bkctl.formats.entry import LAC_HEADER
from bkctl.formats.frame import LENGTH_BYTES, V3_FIRST_BYTE
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.formats.result_code import ResultCode
from bkctl.security.permissions import ALL_PERMISSIONS, PERMISSIONS_HINT, Identity, Permission, denial_message
from bkctl.server.requests.handler import RequestHandler
from bkctl.server.requests.read_peer import ReadPeer
from bkctl.server.requests.rejection_log import RejectionLog
from bkctl.wire.plain_v3 import plain_add, plain_read

_HEADER_END = LENGTH_BYTES + v2.HEADER.size
_V3 = {  # except operations whose permission depends on their flags
    pb.AUTH: None,
    pb.START_TLS: None,
    pb.WRITE_LAC: Permission.WRITE,
    pb.FORCE_LEDGER: Permission.WRITE,
    pb.READ_LAC: Permission.READ,
    pb.GET_LIST_OF_ENTRIES_OF_LEDGER: Permission.READ,
    pb.GET_BOOKIE_INFO: ALL_PERMISSIONS,
}


def required_permission_v2(header: int) -> Permission | None:
    """Return the permission that a packet with this header requires, or None. Any one flag suffices."""
    _version, opcode, flags = v2.unpack_header(header)
    if opcode == v2.ADD_ENTRY:
        return Permission.RECOVER if flags & v2.RECOVERY_ADD else Permission.WRITE
    if opcode in (v2.READ_ENTRY, v2.BATCH_READ_ENTRY):
        return Permission.RECOVER if flags & v2.FENCING else Permission.READ
    return None if opcode == v2.AUTH else Permission.ADMINISTER  # no other opcode exists yet


def required_permission_v3(request: pb.Request) -> Permission | None:
    """Return the permission that a v3 request requires, or None. Any one flag suffices."""
    operation = request.header.operation
    if operation == pb.ADD_ENTRY:
        add = request.addRequest
        is_recovery = add.HasField("flag") and add.flag == pb.AddRequest.RECOVERY_ADD
        return Permission.RECOVER if is_recovery else Permission.WRITE
    if operation == pb.READ_ENTRY:
        read = request.readRequest
        fences = read.HasField("flag") and read.flag == pb.ReadRequest.FENCE_LEDGER
        return Permission.RECOVER if fences else Permission.READ
    if operation == pb.READ_LAC and request.readLacRequest.HasField("reuse"):
        return Permission.WRITE
    if operation == pb.READ_LAC and request.readLacRequest.evict:
        return Permission.WRITE | Permission.RECOVER  # either one also allows the adds that follow
    if operation == pb.GET_BOOKIE_INFO and request.getBookieInfoRequest.awaitedBytes:
        return Permission.RECOVER
    if v3.is_identity_request(request):
        return None
    return _V3.get(operation, Permission.ADMINISTER)  # no other operation exists yet


_USUAL = [
    v2.pack_header(version, opcode, flags)
    for version in (1, v2.VERSION)
    for opcode in (v2.ADD_ENTRY, v2.READ_ENTRY, v2.BATCH_READ_ENTRY)
    for flags in range(2 * v2.HIGH_PRIORITY)
]


@cache
def _allowed_headers(permissions: Permission) -> frozenset[bytes]:
    """Return the common v2 headers that are permitted, so that most checks are one set lookup."""
    return frozenset(
        v2.HEADER.pack(header) for header in _USUAL if _suffices(permissions, required_permission_v2(header))
    )


def _suffices(permissions: Permission, needed: Permission | None) -> bool:
    return needed is None or bool(needed & permissions)


class ClientPermissions(NamedTuple):
    """A client's identity and permissions, and the log for its rejected requests."""

    identity: Identity
    permissions: Permission
    rejections: RejectionLog


class AuthorizingHandler:
    """Passes permitted requests to the wrapped handler, and rejects the others with EUA."""

    def __init__(self, limits: ClientPermissions, requests: RequestHandler) -> None:
        self._identity, self._permissions, self._rejections = limits
        self._requests = requests
        self._headers = _allowed_headers(limits.permissions)
        self._may_write = Permission.WRITE in limits.permissions
        self._may_read = Permission.READ in limits.permissions

    def handle(
        self, peer: ReadPeer, buffer: bytearray, view: memoryview, start: int, stop: int, end: int
    ) -> int:
        if buffer[start + LENGTH_BYTES] != V3_FIRST_BYTE or peer.version2:
            rejected = self._rejects_v2(peer, view, start, stop)
        else:
            rejected = self._rejects_v3(peer, buffer, view, start, stop)
        return stop if rejected else self._requests.handle(peer, buffer, view, start, stop, end)

    def reject_oversized(self, peer: ReadPeer, start: bytes) -> bool:
        if start[LENGTH_BYTES] != V3_FIRST_BYTE or peer.version2:
            rejected = self._rejects_v2(peer, memoryview(start), 0, len(start))
        else:
            request = v3.decode_add_prefix(start[LENGTH_BYTES:])
            rejected = request is not None and self._reject_v3(peer, request)
        return rejected or self._requests.reject_oversized(peer, start)

    def _rejects_v2(self, peer: ReadPeer, view: memoryview, start: int, stop: int) -> bool:
        header = bytes(view[start + LENGTH_BYTES : start + _HEADER_END])
        if header in self._headers:
            return False
        needed = required_permission_v2(int.from_bytes(header))
        if needed is None or _suffices(self._permissions, needed):
            return False
        peer.version2 = True
        request = v2.decode_request(bytes(view[start + LENGTH_BYTES : stop]))
        ledger_id = reject_v2(peer, request)
        self._log_rejection(peer, needed, ledger_id)
        return True

    def _rejects_v3(self, peer: ReadPeer, buffer: bytearray, view: memoryview, start: int, stop: int) -> bool:
        if self._may_write and plain_add(buffer, start, stop) is not None:
            return False
        if self._may_read and plain_read(buffer, start, stop) is not None:
            return False
        return self._reject_v3(peer, v3.decode_request(bytes(view[start + LENGTH_BYTES : stop])))

    def _reject_v3(self, peer: ReadPeer, request: pb.Request) -> bool:
        needed = required_permission_v3(request)
        if needed is None or _suffices(self._permissions, needed):
            return False
        field = v3.REQUEST_FIELD.get(request.header.operation)
        if field is None:
            return False  # an unknown operation, which the wrapped handler rejects
        peer.send(v3.encode_response(request, ResultCode.EUA))
        self._log_rejection(peer, needed, getattr(getattr(request, field), "ledgerId", None))
        return True

    def _log_rejection(self, peer: ReadPeer, needed: Permission, ledger_id: int | None) -> None:
        reason = denial_message(self._identity, needed)
        ledger = "" if ledger_id is None else f": ledger {ledger_id}"
        self._rejections.record(reason, peer.remote_address, f"{reason}{ledger}; {PERMISSIONS_HINT}")


def reject_v2(peer: ReadPeer, request: v2.Request) -> int | None:
    """Reject a v2 request with EUA, and return its ledger id."""
    rc, response = ResultCode.EUA.rc, b""
    if isinstance(request, v2.AddRequest):
        ledger_id, entry_id = LAC_HEADER.unpack_from(request.body)
        response = v2.AddResponse(rc, ledger_id, entry_id, request.version).encode()
    elif isinstance(request, v2.ReadRequest):
        ledger_id = request.ledger_id
        response = v2.ReadResponse(rc, ledger_id, request.entry_id, version=request.version).encode()
    elif isinstance(request, v2.BatchReadRequest):
        ledger_id = request.ledger_id
        response = v2.BatchReadResponse(
            rc, ledger_id, request.entry_id, request.request_id, version=request.version
        ).encode()
    else:
        return None
    peer.send(response)
    return int(ledger_id)

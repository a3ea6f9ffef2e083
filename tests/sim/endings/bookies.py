"""Serves `FakeBookie`s over the wire protocol, so that the client's own connections take part."""

import asyncio
from struct import unpack_from
from types import SimpleNamespace
from typing import Any

from bkctl.formats import request_v2 as v2
from bkctl.formats import request_v3 as v3
from bkctl.formats.frame import V3_FIRST_BYTE, FrameDecoder
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.formats.result_code import ResultCode
from tests.unit.client.fake_cluster import FakeBookie

LATENCY_S = 1 / 1024  # sums of it are exact, so that simultaneous events stay simultaneous
_CODES = {code.error: code for code in ResultCode if code.error}


def _code(result: object) -> ResultCode:
    return _CODES.get(type(result), ResultCode.EIO) if isinstance(result, Exception) else ResultCode.EOK


def _body(result: object) -> bytes:
    return result if isinstance(result, bytes) else b""


class Connection(asyncio.Transport):
    """A client's connection, which is in `opened` until it ends. That drops the requests in flight."""

    def __init__(self, protocol: Any, bookie: FakeBookie, opened: list["Connection"]) -> None:
        super().__init__({"socket": SimpleNamespace(setsockopt=lambda *_: None)})
        self._protocol, self._bookie, self._opened = protocol, bookie, opened
        self._loop = asyncio.get_running_loop()
        self._frames = FrameDecoder()
        self._in_flight = b""
        self._polls: list[pb.Request] = []
        opened.append(self)

    def set_protocol(self, protocol: Any) -> None:
        self._protocol = protocol

    def get_write_buffer_size(self) -> int:
        return 0

    def is_closing(self) -> bool:
        return self not in self._opened

    def abort(self) -> None:
        if not self.is_closing():
            self._opened.remove(self)
            self._loop.call_soon(self._protocol.connection_lost, None)

    close = abort

    def write(self, data: Any) -> None:
        if not self._in_flight:
            self._loop.call_later(LATENCY_S, self._arrive)
        self._in_flight += data

    def _arrive(self) -> None:
        data, self._in_flight = self._in_flight, b""
        if not self.is_closing():
            self._respond(b"".join(map(self._serve, self._frames.cut(data))))
            for connection in list(self._opened):
                connection.wake_polls()

    def _respond(self, data: bytes) -> None:
        if data and not self.is_closing():
            self._protocol.data_received(data)

    def _serve(self, frame: bytes) -> bytes:
        if frame[0] == V3_FIRST_BYTE:
            return self._serve_v3(v3.decode_request(frame))
        request = v2.decode_request(frame)
        if isinstance(request, v2.AddRequest):
            ledger_id, entry_id = unpack_from(">qq", request.body)
            error = self._bookie.add(ledger_id, request.flags, entry_id, bytes(request.body))
            return v2.AddResponse(_code(error).rc, ledger_id, entry_id).encode()
        ids = request.ledger_id, request.entry_id
        found = self._read(*ids, fences=bool(request.flags & v2.FENCING))
        if isinstance(request, v2.ReadRequest):
            return v2.ReadResponse(_code(found).rc, *ids, _body(found)).encode()
        records = _body(found) and v2.pack_records([found])
        return v2.BatchReadResponse(_code(found).rc, *ids, request.request_id, records).encode()

    def _serve_v3(self, request: pb.Request) -> bytes:
        if v3.is_identity_request(request) or request.HasField("getBookieInfoRequest"):
            return v3.encode_response(request, ResultCode.EOK)
        if request.HasField("writeLacRequest"):
            self._bookie.explicit_lacs[request.writeLacRequest.ledgerId] = request.writeLacRequest.body
            return v3.encode_response(request, ResultCode.EOK)
        if request.HasField("readLacRequest"):
            ledger_id = request.readLacRequest.ledgerId
            last = self._bookie.read(ledger_id, -1)
            fields = {"lacBody": self._bookie.explicit_lacs.get(ledger_id), "lastEntryBody": _body(last)}
            return v3.encode_response(request, _code(last), **{k: v for k, v in fields.items() if v})
        assert request.HasField("readRequest"), request
        read = request.readRequest
        if read.HasField("previousLAC"):
            self._polls.append(request)
            self._loop.call_later(read.timeOut / 1000, self._end_poll, request)
            return b""
        found = self._read(read.ledgerId, read.entryId, fences=read.HasField("masterKey"))
        return v3.encode_response(request, _code(found), body=_body(found))

    def _read(self, ledger_id: int, entry_id: int, *, fences: bool) -> object:
        if fences:
            self._bookie.fenced.add(ledger_id)
        return self._bookie.read(ledger_id, entry_id)

    def _lac(self, ledger_id: int) -> int:
        packet = self._bookie.explicit_lacs.get(ledger_id)
        return max(self._bookie.lac(ledger_id), unpack_from(">qq", packet)[1] if packet else -1)

    def wake_polls(self) -> None:
        for request in list(self._polls):
            if self._lac(request.readRequest.ledgerId) > request.readRequest.previousLAC:
                self._end_poll(request)

    def _end_poll(self, request: pb.Request) -> None:
        if request in self._polls:
            self._polls.remove(request)
            lac = self._lac(request.readRequest.ledgerId)
            self._respond(v3.encode_response(request, ResultCode.EOK, maxLAC=lac))

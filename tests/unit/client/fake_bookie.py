"""A scripted bookie on a real socket, which records its requests."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from struct import unpack_from
from typing import Any

from bkctl.client.transport.pool import BookiePool
from bkctl.formats import request_v2, request_v3
from bkctl.formats.bookie_identity import BookieIdentity, BookieTarget
from bkctl.formats.frame import V3_FIRST_BYTE, FrameDecoder
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.formats.request_v2 import AddRequest, AddResponse, ReadRequest, ReadResponse
from bkctl.formats.result_code import ResultCode
from bkctl.types import Address, BookieId

B1 = BookieId("b1")


def kind_answer(request: Any) -> bytes | None:
    """Stores everything; the entry with id N is b"entry-N"; v3 requests succeed."""
    if isinstance(request, AddRequest):
        return AddResponse(0, *unpack_from(">qq", request.body)).encode()
    if isinstance(request, ReadRequest):
        entry = b"entry-%d" % request.entry_id
        return ReadResponse(0, request.ledger_id, request.entry_id, entry).encode()
    assert isinstance(request, pb.Request), request
    fields = {"body": b"v3"} if request.HasField("readRequest") else {}
    return request_v3.encode_response(request, ResultCode.EOK, **fields)


def silence(request: Any) -> bytes | None:
    return None


HANG_UP = b""  # the answer of a bookie that closes the connection


class FakeBookie:
    """`answer` gives the bytes for a decoded request, or None for silence.

    Like Apache BookKeeper, it responds to an identity request without a proof, and does not record it.
    """

    def __init__(self) -> None:
        self.answer: Callable[[Any], bytes | None] = kind_answer
        self.requests: list[Any] = []
        self.connections: list[asyncio.Transport] = []  # all that were ever made
        self.full = False  # it takes no more of them
        self.chunks = 0  # how often bytes arrived
        self.port = 0

    async def listen(self) -> asyncio.Server:
        loop = asyncio.get_running_loop()
        server = await loop.create_server(lambda: _Connection(self), "127.0.0.1", self.port)
        self.port = server.sockets[0].getsockname()[1]
        return server

    async def address(self, bookie_id: BookieId) -> BookieTarget:
        return BookieTarget(Address("127.0.0.1", self.port), BookieIdentity(bookie_id))


class _Connection(asyncio.Protocol):
    def __init__(self, bookie: FakeBookie) -> None:
        self._bookie = bookie
        self._cutter = FrameDecoder()

    def connection_made(self, transport: Any) -> None:
        self._transport = transport
        self._bookie.connections.append(transport)
        if self._bookie.full:
            transport.close()

    def data_received(self, data: bytes) -> None:
        self._bookie.chunks += 1
        for body in self._cutter.cut(data):
            decode: Any = request_v3 if body[0] == V3_FIRST_BYTE else request_v2
            request = decode.decode_request(body)
            if decode is request_v3 and request_v3.is_identity_request(request):
                self._transport.write(request_v3.encode_response(request, ResultCode.EOK))
                continue
            self._bookie.requests.append(request)
            answer = self._bookie.answer(request)
            if answer is HANG_UP:
                self._transport.close()
                break
            if answer is not None:
                self._transport.write(answer)


@asynccontextmanager
async def serving(**settings: Any) -> AsyncIterator[tuple[FakeBookie, BookiePool]]:
    """A bookie that listens, and a pool that knows it."""
    bookie = FakeBookie()
    server = await bookie.listen()
    patient = {"connect_timeout_ms": 60_000}  # also after a halt of the machine
    pool = BookiePool(bookie.address, **patient | settings)
    try:
        yield bookie, pool
    finally:
        await pool.close()
        server.close()
        for connection in bookie.connections:
            connection.abort()
        await asyncio.sleep(0)  # lets the transports close

"""Bad HTTP requests leave no reference cycles, which a bookie would never free."""

import asyncio
import logging
import socket
import struct

import pytest
import uvloop
from aiohttp import web

from bkctl.admin.http.server import HttpServer
from bkctl.errors import NotFoundError
from tests.support.reference_cycles import cyclic_garbage

pytestmark = pytest.mark.slow

_HEAD = b" HTTP/1.1\r\nHost: localhost\r\n"
_LAST = b"Connection: close\r\n\r\n"
REQUESTS = {
    "good": b"GET /metrics" + _HEAD + _LAST,
    "not HTTP": b"\0\0\0\4\2\x63\0\0",
    "bad header": b"GET /metrics" + _HEAD + b"no colon\r\n\r\n",
    "long line": b"GET /" + b"x" * 20_000 + _HEAD + _LAST,
    "bad URL": b"GET http://[/" + _HEAD + _LAST,
    "unknown path": b"GET /nothing" + _HEAD + _LAST,
    "no path": b"OPTIONS *" + _HEAD + _LAST,
    "unknown path of a foreign host": b"GET /nothing HTTP/1.1\r\nHost: other.invalid\r\n" + _LAST,
    "failing handler": b"GET /fails" + _HEAD + _LAST,
    "large body": b"PUT /reads" + _HEAD + b"Content-Length: 70000\r\n" + _LAST + b"x" * 70_000,
    "bad chunk": b"PUT /reads" + _HEAD + b"Transfer-Encoding: chunked\r\n" + _LAST + b"zz\r\n",
    "bad encoding": b"PUT /reads"
    + _HEAD
    + b"Content-Encoding: gzip\r\nContent-Length: 9\r\n"
    + _LAST
    + b"x" * 9,
    "bad expectation": b"PUT /reads" + _HEAD + b"Expect: more\r\n" + _LAST,
}
UNFINISHED = {
    "nothing": b"",
    "half a line": b"GET /metr",
    "half a body": b"PUT /reads" + _HEAD + b"Content-Length: 9\r\n\r\nx",
}


async def fails(_request: web.Request) -> web.Response:
    raise NotFoundError("no such ledger")


async def reads(request: web.Request) -> web.Response:
    return web.Response(body=await request.read())


def send(port: int, request: bytes, *, reset: bool) -> None:
    with socket.create_connection(("127.0.0.1", port)) as client:
        client.sendall(request)
        if reset:
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            return
        if request in UNFINISHED.values():
            client.shutdown(socket.SHUT_WR)
        try:
            while client.recv(65_536):
                pass
        except ConnectionResetError:
            pass


@pytest.mark.parametrize("reset", [False, True], ids=["closed", "reset"])
@pytest.mark.parametrize("name", [*REQUESTS, *UNFINISHED])
def test_a_request_leaves_no_cycle(name: str, reset: bool, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.CRITICAL, "aiohttp.server")  # a captured record would keep the cycle alive

    async def story() -> None:
        server = HttpServer(lambda: "", {"/fails": fails, "/reads": reads})
        port = await server.open("127.0.0.1", 0, "")

        async def visit() -> None:
            await asyncio.to_thread(send, port, (REQUESTS | UNFINISHED)[name], reset=reset)
            await asyncio.to_thread(send, port, REQUESTS["good"], reset=False)
            while len(asyncio.all_tasks()) > 1:
                await asyncio.sleep(0.001)

        try:
            await visit()  # imports and caches
            with cyclic_garbage() as found:
                await visit()
        finally:
            await server.close()
        assert not found, str(found)

    uvloop.run(story())

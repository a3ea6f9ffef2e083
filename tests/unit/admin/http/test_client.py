"""The client of the Java HTTP admin API, against servers that respond badly or not at all."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing

import pytest

from bkctl.admin.http.client import HttpAdminClient
from bkctl.errors import BookieHandleNotAvailableError, CorruptDataError, NotFoundError, RefusedError
from bkctl.formats.service_info import BOOKIE_RPC, HTTP, BookieServiceInfo, Endpoint
from bkctl.types import Address, BookieId

BOOKIE = BookieId("j1")


@asynccontextmanager
async def answering(answer: bytes) -> AsyncIterator[HttpAdminClient]:
    """Whatever is asked is answered with these bytes, and the connection closed."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(answer)
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    try:
        yield HttpAdminClient(Address("127.0.0.1", server.sockets[0].getsockname()[1]), timeout_s=60)
    finally:
        server.close()
        await server.wait_closed()


def told(status: str, body: bytes) -> bytes:
    return b"HTTP/1.1 %s\r\nContent-Length: %d\r\n\r\n%s" % (status.encode(), len(body), body)


@pytest.mark.parametrize(
    ("answer", "error", "words"),
    [
        (told("200 OK", b"<html>"), CorruptDataError, "did not return JSON"),
        (told("200 OK", b"{}"), CorruptDataError, "not a list of objects"),
        (told("200 OK", b"[1]"), CorruptDataError, "not a list of objects"),
        (told("404 Not Found", b"no"), NotFoundError, "was not found"),
        (told("500 Oops", b"two\nlines"), RefusedError, "returned 500: two lines"),
        (b"SSH-2.0-nothing\r\n", BookieHandleNotAvailableError, "http://127.0.0.1"),
        (told("200 OK", b"[{}] ")[:-1], BookieHandleNotAvailableError, "incomplete"),
        (
            b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % 10**30,
            BookieHandleNotAvailableError,
            "incomplete",
        ),
        (b"", BookieHandleNotAvailableError, "http://127.0.0.1"),
    ],
)
async def test_a_bad_answer_is_one_clear_line(answer: bytes, error: type[Exception], words: str) -> None:
    async with answering(answer) as java:
        with pytest.raises(error, match=words) as caught:
            await java.gc_details()
        assert "\n" not in str(caught.value)


def test_a_server_that_says_nothing_is_not_awaited() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        java = HttpAdminClient(Address("127.0.0.1", silent.getsockname()[1]), timeout_s=0.1)
        with pytest.raises(BookieHandleNotAvailableError, match=r": no response within 0\.1 s$"):
            asyncio.run(java.state())


async def test_settings_are_reported_as_a_file_has_them() -> None:
    said = b'{"ledgerDirectories": ["/a", "/b"], "bookiePort": "3181", "gcWaitTime": 600000}'
    async with answering(told("200 OK", said)) as java:
        assert await java.settings() == {
            "ledgerDirectories": "/a,/b",
            "bookiePort": "3181",
            "gcWaitTime": "600000",
        }


async def test_the_passwords_of_an_apache_bookie_are_hidden() -> None:
    said = b'{"httpServerKeyStorePassword": "s3cret", "bookkeeperClientAuthenticationParameters": "a:s3cret"}'
    async with answering(told("200 OK", said)) as java:
        assert set((await java.settings()).values()) == {"(hidden)"}


def test_an_endpoint_that_listens_everywhere_is_at_the_bookies_host() -> None:
    rpc = Endpoint("bookie", "10.0.0.7", 3181, BOOKIE_RPC)
    everywhere = BookieServiceInfo((rpc, Endpoint("httpserver", "0.0.0.0", 8080, HTTP)))
    assert HttpAdminClient.of(BOOKIE, everywhere).address == Address("10.0.0.7", 8080)
    elsewhere = BookieServiceInfo((rpc, Endpoint("httpserver", "10.0.0.8", 8080, HTTP)))
    assert HttpAdminClient.of(BOOKIE, elsewhere).address == Address("10.0.0.8", 8080)
    with pytest.raises(NotFoundError, match="no HTTP admin endpoint"):
        HttpAdminClient.of(BOOKIE, BookieServiceInfo((rpc,)))


async def test_a_chunked_response_is_decoded():
    response = b'HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\n{"a"\r\n3\r\n:1}\r\n0\r\n\r\n'
    async with answering(response) as client:
        assert await client.state() == {"a": 1}


async def test_a_cancelled_request_closes_its_connection():
    accepted = asyncio.Queue()
    async with await asyncio.start_server(lambda *pair: accepted.put_nowait(pair), "127.0.0.1", 0) as server:
        client = HttpAdminClient(Address(*server.sockets[0].getsockname()), timeout_s=3600)
        request = asyncio.create_task(client.state())
        reader, writer = await accepted.get()
        with closing(writer):
            await reader.readuntil(b"\r\n\r\n")
            request.cancel()
            assert await asyncio.wait_for(reader.read(), 60) == b""

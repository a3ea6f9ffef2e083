"""A connection can be closed at any moment without blocking the caller."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from bkctl.client.transport.connection import BookieConnection
from bkctl.errors import ClientClosedError, RequestTimeoutError
from bkctl.formats.bookie_identity import BookieTarget
from bkctl.formats.request_v2 import AddResponse, ReadRequest, ReadResponse
from bkctl.types import Address
from bkctl.wire.client_connection import ClientConnectionV2


async def test_closing_a_connection_while_it_connects_does_not_hang(monkeypatch: pytest.MonkeyPatch) -> None:
    """uvloop closes the socket of an attempt that is cancelled, and calls connection_lost no more."""
    made = asyncio.Event()

    class Transport(asyncio.Transport):
        def abort(self) -> None:
            pass  # it is closed already

    async def create_connection(protocol_of: Any, *_: object) -> None:
        protocol_of().connection_made(Transport({"socket": _Socket()}))
        made.set()
        await asyncio.Future()

    async def resolve() -> BookieTarget:
        return BookieTarget(Address("127.0.0.1", 1))

    monkeypatch.setattr(asyncio.get_running_loop(), "create_connection", create_connection)
    link = BookieConnection(
        ClientConnectionV2("b1"), "b1", resolve,
        connect_timeout_ms=60_000, on_add=lambda _: None, on_lost=lambda *_: None,
    )  # fmt: skip
    await made.wait()
    async with asyncio.timeout(30):
        await link.close(ClientClosedError("closed"))


async def test_a_response_that_arrived_while_the_process_stalled_does_not_time_out() -> None:
    async def never() -> BookieTarget:
        raise AssertionError(await asyncio.Future())

    link = BookieConnection(
        ClientConnectionV2("b1"), "b1", never,
        connect_timeout_ms=60_000, on_add=lambda _: None, on_lost=lambda *_: None,
    )  # fmt: skip
    link._loop = loop = _Clock()  # type: ignore[assignment]
    given: list[object] = []
    for entry_id in (7, 8):
        link.send_request(*link.machine.read_entries(1, [entry_id]), 5_000, given.append)
    loop.now_s = 3_600  # a lid was closed, or a machine moved
    loop.run_timers()  # before sockets are read, as uvloop does it
    link.data_received(ReadResponse(0, 1, 7, b"entry").encode())
    loop.run_timers()
    assert given == [[b"entry"]]
    for _ in range(250):
        loop.run_timers()
    assert [type(late) for late in given[1:]] == [RequestTimeoutError]
    await link.close(ClientClosedError("closed"))


class _Sent(asyncio.Transport):
    """Keeps what is written."""

    def __init__(self) -> None:
        super().__init__({"socket": _Socket()})
        self.data = b""

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self.data += data

    def is_closing(self) -> bool:
        return False

    def abort(self) -> None: ...


def _answer(entry_id: int) -> bytes:
    return ReadResponse(0, 1, entry_id, b"entry %d" % entry_id).encode()


@pytest.mark.parametrize(
    ("chunks", "taken", "given"),
    [
        ([_answer(7)], [_answer(7)], []),
        ([_answer(7)[:30], _answer(7)[30:]], [], [[b"entry 7"]]),
        ([_answer(8) + _answer(7)], [], [[b"entry 7"]]),  # a late answer to somebody who has gone
        ([AddResponse(0, 1, 7).encode(), _answer(7)], [], [[b"entry 7"]]),
    ],
)
async def test_a_sole_request_may_receive_its_response_directly(
    chunks: list[bytes], taken: list[bytes], given: list[object]
) -> None:
    """What is more than that, or less, goes the usual way."""
    link, transport = _connected()
    found: list[bytes] = []
    told: list[object] = []

    def take(data: bytes) -> bool:
        found.append(data)
        return data == _answer(7)

    link.request_immediately(*link.machine.read_entry(1, 7), 5_000, told.append, take)
    assert transport.data == ReadRequest(0, 1, 7).encode()
    for chunk in chunks:
        link.data_received(chunk)
    assert ([data for data in found if data == _answer(7)], told) == (taken, given)
    link.request_immediately(
        *link.machine.read_entry(1, 7), 5_000, told.append, take
    )  # nothing is left of the first
    link.data_received(_answer(7))
    assert (len(told), found[-1]) == (len(given), _answer(7))
    await _closed(link)
    assert len(told) == len(given)


async def test_a_payload_that_looks_like_a_response_is_not_mistaken_for_one() -> None:
    link, _ = _connected()
    told: list[object] = []
    frame = ReadResponse(0, 1, 3, _answer(7)).encode()  # of a read that was given up
    link.data_received(frame[:28])
    link.request_immediately(*link.machine.read_entry(1, 7), 5_000, told.append, lambda _: True)
    link.data_received(frame[28:])
    assert told == []
    link.data_received(_answer(7))
    assert told == [[b"entry 7"]]
    await _closed(link)


async def test_two_immediate_requests_each_get_their_own_response() -> None:
    link, _ = _connected()
    told: list[object] = []
    for entry_id in (7, 8):
        link.request_immediately(*link.machine.read_entry(1, entry_id), 5_000, told.append, lambda _: True)
    link.data_received(_answer(8))
    link.data_received(_answer(7))
    assert told == [[b"entry 8"], [b"entry 7"]]
    await _closed(link)


async def test_nothing_is_written_to_a_transport_that_is_closing() -> None:
    link, transport = _connected()
    response = link.request(*link.machine.read_entries(1, [7]), 5_000)
    transport.is_closing = lambda: True
    link.flush()
    assert transport.data == b""
    await _closed(link)
    assert isinstance(response.exception(), ClientClosedError)


def _connected() -> tuple[BookieConnection[ClientConnectionV2], _Sent]:
    async def never() -> BookieTarget:
        raise AssertionError(await asyncio.Future())

    link = BookieConnection(
        ClientConnectionV2("b1"), "b1", never,
        connect_timeout_ms=60_000, on_add=lambda _: None, on_lost=lambda *_: None,
    )  # fmt: skip
    transport = _Sent()
    link.connection_made(transport)
    return link, transport


async def _closed(link: BookieConnection[ClientConnectionV2]) -> None:
    closing = asyncio.ensure_future(link.close(ClientClosedError("closed")))
    await asyncio.sleep(0)
    link.connection_lost(None)
    await closing


class _Clock:
    """Of a loop whose timers run when a test says so."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self._timers: list[tuple[float, Callable[[], None]]] = []

    def time(self) -> float:
        return self.now_s

    def call_later(self, delay_s: float, callback: Callable[..., None], *arguments: object) -> "_Clock":
        self._timers.append((self.now_s + delay_s, partial(callback, *arguments)))
        return self

    def cancel(self) -> None:
        self._timers.clear()

    def run_timers(self) -> None:
        """Those that are due now; a timer that they set waits for the next time."""
        due, self._timers = self._timers, []
        self.now_s += 1
        for _at, callback in due:
            callback()


class _Socket:
    def setsockopt(self, *_: int) -> None:
        pass

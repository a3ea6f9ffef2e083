"""A connection is closed after a bounded silence, but not because its bookie is slow."""

import asyncio
import socket
from contextlib import asynccontextmanager

import pytest

from bkctl.client.transport import connection
from bkctl.client.transport.pool import BookiePool
from bkctl.errors import BookieHandleNotAvailableError, RequestTimeoutError
from bkctl.formats.bookie_identity import BookieTarget
from bkctl.formats.request_v2 import AddResponse, ReadResponse
from bkctl.types import Address, BookieId

pytestmark = [pytest.mark.instant, pytest.mark.fault("F72")]

BOOKIE = BookieId("b1")


class Link:
    """The transport and socket of a connection on which only the test responds."""

    def __init__(self, protocol, address):
        self.protocol, self.address = protocol, address
        self.closed_s = None
        self.options = {}

    def write(self, _data): ...

    def writelines(self, _parts): ...

    def is_closing(self):
        return self.closed_s is not None

    def get_extra_info(self, _name):
        return self

    def setsockopt(self, _level, name, value):
        self.options[name] = value

    def abort(self):
        if self.closed_s is None:
            self.closed_s = now_s()
            asyncio.get_running_loop().call_soon(self.protocol.connection_lost, None)


class Sink:
    def __init__(self):
        self.lost = []

    def adds_stored(self, *_entries): ...

    def channel_lost(self, _bookie_id, error):
        self.lost.append(error)


def now_s():
    return asyncio.get_running_loop().time()


@asynccontextmanager
async def channel_with_links(monkeypatch, connect_s=0, **timeouts):
    """Yield a channel and its connections. Each lookup returns a new address."""
    links = []

    async def locate(_bookie_id):
        return BookieTarget(Address("host", len(links)))

    async def connect(protocol, target, _credentials):
        await asyncio.sleep(connect_s)
        links.append(Link(protocol, target.address))
        protocol.connection_made(links[-1])

    monkeypatch.setattr(connection, "connect", connect)
    pool = BookiePool(locate, **timeouts)
    try:
        yield pool.channel(BOOKIE), links
    finally:
        await pool.close()


async def test_a_silent_bookie_is_looked_up_again_at_most_every_ten_seconds(monkeypatch):
    async with channel_with_links(monkeypatch, read_timeout_ms=100) as (channel, links):
        while now_s() < 60:
            with pytest.raises((RequestTimeoutError, BookieHandleNotAvailableError)):
                await channel.read_entry(1, 0)
        assert [link.address.port for link in links] == [0, 1, 2, 3, 4, 5]


@pytest.mark.parametrize(("add_timeout_ms", "limit_s"), [(5_000, 10), (60_000, 120)])
async def test_adds_without_a_response_close_the_connection_after_their_timeout(
    monkeypatch, add_timeout_ms, limit_s
):
    async with channel_with_links(monkeypatch, add_timeout_ms=add_timeout_ms) as (channel, links):
        channel.attach(1, sink := Sink())
        channel.send_adds(1, b"add")
        await asyncio.sleep(1000)
        assert limit_s <= links[0].closed_s <= 1.2 * limit_s
        assert [str(error) for error in sink.lost] == [
            f"bookie b1: no response within {limit_s} s, so the connection was closed"
        ]


async def test_a_read_that_was_cancelled_still_counts(monkeypatch):
    """A speculative read at another bookie cancels it long before its timeout."""
    async with channel_with_links(monkeypatch) as (channel, links):
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(channel.read_entry(1, 0), 2)
        await asyncio.sleep(1000)
        assert links[0].closed_s <= 12


async def test_silence_that_begins_between_two_responses_counts(monkeypatch):
    async with channel_with_links(monkeypatch) as (channel, links):
        reads = asyncio.gather(channel.read_entry(1, 0), channel.read_entry(1, 1), return_exceptions=True)
        await asyncio.sleep(1)
        links[0].protocol.data_received(ReadResponse(0, 1, 0, b"entry").encode())
        await reads
        await asyncio.sleep(1000)
        assert links[0].closed_s <= 17


async def test_a_bookie_whose_responses_are_all_late_keeps_its_connection(monkeypatch):
    async with channel_with_links(monkeypatch) as (channel, links):
        for entry_id in range(20):
            with pytest.raises(RequestTimeoutError):
                await channel.read_entry(1, entry_id)
            await asyncio.sleep(4)
            links[0].protocol.data_received(ReadResponse(0, 1, entry_id, b"entry").encode())
        assert [link.closed_s for link in links] == [None]


async def test_an_idle_connection_stays_open_and_is_probed_by_the_kernel(monkeypatch):
    async with channel_with_links(monkeypatch) as (channel, links):
        channel.send_adds(1, b"add")
        await asyncio.sleep(1)
        links[0].protocol.data_received(AddResponse(0, 1, 0).encode())
        await asyncio.sleep(1000)
        assert links[0].closed_s is None
        assert links[0].options[socket.TCP_USER_TIMEOUT] == 15_000


async def test_a_long_poll_may_be_silent_until_its_timeout(monkeypatch):
    async with channel_with_links(monkeypatch) as (channel, links):
        poll = asyncio.ensure_future(channel.long_poll(1, 0, 60_000))
        await asyncio.sleep(64)
        assert (poll.done(), links[0].closed_s) == (False, None)
        poll.cancel()


async def test_the_time_to_connect_does_not_count_as_silence(monkeypatch):
    async with channel_with_links(monkeypatch, connect_s=30, connect_timeout_ms=60_000) as (channel, links):
        channel.send_adds(1, b"add")
        await asyncio.sleep(1000)
        assert 40 <= links[0].closed_s <= 42


async def test_a_pause_of_the_client_does_not_count_as_silence(monkeypatch):
    async with channel_with_links(monkeypatch) as (channel, links):
        channel.send_adds(1, b"add")
        await asyncio.sleep(0.5)
        asyncio.get_running_loop()._now += 3600
        await asyncio.sleep(2)
        assert links[0].closed_s is None

"""A network link with a delay and a bandwidth, between any client and servers on the loopback interface.

It consists of TCP relays, which can also stop forwarding without closing their connections, as a dead machine
does. TCP's own handshakes, headers and congestion control are neither simulated nor counted.
"""

import asyncio
import re
import socket
import threading
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from typing import Any, Self

from bkctl.formats import service_info
from bkctl.formats.service_info import Endpoint
from bkctl.types import BookieId
from tests.support.zookeeper_frames import Request, parse_request, read_frame, replace_data, xid_of

ZOOKEEPER = "zookeeper"
_LOOPBACK = "127.0.0.1"
_PIECE_BYTES = 1 << 16
_BUFFER_S = 0.02  # how far a sender may be ahead of the link, so that a late timer wastes no bandwidth
_REGISTRATION = re.compile(r".*/available/(?:readonly/)?([^/]+)")

Route = Callable[[Endpoint], Endpoint]
_Pieces = AsyncIterator[tuple[bytes, int]]  # data, and the number of the round trip to which it belongs


@dataclass
class LinkCounts:
    """The traffic of a link. The bytes are by protocol: ZOOKEEPER, or that of a bookie's endpoint.

    `round_trips` is the longest chain of requests of which each was sent after the response to the one
    before. A load on the machine can raise it, unless the delay is longer than a burst of requests takes.
    """

    round_trips: int = 0
    sent_bytes: Counter[str] = field(default_factory=Counter)
    received_bytes: Counter[str] = field(default_factory=Counter)
    zookeeper_requests: Counter[Request] = field(default_factory=Counter)  # without pings


class Link:
    """Relays that share a bandwidth in each direction. They run on their own thread during a `with` block.

    `rtt_ms` and `mbit_per_s` may change at any time. A bandwidth of 0 is unlimited.
    """

    def __init__(self, rtt_ms: float = 0, mbit_per_s: float = 0) -> None:
        self.rtt_ms, self.mbit_per_s = rtt_ms, mbit_per_s
        self.counts = LinkCounts()
        self._relays: list[Relay] = []
        self._routes: dict[tuple[str, int], Relay] = {}
        self._idle_at_s = {True: 0.0, False: 0.0}  # towards the servers, and back
        self._round_trip = self._uncounted_round_trips = 0

    def __enter__(self) -> Self:
        self._loop = asyncio.SelectorEventLoop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="link", daemon=True)
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._run(self._close())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def relay(self, target_port: int, host: str = _LOOPBACK, port: int = 0) -> "Relay":
        """Relay a port of a loopback `host` to a port of 127.0.0.1."""
        return Relay(self, (host, port), (_LOOPBACK, target_port), "tcp", _Conversation)

    def reach(self, uri: str, route: Route | None = None) -> str:
        """Return a URI through which a client reaches ZooKeeper and all registered endpoints over this link.

        Args:
            uri: The metadata URI of a ZooKeeper on 127.0.0.1, without TLS.
            route: Replaces `Link.route`, for example to make bookies unreachable. A bookie that uses the
                URI must see its own endpoints unchanged, because it checks its registration.
        """

        def converse(link: Link) -> _Conversation:
            return _ZooKeeperConversation(link, route or self.route)

        def relay(server: re.Match[str]) -> str:
            return Relay(self, (_LOOPBACK, 0), (_LOOPBACK, int(server[1])), ZOOKEEPER, converse).address

        assert re.match(r"(metadata-store:)?zk\b.*127\.0\.0\.1:", uri), f"{uri} names no local ZooKeeper"
        return re.sub(r"127\.0\.0\.1:(\d+)", relay, uri)

    def route(self, endpoint: Endpoint) -> Endpoint:
        """Return the endpoint that clients see in a registration. Only a local one is relayed."""
        host = _LOOPBACK if endpoint.host in ("localhost", "0.0.0.0") else endpoint.host
        if not host.startswith("127."):
            return endpoint
        if (target := (host, endpoint.port)) not in self._routes:
            self._routes[target] = Relay(self, (host, 0), target, endpoint.protocol, _Conversation)
        return replace(endpoint, port=self._routes[target].port)

    def reset_counts(self) -> None:
        async def reset() -> None:
            self.counts, self._uncounted_round_trips = LinkCounts(), self._round_trip

        self._run(reset())

    def silence(self) -> None:
        """Discard all traffic, but keep the connections open."""
        for relay in self._relays:
            relay.is_silent = True

    def reconnect(self) -> None:
        """Close all connections, and forward the traffic of new ones."""

        async def reconnect() -> None:
            for relay in self._relays:
                await relay._disconnect()
                relay.is_silent = False

        self._run(reconnect())

    def _run(self, work: Coroutine[Any, Any, None]) -> None:
        asyncio.run_coroutine_threadsafe(work, self._loop).result()

    def _transmit(self, size_bytes: int, is_request: bool) -> float:
        """Queue data in one direction, and return the time at which its last byte is sent."""
        took_s = size_bytes * 8e-6 / self.mbit_per_s if self.mbit_per_s else 0
        self._idle_at_s[is_request] = max(self._idle_at_s[is_request], time.monotonic()) + took_s
        return self._idle_at_s[is_request]

    def _complete(self, round_trip: int) -> None:
        self._round_trip = max(self._round_trip, round_trip)
        self.counts.round_trips = self._round_trip - self._uncounted_round_trips

    async def _close(self) -> None:
        for relay in self._relays:
            self._loop.remove_reader(relay._listener)
            relay._listener.close()
        await asyncio.sleep(0)  # a task must have started in order to close its socket
        tasks = asyncio.all_tasks() - {asyncio.current_task()}
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await self._loop.shutdown_asyncgens()
        for relay in self._relays:  # a response may have added one meanwhile
            relay._listener.close()


class _Conversation:
    """A connection with an unknown protocol, whose server is assumed to respond to the latest request."""

    def __init__(self, link: Link) -> None:
        self._link = link
        self.delivered_round_trip = 0

    async def read_requests(self, reader: asyncio.StreamReader) -> _Pieces:
        while data := await reader.read(_PIECE_BYTES):
            yield data, self._link._round_trip + 1

    async def read_responses(self, reader: asyncio.StreamReader) -> _Pieces:
        while data := await reader.read(_PIECE_BYTES):
            yield data, self.delivered_round_trip


class _ZooKeeperConversation(_Conversation):
    """A connection to ZooKeeper, in which pings and events are not round trips."""

    def __init__(self, link: Link, route: Route) -> None:
        super().__init__(link)
        self._route = route
        self._is_command = False  # such as `srvr`, whose response is text
        self._awaited: dict[int, tuple[bytes, int]] = {}

    async def read_requests(self, reader: asyncio.StreamReader) -> _Pieces:
        head = await reader.readexactly(4)
        self._is_command = head.isalpha()
        handshake = b"" if self._is_command else await reader.readexactly(int.from_bytes(head))
        yield head + handshake, self._link._round_trip + 1
        while True:
            frame = await read_frame(reader)
            round_trip = self._link._round_trip + 1
            if (request := parse_request(frame)).operation != "ping":
                self._link.counts.zookeeper_requests[request] += 1
                self._awaited[xid_of(frame)] = frame, round_trip
            yield frame, round_trip

    async def read_responses(self, reader: asyncio.StreamReader) -> _Pieces:
        head = await reader.readexactly(4)
        rest = await (reader.read() if self._is_command else reader.readexactly(int.from_bytes(head)))
        yield head + rest, self.delivered_round_trip
        while True:
            frame, round_trip = await read_frame(reader), 0
            if xid_of(frame) in self._awaited:
                request, round_trip = self._awaited.pop(xid_of(frame))
                if b"/available/" in request:
                    frame = replace_data(request, frame, self._redirect)
            yield frame, round_trip

    def _redirect(self, path: str, data: bytes) -> bytes:
        if not (registration := _REGISTRATION.fullmatch(path)):
            return data
        info = service_info.decode(data, BookieId(registration[1]))
        return service_info.encode(replace(info, endpoints=tuple(map(self._route, info.endpoints))))


class Relay:
    """One listening port of a link. `is_silent` and `target_port` may change at any time."""

    def __init__(
        self,
        link: Link,
        address: tuple[str, int],
        target: tuple[str, int],
        protocol: str,
        converse: Callable[[Link], _Conversation],
    ) -> None:
        self._link, self._protocol, self._converse = link, protocol, converse
        self._target_host, self.target_port = target
        self.is_silent = False
        self.connections = 0
        self.requests = 0  # the pieces of data from clients
        self._tasks: set[asyncio.Task[None]] = set()
        self._transports: set[asyncio.WriteTransport] = set()
        self._listener = socket.create_server(address, backlog=socket.SOMAXCONN)
        self._listener.setblocking(False)
        self.port = self._listener.getsockname()[1]
        self.address = f"{address[0]}:{self.port}"
        link._relays.append(self)
        link._loop.call_soon_threadsafe(link._loop.add_reader, self._listener, self._accept)

    def disconnect(self) -> None:
        """Close the current connections."""
        self._link._run(self._disconnect())

    async def _disconnect(self) -> None:
        for transport in self._transports:
            transport.abort()

    def _accept(self) -> None:
        client, _ = self._listener.accept()
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self._link.mbit_per_s:  # so that the backlog stays with the sender
            client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 2 * _PIECE_BYTES)
        self.connections += 1
        self._tasks.add(task := asyncio.create_task(self._serve(client)))
        task.add_done_callback(self._tasks.discard)

    @asynccontextmanager
    async def _open(self, **where: Any) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
        reader, writer = await asyncio.open_connection(**where)
        writer.transport.set_write_buffer_limits(0)  # after `drain`, an abort loses nothing
        self._transports.add(writer.transport)
        try:
            yield reader, writer
        finally:
            self._transports.remove(writer.transport)
            writer.transport.abort()

    async def _serve(self, client: socket.socket) -> None:
        conversation = self._converse(self._link)

        def on_request(round_trip: int) -> None:
            conversation.delivered_round_trip = round_trip

        with suppress(OSError):
            async with (
                self._open(sock=client) as (from_client, to_client),
                self._open(host=self._target_host, port=self.target_port) as (from_server, to_server),
                asyncio.TaskGroup() as group,
            ):
                for pieces, writer, on_arrival in (
                    (conversation.read_requests(from_client), to_server, on_request),
                    (conversation.read_responses(from_server), to_client, self._link._complete),
                ):
                    in_flight: asyncio.Queue[Any] = asyncio.Queue()
                    group.create_task(self._send(pieces, in_flight, writer, writer is to_server))
                    group.create_task(_deliver(in_flight, writer, on_arrival))

    async def _send(
        self, pieces: _Pieces, in_flight: asyncio.Queue[Any], writer: asyncio.StreamWriter, is_request: bool
    ) -> None:
        link = self._link
        with suppress(OSError, asyncio.IncompleteReadError):
            async for data, round_trip in pieces:
                self.requests += is_request
                if self.is_silent:
                    continue
                counted = link.counts.sent_bytes if is_request else link.counts.received_bytes
                counted[self._protocol] += len(data)
                sent_s = link._transmit(len(data), is_request)
                in_flight.put_nowait((sent_s + link.rtt_ms / 2000, data, round_trip))
                await _sleep_until(sent_s - _BUFFER_S)
                await writer.drain()
        in_flight.put_nowait(None)


async def _deliver(
    in_flight: asyncio.Queue[Any], writer: asyncio.StreamWriter, on_arrival: Callable[[int], None]
) -> None:
    with suppress(OSError):
        while piece := await in_flight.get():
            due_s, data, round_trip = piece
            await _sleep_until(due_s)
            on_arrival(round_trip)
            writer.write(data)
            await writer.drain()
    writer.close()


async def _sleep_until(due_s: float) -> None:
    if (left_s := due_s - time.monotonic()) > 0:
        await asyncio.sleep(left_s)


@asynccontextmanager
async def silent_relay(target_port: int, host: str, port: int = 0) -> AsyncIterator[Relay]:
    """Yield the only relay of a link without limits, for a test that silences or disconnects it."""
    with Link() as link:
        yield link.relay(target_port, host, port)

"""A cluster behind a narrow link in virtual time, for tests with the marker `instant`.

The client, its connections and the wire protocol are real, and the bookies are `FakeBookie`s. The link
accepts any amount of data at once, as the large buffers of a tunnel do, so the client learns of its progress
only from responses. The metadata store responds at once; `ping` shows what its session would experience.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from struct import unpack_from
from typing import Any
from unittest.mock import patch

from bkctl.client.bookkeeper import BookKeeper
from bkctl.client.settings import ClientSettings
from bkctl.client.transport.pool import BookiePool
from bkctl.formats import request_v2 as v2
from bkctl.formats import request_v3 as v3
from bkctl.formats.bookie_identity import BookieTarget
from bkctl.formats.entry_batch import CONSECUTIVE
from bkctl.formats.frame import V3_FIRST_BYTE
from bkctl.formats.result_code import ResultCode
from bkctl.types import Address, BookieId
from tests.sim.endings.bookies import Connection
from tests.unit.client.fake_cluster import FakeCluster

_PACKET_S = 0.005
_PACKET_BYTES_MIN = 8 * 1024

Receiver = Callable[[bytes], object]


class Direction:
    """One direction of a link. With `is_fair`, the connections take turns, and otherwise they share a queue.

    `mbit_per_s` may change at any time.
    """

    def __init__(self, mbit_per_s: float, delay_s: float = 0, is_fair: bool = True) -> None:
        self.mbit_per_s, self.delay_s, self.is_fair = mbit_per_s, delay_s, is_fair
        self.carried_bytes = 0
        self.busy_s = 0.0
        self._queues: dict[Receiver | None, deque[tuple[memoryview, Receiver]]] = {}
        self._is_busy = False

    def send(self, data: bytes, receive: Receiver) -> None:
        queue = self._queues.setdefault(receive if self.is_fair else None, deque())
        queue.append((memoryview(data), receive))
        if not self._is_busy:
            self._transmit()

    def _transmit(self) -> None:
        self._is_busy = bool(self._queues)
        if not self._is_busy:
            return
        bytes_per_s = self.mbit_per_s * 125_000
        queue = self._queues.pop(key := next(iter(self._queues)))
        packet, receive, size = b"", queue[0][1], max(_PACKET_BYTES_MIN, int(bytes_per_s * _PACKET_S))
        while queue and queue[0][1] == receive and (room := size - len(packet)):
            data, _ = queue.popleft()
            packet += data[:room]
            if len(data) > room:
                queue.appendleft((data[room:], receive))
        if queue:
            self._queues[key] = queue
        loop, took_s = asyncio.get_running_loop(), len(packet) / bytes_per_s
        self.carried_bytes += len(packet)
        self.busy_s += took_s
        loop.call_later(took_s + self.delay_s, receive, packet)
        loop.call_later(took_s, self._transmit)


class DistantCluster(FakeCluster):
    """Bookies b1, b2, ..., which all clients reach through the directions `up` and `down`.

    Of a bookie's faults, `down`, `silent` and `refuse` apply.

    Attributes:
        intakes: A further bottleneck for the requests to a slow bookie.
        outlets: The same for its responses.
        hung_ledgers: The ledgers whose adds get no response.
        handshake_round_trips: What a new connection needs, which is more with TLS.
    """

    def __init__(self, count: int, mbit_per_s: float, rtt_ms: float, *, is_fair: bool = True) -> None:
        super().__init__(count)
        self.up, self.down = (Direction(mbit_per_s, rtt_ms / 2000, is_fair) for _ in range(2))
        self.intakes: dict[BookieId, Direction] = {}
        self.outlets: dict[BookieId, Direction] = {}
        self.hung_ledgers: set[int] = set()
        self.handshake_round_trips = 1
        self.connections: list[Connection] = []

    async def ping(self) -> float:
        """Make a round trip on a connection of its own, and return its duration."""
        loop, returned = asyncio.get_running_loop(), asyncio.Event()
        started_s = loop.time()
        self.up.send(b"ping", lambda data: self.down.send(data, lambda _: returned.set()))
        await returned.wait()
        return loop.time() - started_s

    @asynccontextmanager
    async def client(self, **settings: Any) -> AsyncIterator[BookKeeper]:
        chosen = ClientSettings(**settings)
        pool = BookiePool(
            self._locate,
            connect_timeout_ms=chosen.connect_timeout_ms,
            read_timeout_ms=chosen.read_timeout_ms,
            add_timeout_ms=chosen.add_timeout_ms,
        )
        async with self.nearby_client():  # it registers the bookies
            metadata = await self._metadata()
        with patch.object(asyncio.get_running_loop(), "create_connection", self._connect):
            async with BookKeeper(metadata, pool, chosen) as client:
                yield client

    nearby_client = FakeCluster.client
    """A client that bypasses the link, to prepare or check a test."""

    async def _locate(self, bookie_id: BookieId) -> BookieTarget:
        return BookieTarget(Address("127.0.0.1", int(bookie_id[1:])))

    async def _connect(self, factory: Callable[[], Any], _host: str, port: int) -> Any:
        for _ in range(self.handshake_round_trips):
            await self.ping()
        if self.bookies[bookie_id := BookieId(f"b{port}")].down:
            raise ConnectionRefusedError("connection refused")
        protocol = factory()
        protocol.connection_made(transport := _DistantConnection(protocol, self, bookie_id))
        return transport, protocol


class _DistantConnection(Connection):
    def __init__(self, protocol: Any, cluster: DistantCluster, bookie_id: BookieId) -> None:
        super().__init__(protocol, cluster.bookies[bookie_id], cluster.connections)
        self._cluster, self._bookie_id = cluster, bookie_id

    def write(self, data: Any) -> None:
        self._cluster.up.send(bytes(data), self._take_in)

    def _take_in(self, data: bytes) -> None:
        if (intake := self._cluster.intakes.get(self._bookie_id)) is not None:
            intake.send(data, self._process)
        else:
            self._process(data)

    def _process(self, data: bytes) -> None:
        if self._bookie.down:
            self.abort()
        elif not self._bookie.silent:
            self._in_flight = data
            self._arrive()

    def _respond(self, data: bytes) -> None:
        if data and (outlet := self._cluster.outlets.get(self._bookie_id)) is not None:
            outlet.send(data, self._send_down)
        else:
            self._send_down(data)

    def _send_down(self, data: bytes) -> None:
        if data:
            self._cluster.down.send(data, super()._respond)

    def _serve(self, frame: bytes) -> bytes:
        request = None if frame[0] == V3_FIRST_BYTE else v2.decode_request(frame)
        if isinstance(request, v2.BatchReadRequest) and (bodies := self._read_batch(request)):
            ids = request.ledger_id, request.entry_id, request.request_id
            response = v2.BatchReadResponse(0, *ids, v2.pack_records(bodies)).encode()
            return response[:6] + (request.flags & v2.STRIPED).to_bytes(2) + response[8:]
        is_add = isinstance(request, v2.AddRequest)
        if is_add and unpack_from(">q", request.body)[0] in self._cluster.hung_ledgers:
            return b""
        return super()._serve(frame)

    def _read_batch(self, request: v2.BatchReadRequest) -> list[bytes]:
        entries, bodies, room = self._bookie.ledgers.get(request.ledger_id, {}), [], request.bytes_max
        for entry_id in (request.pattern or CONSECUTIVE).entry_ids(request.entry_id):
            room -= len(body := entries.get(entry_id, b"")) + 4
            if not body or (bodies and (room < 0 or len(bodies) == request.count_max)):
                break
            bodies.append(body)
        return bodies

    def _serve_v3(self, request: Any) -> bytes:
        if request.HasField("addRequest"):
            add = request.addRequest
            error = self._bookie.add(add.ledgerId, 0, add.entryId, add.body)
            return v3.encode_response(request, ResultCode.EIO if error else ResultCode.EOK)
        if request.HasField("forceLedgerRequest"):
            return v3.encode_response(request, ResultCode.EOK)
        return super()._serve_v3(request)

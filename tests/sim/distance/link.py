"""The link between an operator and a cluster, which delays and counts the requests of all protocols."""

import asyncio
from collections import deque
from contextlib import asynccontextmanager
from contextvars import Context, ContextVar

from bkctl.metadata.api import Node
from bkctl.metadata.drivers.memory import MemoryTree
from bkctl.runtime.tasks import together
from tests.support.simulated_loop import SimulatedLoop

ROUND_TRIP_S = 0.05
BYSTANDER = 9_999  # a ledger that no command names, so that only a scan reads it


class Link:
    """A simulated network link that counts round trips.

    `trips` is the longest chain of requests in which each was sent after the response to the one before.
    Unlike the elapsed time, it omits a command's deliberate pauses. TCP's handshakes are not counted.
    """

    def __init__(self, round_trip_s=ROUND_TRIP_S):
        self.trips = self.sessions = self.scans = 0
        self.trace = []
        self._delay_s = round_trip_s / 2
        self._in_flight = deque()  # the event loop does not keep the order of simultaneous timers

    def send(self, what):
        """Record a request, and return its position in the chain."""
        self.trace.append((self.trips + 1, what))
        return self.trips + 1

    def receive(self, position):
        self.trips = max(self.trips, position)

    def deliver(self, callback):
        self._in_flight.append(callback)
        asyncio.get_running_loop().call_later(self._delay_s, lambda: self._in_flight.popleft()())

    async def cross(self):
        arrived = asyncio.Event()
        self.deliver(arrived.set)
        await arrived.wait()

    @asynccontextmanager
    async def request(self, what):
        """Run the block at the far end."""
        position = self.send(what)
        await self.cross()
        try:
            yield
        finally:
            await self.cross()
            self.receive(position)


current_link = ContextVar("current_link", default=None)
"""The link of the running command. The cluster's own tasks have none."""


def _delayed(name):
    async def call(self, *arguments, **options):
        path = "" if not arguments else arguments[0][0].path if name == "multi" else arguments[0]
        async with self.request(f"{name} {path}"):
            self.link.sessions += name == "open"
            if name == "get":
                self.count_scans([path])
            return await getattr(MemoryTree, name)(self, *arguments, **options)

    return call


class DistantTree(MemoryTree):
    """A session in which each call is one request, as with ZooKeeper."""

    def __init__(self, store):
        super().__init__(store)
        self.link = current_link.get()

    open, get, exists, children = map(_delayed, ("open", "get", "exists", "children"))
    create, set, delete, multi, sync = map(_delayed, ("create", "set", "delete", "multi", "sync"))

    @asynccontextmanager
    async def request(self, what):
        clock = asyncio.get_running_loop().time
        sent_s = clock()
        try:
            async with self.link.request(what):
                yield
        finally:
            if not asyncio.current_task().cancelling():
                self.pace.record_response(clock() - sent_s)

    async def in_order(self, *reads):
        return list(await together(*(read() for read in reads)))

    async def get_many(self, paths):
        if not paths:
            return []
        async with self.request(f"get_many {paths[0]}"):
            await self._request()
            self.count_scans(paths)
            return [node and Node(node.data, node.stat()) for node in map(self._store.find, paths)]

    async def close(self):
        if not self._closed:
            await super().close()
            async with self.link.request("close"):
                pass

    def count_scans(self, paths):
        self.link.scans += f"/ledgers/00/0000/L{BYSTANDER}" in paths


class _End(asyncio.Protocol):
    """One side of a relayed connection. A response belongs to the last request that has arrived."""

    def __init__(self, link, *, faces_bookie):
        self._link, self._faces_bookie = link, faces_bookie
        self.position = 0

    def connection_made(self, transport):
        self.transport = transport

    def data_received(self, data):
        position = self.position if self._faces_bookie else self._link.send("bookie")
        self._link.deliver(lambda: self.other.forward(data, position))

    def forward(self, data, position):
        self.position = position
        if not self.transport.is_closing():
            self.transport.write(data)
            if not self._faces_bookie:
                self._link.receive(position)

    def connection_lost(self, error):
        self._link.deliver(self.other.transport.close)


class DistantLoop(SimulatedLoop):
    """Relays a command's connections over its link."""

    async def create_connection(self, factory, host, port, **_options):
        connect = super().create_connection
        if (link := current_link.get()) is None:
            return await connect(factory, host, port)
        near, far = _End(link, faces_bookie=False), _End(link, faces_bookie=True)
        near.other, far.other = far, near
        await self.create_task(connect(lambda: far, host, port), context=Context())
        relay = await self.create_server(lambda: near, sock=self.bind(0))
        return await connect(factory, host, relay.number)

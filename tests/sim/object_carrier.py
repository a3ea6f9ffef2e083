"""Carries requests as Python objects, each of which may be delayed, lost or duplicated (mode A).

This is more hostile than TCP, which preserves order. These channels replace the client's production channels.
`byte_carrier` has the same interface for encoded requests.
"""

import asyncio
import operator
from collections.abc import Callable, Sequence
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any

from bkctl.client.transport.channel import AddSink
from bkctl.client.transport.handshake import NO_CREDENTIALS
from bkctl.errors import BookieHandleNotAvailableError, BookKeeperError, RequestTimeoutError
from bkctl.formats.availability import Availability
from bkctl.formats.disk_parts import Capacity, estimate_capacity
from bkctl.formats.entry_batch import CONSECUTIVE, EntryBatch
from bkctl.formats.request_v2 import pack_records
from bkctl.runtime.deadlines import Deadlines
from bkctl.server.requests.reads import LAST_ENTRY
from bkctl.types import BookieId
from bkctl.wire.events import Contents, LongPollResponse
from tests.sim.bookie_node import BookieNode
from tests.sim.world import MS

if TYPE_CHECKING:
    from tests.sim.cluster import Cluster
    from tests.sim.programs import Program

Reply = Callable[[object], None]


class ObjectChannel:
    """A replacement for `BookieChannel`, with the methods that the client calls."""

    supports_batch_reads = supports_patterns = True

    def __init__(self, carrier: "ObjectCarrier", program: "Program", bookie_id: BookieId) -> None:
        self.program = program
        self.bookie_id = bookie_id
        self.outstanding_bytes = 0
        self.sent = False  # whether adds were sent since the last simulated disconnect
        self._carrier = carrier
        self._node = carrier.cluster.bookies[bookie_id]
        self._sinks: dict[int, AddSink] = {}

    def attach_writer(self, ledger_id: int, sink: AddSink, *_adds: object) -> None:
        self.attach(ledger_id, sink)

    def attach(self, ledger_id: int, sink: AddSink) -> None:
        assert self._sinks.setdefault(ledger_id, sink) is sink

    def detach(self, ledger_id: int) -> None:
        self._sinks.pop(ledger_id, None)

    # -- adds ----------------------------------------------------------------------------------------

    is_congested = False

    def are_adds_delayed(self, _submitted_s: float, _timeout_s: float) -> bool:
        return False

    is_response_delayed = are_adds_delayed
    round_trip_s = 0.0

    def is_read_delayed(self, _sent_s: float, _timeout_s: float, _now_s: float) -> bool:
        return False

    def send_adds(self, ledger_id: int, block: bytes | bytearray | list[Any]) -> None:
        frames = b"".join(block) if isinstance(block, list) else bytes(block)
        self.program.check_sent(self.bookie_id, frames)
        self._send(ledger_id, lambda response: self._node.add(frames, response))

    def send_adds_of(self, ledger_ids: Sequence[int], frames: bytes) -> None:
        (ledger_id,) = ledger_ids
        self.send_adds(ledger_id, frames)

    def send_deferred_adds(
        self, ledger_id: int, first_entry_id: int, bodies: Sequence[bytes], master_key: bytes
    ) -> None:
        self.program.check_deferred(self.bookie_id, bodies)
        entries = list(enumerate(bodies, first_entry_id))
        self._send(ledger_id, lambda response: self._node.add_deferred(master_key, entries, response))

    def _send(
        self, ledger_id: int, add: Callable[[Callable[[int, BookKeeperError | None], None]], None]
    ) -> None:
        node, send, name = self._node, self._carrier.cluster.network.send, self.program.name

        def response(entry_id: int, error: BookKeeperError | None) -> None:
            send(name, self.bookie_id, 1, lambda: self._deliver_response(ledger_id, entry_id, error))

        self.sent = True
        send(name, self.bookie_id, 0, lambda: node.run(lambda: add(response)))
        if not node.up:
            self._carrier.lose(self)

    def _deliver_response(self, ledger_id: int, entry_id: int, error: BookKeeperError | None) -> None:
        sink = self._sinks.get(ledger_id)
        if sink is None:
            return
        if error is None:
            self.program.loop.post_event(sink.adds_stored, self.bookie_id, entry_id, entry_id)
        else:
            self.program.loop.post_event(sink.add_failed, self.bookie_id, entry_id, error)

    def lost(self) -> None:
        """Report a lost connection to the senders of adds."""
        self.sent = False
        for sink in list(self._sinks.values()):
            sink.channel_lost(self.bookie_id, BookieHandleNotAvailableError(f"{self.bookie_id} is down"))

    # -- requests ------------------------------------------------------------------------------------

    async def _call(self, request: Callable[[BookieNode, Reply], None], timeout_ms: int = 0) -> Any:
        """Send a request, and return its response. Raises an error response, or RequestTimeoutError."""
        future: asyncio.Future[Any] = self.program.loop.create_future()

        def settle(response: object) -> None:
            if not future.done():
                future.set_result(response)

        self._request(request, settle, timeout_ms)
        response = await future
        if isinstance(response, BookKeeperError):
            raise response
        return response

    def _request(
        self, request: Callable[[BookieNode, Reply], None], then: Reply, timeout_ms: int = 0
    ) -> None:
        program, bookie_id, node = self.program, self.bookie_id, self._node
        send, loop = self._carrier.cluster.network.send, program.loop
        waiting = True

        def settle(response: object) -> None:
            nonlocal waiting
            if waiting:
                waiting = False
                timer.cancel()
                then(response)

        def reply(response: object) -> None:
            send(program.name, bookie_id, 1, lambda: loop.post_event(settle, response))

        send(program.name, bookie_id, 0, lambda: node.run(lambda: request(node, reply)))
        timeout_s = (timeout_ms + program.settings.read_timeout_ms) / 1000
        timer = loop.call_later(timeout_s, settle, RequestTimeoutError(f"{bookie_id} did not response"))

    async def read_entry(
        self, ledger_id: int, entry_id: int, *, fence_key: bytes | None = None, high_priority: bool = False
    ) -> bytes:
        if fence_key is None:
            response = await self._call(lambda node, reply: reply(node.read(ledger_id, entry_id)))
        else:
            response = await self._call(
                lambda node, reply: node.fencing_read(ledger_id, entry_id, fence_key, reply)
            )
        assert isinstance(response, bytes)
        return response

    async def read_last(
        self, ledger_id: int, *, fence_key: bytes | None = None, identity: bytes | None = None
    ) -> bytes:
        return await self.read_entry(ledger_id, LAST_ENTRY, fence_key=fence_key)

    async def read_entries(self, ledger_id: int, entry_ids: Sequence[int]) -> list[bytes | BookKeeperError]:
        if not entry_ids:
            return []

        return list(await self._call(partial(_read_entries, ledger_id, entry_ids)))

    def request_entry(self, ledger_id: int, entry_id: int, then: Reply, _take: object) -> None:
        self._request(partial(_read_entries, ledger_id, [entry_id]), then)

    def request_entries(self, ledger_id: int, entry_ids: Sequence[int], then: Reply) -> None:
        def deliver(response: Any) -> None:
            then(
                response
                if isinstance(response, BookKeeperError)
                else [*zip(entry_ids, response, strict=True)]
            )

        self._request(partial(_read_entries, ledger_id, entry_ids), deliver)

    async def batch_read(
        self, ledger_id: int, first_entry_id: int, count_max: int, _bytes_max: int, pattern=CONSECUTIVE
    ) -> EntryBatch:
        def read(node: BookieNode, reply: Reply) -> None:
            found: list[bytes] = []
            for entry_id in islice(pattern.entry_ids(first_entry_id), count_max):
                entry = node.read(ledger_id, entry_id)
                if isinstance(entry, BookKeeperError):
                    reply(found or entry)
                    return
                found.append(entry)
            reply(found)

        return EntryBatch(pack_records(await self._call(read)))

    async def read_lac(self, ledger_id: int) -> tuple[bytes | None, bytes | None]:
        response: tuple[bytes | None, bytes | None] = await self._call(
            lambda node, reply: reply(node.read_lac(ledger_id))
        )
        return response

    async def contents(self, ledger_id: int, identity: bytes, *, evict: bool) -> Contents:
        result: Contents = await self._call(lambda _node, reply: reply(Contents.UNKNOWN))
        return result

    async def write_lac(self, ledger_id: int, lac: int, master_key: bytes, body: bytes) -> None:
        self._carrier.cluster.oracle.lac_sent(lac)
        await self._call(lambda node, reply: node.write_lac(ledger_id, lac, master_key, body, reply))

    async def long_poll(self, ledger_id: int, previous_lac: int, timeout_ms: int) -> LongPollResponse:
        def poll(node: BookieNode, reply: Reply) -> None:
            node.long_poll(ledger_id, previous_lac, timeout_ms * MS, reply)

        lac, body = await self._call(poll, timeout_ms)
        return LongPollResponse(-1 if body is None else previous_lac + 1, body, lac)

    async def force_ledger(self, ledger_id: int) -> None:
        await self._call(lambda node, reply: node.force(ledger_id, reply))

    async def capacity(self, awaited_bytes: Sequence[int] = ()) -> Capacity:
        return estimate_capacity(1 << 40, 1 << 40)

    async def list_entries(self, ledger_id: int, identity: bytes | None = None) -> Availability:
        listed: Availability = await self._call(lambda node, reply: node.list_entries(ledger_id, reply))
        return listed


def _read_entries(ledger_id: int, entry_ids: Sequence[int], node: BookieNode, reply: Reply) -> None:
    reply([node.read(ledger_id, entry_id) for entry_id in entry_ids])


class ObjectPool:
    """A replacement for one program's `BookiePool`."""

    credentials = NO_CREDENTIALS

    def __init__(self, carrier: "ObjectCarrier", program: "Program") -> None:
        self._carrier = carrier
        self._program = program
        self.channels: dict[tuple[BookieId, bool, bool], ObjectChannel] = {}
        self.deadlines = Deadlines(operator.call)

    def channel(
        self, bookie_id: BookieId, *, recovery: bool = False, replication: bool = False
    ) -> ObjectChannel:
        key = bookie_id, recovery, replication
        channel = self.channels.get(key)
        if channel is None:
            channel = self.channels[key] = ObjectChannel(self._carrier, self._program, bookie_id)
        return channel

    async def close(self) -> None:
        self.deadlines.clear()


async def _learn_nothing(_bookie_ids: object) -> None:
    """Do nothing, because these channels have no addresses."""


class ObjectCarrier:
    """Creates pools, and notifies the senders of adds if they can detect that a bookie has crashed."""

    def __init__(self, cluster: "Cluster") -> None:
        self.cluster = cluster
        self._pools: list[ObjectPool] = []
        self._unaware: dict[ObjectChannel, None] = {}  # cut off when the bookie crashed

    def pool(self, program: "Program") -> Any:
        program.store.addresses.prefetch = _learn_nothing  # type: ignore[method-assign]
        pool = ObjectPool(self, program)
        self._pools.append(pool)
        return pool

    def lose(self, channel: ObjectChannel) -> None:
        self.cluster.world.after(1, lambda: channel.program.loop.post_event(channel.lost))

    def crashed(self, bookie_id: BookieId) -> None:
        for pool in self._pools:
            for channel in pool.channels.values():
                if channel.bookie_id != bookie_id or not channel.sent:
                    continue
                if self.cluster.network.link(channel.program.name, bookie_id).open:
                    self.lose(channel)
                else:
                    self._unaware[channel] = None

    def cut(self, program: str, bookie_id: BookieId) -> None:
        """Do nothing, because only timeouts reveal a partition."""

    def joined(self, program: str, bookie_id: BookieId) -> None:
        for channel in list(self._unaware):
            if (channel.program.name, channel.bookie_id) == (program, bookie_id):
                del self._unaware[channel]
                self.lose(channel)

    def move(self, bookie_id: BookieId, successor: BookieId) -> None:
        """Do nothing, because these channels have no addresses."""

    def update_name(self, bookie_id: BookieId) -> None:
        """Do nothing, because these channels have no addresses."""

    def silence(self, bookie_id: BookieId) -> None:
        """Do nothing, because these channels have no connections."""

    def killed(self, program: "Program") -> None:
        """Do nothing, because a killed program receives no events."""

    def heal(self) -> None:
        for channel in list(self._unaware):
            self.joined(channel.program.name, channel.bookie_id)

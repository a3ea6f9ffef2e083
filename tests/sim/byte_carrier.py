"""Carries encoded requests over connections that fragment, coalesce and break (modes B and C).

The client uses its production pool and channels with both protocol versions. The bookie uses the server's
`Connection` and its dispatcher.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from bkctl.client.transport.channel import BookieChannel
from bkctl.client.transport.pool import BookiePool
from bkctl.errors import CorruptDataError
from bkctl.formats.frame import FrameDecoder
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.formats.request_v2 import HIGH_PRIORITY, RECOVERY_ADD
from bkctl.formats.request_v3 import encode
from bkctl.quorum.pending import entries_in
from bkctl.types import BookieId
from tests.sim.connection import SimConnection
from tests.sim.world import MS

if TYPE_CHECKING:
    from tests.sim.cluster import Cluster
    from tests.sim.programs import Program

_VERSION_3 = 0.3  # the share of programs that send adds with protocol version 3


class _Pool(BookiePool):
    """The production pool, extended to report adds to the oracle."""

    def __init__(self, program: "Program", version_3: bool) -> None:
        settings = program.settings
        super().__init__(
            program.store.addresses.locate,
            connect_timeout_ms=settings.connect_timeout_ms,
            read_timeout_ms=settings.read_timeout_ms,
        )
        # As with the default settings. The production minimum would outlast every plan.
        self._silence_ms = 2 * max(settings.read_timeout_ms, settings.add_timeout_ms)
        self._program = program
        self._version_3 = version_3

    def channel(self, bookie_id: BookieId, **kind: bool) -> BookieChannel:
        known = len(self._channels)
        channel = super().channel(bookie_id, **kind)
        if len(self._channels) > known:
            add = (
                partial(_send_version_3, self._program, channel) if self._version_3 else channel.send_adds_of
            )
            channel.send_adds_of = partial(self._send, bookie_id, add)  # type: ignore[method-assign]
            deferred = partial(self._send_deferred, bookie_id, channel.send_deferred_adds)
            channel.send_deferred_adds = deferred  # type: ignore[method-assign]
        return channel

    def _send(
        self,
        bookie_id: BookieId,
        add: Callable[[Sequence[int], bytes], None],
        ledger_ids: Sequence[int],
        frames: bytes,
    ) -> None:
        self._program.check_sent(bookie_id, frames)
        add(ledger_ids, frames)

    def _send_deferred(
        self,
        bookie_id: BookieId,
        add: Callable[..., None],
        ledger_id: int,
        first: int,
        bodies: Sequence[bytes],
        key: bytes,
    ) -> None:
        self._program.check_deferred(bookie_id, bodies)
        add(ledger_id, first, bodies, key)


def _send_version_3(
    program: "Program", channel: BookieChannel, ledger_ids: Sequence[int], frames: bytes
) -> None:
    """Send adds with protocol version 3, which is the Java client's default."""
    (ledger_id,) = ledger_ids
    flags = int.from_bytes(frames[6:8], "big")
    for entry_id, body in entries_in(frames):
        link = channel._open_v3()
        link.add_ledger_ids.add(ledger_id)
        key = program.cluster.digester.master_key
        frame = _durable_add(link.machine.deferred_adds(ledger_id, entry_id, [body], key), flags)
        link.send(frame, (ledger_id, entry_id))


class ByteCarrier:
    """A carrier of encoded requests, with the interface of `ObjectCarrier`."""

    def __init__(self, cluster: "Cluster") -> None:
        self.cluster = cluster
        self.world = cluster.world
        self.random = self.world.stream("connections")
        self._connections: dict[SimConnection, None] = {}
        self._stale_names: dict[BookieId, BookieId] = {}  # the bookie to which a name resolves instead

    def pool(self, program: "Program") -> BookiePool:
        program.loop.connect = partial(self._connect, program)
        return _Pool(program, self.random.random() < _VERSION_3)

    # -- connections ---------------------------------------------------------------------------------

    async def _connect(self, program: "Program", factory: Callable[[], Any], host: str) -> Any:
        """Connect to a bookie, or hang during a partition. Raises ConnectionRefusedError."""
        bookie_id = self._stale_names.get(BookieId(host), BookieId(host))
        if bookie_id != host:
            self.world.covered["connection to the wrong bookie"] += 1
        network, node = self.cluster.network, self.cluster.bookies[bookie_id]
        await asyncio.sleep(self.random.random() * network.conditions.delay_us_max / 1e6)
        if not network.link(program.name, bookie_id).open:
            self.world.covered["connect during a partition"] += 1
            await program.loop.create_future()
        if not node.up:
            raise ConnectionRefusedError(f"no bookie listens at {host}")
        connection = SimConnection(self, program, bookie_id)
        self._connections[connection] = None
        client, server = connection.ends
        server.protocol = node.accept(lambda _connection: None)
        server.protocol.connection_made(server)
        client.protocol = factory()
        client.protocol.connection_made(client)
        return client, client.protocol

    def forget(self, connection: SimConnection) -> None:
        self._connections.pop(connection, None)

    def _of(self, program: str | None, bookie_id: str | None) -> list[SimConnection]:
        return [
            c
            for c in self._connections
            if program in (None, c.program.name) and bookie_id in (None, c.bookie_id)
        ]

    def crashed(self, bookie_id: BookieId) -> None:
        responses_lost = self.random.random() < 0.5
        for connection in self._of(None, bookie_id):
            connection.crashed(responses_lost)

    def cut(self, program: str, bookie_id: BookieId) -> None:
        for connection in self._of(program, bookie_id):
            connection.stuck = True

    def joined(self, program: str, bookie_id: BookieId) -> None:
        for connection in self._of(program, bookie_id):
            if connection.stuck and not connection.silent:
                connection.break_(int(self.random.random() * MS))

    def move(self, bookie_id: BookieId, successor: BookieId) -> None:
        """Move a bookie. Its name still resolves to the old address, which now belongs to `successor`."""
        self._stale_names[bookie_id] = successor
        for connection in self._of(None, bookie_id):
            if not connection.stuck:
                connection.break_(int(self.random.random() * MS))

    def update_name(self, bookie_id: BookieId) -> None:
        self._stale_names.pop(bookie_id, None)

    def silence(self, bookie_id: BookieId) -> None:
        """Drop all further data on a bookie's connections without notice, even after `heal`."""
        for connection in self._of(None, bookie_id):
            self.world.covered["connection goes silent"] += 1
            connection.stuck = connection.silent = True

    def killed(self, program: "Program") -> None:
        for connection in self._of(program.name, None):
            connection.ends[0].abort()

    def heal(self) -> None:
        self._stale_names.clear()
        for connection in self._of(None, None):
            if connection.stuck and not connection.silent:
                connection.break_(int(self.random.random() * MS))


def _durable_add(frames: bytes, flags: int) -> bytes:
    """Convert a deferred add into a durable one, with the flags of a v2 frame."""
    (body,) = FrameDecoder(5 << 20).cut(frames)
    request = pb.Request.FromString(body)
    if not request.HasField("addRequest"):
        raise CorruptDataError("no add")
    request.addRequest.ClearField("writeFlags")
    if flags & RECOVERY_ADD:
        request.addRequest.flag = pb.AddRequest.RECOVERY_ADD
    if flags & HIGH_PRIORITY:
        request.header.priority = 1
    return encode(request)

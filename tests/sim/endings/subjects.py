"""The objects that end, each with a short program that uses it through the public API."""

import abc
import asyncio
import math
from contextlib import AsyncExitStack
from typing import Any

from bkctl.client import BookKeeper
from bkctl.streams import LogNamespace, WriterOptions
from tests.sim.endings.cases import Ending
from tests.sim.endings.world import NAMESPACE, World

STREAM = "orders"
_OF_WRITERS = frozenset(Ending)
_OF_READERS = _OF_WRITERS - {Ending.ABANDON, Ending.FAILED_WRITE, Ending.TAKEOVER}
_OF_OWNERS = _OF_READERS - {Ending.CLOSE_OWNER}


class Subject(abc.ABC):
    """The program `async with await open() as handle: await use(handle)`.

    Attributes:
        owner: The client or namespace that opens the handle. It is None if the handle is one itself.
        peer: Another application's namespace, if the program has one.
        writes: The outcome of each payload, in the order of submission.
    """

    endings = _OF_WRITERS
    has_stream = True
    has_owner = True
    fails_bookies = False  # which only the virtual world can do

    def __init__(self, world: World) -> None:
        self.world = world
        self.owner: Any = None
        self.peer: Any = None
        self.peer_writer: Any = None
        self.ledger_id: int | None = None
        self.writes: dict[bytes, asyncio.Future[Any]] = {}

    async def connect(self) -> Any:
        uri = self.world.lossy_uri
        return await (LogNamespace.open(uri, NAMESPACE) if self.has_stream else BookKeeper.connect(uri))

    async def start_owner(self, exits: AsyncExitStack) -> None:
        """Open the owner, and let it start the watches that it keeps for all its handles."""
        if self.has_owner:
            self.owner = await exits.enter_async_context(await self.connect())
            await _warm_up(self.owner.client if self.has_stream else self.owner)

    async def start_peer(self, exits: AsyncExitStack) -> None:
        if self.peer is None:
            self.peer = await exits.enter_async_context(await LogNamespace.open(self.world.uri, NAMESPACE))

    async def prepare(self, exits: AsyncExitStack) -> None:  # noqa: B027 most programs need nothing
        """Write what the program expects to find."""

    @abc.abstractmethod
    async def open(self) -> Any: ...

    async def use(self, writer: Any) -> None:
        await self.write(writer)
        await self.write(writer, 2)

    async def write(self, writer: Any, count: int = 1) -> None:
        """Append records together, and wait for the last one."""
        for _ in range(count):
            payload = b"record %d" % len(self.writes)
            outcome = self.writes[payload] = writer.append(payload)
            outcome.add_done_callback(lambda done: done.cancelled() or done.exception())
        await outcome

    async def take_over(self) -> None:
        if self.has_stream:
            await (await self.peer.writer(STREAM, take_over=True)).close()
        else:
            await self.peer.client.recover_ledger(self.ledger_id)


async def _warm_up(client: BookKeeper) -> None:
    writer = await client.create_ledger()
    await writer.close()
    await client.delete_ledger(writer.ledger_id)


class LedgerWriter(Subject):
    has_stream = False

    async def open(self) -> Any:
        writer = await self.owner.create_ledger()
        self.ledger_id = writer.ledger_id
        return writer


class LedgerTailer(Subject):
    endings = _OF_READERS
    has_stream = False

    async def prepare(self, exits: AsyncExitStack) -> None:
        await self.start_peer(exits)
        self.peer_writer = await self.peer.client.create_ledger()
        self.ledger_id = self.peer_writer.ledger_id
        await super().use(self.peer_writer)

    async def open(self) -> Any:
        return await self.owner.open_ledger_no_recovery(self.ledger_id, follows=True)

    async def use(self, reader: Any) -> None:
        async for entry in reader.tail(0):
            if entry.entry_id:
                break
            await self.write(self.peer_writer)


class LedgerReader(LedgerTailer):
    """Recovers the ledger first."""

    async def open(self) -> Any:
        return await self.owner.open_ledger(self.ledger_id)

    async def use(self, reader: Any) -> None:
        assert [entry.payload async for entry in reader.entries()] == list(self.writes)


class Client(Subject):
    """Leaves a writer and a reader open."""

    endings = _OF_OWNERS
    has_stream = has_owner = False

    async def open(self) -> Any:
        return await self.connect()

    async def use(self, client: Any) -> None:
        self.writer = await client.create_ledger()
        self.ledger_id = self.writer.ledger_id
        self.reader = await client.open_ledger_no_recovery(self.ledger_id)
        await self.write(self.writer, 2)


class StreamWriter(Subject):
    async def open(self) -> Any:
        return await self.owner.writer(STREAM)


class RollingWriter(Subject):
    async def open(self) -> Any:
        return await self.owner.writer(STREAM, options=WriterOptions(segment_bytes=1, retention_hours=1))


class ContinuingWriter(Subject):
    """Continues after all bookies have rejected an add."""

    endings = _OF_WRITERS - {Ending.FAILED_WRITE}
    fails_bookies = True

    async def open(self) -> Any:
        return await self.owner.writer(STREAM, options=WriterOptions(max_outage_ms=math.inf))

    async def use(self, writer: Any) -> None:
        await self.write(writer)
        self.world.reject_adds(True)
        asyncio.get_running_loop().call_later(0.01, self.world.reject_adds, False)
        await self.write(writer, 2)


class _BesideLeader(Subject):
    """Starts with an open segment, which the peer writes."""

    endings = _OF_READERS

    async def prepare(self, exits: AsyncExitStack) -> None:
        await self.start_peer(exits)
        self.peer_writer = await self.peer.writer(STREAM)
        await self.write(self.peer_writer)


class Standby(_BesideLeader):
    """Waits for the lock, and recovers the segment that the leader abandons."""

    async def open(self) -> Any:
        timer = asyncio.get_running_loop().call_later(0.05, self._resign)
        try:
            return await self.owner.writer(STREAM, wait_ms=math.inf)
        finally:
            timer.cancel()

    def _resign(self) -> None:
        self._resigning = asyncio.create_task(self.peer_writer.abandon())

    async def use(self, writer: Any) -> None:
        await asyncio.sleep(0)


class StreamFollower(_BesideLeader):
    async def open(self) -> Any:
        return await self.owner.reader(STREAM, follows=True)

    async def use(self, reader: Any) -> None:
        async for record in reader:
            if record.sequence_id:
                break
            await self.write(self.peer_writer)


class StreamReader(_BesideLeader):
    async def prepare(self, exits: AsyncExitStack) -> None:
        await super().prepare(exits)
        await self.peer_writer.close()

    async def open(self) -> Any:
        return await self.owner.reader(STREAM)

    async def use(self, reader: Any) -> None:
        assert [record.payload async for record in reader] == list(self.writes)


class Namespace(Subject):
    """Leaves a writer and a reader open."""

    endings = _OF_OWNERS
    has_owner = False

    async def open(self) -> Any:
        return await self.connect()

    async def use(self, logs: Any) -> None:
        self.writer = await logs.writer(STREAM)
        self.reader = await logs.reader(STREAM)
        await self.write(self.writer, 2)


SUBJECTS: dict[str, type[Subject]] = {
    "ledger_writer": LedgerWriter,
    "ledger_reader": LedgerReader,
    "ledger_tailer": LedgerTailer,
    "client": Client,
    "stream_writer": StreamWriter,
    "rolling_writer": RollingWriter,
    "continuing_writer": ContinuingWriter,
    "standby": Standby,
    "stream_reader": StreamReader,
    "stream_follower": StreamFollower,
    "namespace": Namespace,
}

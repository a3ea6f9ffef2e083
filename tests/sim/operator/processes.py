"""Simulated processes, their connections, and their sessions with the metadata store."""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from copy import copy
from typing import Any

from bkctl.errors import BkctlError, MetadataUnreachableError, UnexpectedConditionError
from bkctl.metadata.api import Op, SessionState, Stat
from bkctl.metadata.drivers.memory import MemoryStore, MemoryTree
from bkctl.metadata.drivers.session import Change
from tests.sim.connection import _receive
from tests.sim.event_loop import SimLoop
from tests.sim.world import MS, World

URI = "memory:///ledgers"
BEFORE_WRITE = -1
"""A value for `Process.hold_at`: hold the first write to a ledger's metadata or to a cookie."""

_SESSION_US_MAX = 100 * MS  # how long the session of a killed process lasts
_HEARTBEAT_US = 1000 * MS
_DELAY_US_MAX = 2 * MS
_SYN_AGAIN_S = 1.0

Snapshot = dict[str, Any]


class Store(MemoryStore):
    """The metadata store, which can return to an earlier state."""

    def snapshot(self) -> Snapshot:
        """Copy the persistent nodes, as a backup of the store's files would."""
        nodes = {path: copy(node) for path, node in self._nodes.items() if not node.owner}
        for path, node in nodes.items():
            node.children = {name for name in node.children if f"{path.rstrip('/')}/{name}" in nodes}
        return nodes

    def load(self, snapshot: Snapshot) -> None:
        self._nodes = {path: copy(node) for path, node in snapshot.items()}


class Machines:
    """What all processes of a simulation share: the store, the listening ports and the random delays."""

    def __init__(self, world: World, store: Store | None = None) -> None:
        self.world = world
        self.store = store or Store()
        self.listening: dict[str, tuple[Process, Callable[[], Any]]] = {}
        self.processes: list[Process] = []
        self.random = world.stream("delays").random
        self.instant = False  # metadata requests take no time; for phases without concurrency, to save CPU
        self.lost_replies = 0.0  # the share of metadata writes whose reply is lost
        self.partitions: set[frozenset[str]] = set()  # pairs of process names, between which nothing arrives
        self.on_sent: Callable[[Process, Process, bytes], None] = lambda _sender, _receiver, _data: None

    def are_partitioned(self, one: str, other: str) -> bool:
        return frozenset((one, other)) in self.partitions

    def heal(self) -> None:
        """End all partitions. The connections that have lost data are reset."""
        self.partitions.clear()
        for process in self.processes:
            for transport in process.transports:
                if transport.has_lost_data and not process.over:
                    process.post_event(transport.abort)

    def delay(self) -> int:
        return 1 + int(self.random() * _DELAY_US_MAX)

    def replace_store(self, snapshot: Snapshot) -> None:
        """Restart the store from `snapshot`. Every session is lost."""
        for process in self.processes:
            process.expire()
        self.store.load(snapshot)


class Process(SimLoop):
    """An event loop with sockets and metadata sessions.

    A simulation can hold a process's metadata traffic at a chosen message, run other commands meanwhile, and
    then release it. That reaches narrow races much more often than random delays do.
    """

    def __init__(self, machines: Machines, name: str) -> None:
        super().__init__(machines.world)
        self.machines = machines
        self.name = name
        self.busy = 0  # calls that have not returned
        self.hold_at: int | None = None  # messages that pass before the hold
        self.sessions: list[Session] = []
        self.transports: list[Transport] = []
        self._calls: list[asyncio.Task[None]] = []
        self._held: list[asyncio.Future[None]] | None = None
        self._arrives_at = 0
        machines.processes.append(self)

    def call_soon(self, callback: Callable[..., Any], *args: Any, context: Any = None) -> Any:
        """Run each task in its own context, because concurrent commands keep their undo scopes there."""
        if context is None:
            return super().call_soon(callback, *args)
        return super().call_soon(context.run, callback, *args)

    def call(self, work: Coroutine[Any, Any, Any]) -> None:
        """Run a coroutine. It may fail with an error of bkctl's; any other exception ends the simulation."""

        async def run() -> None:
            self._calls.append(task := asyncio.current_task(self))
            try:
                await work
            except UnexpectedConditionError as error:
                self.fail(error)
            except BkctlError as error:
                self.log(f"fails: {error}")
            except Exception as error:
                self.fail(error)
            finally:
                self.busy -= 1
                self._calls.remove(task)

        self.busy += 1
        self.post_event(self.create_task, run())

    def cancel(self) -> None:
        """Cancel the running calls."""
        for task in self._calls:
            self.post_event(task.cancel)

    def log(self, text: str) -> None:
        if not self.over:
            self.world.log(self.name, text)

    def kill(self) -> None:
        """End the process at once. Its sessions outlive it for a moment."""
        if self.over:
            return
        self.end()
        self.machines.listening = {
            host: port for host, port in self.machines.listening.items() if port[0] is not self
        }
        for transport in self.transports:
            transport.abort()
        self.world.after(int(self.machines.random() * _SESSION_US_MAX), self.expire)

    # -- the metadata store --------------------------------------------------------------------------

    @property
    def held(self) -> bool:
        return self._held is not None

    def hold(self) -> None:
        self.log("is held")
        self.world.covered["process held"] += 1
        self.hold_at, self._held = None, []

    def release(self) -> None:
        held, self._held, self.hold_at = self._held, None, None
        for arrived in held or ():
            self._send(arrived)
        if held is not None:
            for session in self.sessions:
                session.resume_heartbeats()

    def expire(self) -> None:
        for session in self.sessions:
            session.expire()

    def travel(self) -> "asyncio.Future[None]":
        """Carry one message to or from the store. Messages arrive in order, as in a ZooKeeper session."""
        if self.over:
            raise MetadataUnreachableError("the process has ended")
        if self.hold_at == 0:
            self.hold()
        elif self.hold_at is not None and self.hold_at > 0:
            self.hold_at -= 1
        arrived = self.create_future()
        if self._held is None:
            self._send(arrived)
        else:
            self._held.append(arrived)
        return arrived

    def _send(self, arrived: "asyncio.Future[None]") -> None:
        world = self.world
        self._arrives_at = max(self._arrives_at, world.now + self.machines.delay())
        world.after(self._arrives_at - world.now, lambda: self.post_event(_arrive, arrived))

    # -- sockets -------------------------------------------------------------------------------------

    async def create_server(self, factory: Callable[[], Any], **_socket: Any) -> Any:
        self.machines.listening[self.name] = self, factory
        return _Server()

    async def create_connection(self, factory: Callable[[], Any], host: str, port: int) -> Any:
        await asyncio.sleep(self.machines.delay() / 1e6)
        while self.machines.are_partitioned(self.name, host):
            await asyncio.sleep(_SYN_AGAIN_S)
        if host not in self.machines.listening:
            raise ConnectionRefusedError(f"nothing listens at {host}")
        server, accept = self.machines.listening[host]
        near, far = Transport(self), Transport(server)
        near.peer, far.peer = far, near
        with server.running():
            far.open(accept())
        near.open(factory())
        return near, near.protocol


def _arrive(arrived: "asyncio.Future[None]") -> None:
    if not arrived.done():
        arrived.set_result(None)


class _Server:
    def close(self) -> None: ...

    async def wait_closed(self) -> None: ...


class Transport(asyncio.Transport):
    """One end of a reliable connection. It also stands in for its socket."""

    peer: "Transport"
    protocol: Any

    def __init__(self, process: Process) -> None:
        self._process = process
        self._closing = False
        self.has_lost_data = False
        self._reading = True
        self._received = bytearray()
        self._arrives_at = 0
        process.transports.append(self)

    def open(self, protocol: Any) -> None:
        self.protocol = protocol
        protocol.connection_made(self)

    def write(self, data: Any) -> None:
        self.has_lost_data |= self._process.machines.are_partitioned(
            self._process.name, self.peer._process.name
        )
        if not self._closing and not self._process.over and not self.has_lost_data:
            self._process.machines.on_sent(self._process, self.peer._process, data := bytes(data))
            self._carry(self.peer._receive, data)

    def writelines(self, parts: Any) -> None:
        self.write(b"".join(parts))

    def _carry(self, event: Callable[..., None], *arguments: Any) -> None:
        world = self._process.world
        self._arrives_at = max(self._arrives_at, world.now + self._process.machines.delay())
        world.after(self._arrives_at - world.now, lambda: self.peer._process.post_event(event, *arguments))

    def _receive(self, data: bytes) -> None:
        self._received += data
        if self._reading and self._received and not self._closing:
            data = bytes(self._received)
            self._received.clear()
            if isinstance(self.protocol, asyncio.BufferedProtocol):
                _receive(self.protocol, data)
            else:
                self.protocol.data_received(data)

    def abort(self) -> None:
        if not self._closing:
            self._closing = True
            self._process.call_soon(self.protocol.connection_lost, None)
            self._carry(self.peer.abort)

    close = abort

    def set_protocol(self, protocol: Any) -> None:
        self.protocol = protocol

    def is_closing(self) -> bool:
        return self._closing

    def pause_reading(self) -> None:
        self._reading = False

    def resume_reading(self) -> None:
        self._reading = True
        self._process.call_soon(self._receive, b"")

    def get_write_buffer_size(self) -> int:
        return 0

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None: ...

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self if name == "socket" else "simulated"

    def setsockopt(self, *_option: int) -> None: ...


class Session(MemoryTree):
    """The running process's session with the store. It replaces the driver of `memory://` URIs."""

    def __init__(self, **timeout: int) -> None:
        process = asyncio.get_running_loop()
        assert isinstance(process, Process)
        super().__init__(process.machines.store, **timeout)
        self._process = process
        self._events: list[Change] = []
        process.sessions.append(self)

    def expire(self) -> None:
        """End the session in the store. Its process notices with its next message, or a little later."""
        session_id = self._session_id
        if session_id in self._store._sessions:
            self._store.end_session(session_id)
            if not self._process.held:
                process = self._process
                process.world.after(process.machines.delay(), lambda: process.post_event(self._notice_expiry))

    def resume_heartbeats(self) -> None:
        """Let an idle process learn that its session has expired during a hold, as a real client does."""
        if self._session_id not in self._store._sessions:
            process = self._process
            process.world.after(_HEARTBEAT_US, lambda: process.post_event(self._heartbeat))

    def _heartbeat(self) -> None:
        if not self._process.held:  # otherwise the next release resumes the heartbeats
            self._notice_expiry()

    def _notice_expiry(self) -> None:
        if self._session_id not in self._store._sessions:
            self._events.clear()
            self._lose("the metadata session expired")

    async def close(self) -> None:
        if self._process.over:  # the store does not know yet that the process was killed
            self._mark_closed()
        else:
            await super().close()

    def _on_changes(self, changes: Sequence[Change]) -> None:
        if self._watches and not self._process.over:
            if not self._events:
                process = self._process
                process.world.after(
                    process.machines.delay(), lambda: process.post_event(self._deliver_events)
                )
            self._events += changes

    def _deliver_events(self) -> None:
        events, self._events = self._events, []
        if self._state is SessionState.CONNECTED:
            self._fire(events)

    async def _request(self) -> None:
        self._require_session()
        session_id = self._session_id
        if not self._process.machines.instant or self._process.over:
            await self._process.travel()
        self._deliver_events()  # an event arrives before its change can be read
        self._notice_expiry()
        self._require_session()
        if session_id != self._session_id:
            raise MetadataUnreachableError("the request was sent in a session that has ended")

    async def _write_reply(self) -> None:
        machines = self._process.machines
        if not machines.instant:
            await self._process.travel()
        if machines.random() < machines.lost_replies:
            machines.world.covered["metadata reply lost"] += 1
            raise MetadataUnreachableError("the reply of the metadata store was lost")

    def _replied(self, read: Coroutine[Any, Any, Any]) -> Coroutine[Any, Any, Any]:
        """Delay the response to a read only if it could be held. Else the next request's delay suffices."""
        return read if self._process.hold_at is None else self._with_reply(read)

    async def _with_reply(self, read: Coroutine[Any, Any, Any]) -> Any:
        try:
            return await read
        finally:
            await self._process.travel()

    def get(self, *arguments: Any) -> Any:
        return self._replied(super().get(*arguments))

    def exists(self, *arguments: Any) -> Any:
        return self._replied(super().exists(*arguments))

    async def children(self, *arguments: Any) -> tuple[list[str], Stat]:
        names, stat = await self._replied(super().children(*arguments))
        return sorted(names), stat  # a set's order differs between runs

    def _writes(self, path: str) -> None:
        if self._process.hold_at == BEFORE_WRITE and path.startswith(("/ledgers/00/", "/ledgers/cookies/")):
            self._process.hold()

    def create(self, path: str, *arguments: Any, **named: Any) -> Any:
        self._writes(path)
        return super().create(path, *arguments, **named)

    def set(self, path: str, data: bytes, version: int) -> Any:
        self._writes(path)
        return super().set(path, data, version)

    def delete(self, path: str, version: int) -> Any:
        self._writes(path)
        return super().delete(path, version)

    def multi(self, ops: Sequence[Op]) -> Any:
        for op in ops:
            self._writes(op.path)
        return super().multi(ops)

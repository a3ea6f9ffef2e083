"""The metadata tree in ZooKeeper, through kazoo. No other module uses that library.

kazoo has a thread of its own for the server. Replies, watch events and session states go to the event loop
through one queue, in the order in which the server sent them. So here, too, an event comes before a read
shows the change.

kazoo forgets its watches when a connection breaks. Ours stay. When the session is back, they fire as if what
they watch had changed. When the session is lost, they fire with LOST.

A request that the server did not carry out is repeated, for as long as the session may live. Reads are also
repeated after a lost connection. Writes are not: their outcome is unknown, and only the caller can tell its
own node from another's.
"""

import asyncio
import logging
import threading
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from operator import methodcaller
from typing import Any

from kazoo import exceptions as zk
from kazoo.client import KazooClient
from kazoo.protocol.states import EventType, KazooState, KeeperState, WatchedEvent, ZnodeStat
from kazoo.retry import KazooRetry
from kazoo.security import CREATOR_ALL_ACL

from bkctl.errors import (
    BadInputError,
    MetadataAccessError,
    MetadataLostError,
    MetadataUnreachableError,
    NodeExistsError,
    NoNodeError,
)
from bkctl.metadata.api import (
    CreateOp,
    DeleteOp,
    EventKind,
    Node,
    Op,
    SessionState,
    SetOp,
    Stat,
    Watcher,
)
from bkctl.metadata.drivers.session import READS_IN_A_TURN, Change, SessionTree
from bkctl.metadata.drivers.tree_rules import ancestors, check_multi, check_path, check_write, parent_and_name
from bkctl.metadata.drivers.zookeeper_connection import LoopHandler, Servers
from bkctl.metadata.drivers.zookeeper_errors import NOT_ANSWERED, NOT_DONE, translated
from bkctl.security.zookeeper_access import OPEN, ZooKeeperAccess

_WORDLESS_S = 3.0  # so long a caller waits without hearing why
_CLOSE_S = 2.0  # a server that is gone ends the session by itself
_RETRY_S, _RETRY_S_MAX = 0.02, 0.5
_PARENT_ATTEMPTS_MAX = 100  # others may delete the parents that we create
# kazoo wakes its thread through a socket pair that holds some 270 wake-ups, then blocks the loop.
_IN_FLIGHT_MAX = 128

log = logging.getLogger(__name__)
_log = logging.getLogger(__name__ + ".kazoo")
_log.addHandler(logging.NullHandler())
_log.setLevel(logging.ERROR)  # it warns about every broken connection, which this module reports itself


def _raise_failure(ops: Sequence[Op], results: Sequence[object]) -> None:
    """Raise the error that stopped a transaction, if there is one."""
    for op, result in zip(ops, results, strict=False):
        # The ops around the one that failed answer "rolled back" and "inconsistent".
        if isinstance(result, NOT_DONE):
            raise result
        if isinstance(result, Exception) and not isinstance(
            result, zk.RolledBackError | zk.RuntimeInconsistency
        ):
            raise translated(result, op.path) from result


def _reasons(client: KazooClient) -> str:
    """Why no server has served `client` yet."""
    unknown = [f"unknown host {name}" for name in client.hosts.unresolved]
    reasons = dict.fromkeys([*unknown, *client.handler.silent.values(), client.handler.fault])
    return "".join(f"; {reason}" for reason in reasons if reason)


def _stat(stat: ZnodeStat) -> Stat:
    return Stat(
        stat.version, stat.cversion, stat.numChildren, stat.ctime, _session_number(stat.ephemeralOwner)
    )


async def _node_or_none(reply: "asyncio.Future[Any]") -> Node | None:
    try:
        data, stat = await reply
    except zk.NoNodeError:
        return None
    return Node(data, _stat(stat))


def _session_number(session_id: int) -> int:
    """kazoo reads session ids as signed. Servers with numbers from 128 on give negative ones."""
    return session_id & 0xFFFF_FFFF_FFFF_FFFF


class ZooKeeperTree(SessionTree):
    """A session with the servers `hosts`: "h1:2181,h2:2181", with "/chroot" behind it if wished.

    Opening raises MetadataUnreachableError: no server answered within the session timeout;
    MetadataAccessError: ZooKeeper refuses this identity; BadInputError: `hosts` is not such a list. The
    timeout is what we ask for, and how long a call may take. The server grants the session its own: 2 to 20
    of its ticks by default.
    """

    def __init__(
        self, hosts: str, *, session_timeout_ms: int = 10_000, access: ZooKeeperAccess = OPEN
    ) -> None:
        super().__init__(session_timeout_ms)
        self._hosts = hosts
        self._access = access
        self._refused = False
        self._session_id = 0
        self._granted_ms: int | None = None
        self._client: KazooClient | None = None
        self._opening = asyncio.Lock()
        self._settled = asyncio.Event()  # set when connected or lost: nobody needs to wait longer
        self._in_flight = asyncio.Semaphore(_IN_FLIGHT_MAX)

    @property
    def session_id(self) -> int:
        return self._session_id

    @property
    def session_timeout_ms(self) -> int:
        return self._granted_ms or self._session_timeout_ms

    async def open(self) -> None:
        waiting = asyncio.get_running_loop().call_later(_WORDLESS_S, self._tell_that_it_waits)
        try:
            await self.reopen()
        finally:
            waiting.cancel()

    def _tell_that_it_waits(self) -> None:
        if self._client is not None:
            log.warning("no answer yet from ZooKeeper at %s%s", self._hosts, _reasons(self._client))

    async def reopen(self) -> None:
        async with self._opening:
            self._require_not_closed()
            if self._state is not SessionState.LOST:
                return
            self._settled.clear()
            if self._refused:
                self._access = self._access.renewed()
            self._refused = False
            self._client = client = self._new_client()
            client.handler.on_hopeless = self._settled.set  # no use in waiting
            try:
                client.start_async()
                async with asyncio.timeout(self._session_timeout_ms / 1000):
                    await self._settled.wait()
                    client.handler.on_hopeless = lambda: None
                    if client.handler.is_hopeless:
                        raise self._nobody(client, "")
                    if self._access.user:  # kazoo reports a session before it proves who we are
                        await self._proven(client)
            except BaseException as exc:
                self._client = None
                _stop(client)
                if isinstance(exc, TimeoutError):
                    raise self._nobody(client, f" within {self._session_timeout_ms / 1000:g} s") from exc
                raise
            if self._refused:
                raise MetadataAccessError(self._lost_because)
            self._require_session()

    def _nobody(self, client: KazooClient, when: str) -> MetadataAccessError | MetadataUnreachableError:
        if client.handler.has_no_ticket:
            return MetadataAccessError(f"cannot log in to ZooKeeper at {client.handler.fault}")
        return MetadataUnreachableError(
            f"no ZooKeeper server answered at {self._hosts}{when}{_reasons(client)}"
        )

    async def _proven(self, client: KazooClient) -> None:
        """Return once the server has answered anything: it answers in order."""
        answered = asyncio.Event()
        client.handler.on_next_result = lambda _: answered.set()
        client.exists_async("/")
        await answered.wait()
        await asyncio.sleep(0)  # hear of the session's end first

    async def close(self) -> None:
        if self._closed:
            return
        self._mark_closed()
        self._settled.set()
        client, self._client = self._client, None
        if client is not None:
            await asyncio.wait([_stop(client)], timeout=_CLOSE_S)

    async def get(self, path: str, watcher: Watcher | None = None) -> Node:
        check_path(path)
        arm = None if watcher is None else partial(self._watches.arm_data, path, watcher)
        watch = None if watcher is None else self._on_event
        data, stat = await self._read(path, lambda client: client.get_async(path, watch), arm)
        return Node(data, _stat(stat))

    async def get_many(self, paths: Sequence[str]) -> list[Node | None]:
        for path in paths:
            check_path(path)
        try:
            async with asyncio.timeout(self._session_timeout_ms / 1000):
                with suppress(zk.KazooException):
                    return await self._get_together(paths)
                return await super().get_many(paths)  # each is repeated, or has an error with its path
        except TimeoutError as exc:
            raise self._unreachable(paths[0]) from exc

    async def _get_together(self, paths: Sequence[str]) -> list[Node | None]:
        """Without a task for each path: so many objects make Python's search for garbage long."""
        replies: list[asyncio.Future[Any]] = []
        try:
            for path in paths:
                replies.append(await self._send(methodcaller("get_async", path), None))
                if len(replies) % READS_IN_A_TURN == 0:
                    await asyncio.sleep(0)
            return [await _node_or_none(reply) for reply in replies]
        finally:
            for reply in replies:  # else asyncio complains that nobody has looked
                reply.cancel() or reply.cancelled() or reply.exception()

    async def exists(self, path: str, watcher: Watcher | None = None) -> Stat | None:
        check_path(path)
        arm = None if watcher is None else partial(self._watches.arm_data, path, watcher)
        watch = None if watcher is None else self._on_event
        stat = await self._read(path, lambda client: client.exists_async(path, watch), arm)
        return None if stat is None else _stat(stat)

    async def children(self, path: str, watcher: Watcher | None = None) -> tuple[list[str], Stat]:
        check_path(path)
        arm = None if watcher is None else partial(self._watches.arm_children, path, watcher)
        watch = None if watcher is None else self._on_event
        names, stat = await self._read(
            path, lambda client: client.get_children_async(path, watch, include_data=True), arm
        )
        return list(names), _stat(stat)

    async def create(
        self,
        path: str,
        data: bytes = b"",
        *,
        ephemeral: bool = False,
        sequential: bool = False,
        parents: bool = False,
    ) -> str:
        check_write(path, data)
        try:
            return await self._create(path, data, ephemeral=ephemeral, sequential=sequential)
        except NoNodeError:
            if not parents:
                raise
        for _ in range(_PARENT_ATTEMPTS_MAX):
            # Sent together, so that others have little time to delete a parent before its child comes.
            *made, leaf = await asyncio.gather(
                *map(self._create, ancestors(path)),
                self._create(path, data, ephemeral=ephemeral, sequential=sequential),
                return_exceptions=True,
            )
            for outcome in made:
                if not isinstance(outcome, str | NodeExistsError | NoNodeError):
                    raise outcome
            if isinstance(leaf, str):
                return leaf
            if not isinstance(leaf, NoNodeError):
                raise leaf
        raise NoNodeError(f"the parents of {path} are deleted as fast as they are made")

    async def _create(
        self, path: str, data: bytes = b"", *, ephemeral: bool = False, sequential: bool = False
    ) -> str:
        made = await self._write(
            path,
            lambda client: client.create_async(path, data, ephemeral=ephemeral, sequence=sequential),
        )
        return str(made)

    async def set(self, path: str, data: bytes, version: int) -> Stat:
        check_write(path, data)
        return _stat(await self._write(path, lambda client: client.set_async(path, data, version)))

    async def delete(self, path: str, version: int) -> None:
        check_path(path)
        parent_and_name(path)  # the root cannot be deleted
        await self._write(path, lambda client: client.delete_async(path, version))

    async def multi(self, ops: Sequence[Op]) -> None:
        check_multi(ops)
        if not ops:
            return

        def commit(client: KazooClient) -> None:
            transaction = client.transaction()
            for op in ops:
                match op:
                    case CreateOp():
                        transaction.create(op.path, op.data, ephemeral=op.ephemeral)
                    case SetOp():
                        transaction.set_data(op.path, op.data, op.version)
                    case DeleteOp():
                        parent_and_name(op.path)  # the root cannot be deleted
                        transaction.delete(op.path, op.version)
            transaction.commit_async()

        await self._write(ops[0].path, commit, ops)

    async def sync(self, path: str) -> None:
        check_path(path)
        await self._read(path, lambda client: client.sync_async(path), None)

    async def _read(
        self, path: str, send: Callable[[KazooClient], object], arm: Callable[[], None] | None
    ) -> Any:
        """`arm` runs with the reply, before any later event is handled."""
        return await self._repeat(path, lambda: self._request(send, arm), NOT_ANSWERED)

    async def _write(
        self, path: str, send: Callable[[KazooClient], object], ops: Sequence[Op] | None = None
    ) -> Any:
        """`ops`: the parts of the request. Each has an answer of its own."""

        async def request() -> Any:
            answer = await self._request(send, None)
            if ops is not None:
                _raise_failure(ops, answer)
            return answer

        return await self._repeat(path, request, NOT_DONE)

    async def _repeat(
        self, path: str, request: Callable[[], Awaitable[Any]], passing: tuple[type[Exception], ...]
    ) -> Any:
        """The answer to `request`, which is sent again after an error that is one of `passing`."""
        pause_s = _RETRY_S
        try:
            async with asyncio.timeout(self._session_timeout_ms / 1000):
                while True:
                    try:
                        return await request()
                    except passing:
                        await asyncio.sleep(pause_s)
                        pause_s = min(2 * pause_s, _RETRY_S_MAX)
        except TimeoutError as exc:
            raise self._unreachable(path) from exc
        except zk.KazooException as exc:
            raise translated(exc, path) from exc

    def _unreachable(self, path: str) -> MetadataUnreachableError:
        limit_s = self._session_timeout_ms / 1000
        reasons = _reasons(self._client) if self._client is not None else ""
        return MetadataUnreachableError(
            f"no answer from ZooKeeper at {self._hosts} for {path} within {limit_s:g} s{reasons}"
        )

    async def _request(self, send: Callable[[KazooClient], object], arm: Callable[[], None] | None) -> Any:
        return await (await self._send(send, arm))

    async def _send(
        self, send: Callable[[KazooClient], object], arm: Callable[[], None] | None
    ) -> "asyncio.Future[Any]":
        """Send when there is room; return the future of the reply."""
        self._require_session()
        await self._in_flight.acquire()
        try:
            await self._settled.wait()
            self._require_session()
            client = self._client
            assert client is not None  # there is a session
            # Not while it connects: nobody takes our wake-ups then, see _IN_FLIGHT_MAX. Not in the session
            # that kazoo begins by itself after ours expired, before we hear of that.
            client_id = client.client_id
            if client_id is None or _session_number(client_id[0]) != self._session_id:
                raise zk.ConnectionLoss
            reply: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
            client.handler.on_next_result = partial(self._on_reply, reply, arm)
            send(client)
        except BaseException:
            self._in_flight.release()
            raise
        reply.add_done_callback(lambda _: self._in_flight.release())
        return reply

    def _on_reply(self, reply: "asyncio.Future[Any]", arm: Callable[[], None] | None, result: Any) -> None:
        if reply.done():  # cancelled: the caller never learned of the watch
            return
        if not result.successful():
            reply.set_exception(result.exception)
        elif arm is not None and self._state is SessionState.LOST:
            reply.set_exception(MetadataLostError(self._lost_because))
        else:
            if arm is not None:
                arm()
            reply.set_result(result.value)

    def _new_client(self) -> KazooClient:
        session_s = self._session_timeout_ms / 1000
        access = self._access
        handler = LoopHandler(asyncio.get_running_loop(), session_s, access)
        retry = KazooRetry(
            max_tries=-1, delay=0.05, backoff=2, max_jitter=0.4, max_delay=1.0, sleep_func=handler.sleep_func
        )
        try:
            client = KazooClient(
                self._hosts,
                timeout=session_s,
                handler=handler,
                connection_retry=retry,
                logger=_log,
                default_acl=CREATOR_ALL_ACL if access.private else None,
                **_login(access, handler),
            )
        except (ValueError, zk.KazooException) as exc:
            raise BadInputError(f"not a list of ZooKeeper servers: {self._hosts!r}: {exc}") from exc
        client.hosts = handler.servers = Servers(client.hosts, session_s)

        def on_state(state: KazooState) -> None:  # on kazoo's thread
            client_id = client.client_id
            granted_ms = handler.granted_ms
            refused = client.client_state == KeeperState.AUTH_FAILED
            refusal = (handler.refusal or access.usual_refusal) if refused else ""
            if refused and handler.begun is not None:
                handler.begun[0].may_be_renewed()  # for the next session
            handler.completion_queue.put(
                partial(self._on_state, client, state, client_id, granted_ms, refusal)
            )

        client.add_listener(on_state)
        return client

    def _on_state(
        self,
        client: KazooClient,
        state: KazooState,
        client_id: tuple[int, bytes] | None,
        granted_ms: int | None,
        refusal: str,
    ) -> None:
        """`refusal`: why the server refuses this identity; "": it does not."""
        if client is not self._client:
            return
        if state == KazooState.CONNECTED:
            assert client_id is not None  # kazoo sets it before it reports the state
            session_id = _session_number(client_id[0])
            if self._state is SessionState.LOST:
                self._session_id = session_id
            self._granted_ms = granted_ms
            self._settled.set()
            came_back = self._state is SessionState.SUSPENDED
            self._change_state(SessionState.CONNECTED)
            if came_back:
                self._watches.fire_all()
        elif state == KazooState.SUSPENDED:
            self._settled.clear()
            self._change_state(SessionState.SUSPENDED)
        else:
            self._client = None
            _stop(client)  # else it begins a session that nobody asked for
            self._settled.set()
            self._refused = bool(refusal)
            who = f"ZooKeeper at {self._hosts} refuses {self._access.user}"
            self._lose(f"{who}: {refusal}" if refusal else "the ZooKeeper session expired")

    def _on_event(self, event: WatchedEvent) -> None:
        kind = _EVENT_KINDS.get(event.type)
        if kind is EventKind.CHILDREN:
            self._watches.fire_children(event.path)
        elif kind is not None:  # NONE is kazoo forgetting its watches; see _on_state
            self._watches.fire(Change(kind, event.path))


def _login(access: ZooKeeperAccess, handler: LoopHandler) -> dict[str, Any]:
    """How kazoo is told who we are."""
    if not access.user:
        return {}
    if access.plain:
        return {"auth_data": [("digest", f"{access.user}:{access.password}")]}
    from bkctl.metadata.drivers.zookeeper_login import sasl_options

    return {"sasl_options": sasl_options(handler)}


_EVENT_KINDS = {
    EventType.CREATED: EventKind.CREATED,
    EventType.CHANGED: EventKind.CHANGED,
    EventType.DELETED: EventKind.DELETED,
    EventType.CHILD: EventKind.CHILDREN,
}


def _stop(client: KazooClient) -> "asyncio.Future[None]":
    """End the client's session and thread, on another thread: this blocks while a server is unreachable."""
    loop = asyncio.get_running_loop()
    stopped: asyncio.Future[None] = loop.create_future()

    def tell() -> None:
        if not stopped.done():
            stopped.set_result(None)

    def stop() -> None:
        try:
            client.stop()
            client.close()
        except Exception as exc:  # kazoo raises whatever its dying thread left behind
            _log.debug("stopping the ZooKeeper client failed: %s", exc)
        try:
            loop.call_soon_threadsafe(tell)
        except RuntimeError:
            pass  # the loop is closed: nobody waits any more

    threading.Thread(target=stop, name="bkctl-zookeeper-stop", daemon=True).start()
    return stopped

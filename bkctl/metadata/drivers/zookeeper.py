"""The ZooKeeper metadata driver, built on kazoo.

A request that the server did not execute is retried for up to the session timeout. Reads are also retried
after a connection loss. Writes are not, because their outcome is unknown and only the caller can distinguish
its own node from that of another client.

A server responds in order, so a request does not time out while earlier ones are being answered.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import batched
from operator import methodcaller
from typing import Any

from kazoo import exceptions as zk
from kazoo.client import KazooClient
from kazoo.protocol.states import EventType, WatchedEvent, ZnodeStat

from bkctl.errors import BkctlError, NodeExistsError, NoNodeError
from bkctl.metadata.api import CreateOp, DeleteOp, EventKind, Node, Op, SessionState, SetOp, Stat, Watcher
from bkctl.metadata.drivers.session import READS_PER_ITERATION, Change
from bkctl.metadata.drivers.validation import ancestors, check_multi, check_path, check_write, parent_and_name
from bkctl.metadata.drivers.zookeeper_connection import Peer
from bkctl.metadata.drivers.zookeeper_errors import NO_RESPONSE, NOT_EXECUTED, translate_error
from bkctl.metadata.drivers.zookeeper_multi_read import (
    NODES_MAX,
    NODES_MIN,
    MultiRead,
    next_count,
    supports_multi_read,
)
from bkctl.metadata.drivers.zookeeper_session import ZooKeeperSession, session_number
from bkctl.metadata.retry import STORE_UNAVAILABLE
from bkctl.runtime import running_time
from bkctl.runtime.backoff import Backoff
from bkctl.runtime.tasks import together

_RETRY_S, _RETRY_S_MAX = 0.02, 0.5
_VERSION_WAIT_S = 0.01  # if a server takes longer to report its version, single reads start meanwhile
_PARENT_ATTEMPTS_MAX = 100  # other clients may delete the parents while they are being created
_EVENT_KINDS = {
    EventType.CREATED: EventKind.CREATED,
    EventType.CHANGED: EventKind.CHANGED,
    EventType.DELETED: EventKind.DELETED,
    EventType.CHILD: EventKind.CHILDREN,
}


def _raise_failure(ops: Sequence[Op], results: Sequence[object]) -> None:
    """Raise the error that aborted a transaction, if there is one."""
    for op, result in zip(ops, results, strict=False):
        # The operations before and after the failed one report "rolled back" and "inconsistent".
        if isinstance(result, NOT_EXECUTED):
            raise result
        if isinstance(result, Exception) and not isinstance(
            result, zk.RolledBackError | zk.RuntimeInconsistency
        ):
            raise translate_error(result, op.path) from result


def _stat(stat: ZnodeStat) -> Stat:
    return Stat(
        stat.version,
        stat.cversion,
        stat.numChildren,
        stat.ctime,
        session_number(stat.ephemeralOwner),
        stat.mtime,
    )


def _node(data: bytes | None, stat: ZnodeStat) -> Node:
    return Node(data or b"", _stat(stat))  # ZooKeeper's shell creates nodes whose data is null


async def _node_or_none(reply: "asyncio.Future[Any]") -> Node | None:
    try:
        data, stat = await reply
    except zk.NoNodeError:
        return None
    return _node(data, stat)


def _send_to(peer: Peer, request: MultiRead, client: KazooClient) -> None:
    """Send a multi-read, unless kazoo has moved on to another server, which may be older."""
    if client.handler.peer is not peer:
        raise zk.ConnectionLoss
    client._call(request, client.handler.async_result())


class ZooKeeperTree(ZooKeeperSession):
    """Implements the node operations of `MetadataTree` on a ZooKeeper session."""

    _version_check: "tuple[Peer, asyncio.Task[bool]] | None" = None  # of the latest connection that needed it
    _version_due_s = 0.0  # until then, reads wait for that check
    _multi_read_rejected = False
    _multi_read_count = NODES_MIN
    _parents_in_flight: frozenset[str] = frozenset()
    _retries = 0  # later requests may overtake one that is retried

    async def close(self) -> None:
        check, self._version_check = self._version_check, None
        if check is not None:
            check[1].cancel()
        await super().close()

    async def get(self, path: str, watcher: Watcher | None = None) -> Node:
        check_path(path)
        arm = None if watcher is None else partial(self._watches.arm_data, path, watcher)
        watch = None if watcher is None else self._on_event
        data, stat = await self._read(path, lambda client: client.get_async(path, watch), arm)
        return _node(data, stat)

    async def get_many(self, paths: Sequence[str]) -> list[Node | None]:
        count = self._multi_read_count
        if count + NODES_MIN <= len(paths) <= NODES_MAX and await self._multi_read_peer() is not None:
            # A scan's batch takes one round trip, even while multi-reads are still small.
            parts = await together(*map(self.get_many, batched(paths, count)))
            return [node for part in parts for node in part]
        for path in paths:
            check_path(path)
        try:
            async with running_time.Timeout(self._session_timeout_ms / 1000, self._last_progress_s):
                nodes = await self._get_in_bulk(paths) if self._is_worth_multi_read(paths) else []
                if rest := paths[len(nodes) :]:
                    with suppress(zk.KazooException):
                        return nodes + await self._get_pipelined(rest)
                    self._retries += 1
                    nodes += await super().get_many(rest)  # retry each path, or report its error
                return nodes
        except TimeoutError as exc:
            raise self._unreachable(paths[0]) from exc

    def _is_worth_multi_read(self, paths: Sequence[str]) -> bool:
        """Return whether there are enough paths. Two suffice once the server's version is known."""
        if len(paths) >= NODES_MIN:
            return True
        if len(paths) < 2 or self._client is None or self._version_check is None:
            return False
        peer, check = self._version_check
        return peer is self._client.handler.peer and check.done()

    async def _get_in_bulk(self, paths: Sequence[str]) -> list[Node | None]:
        """Read the nodes with multi-reads until one fails, and return those that were read before."""
        nodes: list[Node | None] = []
        if (client := self._client) is None or (peer := await self._multi_read_peer()) is None:
            return nodes
        while len(nodes) < len(paths):
            count = self._multi_read_count
            request = MultiRead(client.chroot, paths[len(nodes) : len(nodes) + count])
            try:
                found = await self._request(partial(_send_to, peer, request), None)
            except zk.KazooException as error:
                # A load balancer may have passed the request for the version to a newer server.
                self._multi_read_rejected |= isinstance(error, zk.UnimplementedError)
                break
            if found is None:
                break
            if len(paths) >= NODES_MIN:  # a few nodes say too little about the size of others
                self._multi_read_count = next_count(found, count)
            nodes += found
        return nodes

    def expect_scan(self) -> None:
        self._check_version()

    def _check_version(self) -> "tuple[Peer, asyncio.Task[bool]] | None":
        """Return the check of the connected server, after starting it if necessary."""
        if self._client is None or self._multi_read_rejected or self._state is not SessionState.CONNECTED:
            return None
        peer: Peer = self._client.handler.peer
        if self._version_check is None or self._version_check[0] is not peer:
            if self._version_check is not None:
                self._version_check[1].cancel()
            timeout_s = self._session_timeout_ms / 1000
            self._version_check = (
                peer,
                asyncio.create_task(supports_multi_read(peer, self._access, timeout_s)),
            )
            # With a rate limit, single reads would take much longer than the check.
            wait_s = min(math.inf if self._rate.is_limited else _VERSION_WAIT_S, timeout_s / 4)
            self._version_due_s = asyncio.get_running_loop().time() + wait_s
        return self._version_check

    async def _multi_read_peer(self) -> Peer | None:
        """Return the connected server if it is known to support multi-reads."""
        if (started := self._check_version()) is None:
            return None
        peer, check = started
        if not check.done() and (left_s := self._version_due_s - asyncio.get_running_loop().time()) > 0:
            await asyncio.wait([check], timeout=left_s)
        return peer if check.done() and not check.cancelled() and check.result() else None

    async def _get_pipelined(self, paths: Sequence[str]) -> list[Node | None]:
        """Pipeline the reads without a task for each, since so many objects lengthen Python's GC pauses."""
        replies: list[asyncio.Future[Any]] = []
        try:
            for path in paths:
                replies.append(await self._send(methodcaller("get_async", path), None))
                if len(replies) % READS_PER_ITERATION == 0:
                    await asyncio.sleep(0)
            nodes = [await _node_or_none(reply) for reply in replies]
            if len(nodes) >= self._multi_read_count:  # later multi-reads need not start small
                self._multi_read_count = next_count(nodes, len(nodes))
            return nodes
        finally:
            for reply in replies:  # otherwise asyncio logs "exception was never retrieved"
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
        for attempt in range(_PARENT_ATTEMPTS_MAX):
            # Pipeline the creates, so that other clients have little time to delete a parent before its child
            # exists. The first attempt relies on those that concurrent calls have already sent.
            own = [each for each in ancestors(path) if attempt or each not in self._parents_in_flight]
            self._parents_in_flight = self._parents_in_flight.union(own)
            try:
                *created, leaf = await asyncio.gather(
                    *map(self._create, own),
                    self._create(path, data, ephemeral=ephemeral, sequential=sequential),
                    return_exceptions=True,
                )
            finally:
                self._parents_in_flight = self._parents_in_flight.difference(own)
            for outcome in created:
                if not isinstance(outcome, str | NodeExistsError | NoNodeError):
                    raise outcome
            if isinstance(leaf, str):
                return leaf
            if not isinstance(leaf, NoNodeError):
                raise leaf
        raise NoNodeError(f"the parents of {path} are deleted as fast as they are created")

    async def _create(
        self, path: str, data: bytes = b"", *, ephemeral: bool = False, sequential: bool = False
    ) -> str:
        created = await self._write(
            path,
            lambda client: client.create_async(path, data, ephemeral=ephemeral, sequence=sequential),
        )
        return str(created)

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

    async def in_order[T](self, *reads: Callable[[], Awaitable[T]]) -> list[T]:
        retries_before = self._retries
        try:
            results = await together(*(read() for read in reads))
        except BkctlError as error:
            if self._retries == retries_before or isinstance(error, STORE_UNAVAILABLE):
                raise
        return list(results) if self._retries == retries_before else await super().in_order(*reads)

    async def _read(
        self, path: str, send: Callable[[KazooClient], object], arm: Callable[[], None] | None
    ) -> Any:
        """Send a read with retries.

        `arm` sets the watch when the response arrives, before any later event.
        """
        return await self._retry(path, lambda: self._request(send, arm), NO_RESPONSE)

    async def _write(
        self, path: str, send: Callable[[KazooClient], object], ops: Sequence[Op] | None = None
    ) -> Any:
        """Send a write. For a transaction, `ops` lists its operations, each of which has its own result."""

        async def request() -> Any:
            response = await self._request(send, None)
            if ops is not None:
                _raise_failure(ops, response)
            return response

        return await self._retry(path, request, NOT_EXECUTED)

    async def _retry(
        self, path: str, request: Callable[[], Awaitable[Any]], retryable: tuple[type[Exception], ...]
    ) -> Any:
        """Return the result of `request`, and retry it with backoff after the errors in `retryable`."""
        backoff = Backoff(_RETRY_S, _RETRY_S_MAX)
        failed_s = math.inf

        def progress_s() -> float:  # other responses must not prolong the retries of a failing request
            return min(self._last_progress_s(), failed_s)

        try:
            async with running_time.Timeout(self._session_timeout_ms / 1000, progress_s):
                while True:
                    try:
                        return await request()
                    except retryable:
                        self._retries += 1
                        failed_s = progress_s()
                        await asyncio.sleep(backoff.take())
        except TimeoutError as exc:
            raise self._unreachable(path) from exc
        except zk.KazooException as exc:
            raise translate_error(exc, path) from exc

    async def _request(self, send: Callable[[KazooClient], object], arm: Callable[[], None] | None) -> Any:
        return await (await self._send(send, arm))

    def _on_event(self, event: WatchedEvent) -> None:
        kind = _EVENT_KINDS[event.type]
        if kind is EventKind.CHILDREN:
            self._watches.fire_children(event.path)
        else:
            self._watches.fire(Change(kind, event.path))

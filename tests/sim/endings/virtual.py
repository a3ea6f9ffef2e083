"""A cluster of test doubles in virtual time, behind the library's public `connect` and `open`."""

import asyncio
import pickle
import random
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import cache
from typing import Any
from unittest.mock import patch

from bkctl.errors import MetadataStoreError, MetadataUnreachableError, WriteError
from bkctl.formats import service_uri
from bkctl.metadata.api import CreateOp, DeleteOp, Op, SessionState, SetOp, Watcher
from bkctl.metadata.drivers import zookeeper
from bkctl.metadata.drivers.memory import MemoryStore, MemoryTree
from bkctl.streams.binding import bind_namespace
from tests.sim.endings.bookies import LATENCY_S, Connection
from tests.sim.endings.cases import Loss, Request
from tests.sim.endings.loops import VirtualLoop
from tests.sim.endings.world import NAMESPACE, World
from tests.support.embedded_bookie import metadata_store
from tests.support.virtual_time import run_instantly
from tests.unit.client.fake_cluster import FakeBookie

OUTAGE_S = 300.0
_RECONNECT_S = 0.5
_PORTS = (1, 2, 3)


class VirtualWorld(World):
    """Replaces ZooKeeper's driver and the network, so no address is ever contacted."""

    uri = "zk://store.invalid:1/ledgers"
    lossy_uri = "zk://store.invalid:1;lossy.invalid:1/ledgers"
    is_virtual = True

    @contextmanager
    def empty(self) -> Iterator[None]:
        self._store = pickle.loads(_empty_store())
        self._bookies = {port: FakeBookie() for port in _PORTS}
        self._connections: list[Connection] = []
        self._trees: list[_Tree] = []
        state = random.getstate()
        random.seed(0)  # for the placement and the backoff
        try:
            with patch.object(zookeeper, "ZooKeeperTree", self._new_tree):
                yield
        finally:
            random.setstate(state)

    def _new_tree(self, servers: str, **_options: Any) -> MemoryTree:
        self._trees.append(_Tree(self._store, self.record if "lossy" in servers else lambda _: None))
        return self._trees[-1]

    def new_loop(self) -> VirtualLoop:
        return VirtualLoop(lambda client, port: Connection(client, self._bookies[port], self._connections))

    def reject_adds(self, rejects: bool) -> None:
        for bookie in self._bookies.values():
            bookie.refuse = WriteError("the disk has failed") if rejects else None

    def ephemeral_nodes(self) -> list[str]:
        return [path for path, node in self._store._nodes.items() if node.owner]

    def process_resources(self) -> Counter[str]:
        sessions = sum(tree.session_state is not SessionState.LOST for tree in self._trees)
        return +Counter(session=sessions, connection=len(self._connections))


@cache
def _empty_store() -> bytes:
    async def initialize() -> None:
        metadata = await metadata_store(store)
        for port in _PORTS:
            await metadata.tree.create(f"/ledgers/available/127.0.0.1:{port}")
        await bind_namespace(metadata.tree, service_uri.parse(VirtualWorld.uri), NAMESPACE)
        await metadata.close()

    store = MemoryStore()
    run_instantly(initialize())
    return pickle.dumps(store)


class _Tree(MemoryTree):
    """A session whose responses take time. A write takes effect even if its caller is cancelled."""

    def __init__(self, store: MemoryStore, record: Callable[[Request], Loss | None]) -> None:
        super().__init__(store)
        self._record = record
        self._loop = asyncio.get_running_loop()
        self._returns_at_s = 0.0

    async def reopen(self) -> None:
        if self._state is SessionState.LOST:
            if self._loop.time() < self._returns_at_s:
                await asyncio.sleep(self.session_timeout_ms / 1000)
                raise MetadataUnreachableError("no server responded")
            await asyncio.sleep(LATENCY_S)
        await super().reopen()

    async def close(self) -> None:
        if not self._closed:
            await super().close()
            await asyncio.sleep(LATENCY_S)

    def _disconnect(self, loss: Loss) -> None:
        if self._state is SessionState.CONNECTED:
            self.suspend()
            if loss is Loss.SESSION:
                self._returns_at_s = self._loop.time() + OUTAGE_S
                self._loop.call_later(self.session_timeout_ms / 1000, lambda: self.expire_session())
            else:
                self._loop.call_later(_RECONNECT_S, self._reconnect)

    def _reconnect(self) -> None:
        if self._state is SessionState.SUSPENDED:
            self.resume()

    async def _send(self, operation: str, path: str, write: Callable[[], Any] = lambda: None) -> Any:
        while self._state is SessionState.SUSPENDED:  # as in ZooKeeper's driver
            await self._next_state.wait()
        self._require_session()
        loss, result = self._record(request := Request(operation, path)), None
        try:
            if loss is not Loss.REQUEST:
                result = write()
        except MetadataStoreError as error:
            result = error
        if loss is not None:
            self._loop.call_later(LATENCY_S / 2, self._disconnect, loss)
        try:
            await asyncio.sleep(LATENCY_S)
        finally:
            request.in_flight = False
        self._require_session()
        if self._state is SessionState.SUSPENDED:
            raise MetadataUnreachableError("the connection was lost")
        if isinstance(result, MetadataStoreError):
            raise result
        return result

    async def _request(self) -> None:
        self._require_session()

    async def get(self, path: str, watcher: Watcher | None = None) -> Any:
        await self._send("get", path)
        return await super().get(path, watcher)

    async def exists(self, path: str, watcher: Watcher | None = None) -> Any:
        await self._send("exists", path)
        return await super().exists(path, watcher)

    async def children(self, path: str, watcher: Watcher | None = None) -> Any:
        await self._send("list", path)
        names, stat = await super().children(path, watcher)
        return sorted(names), stat

    async def sync(self, path: str) -> None:
        await self._send("sync", path)

    async def create(self, path: str, data: bytes = b"", *, ephemeral: bool = False, **flags: bool) -> str:
        op, owner = CreateOp(path, data, ephemeral), self._session_id if ephemeral else 0
        flags = {"sequential": False, "parents": False} | flags
        return await self._send("create", path, lambda: self._store.create(op, owner, **flags))

    async def set(self, path: str, data: bytes, version: int) -> Any:
        return await self._send("set", path, lambda: self._store.set(SetOp(path, data, version)))

    async def delete(self, path: str, version: int) -> None:
        await self._send("delete", path, lambda: self._store.delete(DeleteOp(path, version)))

    async def multi(self, ops: Sequence[Op]) -> None:
        await self._send("multi", ops[0].path, lambda: self._store.multi(ops, self._session_id))

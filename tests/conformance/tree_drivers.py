"""One interface to all drivers of the metadata tree, for the conformance tests."""

import abc
import asyncio
import os
import socket
import struct
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from kazoo.client import KazooClient
from kazoo.protocol.serialization import Close, Connect

from bkctl.formats import service_uri
from bkctl.metadata.api import ANY_VERSION, MetadataTree, WatchEvent
from bkctl.metadata.drivers.memory import MemoryStore, MemoryTree
from bkctl.metadata.drivers.oxia import OxiaTree
from bkctl.metadata.drivers.sqlite import SqliteTree
from bkctl.metadata.drivers.sqlite_database import Database
from bkctl.metadata.drivers.sqlite_session import end_session
from bkctl.metadata.drivers.zookeeper import ZooKeeperTree
from bkctl.security.oxia_access import oxia_access
from tests.support.polling import TIMEOUT_S, eventually_async
from tests.support.zookeeper_server import ZooKeeperServer

REAL_OXIA = os.environ.get("BKCTL_TEST_OXIA", "")
"""The URI of an empty namespace on a real Oxia server, in which the tests create and delete keys."""

_DEPTH_MAX = 8


class Events(list[WatchEvent]):
    """A watcher that records its events."""

    __hash__ = object.__hash__

    def __call__(self, event: WatchEvent) -> None:
        self.append(event)

    async def first(self) -> WatchEvent:
        async def heard() -> bool:
            return bool(self)

        await eventually_async(heard, "an event")
        return self[0]


class Driver(abc.ABC):
    """Creates sessions with one store."""

    session_timeout_ms = 60_000  # no session expires because the machine stalls
    is_flat = False

    @abc.abstractmethod
    def tree(self) -> MetadataTree:
        """Return a session that is not open yet."""

    @abc.abstractmethod
    async def lose_session(self, tree: MetadataTree) -> None:
        """Make the store declare the session lost; it must have an ephemeral node."""

    @asynccontextmanager
    async def sessions(self, count: int) -> AsyncIterator[list[Any]]:
        trees = [self.tree() for _ in range(count)]
        try:
            for tree in trees:
                await tree.open()
            yield trees
        finally:
            for tree in trees:
                await tree.close()


class MemoryDriver(Driver):
    def __init__(self) -> None:
        self._store = MemoryStore()

    def tree(self) -> MetadataTree:
        return MemoryTree(self._store)

    async def lose_session(self, tree: MetadataTree) -> None:
        assert isinstance(tree, MemoryTree)
        tree.expire_session()


class SqliteDriver(Driver):
    def __init__(self, directory: Path) -> None:
        self.path = directory / "metadata.db"

    def tree(self) -> MetadataTree:
        return SqliteTree(self.path, create=True, session_timeout_ms=self.session_timeout_ms)

    async def lose_session(self, tree: MetadataTree) -> None:
        database = Database(self.path, create=False, busy_timeout_ms=5_000)
        end_session(database, tree.session_id)
        database.close()


class ZooKeeperDriver(Driver):
    def __init__(self, server: ZooKeeperServer, root: str) -> None:
        self._address = server.hosts.split(":")
        self._hosts = f"{server.hosts}{root}"
        client = KazooClient(server.hosts)
        client.start()
        client.create(root)
        client.stop()
        client.close()

    def tree(self) -> MetadataTree:
        return ZooKeeperTree(self._hosts, session_timeout_ms=self.session_timeout_ms)

    async def lose_session(self, tree: MetadataTree) -> None:
        assert isinstance(tree, ZooKeeperTree)
        assert tree._client is not None
        session_id, password = tree._client.client_id

        def close_as_its_owner() -> None:
            """Send both requests together, because otherwise the real owner could reconnect in between."""
            frames = (
                Connect(0, 0, self.session_timeout_ms, session_id, password, False).serialize(),
                struct.pack(">ii", 1, Close.type),
            )
            host, port = self._address
            with socket.create_connection((host, int(port)), TIMEOUT_S) as connection:
                connection.sendall(b"".join(len(frame).to_bytes(4) + frame for frame in frames))
                while connection.recv(1024):
                    pass  # until the server closes the connection

        await asyncio.to_thread(close_as_its_owner)


class OxiaDriver(Driver):
    is_flat = True
    session_timeout_ms = 30_000  # a lost session is noticed after a fifth of this

    def __init__(self, uri: str) -> None:
        self._uri = service_uri.parse(uri)

    def tree(self) -> MetadataTree:
        uri, access = self._uri, oxia_access(None, self._uri.config_file)
        return OxiaTree(uri.servers, uri.namespace, session_timeout_ms=self.session_timeout_ms, access=access)

    async def lose_session(self, tree: MetadataTree) -> None:
        assert isinstance(tree, OxiaTree)
        assert not await tree._call_all("CloseSession", tree._sessions, TIMEOUT_S)

    async def keys(self) -> list[str]:
        """Return all keys of the namespace, the deepest first."""
        async with self.sessions(1) as (tree,):
            return [key for depth in range(_DEPTH_MAX, 0, -1) for key in await tree.descendants("/", depth)]

    async def clear(self) -> None:
        async with self.sessions(1) as (tree,):
            for key in await self.keys():
                await tree.delete(key, ANY_VERSION)

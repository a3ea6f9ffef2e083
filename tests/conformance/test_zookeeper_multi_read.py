"""The ZooKeeper driver's multi-reads with a real server."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from kazoo.security import make_digest_acl

from bkctl.errors import MetadataAccessError
from bkctl.metadata.api import CreateOp, Node
from bkctl.metadata.drivers import zookeeper
from bkctl.metadata.drivers.zookeeper import ZooKeeperTree
from bkctl.metadata.drivers.zookeeper_multi_read import MultiRead
from tests.support.zookeeper_proxy import Request, ZooKeeperProxy
from tests.support.zookeeper_server import ZooKeeperServer

pytestmark = pytest.mark.zookeeper

PATHS = [f"/{number}" for number in range(300)]


@pytest.fixture
def responses(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The size of each response to a multi-read."""
    sizes: list[int] = []
    deserialize = MultiRead.deserialize

    def recorded(request: MultiRead, response: bytes, offset: int) -> list[Node | None] | None:
        sizes.append(len(response))
        return deserialize(request, response, offset)

    monkeypatch.setattr(MultiRead, "deserialize", recorded)
    monkeypatch.setattr(zookeeper, "_VERSION_WAIT_S", 600)
    return sizes


@asynccontextmanager
async def filled(hosts: str, chroot: str) -> AsyncIterator[ZooKeeperTree]:
    """Open a session in a new chroot, where each of PATHS has its path as its data."""
    outer, tree = (ZooKeeperTree(each, session_timeout_ms=120_000) for each in (hosts, hosts + chroot))
    try:
        await outer.open()
        await outer.create(chroot, b"/")
        await tree.open()
        await tree.multi([CreateOp(path, path.encode()) for path in PATHS])
        yield tree
    finally:
        await tree.close()
        await outer.close()


async def texts(tree: ZooKeeperTree, paths: list[str]) -> list[str | None]:
    return [None if node is None else node.data.decode() for node in await tree.get_many(paths)]


async def test_few_requests_read_all_kinds_of_nodes(
    zookeeper_server: ZooKeeperServer, responses: list[int]
) -> None:
    async with filled(zookeeper_server.hosts, "/multi-kinds") as tree:
        assert tree._client is not None
        await asyncio.to_thread(tree._client.create, "/null", None)
        await tree.create("/ä/mine", ephemeral=True, parents=True)
        special = ["/", "/null", "/ä", "/ä/mine"]
        assert (await tree.get_many(special + PATHS))[:4] == [await tree.get(path) for path in special]
        assert await texts(tree, ["/none", "/null", *PATHS]) == [None, "", *PATHS]
        assert len(responses) == 5 + 3


async def test_responses_with_large_nodes_stay_below_the_packet_limit(
    zookeeper_server: ZooKeeperServer, responses: list[int]
) -> None:
    async with filled(zookeeper_server.hosts, "/multi-large") as tree:
        await tree.set("/0", b"x" * 300_000, 0)
        paths = [*PATHS[:20], *["/0"] * 20, *PATHS[1:]]
        assert await texts(tree, paths) == ["x" * 300_000 if path == "/0" else path for path in paths]
        assert max(responses) < 1 << 20
        assert len(responses) < 40


async def test_a_denied_node_is_an_error_and_not_a_missing_node(
    zookeeper_server: ZooKeeperServer, responses: list[int]
) -> None:
    async with filled(zookeeper_server.hosts, "/multi-denied") as tree:
        assert tree._client is not None
        await asyncio.to_thread(tree._client.set_acls, "/200", [make_digest_acl("other", "x", all=True)])
        with pytest.raises(MetadataAccessError, match="denies access to /200;"):
            await tree.get_many(PATHS)
        assert responses


class Interrupting(ZooKeeperProxy):
    """Closes the connection instead of passing on the first response to a read that begins at /16."""

    interrupted = False

    async def on_response(self, request: Request, *, done: bool) -> bool:
        if request == Request("get", "/multi-reconnect/16") and not self.interrupted:
            self.interrupted = True
            return False
        return True


async def test_a_reconnect_loses_no_node_and_checks_the_version_again(
    zookeeper_server: ZooKeeperServer, responses: list[int]
) -> None:
    proxy = Interrupting(zookeeper_server.hosts)
    server = await asyncio.start_server(proxy.serve, "127.0.0.1", 0)
    try:
        async with filled(f"127.0.0.1:{server.sockets[0].getsockname()[1]}", "/multi-reconnect") as tree:
            assert await texts(tree, PATHS) == PATHS
            assert (proxy.interrupted, len(responses)) == (True, 1)
            first_check = tree._version_check
            assert await texts(tree, PATHS) == PATHS
            assert len(responses) > 1
            assert tree._version_check is not first_check
    finally:
        server.close()

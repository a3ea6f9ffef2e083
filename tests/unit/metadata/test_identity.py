"""Sessions and bindings behind a forwarded port, which can lead to another cluster at any time."""

import itertools
import uuid
from contextlib import closing
from functools import partial

import pytest

from bkctl.client import BookKeeper
from bkctl.client.factory import fetch_instance_id
from bkctl.errors import MetadataAccessError, MetadataUnreachableError, WrongClusterError
from bkctl.formats import service_uri
from bkctl.formats.log_binding import Binding, encode_binding
from bkctl.metadata.api import ANY_VERSION, SessionState
from bkctl.metadata.drivers.memory import MemoryTree
from bkctl.metadata.identity import IdentityGuard
from bkctl.metadata.store import MetadataStore
from bkctl.operations.metadata.new_cluster import create_cluster
from bkctl.streams import LogNamespace
from bkctl.streams.binding import bind_namespace
from tests.support.link import silent_relay
from tests.support.oxia_server import OxiaServer
from tests.support.polling import eventually_async
from tests.support.zookeeper_server import ZooKeeperServer


@pytest.fixture(scope="module")
def second_server():
    with closing(ZooKeeperServer()) as server:
        server.start()
        yield server


@pytest.fixture
def top():
    return f"/identity-{uuid.uuid4().hex}"


def uri_of(server, top):
    return f"zk://127.0.0.1:{server.port}{top}/ledgers"


async def test_a_session_with_oxia_checks_its_cluster_after_an_interruption():
    with OxiaServer() as server:
        await create_cluster(server.uri())
        async with await BookKeeper.connect(server.uri()) as client:
            tree, states = client.metadata.tree, []
            tree.on_session(states.append)
            await tree.wrapped.set("/ledgers/INSTANCEID", b"another", ANY_VERSION)
            for number in range(len(server.nodes)):
                server.kill_node(number, None)
            await eventually_async(lambda: SessionState.SUSPENDED in states)
            for number in range(len(server.nodes)):
                server.restart_node(number, 0)
            await tree.connected()
            with pytest.raises(WrongClusterError, match="but this cluster is another"):
                await tree.create("/change")


@pytest.mark.zookeeper
async def test_a_session_rejects_requests_while_its_address_leads_to_another_cluster(
    zookeeper_server, second_server, top
):
    async def forward_to(server):
        session_id, tunnel.target_port = tree.session_id, server.port
        tunnel.disconnect()
        await eventually_async(
            lambda: tree.session_id != session_id and tree.session_state is SessionState.CONNECTED
        )

    for server in zookeeper_server, second_server:
        await create_cluster(uri_of(server, top))
    async with (
        silent_relay(zookeeper_server.port, "127.0.0.1") as tunnel,
        await BookKeeper.connect(uri_of(tunnel, top), session_timeout_ms=4_000) as client,
    ):
        tree = client.metadata.tree
        await forward_to(second_server)
        for request in tree.create, tree.exists:
            with pytest.raises(WrongClusterError, match=await fetch_instance_id(uri_of(second_server, top))):
                await request(f"{top}/change")
        await forward_to(zookeeper_server)
        assert await tree.create(f"{top}/change") == f"{top}/change"


@pytest.mark.zookeeper
async def test_a_namespace_that_was_bound_through_a_tunnel_opens_by_every_address(zookeeper_server, top):
    uri, hosts = uri_of(zookeeper_server, top), zookeeper_server.hosts
    await create_cluster(uri)
    async with (
        silent_relay(zookeeper_server.port, "127.0.0.1") as tunnel,
        await LogNamespace.open(uri_of(tunnel, top), f"{top}/logs", bind=True) as logs,
    ):
        await logs.create("orders")
        instance_id = await logs.client.metadata.instance_id()
    for address, path in (
        (uri, f"{top}/logs"),
        (uri.replace("127.0.0.1", "localhost"), f"{top}/logs"),
        (f"metadata-store:zk:{hosts}{top}", "/logs"),
        (f"distributedlog://{hosts}{top}/logs", ""),
    ):
        async with await LogNamespace.open(address, path, bind=True, instance_id=instance_id) as logs:
            assert not await logs.create("orders")
        with pytest.raises(WrongClusterError):
            await LogNamespace.open(address, path, instance_id="another")


@pytest.mark.zookeeper
async def test_a_binding_to_other_servers_is_compared_by_instance_id(zookeeper_server, second_server, top):
    uri, path, hosts = uri_of(zookeeper_server, top), f"{top}/logs", zookeeper_server.hosts
    for server in zookeeper_server, second_server:
        await create_cluster(uri_of(server, top))
    async with await BookKeeper.connect(uri) as client:
        store = client.metadata
        async with silent_relay(zookeeper_server.port, "127.0.0.1") as alias:
            binding = Binding(f"127.0.0.1:{alias.port}", store.root, log_servers=hosts)
            await store.tree.create(path, encode_binding(binding))
            await (await LogNamespace.open(uri, path)).close()
            alias.target_port = second_server.port
            with pytest.raises(WrongClusterError):
                await LogNamespace.open(uri, path)
            alias.is_silent = True
            with pytest.raises(MetadataUnreachableError, match="--servers SERVERS --force"):
                await LogNamespace.open(uri, path, session_timeout_ms=4_000)
        await bind_namespace(store.tree, store.uri, path, servers=hosts, force=True)
    async with await LogNamespace.open(uri, path) as logs:
        assert logs.binding.servers == hosts


@pytest.mark.instant
@pytest.mark.parametrize("rejections", [4, 6])
async def test_callers_wait_for_a_new_session_unless_the_store_keeps_rejecting_it(rejections):
    inner = MemoryTree()
    reopen, attempts = inner.reopen, itertools.count()

    async def reject_at_first():
        if next(attempts) < rejections:
            raise MetadataAccessError("wrong password")
        await reopen()

    uri = "memory:///ledgers"
    store = await MetadataStore.open(uri, create=True, tree=IdentityGuard(inner, service_uri.parse(uri)))
    inner.reopen = reject_at_first
    inner.expire_session()
    if rejections > 4:
        for call in store.tree.connected, partial(store.tree.exists, "/"):
            with pytest.raises(MetadataAccessError, match="wrong password"):
                await call()
        await inner.connected()  # the store keeps trying, for a caller that does not end
    await store.tree.connected()
    assert await store.instance_id()
    await store.close()


async def test_a_stream_writer_ends_once_its_cluster_is_replaced(tmp_path):
    uri = f"sqlite://{tmp_path}/metadata.db"
    await create_cluster(uri)
    async with await LogNamespace.open(uri, bind=True) as logs:
        writer = await logs.writer("orders")
        await logs.client.metadata.tree.wrapped.set("/ledgers/INSTANCEID", b"another", ANY_VERSION)
        with pytest.raises(WrongClusterError, match="this cluster is another"):
            await writer.wait_closed()

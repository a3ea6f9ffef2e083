"""The Oxia driver while single servers fail, the coordinator starts, and leaders move."""

import asyncio
from itertools import count

import pytest

from bkctl.errors import MetadataAccessError, MetadataUnreachableError
from bkctl.metadata.api import ANY_VERSION, SessionState
from bkctl.metadata.drivers import oxia_connection, oxia_write_stream
from bkctl.security.oxia_access import OxiaAccess
from tests.conformance.tree_drivers import Events
from tests.support.oxia_client import opened
from tests.support.oxia_server import OxiaServer
from tests.support.polling import eventually_async

pytestmark = pytest.mark.system


@pytest.fixture
def server():
    with OxiaServer() as running:
        yield running
        assert running.misrouted == []


def key_at(server, node):
    return next(key for number in count() if server.leader_of(key := f"/key-{number}") == node)


async def requests(server, method, number):
    """Wait until the servers have received `number` more requests of a method."""
    before = server.calls[method]
    await eventually_async(lambda: server.calls[method] >= before + number, f"{number} calls of {method}")


async def leader_is_known(tree, server, key):
    address = server.nodes[server.leader_of(key)].address
    await eventually_async(lambda: tree._connection.shards.shard_of(key).leader == address, "a new leader")


# --- Single servers


@pytest.mark.fault("F62", "F84")
@pytest.mark.parametrize("fault", ["kill_node", "freeze_node", "isolate_node"])
async def test_a_session_outlives_the_server_of_the_uri(server, fault):
    key = key_at(server, 0)
    async with opened(server) as tree:
        await tree.create(key, ephemeral=True)
        await tree.get(key, events := Events())
        getattr(server, fault)(0, 0.1)
        await events.first()
        await tree.set(key, b"new", 0)
        assert (await tree.exists(key)).owner == tree.session_id
    assert server.keys() == []


@pytest.mark.fault("F84")
async def test_a_read_leaves_a_frozen_leader(server):
    server.put(key := key_at(server, 1), b"data")
    async with opened(server, 300_000) as tree:
        server.freeze_node(1, None)
        read = asyncio.create_task(tree.get(key))
        await eventually_async(lambda: server.calls["Read"])
        server.fail_over()
        assert (await read).data == b"data"


@pytest.mark.fault("F84")
async def test_a_server_that_leads_no_shard_is_remembered():
    with OxiaServer(shards=1) as server:
        async with opened(server) as tree:
            for _ in server.nodes:
                server.move_leaders()
                await leader_is_known(tree, server, "/node")
            server.kill_node(0, 0)
            await tree.sync("/")
            await tree.create("/node")
            assert server.leader_of("/node") == 1


@pytest.mark.fault("F84")
async def test_a_server_that_is_not_initialized_is_an_outage_only_for_new_connections(server):
    async with opened(server) as tree:
        server.kill_node(0, None)
        server.fail_over()
        server.restart_node(0, None)
        await tree.sync("/")
        connection = oxia_connection.OxiaConnection(server.address, "default", OxiaAccess(), 1_000)
        with pytest.raises(MetadataUnreachableError, match=r"within 3 s: .* is not initialized"):
            await connection.open()
        await connection.close()
        assert tree.session_state is SessionState.CONNECTED
    server.rejoin_node(0)
    async with opened(server) as tree:
        await tree.create("/node")


@pytest.mark.fault("F84")
async def test_the_assignments_of_an_isolated_server_never_bring_its_reads_back(server):
    key = key_at(server, 0)
    async with opened(server) as tree:
        server.isolate_node(0, None)
        server.fail_over()
        server.put(key)
        await leader_is_known(tree, server, key)
        for _ in range(3):
            server.break_streams()
            await requests(server, "GetShardAssignments", 3)
            for _ in range(10):
                assert await tree.exists(key) is not None


async def test_a_former_server_that_joins_another_cluster_is_ignored(caplog):
    with OxiaServer(shards=1, nodes=2) as server, OxiaServer(shards=1, nodes=1) as other:
        server.put("/node")
        async with opened(server) as tree:
            for _ in server.nodes:
                server.move_leaders()
                await leader_is_known(tree, server, "/node")
            server.kill_node(1, None)
            other.kill_node(0, None)
            other.nodes[0].address = server.nodes[1].address
            other.restart_node(0, 0)
            await eventually_async(lambda: "another Oxia cluster" in caplog.text)
            server.start_election()
            read = asyncio.create_task(tree.exists("/node"))
            await requests(server, "Read", 3)
            server.move_leaders()
            assert await read is not None


async def test_a_server_that_has_left_is_forgotten(server, monkeypatch):
    monkeypatch.setattr(oxia_connection, "_REMOVED_AFTER_S", 0.0)
    async with opened(server) as tree:
        for node in (0, 1):
            server.kill_node(node, 0)
        expected = {server.address, server.nodes[2].address}
        await eventually_async(lambda: tree._connection._followers.keys() == expected)


# --- The coordinator


@pytest.mark.fault("F85")
@pytest.mark.parametrize("old_release", [False, True])
async def test_a_starting_coordinator_is_an_outage(old_release, monkeypatch):
    monkeypatch.setattr(oxia_connection, "_COORDINATOR_START_S", 0.0)
    with OxiaServer(old_release=old_release) as server:
        async with opened(server) as tree:
            server.restart_coordinator()
            calls = asyncio.gather(tree.create("/node", ephemeral=True), tree.children("/", Events()))
            await requests(server, "GetShardAssignments", 9)
            assert tree.session_state is SessionState.SUSPENDED
            server.announce()
            await calls
            await tree.connected()
            assert server.keys() == ["/node"]


@pytest.mark.fault("F85")
@pytest.mark.parametrize("old_release", [False, True])
async def test_a_first_connection_waits_for_a_starting_coordinator(old_release, monkeypatch):
    monkeypatch.setattr(oxia_connection, "_COORDINATOR_START_S", 30.0)
    with OxiaServer(old_release=old_release) as server:
        server.restart_coordinator()
        attempts = asyncio.create_task(requests(server, "GetShardAssignments", 2))
        attempts.add_done_callback(lambda _: server.announce())
        async with opened(server) as tree:
            await tree.create("/node")


async def test_an_address_that_the_coordinator_does_not_list_names_the_setting(server):
    address = server.address.replace("127.0.0.1", "localhost")
    with pytest.raises(MetadataAccessError, match=f"{address}.* allowExtraAuthorities"):
        async with opened(server, address=address):
            pass
    server.allow_authority(address)
    async with opened(server, address=address) as tree:
        await tree.create("/node")


# --- Writes while leaders move


@pytest.mark.fault("F85")
@pytest.mark.parametrize("has_stream", [False, True])
@pytest.mark.parametrize("change", ["split", "election", "old election"])
async def test_rejected_writes_are_sent_again_and_applied_once(change, has_stream):
    with OxiaServer(old_release=change == "old election") as server:
        server.put("/counter")
        async with opened(server) as tree:
            if has_stream:
                await tree.sync("/")
            start = server.start_split if change == "split" else server.start_election
            server.before_next("Write", lambda: start("/counter"))
            writes = asyncio.gather(*(tree.set("/counter", b"", ANY_VERSION) for _ in range(20)))
            await requests(server, "WriteStream", 3)
            if change == "split":
                server.split("/counter")
            else:
                server.move_leaders()
            assert sorted(stat.version for stat in await writes) == list(range(1, 21))


@pytest.mark.fault("F85")
async def test_writes_are_applied_once_while_the_balancer_moves_leaders(server):
    async def write(number):
        await tree.create(key := f"/{number}", b"0")
        version = 0
        while server.calls["WriteStream"] < 30:
            version = (await tree.set(key, b"data", version)).version
            await asyncio.sleep(0.01)
        assert server.record(key)["modifications_count"] == version

    async with opened(server) as tree:
        server.balance_leaders(0.3)
        await asyncio.gather(*map(write, range(6)))


async def test_a_write_that_waits_behind_a_failed_one_is_sent_to_the_next_leader(server):
    key = key_at(server, 1)
    async with opened(server) as tree:
        await tree.sync("/")
        server.isolate_node(1, None)
        first = asyncio.create_task(tree.create(key, b"first", parents=True))
        await requests(server, "Write", 1)
        second = asyncio.create_task(tree.create(key, b"second", parents=True))
        server.fail_over()
        with pytest.raises(MetadataUnreachableError, match=f"^Oxia .* {key}, so its outcome is unknown"):
            await first
        await second
        assert server.record(key)["value"] == b"second"


@pytest.mark.fault("F85")
async def test_a_rejection_that_arrives_after_the_new_leader_still_counts(server, monkeypatch):
    monkeypatch.setattr(oxia_write_stream, "_LAST_RESPONSE_S", 60.0)
    key = key_at(server, 1)
    async with opened(server) as tree:
        await tree.sync("/")
        server.freeze_node(1, None)
        write = asyncio.create_task(tree.create(key))
        await requests(server, "Write", 1)
        server.fail_over()
        await leader_is_known(tree, server, key)
        assert tree._connection.ended_write_streams == 1
        server.rejoin_node(1)
        assert await write == key


async def test_a_timeout_shows_whether_a_write_may_have_been_applied(server):
    rejected, stalled = key_at(server, 0), key_at(server, 1)
    async with opened(server, 2_000) as tree:
        await tree.sync("/")
        server.start_split(rejected)
        server.isolate_node(1, None)
        errors = await asyncio.gather(tree.create(rejected), tree.create(stalled), return_exceptions=True)
        assert [type(error) for error in errors] == [MetadataUnreachableError] * 2
        assert ["outcome is unknown" in str(error) for error in errors] == [False, True]


async def test_queued_writes_keep_their_order_and_share_requests():
    with OxiaServer(shards=1) as server:
        async with opened(server) as tree:
            server.put("/L1", b"old")
            await asyncio.gather(
                tree._write("deletes", {"key": "/L1"}),
                *(tree._write("puts", {"key": f"/L{number}", "value": bytes(50_000)}) for number in range(4)),
            )
            assert (len(server.keys()), server.calls["Write"]) == (4, 3)


async def test_the_restart_of_a_shard_is_counted_before_the_next_write_succeeds(server):
    async with opened(server) as tree:
        await tree.sync("/")
        await tree.create("/node")
        assert tree._connection.ended_write_streams == 0
        server.empty_shard(server.shard_id_of("/node"))
        await tree.sync("/")
        assert tree._connection.ended_write_streams == 1

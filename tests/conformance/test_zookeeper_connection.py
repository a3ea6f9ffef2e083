"""The ZooKeeper driver while the server is unavailable."""

import asyncio
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from bkctl.errors import BadInputError, MetadataUnreachableError, NodeExistsError
from bkctl.metadata.api import EventKind, SessionState, WatchEvent
from bkctl.metadata.copying import block_id_counter
from bkctl.metadata.drivers import zookeeper_connection, zookeeper_session
from bkctl.metadata.drivers.zookeeper import ZooKeeperTree
from tests.conformance.tree_drivers import Events, ZooKeeperDriver
from tests.support.polling import eventually_async
from tests.support.zookeeper_server import ZooKeeperServer

pytestmark = pytest.mark.zookeeper

IN_TIME_S = 5  # on the event loop's clock, which omits stalls; less than any of kazoo's own timeouts


@asynccontextmanager
async def _session(
    server: ZooKeeperServer, root: str, session_timeout_ms: int
) -> AsyncIterator[ZooKeeperTree]:
    """A session whose nodes are below `root`, which exists; the time limit holds from then on."""
    tree = ZooKeeperTree(server.hosts, session_timeout_ms=60_000)
    await tree.open()
    await tree.create(root)
    tree._session_timeout_ms = session_timeout_ms
    try:
        yield tree
    finally:
        await tree.close()


async def test_a_restart_of_the_server_suspends_the_session_and_fires_its_watches(
    zookeeper_server: ZooKeeperServer,
) -> None:
    async with _session(zookeeper_server, "/restart", 60_000) as tree:
        states: list[SessionState] = []
        tree.on_session(states.append)
        await tree.create("/restart/mine", ephemeral=True)
        data, absent, listing = Events(), Events(), Events()
        await tree.get("/restart/mine", data)
        await tree.exists("/restart/absent", absent)
        await tree.children("/restart", listing)
        session_id = tree.session_id

        zookeeper_server.kill()

        async def suspended() -> bool:
            return tree.session_state is SessionState.SUSPENDED

        await eventually_async(suspended, "the session is suspended")
        assert data == []
        reading = asyncio.create_task(tree.get("/restart/mine"))  # waits, and is sent again
        reading_many = asyncio.create_task(tree.get_many(["/restart/absent", "/restart/mine"]))
        await asyncio.to_thread(zookeeper_server.start)

        assert (await reading).stat.owner == session_id
        assert await reading_many == [None, await reading]
        assert await data.first() == WatchEvent(EventKind.CHANGED, "/restart/mine")
        assert await absent.first() == WatchEvent(EventKind.CHANGED, "/restart/absent")
        assert await listing.first() == WatchEvent(EventKind.CHILDREN, "/restart")
        assert states == [SessionState.SUSPENDED, SessionState.CONNECTED]
        assert tree.session_id == session_id

        again = Events()
        await tree.get("/restart/mine", again)
        await tree.set("/restart/mine", b"", 0)
        assert await again.first() == WatchEvent(EventKind.CHANGED, "/restart/mine")
        assert (len(data), len(absent), len(listing)) == (1, 1, 1)


async def test_calls_to_a_server_that_is_gone_end_within_the_session_timeout(
    zookeeper_server: ZooKeeperServer,
) -> None:
    async with _session(zookeeper_server, "/gone", 1_000) as tree:
        zookeeper_server.kill()
        try:
            calls = (
                tree.get("/gone"),
                tree.get_many(["/gone"] * 200),
                tree.create("/gone/x"),
                tree.set("/gone", b"", 0),
                tree.delete("/gone", 0),
                tree.sync("/gone"),
            )
            outcomes = await asyncio.wait_for(asyncio.gather(*calls, return_exceptions=True), IN_TIME_S)
            assert [type(outcome) for outcome in outcomes] == [MetadataUnreachableError] * len(calls)
        finally:
            await asyncio.to_thread(zookeeper_server.start)


async def test_a_server_that_hangs_leaves_the_outcome_of_a_write_unknown(
    zookeeper_server: ZooKeeperServer,
) -> None:
    async with _session(zookeeper_server, "/hangs", 1_000) as tree:
        zookeeper_server.pause()
        try:
            with pytest.raises(MetadataUnreachableError):
                await asyncio.wait_for(tree.create("/hangs/x"), IN_TIME_S)
        finally:
            zookeeper_server.resume()


@pytest.mark.parametrize("trouble", ["kill", "pause"])
async def test_closing_does_not_wait_for_a_server_that_is_gone(
    zookeeper_server: ZooKeeperServer, trouble: str
) -> None:
    tree = ZooKeeperTree(zookeeper_server.hosts, session_timeout_ms=30_000)
    await tree.open()
    stop, stopping_threads = tree._client.stop, []

    def record_stop() -> None:
        stopping_threads.append(threading.current_thread())
        stop()

    tree._client.stop = record_stop
    if trouble == "kill":
        zookeeper_server.kill()
    else:
        zookeeper_server.pause()
    try:
        await asyncio.wait_for(tree.close(), IN_TIME_S)
        await eventually_async(lambda: stopping_threads, "the client is stopped")
        assert threading.current_thread() not in stopping_threads, "that would block the event loop"
    finally:
        if trouble == "kill":
            await asyncio.to_thread(zookeeper_server.start)
        else:
            zookeeper_server.resume()


async def test_opening_without_a_server_ends_within_the_session_timeout() -> None:
    tree = ZooKeeperTree("127.0.0.1:1", session_timeout_ms=300)
    with pytest.raises(MetadataUnreachableError, match=r"127\.0\.0\.1:1 "):
        await tree.open()
    assert tree.session_state is SessionState.LOST
    await tree.close()


async def test_a_server_that_is_gone_is_passed_over(zookeeper_server: ZooKeeperServer) -> None:
    tree = ZooKeeperTree(f"127.0.0.1:1,{zookeeper_server.hosts}")
    await tree.open()
    assert await tree.exists("/") is not None
    await tree.close()


async def test_a_server_that_takes_a_connection_and_never_reads_from_it_is_asked_again(
    zookeeper_server: ZooKeeperServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """ZooKeeper does so with connections that come while it starts."""
    monkeypatch.setattr(zookeeper_connection, "_FIRST_ATTEMPT", 0.02)
    connections = 0

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while chunk := await reader.read(65536):
            writer.write(chunk)
        writer.close()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal connections
        connections += 1
        if connections == 1:
            await reader.read()  # its end: what was asked stays without an answer
            writer.close()
        else:
            upstream = await asyncio.open_connection("127.0.0.1", zookeeper_server.port)
            await asyncio.gather(relay(reader, upstream[1]), relay(upstream[0], writer))

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        tree = ZooKeeperTree(f"127.0.0.1:{port}", session_timeout_ms=60_000)
        await tree.open()
        assert connections > 1
        assert await tree.exists("/") is not None
        await tree.close()


@pytest.mark.parametrize("hosts", ["", "host:port", "host:99999999", "[::1"])
async def test_a_host_list_that_is_none_is_bad_input(hosts: str) -> None:
    tree = ZooKeeperTree(hosts)
    with pytest.raises(BadInputError):
        await tree.open()
    await tree.close()


async def test_more_calls_than_may_be_in_flight_all_end(zookeeper_server: ZooKeeperServer) -> None:
    async with _session(zookeeper_server, "/flood", 60_000) as tree:
        stats = await asyncio.gather(*(tree.exists("/flood") for _ in range(2000)))
        assert all(stat is not None for stat in stats)


async def test_a_lost_session_is_not_replaced_silently(zookeeper_server: ZooKeeperServer) -> None:
    """kazoo would begin a new one by itself; only `reopen` may."""
    driver = ZooKeeperDriver(zookeeper_server, "/not-replaced")
    async with driver.sessions(1) as (tree,):
        await tree.create("/mine", ephemeral=True)
        await driver.lose_session(tree)

        async def no_connection_thread() -> bool:
            return not any("zk_loop" in thread.name for thread in threading.enumerate())

        await eventually_async(no_connection_thread, "the client ends")
        assert tree.session_state is SessionState.LOST


async def test_an_abandoned_session_is_closed_before_the_next_one_starts(
    zookeeper_server: ZooKeeperServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(zookeeper_session, "_SUSPENDED_MAX", 0.001)
    monkeypatch.setattr(zookeeper_session, "_CLOSE_S", 25)
    async with _session(zookeeper_server, "/abandoned", 60_000) as tree:
        await tree.create("/abandoned/lock", ephemeral=True)
        zookeeper_server.kill()
        try:
            await eventually_async(lambda: tree.session_state is SessionState.LOST)
        finally:
            await asyncio.to_thread(zookeeper_server.start)
        await tree.reopen()
        assert await tree.exists("/abandoned/lock") is None


async def test_a_blocked_id_counter_stays_blocked(zookeeper_server: ZooKeeperServer) -> None:
    async with _session(zookeeper_server, "/blocked", 60_000) as tree:
        drawn = await tree.create("/blocked/ID-", ephemeral=True, sequential=True)
        await block_id_counter(tree, "/blocked")
        await tree.delete(drawn, 0)
        for _ in range(3):
            with pytest.raises(NodeExistsError):
                await tree.create("/blocked/ID-", ephemeral=True, sequential=True)

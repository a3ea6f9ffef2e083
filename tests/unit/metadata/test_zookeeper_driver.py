"""The ZooKeeper driver with servers that respond late, wrongly or not at all."""

import asyncio
import random
import socket
import ssl
import threading
import time
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
from kazoo.handlers.threading import SequentialThreadingHandler

from bkctl.errors import MetadataLostError, MetadataStoreError, MetadataUnreachableError
from bkctl.metadata.api import CreateOp, SessionState
from bkctl.metadata.drivers import zookeeper_connection
from bkctl.metadata.drivers.zookeeper import ZooKeeperTree
from bkctl.metadata.drivers.zookeeper_connection import LoopHandler, Servers
from bkctl.security.zookeeper_access import ZooKeeperAccess
from tests.support.polling import eventually_async
from tests.support.ports import free_port
from tests.unit.metadata.fake_zookeeper import SilentServer, fake_zookeeper

SESSION_MOVED, THROTTLED, OPERATION_TIMEOUT, REQUEST_TIMEOUT, UNKNOWN = -118, -127, -7, -122, -999
NO_NODE = -101
CREATE, EXISTS = 1, 3
LONG_MS = 60_000  # so that no halt of the machine takes the time of the server that answers


@pytest.fixture(autouse=True)
def servers_in_order(monkeypatch: pytest.MonkeyPatch) -> None:
    """kazoo asks them in any order."""
    monkeypatch.setattr(random, "shuffle", lambda _: None)


@pytest.fixture(params=["without power", "hangs"])
def silent(request: pytest.FixtureRequest) -> Iterator[SilentServer]:
    server = SilentServer(full=request.param == "without power")
    yield server
    server.close()


async def test_a_silent_server_leaves_time_for_the_next_one(
    silent: SilentServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(zookeeper_connection, "_FIRST_ATTEMPT", 0.02)
    monkeypatch.setattr(zookeeper_connection, "_CONNECT", 0.02)
    async with fake_zookeeper() as live:
        tree = ZooKeeperTree(f"{silent.hosts},{live.hosts}", session_timeout_ms=LONG_MS)
        await tree.open()
        assert await tree.exists("/") is not None
        await tree.close()


async def test_the_second_attempt_at_each_server_gets_the_rest_of_the_session_timeout(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Of 16 s, with two servers: a first attempt at each, a second one, and then the session is over."""
    limits: list[float] = []
    monkeypatch.setattr(zookeeper_connection, "time", SimpleNamespace(monotonic=lambda: 0.0))
    monkeypatch.setattr(SequentialThreadingHandler, "create_connection", lambda _, timeout: None)
    monkeypatch.setattr(
        zookeeper_connection, "_wait_for_sockets", lambda _, __, limit: limits.append(limit) or ([],)
    )
    handler = LoopHandler(asyncio.get_running_loop(), 16.0)
    handler.servers = Servers([("127.0.0.1", 1), ("127.0.0.1", 2)], 16.0)
    for _ in range(4):
        handler.create_connection()
        handler.select([None], [], [], 60.0)
    assert limits == [2.0, 2.0, 6.0, 6.0]


@pytest.mark.parametrize("count", [1, 3, 7])
async def test_the_first_attempt_fits_a_distant_proxy_with_tls(count, monkeypatch) -> None:
    """At 200 ms, a proxy with a password takes four round trips, TLS 1.2 two, and the session one."""
    clock, connection, context = [0.0], Mock(), Mock()

    async def open_socket(_host, _port):
        clock[0] += 4 * 0.2
        return connection

    monkeypatch.setattr(zookeeper_connection, "time", SimpleNamespace(monotonic=lambda: clock[0]))
    context.wrap_socket.side_effect = ssl.SSLEOFError
    access = ZooKeeperAccess(context=lambda: context, proxy=SimpleNamespace(open_socket=open_socket))
    handler = LoopHandler(asyncio.get_running_loop(), 10.0, access)
    handler.servers = Servers([(f"zk{number}.test", 2181) for number in range(count)], 10.0, is_proxied=True)
    with pytest.raises(ssl.SSLEOFError):
        await asyncio.to_thread(handler.create_connection, address=("zk0.test", 2181))
    context.wrap_socket.assert_called_once_with(connection, server_hostname="zk0.test")
    assert connection.settimeout.call_args.args[0] > 3 * 0.2


async def test_a_name_lookup_that_hangs_leaves_time_for_the_next_server(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    look_up, end = socket.getaddrinfo, threading.Event()

    def slow(host: Any, *arguments: Any, **options: Any) -> Any:
        if host == "slow.example":
            end.wait(60)
            raise socket.gaierror
        return look_up(host, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", slow)
    monkeypatch.setattr(zookeeper_connection, "_LOOK_UP", 0.02)
    async with fake_zookeeper() as live:
        tree = ZooKeeperTree(f"slow.example:2181,{live.hosts}", session_timeout_ms=LONG_MS)
        try:
            await tree.open()
            assert await tree.exists("/") is not None
        finally:
            end.set()
            await tree.close()


@pytest.mark.fault("F73")
def test_a_server_keeps_its_last_address_while_its_name_lookup_hangs_or_fails(name_server, monkeypatch):
    name_server.records["zk1.example"] = ["10.0.0.1"]
    servers = Servers([("zk1.example", 2181)], 1e6)
    assert list(servers) == [("10.0.0.1", 2181)]
    name_server.hung.add("zk1.example")
    assert list(servers) == [("10.0.0.1", 2181)]
    name_server.records["zk1.example"] = ["10.0.0.2"]
    name_server.release()
    monkeypatch.setattr(zookeeper_connection, "_REFRESH_S", 60)
    assert list(servers) == [("10.0.0.2", 2181)]
    name_server.records["zk1.example"] = ["10.0.0.3"]
    assert list(servers) == [("10.0.0.3", 2181)]
    del name_server.records["zk1.example"]
    assert list(servers) == [("10.0.0.3", 2181)]


async def test_a_name_that_does_not_resolve_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    def unknown(*_: Any, **__: Any) -> Any:
        raise socket.gaierror

    monkeypatch.setattr(socket, "getaddrinfo", unknown)
    tree = ZooKeeperTree("nowhere.example:2181", session_timeout_ms=100)
    with pytest.raises(MetadataUnreachableError, match=r" within 0\.1 s; unknown host nowhere\.example$"):
        await tree.open()
    await tree.close()
    await eventually_async(lambda: not any("zk_loop" in thread.name for thread in threading.enumerate()))


async def test_a_server_that_refuses_is_named_with_the_reason(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("bkctl.metadata.drivers.zookeeper_session._SLOW_OPEN_S", 0.1)
    hosts = f"127.0.0.1:{free_port()}"
    tree = ZooKeeperTree(hosts, session_timeout_ms=500)
    opening = asyncio.create_task(tree.open())
    await asyncio.sleep(0)
    assert tree._client is not None
    while not tree._client.handler.unreachable:  # no timer of the loop runs before kazoo's thread was refused
        time.sleep(0.001)
    with pytest.raises(MetadataUnreachableError) as raised:
        await opening
    await tree.close()
    assert str(raised.value) == f"no ZooKeeper server responded at {hosts} within 0.5 s; connection refused"
    assert caplog.messages == [f"no response yet from ZooKeeper at {hosts}; connection refused"]


async def test_the_session_timeout_is_what_the_server_grants() -> None:
    async with fake_zookeeper(granted_ms=30_000) as server:
        tree = ZooKeeperTree(server.hosts, session_timeout_ms=5_000)
        assert tree.session_timeout_ms == 5_000
        await tree.open()
        assert tree.session_timeout_ms == 30_000
        await tree.close()


@pytest.mark.parametrize("error", [SESSION_MOVED, THROTTLED])
async def test_a_request_that_the_server_certainly_did_not_apply_is_sent_again(error: int) -> None:
    async with fake_zookeeper(errors=[error, error]) as server:
        tree = ZooKeeperTree(server.hosts, session_timeout_ms=LONG_MS)
        await tree.open()
        await tree.delete("/a", 0)
        assert len(server.requests) == 3
        server.errors = [error]
        await tree.exists("/a")
        assert len(server.requests) == 5
        await tree.close()


@pytest.mark.parametrize("error", [OPERATION_TIMEOUT, REQUEST_TIMEOUT])
async def test_a_read_that_timed_out_is_repeated_and_the_outcome_of_a_write_is_unknown(error: int) -> None:
    async with fake_zookeeper(errors=[error]) as server:
        tree = ZooKeeperTree(server.hosts, session_timeout_ms=LONG_MS)
        await tree.open()
        await tree.exists("/a")
        assert server.requests == [EXISTS, EXISTS]
        server.errors = [error]
        with pytest.raises(MetadataUnreachableError):
            await tree.create("/a")
        assert server.requests == [EXISTS, EXISTS, CREATE]
        await tree.close()


async def test_many_reads_are_repeated_if_one_is_throttled_and_fail_on_an_unknown_error() -> None:
    """No failure is taken for a node that is not there, and none keeps a place among those in flight."""
    paths = [f"/{number}" for number in range(100)]
    async with fake_zookeeper() as server:
        tree = ZooKeeperTree(server.hosts, session_timeout_ms=LONG_MS)
        await tree.open()
        for _ in range(3):
            server.errors = [THROTTLED] + [NO_NODE] * 199
            assert await tree.get_many(paths) == [None] * 100
            assert not server.errors
        server.errors = [NO_NODE, UNKNOWN] * 2
        with pytest.raises(MetadataStoreError, match="unknown error at /1"):
            await tree.get_many(paths[:2])
        await tree.close()


async def test_a_throttled_transaction_is_sent_again() -> None:
    async with fake_zookeeper(errors=[THROTTLED, UNKNOWN]) as server:
        tree = ZooKeeperTree(server.hosts, session_timeout_ms=LONG_MS)
        await tree.open()
        with pytest.raises(MetadataStoreError, match="unknown error"):
            await tree.multi([CreateOp("/a")])
        assert len(server.requests) == 2
        await tree.close()


async def test_an_error_that_is_newer_than_kazoo_does_not_end_the_session() -> None:
    async with fake_zookeeper(errors=[UNKNOWN]) as server:
        tree = ZooKeeperTree(server.hosts, session_timeout_ms=LONG_MS)
        await tree.open()
        with pytest.raises(MetadataStoreError, match="unknown error at /a"):
            await tree.exists("/a")
        await tree.exists("/a")
        assert tree.session_state is SessionState.CONNECTED
        await tree.close()


@pytest.mark.fault("F60")
async def test_a_busy_client_leaves_a_server_that_stops_responding() -> None:
    async with fake_zookeeper(granted_ms=2_000) as first, fake_zookeeper() as second:
        tree, calls = ZooKeeperTree(f"{first.hosts},{second.hosts}", session_timeout_ms=LONG_MS), []
        await tree.open()
        first.is_frozen = True
        try:
            while not second.requests:
                assert len(calls) < 100  # below the in-flight limit, at which the client would become idle
                calls.append(asyncio.create_task(tree.exists("/")))
                await asyncio.sleep(0.1)
            assert None not in await asyncio.gather(*calls)
        finally:
            await tree.close()


@pytest.mark.fault("F61")
async def test_a_session_that_an_older_server_rejects_is_replaced(caplog: pytest.LogCaptureFixture) -> None:
    async with fake_zookeeper(granted_ms=1_000) as server:
        tree, server.zxid = ZooKeeperTree(server.hosts, session_timeout_ms=LONG_MS), 9
        await tree.open()
        try:
            await tree.exists("/")
            server.zxid, server.is_frozen, server.granted_ms = 5, True, 0
            with pytest.raises(MetadataLostError, match="older than this session") as caught:
                await tree.exists("/")
            assert "secure" not in str(caught.value)
            server.is_frozen = False
            await tree.reopen()
            await eventually_async(lambda: server.closed_sessions == [7])
            assert await tree.exists("/") is not None
            assert "gone back in time, from transaction 0x9 to 0x5" in caplog.text
        finally:
            await tree.close()


async def test_a_closed_connection_is_not_blamed_on_tls_alone() -> None:
    async with fake_zookeeper() as server:
        server.zxid = -1
        with pytest.raises(MetadataUnreachableError, match="no quorum or have reached maxClientCnxns"):
            await ZooKeeperTree(server.hosts, session_timeout_ms=1_000).open()

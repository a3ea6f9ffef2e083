"""The ZooKeeper driver's queue of requests: its order, its rate limit and its timeouts."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

import pytest

from bkctl.client.factory import configure_process
from bkctl.config.security import ClientConf, SecuritySettings
from bkctl.metadata.api import urgently
from bkctl.metadata.drivers.zookeeper import ZooKeeperTree
from bkctl.runtime import running_time
from bkctl.runtime.tasks import cancel
from bkctl.security.credentials import process_access
from bkctl.security.zookeeper_access import ZooKeeperAccess, zookeeper_access
from tests.unit.metadata.fake_zookeeper import FakeZooKeeper, fake_zookeeper

EXISTS, GET, SYNC, NO_NODE, THROTTLED = 3, 4, 9, -101, -127


@asynccontextmanager
async def session(
    rate: float = 0, timeout_ms: int = 120_000, **options: object
) -> AsyncIterator[tuple[FakeZooKeeper, ZooKeeperTree]]:
    async with fake_zookeeper(granted_ms=120_000, **options) as server:
        access = ZooKeeperAccess(requests_per_s=rate)
        tree = ZooKeeperTree(server.hosts, session_timeout_ms=timeout_ms, access=access)
        await tree.open()
        try:
            yield server, tree
        finally:
            await tree.close()


async def test_a_read_follows_its_sync_and_is_repeated_if_that_is_retried() -> None:
    async with session(errors=[THROTTLED, NO_NODE]) as (server, tree):
        assert await tree.after_sync("/", partial(tree.exists, "/a")) is not None
        assert server.requests == [SYNC, EXISTS, SYNC, SYNC, EXISTS]


async def test_an_error_of_a_read_that_has_overtaken_its_sync_is_not_reported() -> None:
    async with session(errors=[THROTTLED, NO_NODE]) as (server, tree):
        reads = iter([tree.get, tree.exists])
        assert await tree.after_sync("/", lambda: next(reads)("/a")) is not None
        assert server.requests == [SYNC, GET, SYNC, SYNC, EXISTS]


async def test_an_urgent_request_overtakes_those_that_wait_for_the_rate_limit() -> None:
    async with session(rate=1e-4) as (server, tree):
        waiting = [asyncio.create_task(tree.exists("/a")) for _ in range(3)]
        await waiting[0]
        with urgently():
            await tree.sync("/")
        assert server.requests == [EXISTS, SYNC]
        await cancel(waiting)


def test_the_rate_limit_of_a_bookie_without_credentials_applies_to_its_process() -> None:
    try:
        configure_process(ClientConf(), SecuritySettings(zk_requests_per_s=2.5))
        assert zookeeper_access(process_access()).requests_per_s == 2.5
    finally:
        configure_process()


@pytest.mark.system
async def test_a_wait_for_the_rate_limit_is_not_a_timeout() -> None:
    async with session(rate=10, timeout_ms=3_000) as (server, tree):
        started_s = asyncio.get_running_loop().time()
        await asyncio.gather(*(tree.exists("/a") for _ in range(40)))
        assert asyncio.get_running_loop().time() - started_s > 3.8
        assert server.requests == [EXISTS] * 40


@pytest.mark.system
async def test_a_burst_does_not_overflow_the_wake_ups_of_kazoo() -> None:
    async with session() as (server, tree):
        await asyncio.gather(*(tree.sync("/") if n % 3 else tree.exists("/a") for n in range(1_500)))
        assert server.requests == [EXISTS, SYNC, SYNC] * 500


@pytest.mark.instant
async def test_a_timeout_counts_from_the_latest_progress() -> None:
    clock = asyncio.get_running_loop().time
    with pytest.raises(TimeoutError):
        async with running_time.Timeout(10, lambda: min(clock(), 25)):
            await asyncio.sleep(100)
    assert clock() == pytest.approx(35)


async def test_a_ping_that_waits_behind_other_responses_is_not_overdue() -> None:
    async with session() as (_, tree):
        is_outstanding = tree._client._connection.ping_outstanding
        is_outstanding.set()
        await tree.exists("/a")
        assert not is_outstanding.is_set()

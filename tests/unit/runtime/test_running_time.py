"""No deadline expires because this process has stalled, and each still expires for an unresponsive peer."""

import asyncio
from contextlib import suppress
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from bkctl.admin.rpc.channel import completes_within
from bkctl.client.transport.connection import BookieConnection
from bkctl.client.transport.silence import SilenceTimer
from bkctl.client.write.timeouts import AddTimeouts, QuorumTimeout
from bkctl.errors import BkctlError
from bkctl.metadata.retry import RetryPolicy
from bkctl.monitoring.cache import ReadingCache
from bkctl.runtime import running_time
from bkctl.wire.client_connection import ClientConnectionV2

pytestmark = pytest.mark.instant

LIMIT_S, LIMIT_MS = 10, 10_000


def never():
    return asyncio.get_running_loop().create_future()


def now_s():
    return asyncio.get_running_loop().time()


def stall(seconds):
    asyncio.get_running_loop()._now += seconds


async def request(connect_ms, request_ms):
    connection = BookieConnection(
        ClientConnectionV2("b1"), "b1", never, connect_timeout_ms=connect_ms, on_add=Mock(), on_lost=Mock()
    )
    await connection.request(*connection.machine.read_entries(1, [0]), request_ms)


async def silence():
    expired = asyncio.Event()
    SilenceTimer(LIMIT_MS, expired.set).expect()
    await expired.wait()


async def add():
    timeouts = AddTimeouts(LIMIT_MS, lambda _admitted: ["b1"], {})
    while not timeouts.check(1, now_s()):
        await asyncio.sleep(timeouts.interval_s)


async def ack_quorum():
    timeout = QuorumTimeout(LIMIT_MS)
    while not timeout.overdue(0, -1, now_s()):
        await asyncio.sleep(timeout.interval_s)


async def monitoring():
    silent = SimpleNamespace(round_trip_s=0, responded_s=float("-inf"))
    cache = ReadingCache(silent, clock=lambda: 0, timeout_ms=LIMIT_MS, at_once=1)
    cache.read_store("key", never)
    await cache.wait_for_reads(2 * LIMIT_MS)
    assert cache.get("key").error


async def watchdog():
    for _ in range(LIMIT_S):
        await running_time.tick(1)


DEADLINES = {
    "block": lambda: running_time.wait_for(never(), LIMIT_S),
    "futures": lambda: running_time.wait([never(), never()], LIMIT_S),
    "connect": lambda: request(LIMIT_MS, 100 * LIMIT_MS),
    "request": lambda: request(100 * LIMIT_MS, LIMIT_MS),
    "metadata": lambda: RetryPolicy(Mock(), LIMIT_MS).call(never),
    "admin call": lambda: completes_within(never(), LIMIT_S),
    **{each.__name__: each for each in (silence, add, ack_quorum, monitoring, watchdog)},
}


async def start(name):
    async def until_expiry():
        with suppress(TimeoutError, BkctlError):
            await DEADLINES[name]()

    waiting = asyncio.create_task(until_expiry())
    await asyncio.sleep(0.01)
    return waiting


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before_s", "stalls_s"),
    [(0, []), (0, [3600]), (9.3, [3600]), (0, [7] * 20)],
    ids=["none", "early", "late", "pager"],
)
@pytest.mark.parametrize("name", DEADLINES)
async def test_a_deadline_counts_only_the_time_in_which_the_process_runs(name, before_s, stalls_s):
    waiting = await start(name)
    await asyncio.sleep(before_s)
    for seconds in stalls_s:
        stall(seconds)
        await asyncio.sleep(0.01)
    assert not waiting.done()
    await waiting
    assert (0.5 if stalls_s else 1) * LIMIT_S <= now_s() - sum(stalls_s) <= 1.4 * LIMIT_S


@pytest.mark.parametrize("name", DEADLINES)
async def test_a_deadline_expires_even_if_the_process_stalls_constantly(name):
    waiting = await start(name)
    for _ in range(250):
        stall(7)
        await asyncio.sleep(0.01)
    assert waiting.done()


async def test_a_timeout_can_be_moved_and_reports_its_postponed_deadline():
    async with running_time.timeout_at(1) as limit:
        limit.reschedule(None)
        await asyncio.sleep(5)
        limit.reschedule(15)
        stall(100)
    assert limit.when() == pytest.approx(114.9)
    await asyncio.sleep(1000)
    assert not limit.expired()

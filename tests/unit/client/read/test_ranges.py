"""A range that one bookie serves needs no task and no timer, and still survives that bookie's faults."""

import asyncio
import gc
import weakref
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from unittest.mock import patch

import pytest

from bkctl.client.read.batch_reads import BatchReader
from bkctl.client.reader import LedgerReader
from bkctl.client.transport.channel import BookieChannel
from bkctl.errors import ClientClosedError, RequestTimeoutError
from bkctl.quorum.reads import SegmentRead
from tests.support.narrow_link import DistantCluster
from tests.unit.client.fake_cluster import FakeBookie, FakeChannel, FakeCluster, payloads

pytestmark = pytest.mark.instant

SLOW_S = 2.0
COUNT = 10


def now_s() -> float:
    return asyncio.get_running_loop().time()


async def read_without_limit(reader: LedgerReader) -> None:
    assert [entry.payload for entry in await reader.read(0, COUNT - 1)] == payloads(COUNT)


async def read_range(reader: LedgerReader) -> None:
    async with asyncio.timeout(100 * SLOW_S):  # a read from silent fake bookies would never end
        await read_without_limit(reader)


async def iterate(reader: LedgerReader) -> None:
    assert [entry.payload async for entry in reader.entries()] == payloads(COUNT)


@asynccontextmanager
async def opened(cluster: FakeCluster) -> AsyncIterator[tuple[LedgerReader, list[FakeBookie]]]:
    """Yield a new reader, and the bookies in the order in which its first read tries them."""
    ledger_id = await cluster.closed_ledger(COUNT)
    async with cluster.reader(ledger_id, speculative_read_timeout_ms=int(1000 * SLOW_S)) as reader:
        yield reader, [cluster.bookies[bookie_id] for bookie_id in reader.metadata.last_segment.ensemble]


@pytest.mark.parametrize(
    ("read", "has_batch_reads"), [(read_without_limit, True), (read_without_limit, False), (iterate, True)]
)
async def test_a_range_that_one_bookie_serves_needs_no_task_and_no_timer(read, has_batch_reads, monkeypatch):
    cluster, loop = DistantCluster(3, 10_000, 0.01), asyncio.get_running_loop()
    if not has_batch_reads:
        monkeypatch.setattr(BookieChannel, "supports_batch_reads", False)
    async with opened(cluster) as (reader, bookies):
        for _ in bookies:  # this opens the connections, and starts the shared timers
            await read(reader)
        with (
            patch.object(loop, "create_task", wraps=loop.create_task) as tasks,
            patch.object(loop, "call_at", wraps=loop.call_at) as timers,
        ):
            for _ in range(30):
                await read(reader)
        assert not tasks.called
        modules = {call.args[1].__module__ for call in timers.call_args_list}
        assert {module.partition(".")[0] for module in modules} == {"tests"}  # the link has timers too


@pytest.mark.parametrize(("silent", "timeouts"), [(1, 1), (2, 3)])
async def test_speculative_reads_back_off_and_leave_nothing_behind(cluster, silent, timeouts):
    async with opened(cluster) as (reader, bookies):
        for bookie in bookies[:silent]:
            bookie.silent = True
        started_s, tasks = now_s(), asyncio.all_tasks()
        await read_range(reader)
        assert now_s() - started_s == pytest.approx(timeouts * SLOW_S)
        assert asyncio.all_tasks() == tasks
        assert not asyncio.current_task().cancelling()
        for _ in bookies:
            await read_range(reader)
        assert [len(bookie.reads) for bookie in bookies[:silent]] == [1] * silent  # they count as slow


@pytest.mark.parametrize("stall_s", [0, 10 * SLOW_S])
async def test_the_timeout_of_an_iteration_excludes_stalls(cluster, stall_s, monkeypatch):
    loop = asyncio.get_running_loop()
    clock, resumed_s = loop.time, 0.0
    monkeypatch.setattr(loop, "time", lambda: max(clock(), resumed_s))

    def stall() -> None:
        nonlocal resumed_s
        resumed_s = clock() + stall_s

    async with opened(cluster) as (reader, bookies):
        bookies[0].silent = True
        started_s = now_s()
        loop.call_later(0.01, stall)
        async with asyncio.timeout(100 * SLOW_S):
            await iterate(reader)
        assert now_s() - started_s == pytest.approx(stall_s + SLOW_S, abs=0.02)
        assert not asyncio.current_task().cancelling()
        for _ in bookies:
            await iterate(reader)
        assert len(bookies[0].reads) == 1  # it counts as slow


@pytest.mark.parametrize("after_s", [0.01, SLOW_S / 2])
async def test_the_timeout_of_a_finished_iteration_does_not_cancel_its_caller(cluster, after_s):
    async with opened(cluster) as (reader, bookies):
        bookies[0].silent, bookies[0].timeout_s = True, after_s
        await iterate(reader)
        await asyncio.sleep(10 * SLOW_S)


async def test_each_read_gets_a_whole_timeout_from_the_shared_timer(cluster):
    async def duration_s(delay_s: float) -> float:
        await asyncio.sleep(delay_s)
        started_s = now_s()
        await read_range(reader)
        return now_s() - started_s

    async with opened(cluster) as (reader, bookies):
        await read_range(reader)
        bookies[1].silent = True
        durations = await asyncio.gather(*(duration_s(0.1 * n) for n in range(1, 7)))
        assert durations == pytest.approx([SLOW_S, 0, 0] * 2)


async def test_a_slow_bookie_may_still_be_the_first_to_respond(cluster):
    async with opened(cluster) as (reader, bookies):
        for bookie in bookies:
            bookie.silent = True
        tasks, reading = asyncio.all_tasks(), asyncio.create_task(read_range(reader))
        await asyncio.sleep(1.5 * SLOW_S)
        bookies[0].silent = False
        bookies[0].changed.set()
        await reading
        await asyncio.sleep(10 * SLOW_S)
        assert [len(bookie.reads) for bookie in bookies] == [1, 1, 0]
        assert asyncio.all_tasks() == tasks


async def test_a_response_that_arrives_with_the_timeout_prevents_the_speculative_read(cluster):
    """This happens after a stall of the client's process."""

    def respond() -> None:
        bookies[0].silent = False
        bookies[0].changed.set()

    async with opened(cluster) as (reader, bookies):
        bookies[0].silent = True
        asyncio.get_running_loop().call_later(SLOW_S - 1e-12, respond)
        for _ in range(4):
            await read_range(reader)
        assert [len(bookie.reads) for bookie in bookies] == [2, 1, 1]


async def test_a_failed_request_continues_on_the_next_replica_at_once(cluster):
    async with opened(cluster) as (reader, bookies):
        bookies[0].silent, bookies[0].timeout_s = True, SLOW_S / 2
        started_s = now_s()
        await read_range(reader)
        assert now_s() - started_s == pytest.approx(SLOW_S / 2)
        await asyncio.sleep(10 * SLOW_S)
        assert [len(bookie.reads) for bookie in bookies] == [1, 1, 0]


@pytest.mark.parametrize("after_s", [0.5 * SLOW_S, 1.5 * SLOW_S])
async def test_a_cancelled_read_sends_nothing_more(cluster, after_s):
    async with opened(cluster) as (reader, bookies):
        for bookie in bookies:
            bookie.silent = True
        tasks = asyncio.all_tasks()
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(after_s):
                await read_range(reader)
        assert asyncio.all_tasks() == tasks
        await asyncio.sleep(10 * SLOW_S)
        assert [len(bookie.reads) for bookie in bookies] == [1, after_s > SLOW_S, 0]


async def test_a_cancellation_that_coincides_with_a_speculative_response_is_not_lost(cluster):
    record_response = SegmentRead.record_response

    def cancel_and_record(*arguments):
        reading.cancel()
        return record_response(*arguments)

    async with opened(cluster) as (reader, bookies):
        bookies[0].silent = True
        reading = asyncio.create_task(read_range(reader))
        with patch.object(SegmentRead, "record_response", cancel_and_record):
            await asyncio.wait([reading])
        assert reading.cancelled()
        assert reading.cancelling() == 1


async def test_a_cancelled_task_can_read_from_a_slow_bookie_while_it_cleans_up(cluster):
    async def clean_up() -> None:
        asyncio.current_task().cancel()
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(1)
        await read_range(reader)

    async with opened(cluster) as (reader, bookies):
        bookies[0].silent = True
        await asyncio.create_task(clean_up())


@pytest.mark.parametrize("is_speculative", [False, True])
async def test_an_internal_error_reaches_the_caller(cluster, is_speculative):
    async with opened(cluster) as (reader, bookies):
        bookies[0].silent = is_speculative
        with patch.object(SegmentRead, "record_response", side_effect=KeyError), pytest.raises(KeyError):
            await read_range(reader)


async def test_an_internal_error_in_the_timer_reaches_the_caller(cluster):
    async with opened(cluster) as (reader, bookies):
        bookies[0].silent = True
        with patch.object(FakeChannel, "is_read_delayed", side_effect=KeyError), pytest.raises(KeyError):
            await read_range(reader)


async def test_closing_the_client_fails_a_read_in_flight():
    async with opened(DistantCluster(3, 1000, 1)) as (reader, bookies):
        bookies[0].silent = True
        reading = asyncio.create_task(read_range(reader))
        await asyncio.sleep(SLOW_S / 2)
    with pytest.raises(ClientClosedError):
        await reading


async def test_a_read_times_out_if_no_bookie_responds():
    async with opened(DistantCluster(3, 1000, 1)) as (reader, bookies):
        for bookie in bookies:
            await read_range(reader)
            bookie.silent = True
        with pytest.raises(RequestTimeoutError):
            await read_range(reader)


@pytest.mark.parametrize("fault", ["none", "down", "silent"])
async def test_neither_the_shared_timer_nor_a_fault_keeps_a_reader_alive(cluster, fault):
    ledger_id = await cluster.closed_ledger(COUNT)
    async with cluster.client() as client:
        reader = await client.open_ledger(ledger_id)
        first = cluster.bookies[reader.metadata.last_segment.ensemble[0]]
        first.down, first.silent = fault == "down", fault == "silent"
        gc.disable()
        try:
            await read_range(reader)
            alive = weakref.ref(reader)
            del reader
            await asyncio.sleep(0)
            assert alive() is None
        finally:
            gc.enable()


async def test_the_shared_timer_does_not_keep_the_entries_of_a_finished_read(cluster):
    verified, reads = SegmentRead.verified, weakref.WeakSet()

    def track(read: SegmentRead):
        reads.add(read)
        return verified(read)

    async with opened(cluster) as (reader, _):
        with patch.object(SegmentRead, "verified", track):
            await read_range(reader)
        assert not reads


async def test_a_recorded_failure_refers_to_no_frames(cluster):
    """They would keep all frames of the caller alive, and with them the reader."""
    bookie_id, bookie = next(iter(cluster.bookies.items()))
    bookie.down = True
    _, failure = await BatchReader().read(FakeChannel(bookie_id, bookie), 1, range(COUNT), 1000)
    assert failure.__traceback__ is None

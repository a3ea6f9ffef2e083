"""Closing a reader ends its tails and polls, and frees it without the cyclic garbage collector."""

import asyncio
import gc
import weakref
from collections.abc import Iterator

import pytest

from bkctl.errors import ClientClosedError, NoSuchEntryError
from tests.unit.client.fake_cluster import FakeCluster, payloads

pytestmark = pytest.mark.instant


@pytest.fixture
def no_collector() -> Iterator[None]:
    gc.disable()
    yield
    gc.enable()


@pytest.mark.usefixtures("no_collector")
@pytest.mark.parametrize("use", ["nothing", "single reads", "batches", "tail", "failed read"])
async def test_a_closed_reader_is_freed_by_reference_counting(use: str) -> None:
    async with FakeCluster(3).client() as client:
        writer = await client.create_ledger()
        for payload in payloads(5):
            await writer.append(payload)
        reader = await client.open_ledger_no_recovery(writer.ledger_id)
        if use == "single reads":
            await reader.read(0, 0)
            await asyncio.gather(reader.read(1, 1), reader.read(2, 2))
        elif use == "batches":
            assert len([entry async for entry in reader.entries(0, 3)]) == 4
        elif use == "tail":
            tail = reader.tail()
            await anext(tail)
            await tail.aclose()
            del tail
        elif use == "failed read":
            try:
                await reader.read_unconfirmed(3, 9)
            except NoSuchEntryError:
                use = "failed"
            assert use == "failed"
        await reader.close()
        assert (await reader.read(0, 0))[0].payload == payloads(1)[0]
        alive = weakref.ref(reader)
        del reader
        await asyncio.sleep(0.5)
        assert alive() is None


async def test_single_reads_in_flight_finish_after_close(cluster: FakeCluster) -> None:
    async with cluster.client() as client:
        reader = await client.open_ledger(await cluster.closed_ledger())
        reads = asyncio.gather(*(reader.read(n, n) for n in range(5)))
        await asyncio.sleep(0)
        await reader.close()
        assert [entry.payload for (entry,) in await reads] == payloads(5)


@pytest.mark.parametrize("call", ["tail", "poll"])
async def test_close_ends_a_waiting_call_with_an_error(call: str) -> None:
    async with FakeCluster(3).client() as client:
        reader = await client.open_ledger_no_recovery((await client.create_ledger()).ledger_id)
        waiting = asyncio.ensure_future(anext(reader.tail()) if call == "tail" else reader.poll(0, 3_600_000))
        await asyncio.sleep(0.1)
        await reader.close()
        with pytest.raises(ClientClosedError, match="the reader was closed"):
            await asyncio.wait_for(waiting, 1)
        with pytest.raises(ClientClosedError):
            await anext(reader.tail())


@pytest.mark.parametrize("timeout_s", [0, 0.3])
async def test_a_tail_continues_after_a_timeout(timeout_s: float) -> None:
    async with FakeCluster(3).client() as client:
        writer = await client.create_ledger()
        for payload in payloads(2):
            await writer.append(payload)
        tail = (await client.open_ledger_no_recovery(writer.ledger_id)).tail()
        found = [await anext(tail)]
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(tail), timeout_s)
        await writer.append_many(payloads(3, first=2))
        await writer.close()
        found += [entry async for entry in tail]
        assert [entry.payload for entry in found] == payloads(5)
        assert await anext(tail, None) is None


async def test_a_tail_that_its_caller_closed_stays_closed(cluster: FakeCluster) -> None:
    async with cluster.client() as client:
        tail = (await client.open_ledger(await cluster.closed_ledger())).tail()
        await anext(tail)
        await tail.aclose()
        assert await anext(tail, None) is None

"""Readers that poll, time out, end, or start beyond the end, on simulated ledgers."""

import asyncio
import math
import random
from contextlib import ExitStack, suppress
from itertools import product
from unittest.mock import patch

import pytest

from bkctl.errors import ClientClosedError, NotFoundError, PositionBeyondEndError, UnconfirmedEndError
from bkctl.streams import Dlsn, WriterOptions
from tests.sim.streams.fault_free import play, played

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("state", ["empty", "open", "completed"])
@pytest.mark.parametrize("how", ["poll", "poll without follows", "same iterator", "new iterator"])
@played
async def test_idle_polls_send_no_metadata_request(logs, state, how):
    writer = await logs.writer("s")
    reader = await logs.reader("s", follows=how != "poll without follows")
    records = aiter(reader)

    async def poll(timeout_ms):
        if how.startswith("poll"):
            return [record.payload for record in await reader.poll(timeout_ms)]
        with suppress(TimeoutError):
            iterator = records if how == "same iterator" else aiter(reader)
            return [(await asyncio.wait_for(anext(iterator), timeout_ms / 1000)).payload]
        return []

    if state != "empty":
        await writer.write(b"old")
        assert await poll(1000) == [b"old"]
    if state == "completed":
        await writer.close()
        writer = await logs.writer("s")
    assert await poll(300) == []
    calls = [(logs.store.tree, name) for name in ("get", "exists", "children", "sync")]
    with ExitStack() as stack:
        spies = [
            stack.enter_context(patch.object(target, name, wraps=getattr(target, name)))
            for target, name in [*calls, (logs.client, "open_ledger_no_recovery")]
        ]
        for timeout_ms in range(20):
            assert await poll(timeout_ms) == []
    assert sum(spy.call_count for spy in spies) == 0
    await writer.write(b"new")
    assert await poll(1000) == [b"new"]
    await logs.close()


@pytest.mark.parametrize("seed", range(6))
def test_any_mix_of_timeouts_and_restarts_returns_each_record_once(seed):
    rng = random.Random(seed)

    async def write(logs):
        async with await logs.writer("s", options=WriterOptions(segment_bytes=400)) as writer:
            for n in range(0, 60, 2):
                await writer.append_many([b"%d" % n, b"%d" % (n + 1)])
                await asyncio.sleep(rng.random() / 100)

    async def program(logs):
        await logs.create("s")
        writing, found, position = asyncio.create_task(write(logs)), [], Dlsn(1, 0, 0)
        while len(found) < 60:
            async with await logs.reader("s", position, follows=True) as reader:
                records, batches = aiter(reader), reader.batches()
                for _ in range(rng.randrange(100)):
                    timeout_s, how = rng.choice([0, 0.001, 0.004]), rng.randrange(4)
                    with suppress(TimeoutError):
                        if how == 0:
                            found += await reader.poll(timeout_s * 1000)
                        elif how == 1:
                            found += await asyncio.wait_for(reader.poll(math.inf), timeout_s)
                        elif how == 2:
                            found += await asyncio.wait_for(anext(batches), timeout_s)
                        else:
                            found.append(await asyncio.wait_for(anext(records), timeout_s))
            position = Dlsn(*reader.position)
        await writing
        assert [int(record.payload) for record in found] == list(range(60))
        assert logs.store.tree.watch_count == 0

    play(program)


@played
async def test_a_poll_returns_at_the_end_of_an_ended_stream(logs):
    writer = await logs.writer("s")
    await writer.write(b"one")
    await writer.end_stream()
    async with await logs.reader("s") as reader:
        assert (len(await reader.poll(math.inf)), reader.ended) == (1, False)
        assert (await reader.poll(math.inf), reader.ended) == ([], True)


@played
async def test_an_iteration_after_a_break_or_a_poll_stops_at_the_current_end(logs):
    async with await logs.writer("s") as writer, await logs.reader("s") as reader:
        for take in (lambda: anext(aiter(reader)), lambda: reader.poll(1000)):
            await writer.write(b"one")
            await writer.wait_visible()
            await take()
            await writer.write(b"two")
            await writer.wait_visible()
            assert [record.payload async for record in reader] == [b"two"]


@pytest.mark.parametrize("how", ["close", "cancelled close", "drop", "break"])
@pytest.mark.parametrize("after_ms", [0, 2, 6, 200])
@played
async def test_an_ended_reader_leaves_no_task_or_watch(logs, how, after_ms):
    async with await logs.writer("s") as writer:
        await writer.write(b"one")
        before = asyncio.all_tasks(), logs.store.tree.watch_count
        reader = await logs.reader("s", follows=True)
        await reader.poll(after_ms)
        if how == "break":
            await writer.write(b"two")
            async for _ in reader:
                break
        if how in ("drop", "break"):
            del reader
        else:
            polling = asyncio.create_task(reader.poll(math.inf))
            with suppress(TimeoutError):
                async with asyncio.timeout(None if how == "close" else 0):
                    await reader.close()
            with pytest.raises(ClientClosedError):
                await polling
        await asyncio.sleep(0.01)
        assert asyncio.all_tasks() <= before[0]
        assert logs.store.tree.watch_count == before[1]


@pytest.mark.parametrize("is_open", [True, False])
@played
async def test_exactly_the_positions_beyond_the_stored_entries_are_errors(logs, is_open):
    writer = await logs.writer("s", options=WriterOptions(visible_after_ms=600_000))
    await writer.append_many([b"acknowledged", b"but not visible"])
    reached = {(1, 0, 0), (1, 0, 1), (1, 0, 2), (1, 1, 0)}
    if not is_open:
        await writer.close()  # this adds a control entry
        reached |= {(1, 1, 1), (1, 2, 0), (2, 0, 0)}
    accepted = set()
    for position in product((1, 2, 5), range(4), range(4)):
        with suppress(PositionBeyondEndError):
            async with await logs.reader("s", Dlsn(*position), skip_gaps=True) as reader:
                with suppress(UnconfirmedEndError):
                    await anext(aiter(reader), None)
            accepted.add(position)
    assert accepted == reached


def test_a_position_of_a_deleted_stream_is_reported():
    async def write(logs, count):
        async with await logs.writer("s") as writer:
            return [await writer.write(b"x") for _ in range(count)][-1].following()

    async def program(logs):
        stored = await write(logs, 5)
        await logs.delete("s")
        await logs.create("s")
        async with await logs.reader("s", stored, follows=True) as reader:
            for end in "is empty", "ends at 1,", "whose segment 1 ends before it":
                with pytest.raises(PositionBeyondEndError, match=end):
                    await reader.poll(1000)
                await write(logs, 1)

    play(program)


@played
async def test_streams_are_listed_at_any_depth(logs):
    for name in "z", "eu/orders", "eu/a/b":
        await logs.create(name)
    assert await logs.streams() == ["eu/a/b", "eu/orders", "z"]
    assert await logs.streams("eu/a/") == ["eu/a/b"]
    with pytest.raises(NotFoundError):
        await logs.streams("us")

"""One wrong clock neither deletes young records nor stops the retention."""

import asyncio
import time
from contextlib import contextmanager
from unittest.mock import patch

import pytest

from bkctl.errors import MetadataAccessError
from bkctl.metadata.drivers import memory
from tests.sim.streams.fault_free import play, played

pytestmark = pytest.mark.fault("F74")

DAY_MS = 86_400_000
WEEK_MS = 7 * DAY_MS
START_MS = 1_800_000_000_000


@contextmanager
def clocks(client_day, store_day):
    with (
        patch.object(time, "time_ns", lambda: (START_MS + int(client_day * DAY_MS)) * 1_000_000),
        patch.object(memory, "now_ms", lambda: START_MS + int(store_day * DAY_MS)),
    ):
        yield


async def write_segments(logs, count):
    for _ in range(count):
        async with await logs.writer("s") as writer:
            await writer.write(b"record")


@pytest.mark.slow
@pytest.mark.parametrize("error_days", [-3650, -30, 30, 3650])
@pytest.mark.parametrize("wrong", ["writer", "deleter", "both clients", "store then", "store now", "store"])
def test_segments_expire_on_time(wrong, error_days):
    def error(*names):
        return error_days if wrong in names else 0

    async def program(logs):
        with clocks(error("writer", "both clients"), error("store then", "store")):
            await write_segments(logs, 3)
        deleted = []
        for day in (0, 6, 8):
            with clocks(day + error("deleter", "both clients"), day + error("store now", "store")):
                deleted.append(len(await logs.upkeep("s").retain(7 * 24)))
        return deleted

    assert play(program) == [0, 0, 2]


def test_ordinary_skew_does_not_leave_the_decision_to_a_wrong_clock():
    async def program(logs):
        with clocks(10 / 86_400, 0):
            await write_segments(logs, 3)
        with clocks(0, 30):
            return await logs.upkeep("s").older_than(WEEK_MS)

    assert play(program) is None


@played
async def test_an_absolute_time_is_checked_against_both_clocks(logs):
    with clocks(0, 0):
        await write_segments(logs, 3)
    with clocks(-30, 1):
        assert await logs.upkeep("s").old(START_MS - DAY_MS) is None
    with clocks(30, 1):
        assert await logs.upkeep("s").old(START_MS + 30 * DAY_MS - WEEK_MS) is None


def test_the_new_node_of_a_truncated_segment_delays_nothing():
    async def program(logs):
        with clocks(0, 0):
            await write_segments(logs, 2)
        with clocks(8, 8):
            await logs.upkeep("s").retain(7 * 24)
            assert await logs.upkeep("s").older_than(WEEK_MS) is None
            await write_segments(logs, 1)
            return [segment.number for segment in await logs.upkeep("s").retain(7 * 24)]

    assert play(program) == [2]


@played
async def test_a_leftover_node_is_not_taken_for_the_time_and_a_preview_needs_no_permission(logs):
    store, path = logs.store, logs.store.paths("s").home + "/bkctl-clock"
    with clocks(0, 0):
        await logs.create("s")
        await store.tree.create(path)
    with clocks(1, 2):
        assert await store.now_ms("s") == START_MS + 2 * DAY_MS
        assert await store.tree.exists(path) is None
        with patch.object(store.tree, "create", side_effect=MetadataAccessError("denied")):
            assert await store.now_ms("s") == START_MS + DAY_MS


def test_a_segment_rolls_after_the_clock_is_set_back():
    async def program(logs):
        with clocks(30, 0):
            writer = await logs.writer("s")
            first = await writer.write(b"before")
        with clocks(0, 0):
            await asyncio.sleep(1)
            later = [await writer.write(b"after") for _ in range(2)]
            await writer.close()
        return [each.segment - first.segment for each in later]

    assert play(program) == [1, 1]

"""The garbage collector adapts to the adds of writers, and neither to copies nor to its own waits."""

import asyncio
import time

import pytest

from bkctl.server.gc.load import ClientLoad
from bkctl.server.saturation.rule import Resource
from bkctl.server.saturation.wait_times import WaitTimes
from bkctl.server.statistics import BookieStatistics

pytestmark = pytest.mark.simulated


@pytest.mark.parametrize(("last_bytes_per_s", "sustained_bytes_per_s"), [(1000, 750), (10, 10)])
async def test_a_wait_neither_lowers_the_recent_rate_nor_revives_an_earlier_one(
    last_bytes_per_s, sustained_bytes_per_s
):
    statistics, waits = BookieStatistics(time.monotonic_ns), WaitTimes(time.monotonic_ns)
    load = ClientLoad(statistics, waits)

    async def run(seconds, bytes_per_s):
        for _ in range(seconds):
            statistics.adds.size_bytes += bytes_per_s + 500
            statistics.recovery_bytes += 500
            await asyncio.sleep(1)
            load.sample()

    await run(10, 1000)
    await run(5, last_bytes_per_s)
    assert not load.is_waiting
    waits.begin(Resource.THROTTLE)
    await run(5, 0)
    assert load.is_waiting
    assert load.sustained_bytes_per_s == pytest.approx(sustained_bytes_per_s, rel=0.1)
    assert load.imminent_bytes == pytest.approx(3 * last_bytes_per_s, rel=0.1)


async def test_a_burst_counts_at_once_although_it_waits_from_its_start():
    statistics, waits = BookieStatistics(time.monotonic_ns), WaitTimes(time.monotonic_ns)
    load = ClientLoad(statistics, waits)
    statistics.adds.size_bytes += 1000
    waits.begin(Resource.THROTTLE)
    await asyncio.sleep(2)
    load.sample()
    assert (load.imminent_bytes, load.sustained_bytes_per_s) == (6000, pytest.approx(500, rel=0.01))

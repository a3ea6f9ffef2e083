"""The garbage collector adapts to the adds of writers, and not to those of copies."""

import asyncio
import time

import pytest

from bkctl.server.gc.load import ClientLoad
from bkctl.server.saturation.rule import Resource
from bkctl.server.saturation.wait_times import WaitTimes
from bkctl.server.statistics import BookieStatistics

pytestmark = pytest.mark.simulated


@pytest.mark.parametrize("are_copies", [False, True])
async def test_only_waiting_writers_are_expected_to_continue_at_their_earlier_rate(are_copies):
    statistics, waits = BookieStatistics(time.monotonic_ns), WaitTimes(time.monotonic_ns)
    load = ClientLoad(statistics, waits)
    for second in range(20):
        if second == 10:
            waits.begin(Resource.THROTTLE)
        size_bytes = 1000 if second < 10 else 100
        statistics.adds.size_bytes += size_bytes
        statistics.recovery_bytes += size_bytes if are_copies and second >= 10 else 0
        await asyncio.sleep(1)
        load.sample()
    assert load.is_waiting is not are_copies
    assert load.sustained_bytes_per_s == pytest.approx(0 if are_copies else 550, rel=0.1)

"""A scrub keeps its rate, and yields while clients are active."""

import asyncio

import pytest

from bkctl.server.scrub.throttle import ScrubThrottle
from bkctl.server.statistics import BookieStatistics

pytestmark = pytest.mark.instant


@pytest.mark.parametrize(
    ("bytes_per_s", "busy", "expected_s"), [(100, False, 10), (100, True, 10), (0, False, 0.1), (0, True, 1)]
)
async def test_a_step_lasts_longer_under_a_rate_limit_or_while_clients_are_active(
    bytes_per_s: int, busy: bool, expected_s: float
) -> None:
    statistics, resumed, loop = BookieStatistics(), asyncio.Event(), asyncio.get_running_loop()
    resumed.set()
    throttle = ScrubThrottle(statistics, resumed, bytes_per_s)
    await throttle.begin()
    await throttle.charge(0)
    began = loop.time()
    await asyncio.sleep(0.1)
    statistics.adds.size_bytes += busy
    await throttle.charge(1000)
    assert loop.time() - began == pytest.approx(expected_s, abs=0.01)

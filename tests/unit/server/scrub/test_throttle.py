"""A scrub keeps its rate, and its share of a device that clients need."""

import asyncio
import time
from itertools import count

import pytest

from bkctl.server.scrub.throttle import ScrubThrottle
from bkctl.storage.device.directory_io import DirectoryIo
from bkctl.storage.device.scheduler import RESERVATIONS, IoClass, Scheduler

pytestmark = pytest.mark.simulated

HELD_S = 0.1 / RESERVATIONS[IoClass.SCRUB].share


@pytest.mark.parametrize(
    ("bytes_per_s", "busy", "is_paused", "expected_s"),
    [
        (100, False, False, 10),
        (100, True, False, 10),
        (0, False, False, 0.1),
        (0, True, False, HELD_S),
        (0, True, True, 30),
    ],
)
async def test_the_next_step_waits_for_the_rate_the_device_and_a_pause(
    bytes_per_s, busy, is_paused, expected_s
):
    resumed, loop = asyncio.Event(), asyncio.get_running_loop()
    resumed.set()
    io = DirectoryIo(Scheduler(added_bytes=count(int(busy), int(busy)).__next__), lambda: 0)
    throttle, began_s = ScrubThrottle(io, resumed, bytes_per_s), time.monotonic()
    if is_paused:
        loop.call_later(0.2, resumed.clear)
        loop.call_later(30, resumed.set)
    await throttle.charge(1000)
    async with throttle.turn():
        await asyncio.sleep(0.1)
    await throttle.charge(1000)
    async with throttle.turn():
        assert time.monotonic() - began_s == pytest.approx(expected_s, abs=0.02)

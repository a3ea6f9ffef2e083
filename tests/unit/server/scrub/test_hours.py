"""Periodic passes read only during the scrub hours, whereas requested passes and repairs do not wait."""

import asyncio
from dataclasses import replace
from datetime import datetime
from functools import partial
from types import SimpleNamespace

import pytest

from bkctl.config.daily_window import DAY_S, DailyWindow
from bkctl.server import assembly
from bkctl.server.scrub import throttle
from bkctl.server.scrub.environment import ScrubEnvironment
from bkctl.storage.device.directory_io import DirectoryIo
from bkctl.storage.device.scheduler import Scheduler
from tests.support.polling import eventually_async
from tests.unit.server.scrub.cluster import running_pair

pytestmark = pytest.mark.simulated

HOUR_MS = 3_600_000
NIGHTS = {"bkctl.scrubHours": "22-6", "bkctl.scrubPeriodSeconds": "1"}


@pytest.fixture
def clock(monkeypatch):
    """Return the scrubber's wall clock, which is stopped at noon."""
    clock = SimpleNamespace(ms=int(datetime(2026, 1, 10, 12).timestamp() * 1000))
    monkeypatch.setattr(assembly, "ScrubEnvironment", partial(ScrubEnvironment, now_ms=lambda: clock.ms))
    return clock


async def test_a_periodic_pass_waits_for_its_hours(tmp_path, clock):
    async with running_pair(tmp_path, **NIGHTS) as pair:
        await pair.write(1)
        pair.one.flip(1, 3)
        status = pair.one.scrubber.status
        await eventually_async(lambda: status().state == "waiting")
        assert status().hours.startswith("22:00-06:00 ")
        clock.ms += 47 * HOUR_MS
        assert not status().overdue
        clock.ms += 2 * HOUR_MS
        assert (status().overdue, status().read_bytes, status().passes) == (True, 0, 0)
        clock.ms += 9 * HOUR_MS
        await eventually_async(lambda: status().repaired_entries and not status().overdue)


@pytest.mark.usefixtures("clock")
async def test_repairs_and_requested_passes_ignore_the_hours(tmp_path):
    # No pass may begin before the restart, because a stored pass resumes only after the startup delay.
    async with running_pair(tmp_path, **{"bkctl.scrubPeriodSeconds": "0"}) as pair:
        await pair.write(1)
        await pair.one.restart(**NIGHTS)
        status = pair.one.scrubber.status
        await eventually_async(lambda: status().state == "waiting" and status().total_bytes)
        pair.one.flip(1, 3)
        pair.one.flip(1, 15)
        await pair.one.read(1, 3)
        await eventually_async(lambda: status().repaired_entries == 2, "the scan of the reported log")
        await pair.one.scrubber.start()
        await eventually_async(lambda: status().passes == 1 and status().state == "waiting")


async def test_a_step_waits_when_the_hours_end():
    resumed, loop = asyncio.Event(), asyncio.get_running_loop()
    resumed.set()
    began = loop.time()
    steps = throttle.ScrubThrottle(
        DirectoryIo(Scheduler(), lambda: 0), resumed, 1, lambda: 50 < loop.time() - began < 1000
    )
    await steps.charge(100)
    await steps.charge(100)
    assert 1000 <= loop.time() - began < 1020


async def test_the_rate_and_the_deadline_account_for_the_hours(tmp_path):
    async with running_pair(tmp_path) as pair:
        environment = pair.one.scrubber._environment
    for hours, period_s, expected in [
        ("", 3600, (3600, 7200)),
        ("", 7 * DAY_S, (7 * DAY_S, 14 * DAY_S)),
        ("22-6", 7 * DAY_S, (56 * 3600, 14 * DAY_S)),
        ("22-6", DAY_S // 2, (8 * 3600, 2 * DAY_S)),
        ("22-6", 3600, (3600, 2 * DAY_S)),
        ("22-6", 0, (0, 0)),
    ]:
        limited = replace(environment, period_s=period_s, hours=DailyWindow.parse("key", hours))
        assert (limited.scan_time_s, limited.overdue_s) == expected

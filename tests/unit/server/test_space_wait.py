"""The waits for space stay within their budget, whenever space returns and however late timers are."""

import asyncio
import random
import time
from types import SimpleNamespace

import pytest

from bkctl.server.admission.backpressure import Backpressure
from bkctl.server.admission.space_wait import WAIT_S_MAX, SpaceWait
from bkctl.server.saturation.rule import Resource
from bkctl.server.saturation.wait_times import WaitTimes
from bkctl.server.statistics import BookieStatistics

pytestmark = pytest.mark.simulated

STEP_S = 0.05


class Writer:
    """Sends at `load` times the bookie's capacity. `backlog_s` is the age of its oldest add."""

    def __init__(self, load, *, identified):
        self.identified, self.is_paused, self.backlog_s = identified, False, 0.0
        self._load, self._changed_s = load, time.monotonic()

    def pause(self, _reason):
        self._change(is_paused=True)

    def resume(self, _reason):
        self._change(is_paused=False)

    def _change(self, *, is_paused):
        elapsed_s, self._changed_s = time.monotonic() - self._changed_s, time.monotonic()
        served_s = 0 if self.is_paused else elapsed_s / self._load
        self.backlog_s, self.is_paused = max(0, self.backlog_s + elapsed_s - served_s), is_paused


async def run_without_space(writers, draw, steps):
    """Yield the total wait after each step. Space returns at random moments, but the next add uses it up."""
    wait = SpaceWait(waits := WaitTimes(time.monotonic_ns))
    for _ in range(steps):
        if draw.random() < 0.05:
            wait.resume()
        for writer in draw.sample(writers, len(writers)):
            if not writer.is_paused:
                wait.pause(writer)
        await asyncio.sleep(STEP_S)
        yield waits.total_s(Resource.THROTTLE)


@pytest.mark.parametrize("seed", range(4))
async def test_a_java_writer_never_falls_behind_by_more_than_one_wait(seed):
    draw, java = random.Random(seed), Writer(0.79, identified=False)
    asyncio.get_running_loop().limit_cpu(draw.choice((1, 0.2)))
    others = [Writer(1, identified=True) for _ in range(seed % 2)]
    backlogs_s = [java.backlog_s async for _ in run_without_space([java, *others], draw, 600)]
    assert WAIT_S_MAX - 0.5 < max(backlogs_s) < WAIT_S_MAX + 0.5


async def test_a_writer_of_bkctl_waits_for_up_to_95_percent_of_the_time():
    writer = Writer(1, identified=True)
    totals_s = [total_s async for total_s in run_without_space([writer], random.Random(1), 1200)]
    assert 0.9 * 60 < totals_s[-1] < 0.95 * 60 + WAIT_S_MAX


class Directory:
    is_flush_due = False


async def test_a_disk_without_space_holds_neither_copies_nor_the_writers_of_another():
    journal, statistics = SimpleNamespace(queued_bytes=0), BookieStatistics(time.monotonic_ns)
    backpressure = Backpressure(None, [journal], statistics, queued_bytes_max=1, request_checkpoint=None)
    writers = {Directory(): Writer(1, identified=False) for _ in range(2)}
    first, second = writers

    def add_everywhere(writer_bytes=10):
        for directory, writer in writers.items():
            backpressure.note_added(writer, SimpleNamespace(directory=directory, ledger_id=1), writer_bytes)
        return [writer.is_paused for writer in writers.values()]

    backpressure.limit_adds({first: -5, second: -5})
    assert add_everywhere(writer_bytes=0) == [False, False]
    backpressure.limit_adds({first: 5, second: 5})
    assert add_everywhere() == [True, True]
    backpressure.limit_adds({first: -5, second: -5})
    assert backpressure.blocked_writers == 2
    backpressure.limit_adds({first: 100, second: -5})
    assert add_everywhere() == [False, True]

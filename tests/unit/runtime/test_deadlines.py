"""One timer serves many deadlines."""

import asyncio
import random
import weakref
from unittest.mock import patch

import pytest

from bkctl.runtime.deadlines import Deadlines

pytestmark = pytest.mark.instant


@pytest.mark.parametrize("seed", range(5))
async def test_each_item_expires_at_its_deadline_unless_it_is_cancelled(seed):
    rng, clock, expired, expected, tickets = random.Random(seed), asyncio.get_running_loop().time, {}, {}, {}
    deadlines = Deadlines(lambda item: expired.update({item: clock()}))
    for item in range(300):
        delay_s = rng.choice((0, 0.5, rng.random(), 100))
        expected[item], tickets[item] = clock() + delay_s, deadlines.add(delay_s, item)
        if rng.random() < 0.9:
            deadlines.cancel(tickets[cancelled := rng.choice([item, item, rng.randint(0, item)])])
            if cancelled not in expired:
                expected.pop(cancelled, None)
        await asyncio.sleep(rng.choice((0, 0.01)))
    await asyncio.sleep(101)
    assert expired == pytest.approx(expected, abs=0.001, rel=0)


async def test_cancelled_deadlines_need_neither_timers_nor_memory():
    deadlines, loop = Deadlines(print), asyncio.get_running_loop()
    with patch.object(loop, "call_at", wraps=loop.call_at) as call_at:
        for item in range(1000):
            deadlines.cancel(deadlines.add(5, item))
    assert call_at.call_count == 1
    assert len(deadlines._heap) < 100
    reference = weakref.ref(deadlines)
    call_at.reset_mock()
    deadlines.stop_if_idle()
    del deadlines
    assert reference() is None

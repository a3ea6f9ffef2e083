"""The exponential back-off."""

import asyncio
import math
import random

import pytest

from bkctl.runtime.backoff import Backoff


@pytest.mark.instant
async def test_delays_double_up_to_the_limit_until_a_reset():
    clock = asyncio.get_running_loop().time
    for seed in range(50):
        rng = random.Random(seed)
        first_s, max_s = rng.uniform(0.001, 0.1), rng.choice([0.05, 1, 30, math.inf])
        backoff, doublings = Backoff(first_s, max_s), 0
        delays_s = [first_s, *(min(first_s * 2**n, max_s) for n in range(1, 21))]
        for step in rng.choices(["take", "double", "reset"], [6, 3, 1], k=20):
            before, doublings = doublings, 0 if step == "reset" else doublings + 1
            began_s = clock()
            await asyncio.sleep(getattr(backoff, step)())
            assert clock() == began_s + delays_s[before if step == "take" else doublings], seed
            assert backoff.delay_s == delays_s[doublings], seed

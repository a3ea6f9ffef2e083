"""The rate limiter, on virtual time."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from bkctl.runtime.rate_limiter import RateLimiter

pytestmark = pytest.mark.instant


async def _finish_times(step: Callable[[float], Awaitable[None]], *amounts: float) -> list[float]:
    loop, times = asyncio.get_running_loop(), []
    for amount in amounts:
        await step(amount)
        times.append(loop.time())
    return times


async def test_acquire_waits_for_earlier_work_only() -> None:
    assert await _finish_times(RateLimiter(100).acquire, 100, 300, 1) == [0, 1, 4]


async def test_charge_waits_for_its_own_work() -> None:
    assert await _finish_times(RateLimiter(100).charge, 100, 300) == [1, 4]


async def test_idle_time_earns_no_burst() -> None:
    limiter = RateLimiter(100)
    await limiter.acquire(1)
    await asyncio.sleep(10)
    assert await _finish_times(limiter.acquire, 100, 100) == [10, 11]


async def test_small_charges_add_up_before_they_sleep() -> None:
    assert await _finish_times(RateLimiter(64).charge, 1, 1, 1, 1) == [0, 0, 0, 4 / 64]


@pytest.mark.parametrize("per_second", [None, 0, -1])
async def test_without_a_rate_nothing_waits(per_second: float | None) -> None:
    limiter = RateLimiter(per_second)
    assert await _finish_times(limiter.acquire, 1e9, 1e9) == [0, 0]
    assert await _finish_times(limiter.charge, 1e9, 1e9) == [0, 0]


@pytest.mark.parametrize(("rate", "ends_s"), [(10, [19, 29]), (0.5, [190, 390]), (0, [10, 10])])
async def test_a_new_rate_applies_to_the_rest_of_each_wait(rate: float, ends_s: list[float]) -> None:
    limiter, loop = RateLimiter(1), asyncio.get_running_loop()
    began_s = loop.time()

    async def work() -> float:
        await limiter.charge(100)
        return loop.time() - began_s

    loop.call_later(10, limiter.set_rate, rate)
    assert list(await asyncio.gather(work(), work())) == pytest.approx(ends_s, abs=0.01)

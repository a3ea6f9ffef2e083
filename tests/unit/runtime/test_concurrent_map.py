"""The bounded concurrent map, and the functions that are built on it."""

import asyncio
import gc
import math
import random
import weakref
from contextlib import suppress

import pytest

from bkctl.runtime.tasks import ConcurrentMap, for_each, map_concurrently, run_all, shielded, together

pytestmark = pytest.mark.instant


class ItemError(Exception):
    pass


class Scenario:
    """One generated use of the map, with a record of what its calls did."""

    def __init__(self, seed: int) -> None:
        self.rng = rng = random.Random(seed)
        self.form = rng.choice(["list", "ordered", "unordered"])
        self.ending = rng.choice(["complete", "error", "bad input", "cancel", "exit"])
        self.at_once, self.finish_started = rng.randint(1, 5), rng.random() < 0.5
        self.durations_s = [rng.uniform(1, rng.choice([2, 2, 50])) for _ in range(rng.randint(1, 12))]
        self.chosen = rng.randrange(len(self.durations_s))  # the item at which the ending occurs
        self.clock = asyncio.get_running_loop().time
        self.failed_s = math.inf
        self.starts_s, self.finished, self.cleaned, self.results = [], [], [], []

    def items(self):
        for item in range(len(self.durations_s)):
            assert item < len(self.finished if self.form == "list" else self.results) + self.at_once
            if (self.ending, item) == ("bad input", self.chosen):
                raise ItemError
            yield item

    async def slow_items(self):
        for item in self.items():
            await asyncio.sleep(0 if self.ending == "complete" else 1)
            yield item

    async def call(self, item: int) -> int:
        self.starts_s.append(self.clock())
        try:
            await asyncio.sleep(self.durations_s[item])
        except asyncio.CancelledError:
            await asyncio.sleep(self.rng.uniform(1, 2))
            self.cleaned.append(item)
            raise
        self.finished.append(item)
        if (self.ending, item) == ("error", self.chosen):
            self.failed_s = self.clock()
            raise ItemError
        return item

    async def run(self) -> None:
        options = {"at_once": self.at_once, "finish_started": self.finish_started}
        if self.form == "list":
            self.results = await map_concurrently(self.call, self.items(), **options)
            return
        items = self.rng.choice([self.items, self.slow_items])()
        async with ConcurrentMap(self.call, items, ordered=self.form == "ordered", **options) as results:
            async for item in results:
                self.results.append(item)
                if (self.ending, item) == ("exit", self.chosen):
                    break

    def earliest_starts_s(self) -> list[float]:
        """Return when each call can start. An ordered result keeps its slot until its predecessors end."""
        starts_s, free_s = [], [self.starts_s[0]] * self.at_once
        for duration_s in self.durations_s:
            starts_s.append(free_s.pop(0))
            end_s = starts_s[-1] + duration_s
            free_s = sorted([*free_s, max([end_s, *free_s]) if self.form == "ordered" else end_s])
        return starts_s


@pytest.mark.slow
async def test_the_map_keeps_its_bound_and_order_and_leaves_no_task_however_it_ends():
    for seed in range(250):
        case = Scenario(seed)
        task, is_cancelled = asyncio.create_task(case.run()), False
        if case.ending == "cancel":
            for delay_s in (case.rng.choice([0, 0.5, 3]), 0.5):  # the second one arrives during the cleanup
                await asyncio.sleep(delay_s)
                is_cancelled |= task.cancel()
        (outcome,) = await asyncio.gather(task, return_exceptions=True)

        assert sorted(case.finished + case.cleaned) == [*range(len(case.starts_s))], seed
        assert all(start_s < case.failed_s for start_s in case.starts_s), seed
        in_order = case.finished if case.form == "unordered" else sorted(case.finished)
        assert case.results == in_order[: len(case.results)], seed
        if case.ending in ("error", "bad input"):
            assert isinstance(outcome, ItemError), seed
            assert case.form != "ordered" or len(case.results) == case.chosen, seed
            if case.finish_started or case.ending == "bad input":
                assert not case.cleaned, seed
            elif case.form != "ordered":
                assert case.finished[-1] == case.chosen, seed
        else:
            assert task.cancelled() if is_cancelled else outcome is None, seed
        if case.ending == "complete":
            assert len(case.results) == len(case.durations_s), seed
            assert case.starts_s == pytest.approx(case.earliest_starts_s()), seed
        await asyncio.sleep(0.001)  # asyncio closes an abandoned generator in a task
        assert asyncio.all_tasks() == {asyncio.current_task()}, seed


async def test_an_error_leaves_no_reference_cycle():
    errors = weakref.WeakSet()

    def new_error() -> ItemError:
        errors.add(error := ItemError())
        return error

    async def fail() -> None:
        raise new_error()

    gc.disable()
    try:
        with suppress(ItemError):
            await for_each(lambda call: call(), [fail, fail, asyncio.Event().wait], 3)
        await asyncio.sleep(1)
        assert not errors
    finally:
        gc.enable()


async def test_a_service_that_awaits_a_cancelled_future_does_not_stop_the_others():
    finished = []

    async def interrupted():
        raise asyncio.CancelledError

    async def other():
        finished.append(await asyncio.sleep(1, "other"))

    await run_all([interrupted(), other()])
    assert finished == ["other"]


@pytest.mark.instant
async def test_steps_that_run_together_report_the_error_of_the_earliest() -> None:
    async def fail(delay_s: int) -> None:
        await asyncio.sleep(delay_s)
        raise ValueError(delay_s)

    assert await together(asyncio.sleep(2, "a"), asyncio.sleep(1, "b")) == ("a", "b")
    with pytest.raises(ValueError, match="2"):
        await together(fail(2), fail(1), asyncio.sleep(100))
    assert (asyncio.get_running_loop().time(), len(asyncio.all_tasks())) == (4, 1)


async def test_a_shielded_task_outlasts_its_caller_and_only_its_owner_sees_its_error(caplog):
    async def fail_later() -> None:
        await asyncio.sleep(2)
        raise ItemError

    task = asyncio.create_task(fail_later())
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(shielded(task), 1)
    for _ in ("running", "done"):
        with pytest.raises(ItemError):
            await shielded(task)
    assert not caplog.text

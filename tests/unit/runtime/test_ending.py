"""An end runs once and to completion, within its time limits."""

import asyncio
import gc
import random
from functools import partial

import pytest

from bkctl.errors import ClientClosedError, WriteError
from bkctl.runtime.ending import Ending, at_exit, when_dropped

LIMIT_S = 10


async def _step(seen: list[object], name: object, duration_s: float = 0, *, fails: bool = False) -> None:
    seen.append(name)
    await asyncio.sleep(duration_s)
    if fails:
        raise WriteError("failed")


@pytest.mark.instant
async def test_every_step_runs_once_and_in_time_whatever_the_callers_do() -> None:
    loop = asyncio.get_running_loop()
    for seed in range(30):
        rng, seen, ending, started_s = random.Random(seed), [], Ending("it", LIMIT_S), loop.time()
        finish, *steps = [
            partial(_step, seen, n, rng.choice([0, 1, 1000]), fails=rng.random() < 0.3) for n in range(4)
        ]
        ending.start(*steps, finish=finish)
        callers = [asyncio.create_task(ending.run(*steps)) for _ in range(2)]
        await asyncio.sleep(rng.uniform(0.1, 3))
        for action in rng.choice([[ending.hurry], [ending.interrupt], [each.cancel for each in callers]]):
            action()
        await asyncio.sleep(started_s + 4 * LIMIT_S + 4 - loop.time())
        assert (ending.done, seen) == (True, [0, 1, 2, 3]), seed
        for outcome in await asyncio.gather(*callers, return_exceptions=True):
            assert outcome is None or isinstance(outcome, asyncio.CancelledError), seed


@pytest.mark.instant
@pytest.mark.parametrize("is_hurried", [False, True])
async def test_an_awaited_finish_is_limited_only_after_hurry(is_hurried: bool) -> None:
    ending = Ending("it", LIMIT_S)
    if is_hurried:
        ending.hurry()
    ending.start(finish=partial(asyncio.sleep, 5 * LIMIT_S))
    await ending.wait()
    assert isinstance(ending.error, ClientClosedError) if is_hurried else ending.error is None


@pytest.mark.parametrize("iterations", range(9))
def test_the_shutdown_of_the_loop_lets_every_step_complete(iterations: int) -> None:
    completed = []

    async def step(name: str) -> None:
        await asyncio.sleep(0)
        completed.append(name)

    async def main() -> None:
        at_exit(partial(step, "client"))
        at_exit(partial(step, "withdrawn"))()
        at_exit(partial(step, "namespace"))
        steps = partial(step, "first"), partial(step, "second")
        asyncio.get_running_loop().call_soon(Ending("it", None).start, *steps)  # as for a dropped handle
        for _ in range(iterations):
            await asyncio.sleep(0)

    asyncio.run(main())
    assert completed == ["first", "second", "namespace", "client"]


def test_a_step_that_meets_system_exit_is_repeated() -> None:
    attempts = []

    async def step() -> None:
        attempts.append(len(attempts))
        if len(attempts) == 1:
            raise SystemExit(3)

    with pytest.raises(SystemExit):
        asyncio.run(Ending("it", None).run(step))
    assert attempts == [0, 1]


async def test_a_finalizer_in_a_cycle_can_still_use_a_dropped_handle() -> None:
    loop, ended, seen = asyncio.get_running_loop(), asyncio.Event(), []

    class Owner:
        def __del__(self) -> None:
            asyncio.run_coroutine_threadsafe(asyncio.sleep(0), loop).result()  # like a blocking write
            seen.append(ended.is_set())

    gc.disable()  # a collection on the loop's own thread would wait for itself
    try:
        owner = Owner()
        owner.cycle = owner
        when_dropped(owner, ended.set)
        del owner
        await asyncio.to_thread(gc.collect, 0)
    finally:
        gc.enable()
    await ended.wait()
    assert seen == [False]

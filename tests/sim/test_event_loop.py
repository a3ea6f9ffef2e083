"""Checks that the event loops of simulated processes can be nested, and are freed."""

import asyncio
import gc
import sys
import weakref

import pytest

from tests.sim.event_loop import SimLoop
from tests.sim.world import S, World


def test_a_task_can_terminate_another_process():
    world = World(0)
    victim, killer = SimLoop(world), SimLoop(world)

    async def kill():
        await asyncio.sleep(1)
        victim.end()
        return asyncio.current_task()

    sleeping, killing = victim.create_task(asyncio.sleep(60)), killer.create_task(kill())
    world.run(2 * S)
    killer.end()
    assert killing.result() is killing
    assert sleeping.cancelled()


@pytest.mark.system
def test_a_world_is_freed_although_it_refers_to_a_frame_of_its_run():
    def run():
        world = World(0)
        with SimLoop(world).running():
            loop = SimLoop(world)
            loop.post_event(lambda: setattr(loop, "frame", sys._getframe()))  # as a traceback does
        return weakref.ref(loop)

    loop = run()
    gc.collect()
    assert loop() is None

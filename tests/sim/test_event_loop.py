"""Checks that the event loops of simulated processes can be nested."""

import asyncio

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

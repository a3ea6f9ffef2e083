"""Runs a plan in its simulated surroundings."""

from unittest.mock import patch

from bkctl.client import bookkeeper
from bkctl.operations.metadata import undo_log
from tests.sim.disks.mount_simulation import MountSimulation
from tests.sim.disks.plans import Plan
from tests.sim.disks.store_simulation import StoreSimulation
from tests.sim.operator.runner import _UndoRecord
from tests.sim.operator.simulation import simulated_surroundings
from tests.sim.simulation import raise_failure
from tests.sim.world import World


class _Simulation(MountSimulation, StoreSimulation):
    """A simulation with all verbs."""


def run(plan: Plan, world: World | None = None) -> World:
    """Run `plan`. Raises ViolationError for a violation, and SimulationError for any other failure."""
    world = world or World(0)
    simulation = _Simulation(plan, world)
    failures: list[BaseException] = []
    with (
        simulated_surroundings(world),
        simulation.mounts.visible(),
        simulation.oracle.watching(),
        patch.object(undo_log, "UndoLogWriter", _UndoRecord),
        patch.object(bookkeeper, "now_ms", simulation.client_now_ms),
    ):
        try:
            simulation.run()
        except Exception as error:
            failures.append(error)
        finally:
            for machine in simulation.machines:
                machine.crash(None)
            for loop in reversed(world.loops):
                loop.end()
    raise_failure(world, failures)
    return world

"""Runs a plan as the simulation that it belongs to, in simulated surroundings."""

import asyncio
import os
import shutil
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

import click

from bkctl.cli.options import GlobalOptions
from bkctl.metadata.recording_tree import NodeChange
from bkctl.operations.bookies import decommission
from bkctl.operations.metadata import undo_log
from bkctl.operations.metadata.changes import RecordedChange
from tests.sim.operator.deletions import DeletionSimulation
from tests.sim.operator.erasure import ErasureSimulation
from tests.sim.operator.maintenance import MaintenanceSimulation
from tests.sim.operator.outages import OutageSimulation
from tests.sim.operator.plans import Plan
from tests.sim.operator.reuse import ReuseSimulation
from tests.sim.operator.shard_simulation import ShardSimulation
from tests.sim.operator.simulation import Command, Simulation, simulated_surroundings
from tests.sim.simulation import raise_failure
from tests.sim.world import World

_MEMORY_DIRECTORY = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None
_SIMULATIONS: dict[str, type[Simulation]] = {
    "": OutageSimulation,
    "maintenance": MaintenanceSimulation,
    "erasure": ErasureSimulation,
    "deletions": DeletionSimulation,
    "reuse": ReuseSimulation,
}


class _UndoRecord:
    """Replaces the file in which a command records what it changes."""

    name = None

    def __init__(self, *_where: object) -> None:
        command = asyncio.get_running_loop()
        assert isinstance(command, Command)
        self._changes = command.changes

    async def keep(self, change: NodeChange) -> None:
        self._changes.append(RecordedChange.of(change))

    def close(self) -> None: ...


@contextmanager
def _simulated(world: World, simulation: Simulation) -> Iterator[None]:
    """Also replace what commands and bookies take from their surroundings."""
    with (
        simulated_surroundings(world, simulation.session),
        patch.object(undo_log, "UndoLogWriter", _UndoRecord),
        patch.object(decommission, "_make_read_only", simulation.make_read_only),
        click.Context(click.Command("operator"), obj=GlobalOptions(quiet=True)),
    ):
        yield


def run(plan: Plan, *, trace: bool = False) -> Simulation:
    """Run `plan`. Raises ViolationError for a violation, and SimulationError for any other failure."""
    kind = ShardSimulation if plan.shards else _SIMULATIONS[plan.kind]
    return run_as(kind, plan, World(plan.seed, trace=trace))


def run_as(kind: Callable[[Plan, World, Path], Simulation], plan: Plan, world: World) -> Simulation:
    """Run `plan` as this kind of simulation. Raises like `run`."""
    directory = Path(tempfile.mkdtemp(prefix="bkctl-sim-", dir=_MEMORY_DIRECTORY))
    simulation = kind(plan, world, directory)
    failures: list[BaseException] = []
    with _simulated(world, simulation):
        try:
            simulation.run()
        except Exception as error:
            failures.append(error)
        finally:
            for bookie in simulation.bookies:
                bookie.power_off()
            for loop in reversed(world.loops):
                loop.end()
            shutil.rmtree(directory)
    context = (
        f"\n{world.format_trace()}\n{plan}" if world.trace else f", profile {plan.profile}, seed {plan.seed}"
    )
    raise_failure(world, failures, context)
    return simulation

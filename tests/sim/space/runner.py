"""Runs a plan on small disks, in the surroundings of the operator's world."""

from functools import partial
from unittest.mock import patch

from bkctl.operations.metadata import undo_records
from bkctl.server.read_only import ReadOnlyPolicy
from tests.sim.operator.plans import Plan
from tests.sim.operator.runner import run_as
from tests.sim.retention import slow_watchdogs
from tests.sim.space.simulation import SpaceSimulation
from tests.sim.world import World
from tests.support.small_disks import small_disks

_IDLE_CHECK_S = 60.0  # a volume that changes requests its own checks


def run(plan: Plan, world: World | None = None) -> World:
    """Run `plan`. Raises ViolationError for a violation, and SimulationError for any other failure."""
    with (
        small_disks() as disks,
        slow_watchdogs(),
        patch.object(ReadOnlyPolicy, "next_check_s", _IDLE_CHECK_S),
        patch.object(undo_records, "list_undo_records", list),  # a rebalance would read the real user's
    ):
        return run_as(partial(SpaceSimulation, disks=disks), plan, world or World(plan.seed)).world

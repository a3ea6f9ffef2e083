"""Runs batches of seeds and replays failures, for `python -m tests.sim.disks`."""

import gc
import sys
import traceback
from dataclasses import replace

from tests.sim.disks.mutants import MUTANTS, seeds_needed
from tests.sim.disks.plans import PROFILES, ROUNDS, Plan, plan_of
from tests.sim.disks.runner import run
from tests.sim.runner import Batch, Simulator, trace_logs
from tests.sim.simulation import SimulationError, ViolationError
from tests.sim.world import World


def run_batch(seeds: range, profile: str | None = None) -> Batch:
    """Run the seeds on one cluster, and those after a failure on another."""
    batch = Batch()
    while seeds:
        world = World(0)
        gc.disable()  # one collection after the batch is cheaper
        try:
            run(plan_of(seeds, profile), world)
        except (ViolationError, SimulationError) as error:
            batch.failures[f"{seeds.start}:{seeds.start + max(1, world.covered['rounds'])}"] = str(error)
        finally:
            gc.enable()
        batch.covered += world.covered
        seeds = seeds[max(1, world.covered["rounds"]) :]
    gc.collect()
    return batch


def _failure(plan: Plan) -> str | None:
    """Return the start of the plan's error, without its numbers."""
    try:
        run(plan)
    except (ViolationError, SimulationError) as error:
        return "".join(filter(str.isalpha, str(error)))[:40]
    return None


def _reduced(plan: Plan) -> Plan:
    """Return the fewest last rounds that fail in the same way."""
    failure = _failure(plan)
    starts = [number for number, step in enumerate(plan.steps) if step.verb == "round"]
    for start in starts[:-4:-1] if failure else ():
        if _failure(shorter := replace(plan, steps=plan.steps[start:])) == failure:
            return shorter
    return plan


def _replay(seeds: range, profile: str | None) -> bool:
    plan, world = _reduced(plan_of(seeds, profile)), World(0, trace=True)
    trace_logs(world)
    try:
        run(plan, world)
    except (ViolationError, SimulationError) as error:
        print(plan, world.format_trace(), sep="\n")
        traceback.print_exception(error.__cause__, limit=-8, file=sys.stdout)
        return False
    print(world.format_trace())
    return True


SIMULATOR = Simulator("tests.sim.disks", run_batch, ROUNDS, _replay, MUTANTS, seeds_needed, PROFILES)

"""Runs batches of seeds and replays failures, for `python -m tests.sim.operator`."""

from dataclasses import replace

from tests.sim.operator.mutants import MUTANTS, seeds_needed
from tests.sim.operator.plans import PROFILES, SHARDS, Plan, plan_of
from tests.sim.operator.runner import run
from tests.sim.runner import Batch, Simulator, run_each
from tests.sim.simulation import SimulationError, ViolationError


def run_batch(seeds: range, profile: str | None = None) -> Batch:
    return run_each(lambda seed: run(plan_of(seed, profile)).world.covered, seeds)


def _failure(plan: Plan) -> str | None:
    """Return the invariant that the plan breaks, or the start of its error."""
    try:
        run(plan)
    except (ViolationError, SimulationError) as error:
        return str(error)[:20]
    return None


def _replay_plan(plan: Plan) -> bool:
    failure = _failure(plan)
    for number in reversed(range(len(plan.steps)) if failure else ()):
        shorter = replace(plan, steps=plan.steps[:number] + plan.steps[number + 1 :])
        if _failure(shorter) == failure:
            plan = shorter
    try:
        print(run(plan, trace=True).world.format_trace())
    except ViolationError as error:
        print(error)
    return failure is None


def _replay(seeds: range, profile: str | None) -> bool:
    return all(_replay_plan(plan_of(seed, profile)) for seed in seeds)


SIMULATOR = Simulator(
    "tests.sim.operator", run_batch, 100, _replay, MUTANTS, seeds_needed, [*PROFILES, SHARDS]
)

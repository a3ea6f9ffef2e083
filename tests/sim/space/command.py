"""Runs batches of seeds and replays failures, for `python -m tests.sim.space`."""

from tests.sim.runner import Batch, Simulator, run_each, trace_logs
from tests.sim.simulation import ViolationError
from tests.sim.space.mutants import MUTANTS, seeds_needed
from tests.sim.space.plans import PROFILES, plan_of
from tests.sim.space.runner import run
from tests.sim.world import World


def run_batch(seeds: range, profile: str | None = None) -> Batch:
    return run_each(lambda seed: run(plan_of(seed, profile)).covered, seeds)


def _replay(seeds: range, profile: str | None) -> bool:
    for seed in seeds:
        trace_logs(world := World(seed, trace=True))
        try:
            print(run(plan_of(seed, profile), world).format_trace())
        except ViolationError as error:
            print(error)
            return False
    return True


SIMULATOR = Simulator("tests.sim.space", run_batch, len(PROFILES), _replay, MUTANTS, seeds_needed, PROFILES)

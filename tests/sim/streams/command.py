"""Runs batches of seeds and replays failures, for `python -m tests.sim.streams`."""

from tests.sim.runner import Batch, Simulator, run_each
from tests.sim.streams.mutants import MUTANTS, seeds_needed
from tests.sim.streams.simulation import run


def run_batch(seeds: range, profile: None = None) -> Batch:
    return run_each(lambda seed: run(seed).covered, seeds)


def _replay(seeds: range, _profile: None) -> bool:
    """Run the seeds, and let a failure raise its exception, because this simulator records no trace."""
    for seed in seeds:
        print(f"seed {seed}: {dict(run(seed).covered)}")
    return True


SIMULATOR = Simulator("tests.sim.streams", run_batch, 50, _replay, MUTANTS, seeds_needed)

"""Simulates the replication protocol: `python -m tests.sim --seeds 0:100000 [--mode b]`.

`--replay 17` prints the trace of one seed, and `--shrink 17` reduces a failing seed to a scenario. The exit
code is 1 if a seed fails, a mutant is missed, or `--coverage` finds an unreached cell of the state tables.
"""

import argparse
import logging
import sys
import time
from collections import Counter
from contextlib import nullcontext
from functools import partial
from unittest.mock import patch

from tests.sim import coverage, watching
from tests.sim.cluster import MODES
from tests.sim.generator import PROFILES, plan_of
from tests.sim.mutants import MUTANTS, breaks, holds, seeds_needed
from tests.sim.plan import Plan
from tests.sim.runner import Batch, print_failures, run_each, seed_range, worker_pool
from tests.sim.shrink import shrink
from tests.sim.simulation import SimulationError, ViolationError, run
from tests.sim.world import sealed

_RAN = """
seeds that have passed; continue after them: make sim SEEDS=FIRST:END
  mode  seeds      commit
  a     0:60000       26e10c1
  a     60000:195000  093379f
  a     195000:215000 ab25527
from here on a fifth of the seeds have autorecovery: their plans have changed
  a     215000:221000 4046024
  a     221000:256000 a2ef30e
  a     256000:321000 33e857e
  a     321000:346000 a2ef30e
  a     346000:416000 33e857e
  a     416000:424000 291ed42
  a     424000:432000 be44e91
  a     432000:435000 4cfaf3d
"""
_CHUNK_SEEDS = 500
_TWICE_EVERY = 100  # seeds


def run_batch(seeds: range, profile: str | None = None, mode: str = "a") -> Batch:
    def run_seed(seed: int) -> Counter[str]:
        covered = run(plan_of(seed, profile), mode=mode).world.covered
        if seed % _TWICE_EVERY == 0:
            _check_determinism(seed, profile, mode)
        return covered

    return run_each(run_seed, seeds)


def _check_determinism(seed: int, profile: str | None, mode: str) -> None:
    """Check that the trace depends neither on the wall clock nor on the writer's fast path."""
    fingerprints = set()
    for clock_s, fast in (1_700_000_000, True), (1_900_000_000, False):
        with sealed(clock_s), patch.object(watching, "takes_fast_path", lambda _world, fast=fast: fast):
            fingerprints.add(run(plan_of(seed, profile), trace=True, mode=mode).world.fingerprint())
    if len(fingerprints) > 1:
        raise ViolationError(f"two runs have different traces, profile {profile}, mode {mode}")


def _run_seeds(seeds: range, jobs: int, profile: str | None, mode: str, *, cells: bool) -> int:
    began, covered, done, failures = time.monotonic(), Counter[str](), 0, 0
    chunks = [seeds[first : first + _CHUNK_SEEDS] for first in range(0, len(seeds), _CHUNK_SEEDS)]
    with worker_pool(jobs) as pool:
        batches = pool.map(partial(run_batch, profile=profile, mode=mode), chunks)
        for chunk, batch in zip(chunks, batches, strict=True):
            done += len(chunk)
            covered += batch.covered
            failures += len(batch.failures)
            print_failures(batch, "tests.sim", "--mode", mode, *(("--profile", profile) if profile else ()))
            if sys.stderr.isatty():
                sys.stderr.write(f"\r{done} of {len(seeds)} seeds, {failures} failed ")
    minutes = (time.monotonic() - began) / 60
    print(
        f"{done} seeds of mode {mode} in {minutes:.1f} min ({done / minutes:.0f} a minute), {failures} failed"
    )
    for what, count in coverage.table(covered):
        print(f"{count:>12}  {what}")
    if cells:
        for cell, why in coverage.UNREACHABLE.items():
            print(f"{'unreachable':>12}  {cell}: {why}")
    else:
        for what, count in sorted(covered.items()):
            if not what.startswith("cell ") and what.removeprefix("hook ") not in coverage.HOOKS:
                print(f"{count:>12}  {what}")
    lost = coverage.missing(covered) if cells else []
    for what in lost:
        print(f"never reached: {what}")
    return 1 if failures or lost else 0


def _mutants(names: list[str], jobs: int) -> int:
    """Return 1 if a mutant is missed. An outdated mutant raises AssertionError or SimulationError."""
    missed = 0
    wanted = [number for number, mutant in enumerate(MUTANTS) if not names or mutant.name in names]
    with worker_pool(jobs) as pool:
        for number, seeds in zip(wanted, pool.map(_seeds_needed, wanted), strict=True):
            mutant = MUTANTS[number]
            missed += seeds is None
            found = f"seed {seeds:>5} of {mutant.seeds_max}" if seeds else f"NOT FOUND in {mutant.seeds_max}"
            print(
                f"{mutant.name}  {found}  {mutant.profile or 'any profile':<16}  {mutant.defect}", flush=True
            )
    return 1 if missed else 0


def _seeds_needed(number: int) -> int | None:
    return seeds_needed(MUTANTS[number])


def _shrink(seed: int, profile: str | None, mode: str, names: list[str]) -> int:
    mutants = [mutant for mutant in MUTANTS if mutant.name in names]
    if mutants and profile is None:
        profile = mutants[0].profile

    def fails(plan: Plan) -> bool:
        return breaks(plan, mutants[0], mode) if mutants else not holds(plan, mode)

    small = shrink(plan_of(seed, profile), fails)
    with mutants[0].patch() if mutants else nullcontext():
        try:
            run(small, trace=True, mode=mode)
        except ViolationError as error:
            print(error)
    return 0


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.sim",
        description=__doc__.splitlines()[0],
        epilog=_RAN,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--seeds", type=seed_range, default="0:1000", help="FIRST:END, the end not included")
    parser.add_argument("--jobs", type=int, default=2)
    parser.add_argument("--profile", choices=list(PROFILES))
    parser.add_argument("--mode", choices=MODES, default="a", help="a: objects, b: bytes, c: and disks")
    parser.add_argument("--replay", "--tell", type=int, metavar="SEED", help="print the trace of one seed")
    parser.add_argument(
        "--coverage", action="store_true", help="fail if a cell of the state tables is missed"
    )
    parser.add_argument("--shrink", type=int, metavar="SEED", help="reduce a failing seed; see --mutants")
    parser.add_argument("--mutants", nargs="*", metavar="M01", help="prove that known defects are found")
    options = parser.parse_args()
    logging.disable()  # the simulations provoke warnings
    if options.shrink is not None:
        return _shrink(options.shrink, options.profile, options.mode, options.mutants or [])
    if options.mutants is not None:
        return _mutants(options.mutants, options.jobs)
    if options.replay is not None:
        try:
            simulation = run(plan_of(options.replay, options.profile), trace=True, mode=options.mode)
            _check_determinism(options.replay, options.profile, options.mode)
        except (ViolationError, SimulationError) as error:
            print(error)
            return 1
        print(simulation.world.format_trace())
        return 0
    return _run_seeds(options.seeds, options.jobs, options.profile, options.mode, cells=options.coverage)

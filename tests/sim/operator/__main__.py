"""Runs seeds of the operator's world: `python -m tests.sim.operator --seeds 0:50000`.

`--tell SEED` prints one story, after removing the steps that a failure does not need. `--mutants` puts known
defects back, each of which must be found. The exit code is 1 if a seed fails or a mutant is missed.
"""

import argparse
import gc
import logging
import sys
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from dataclasses import replace
from functools import partial

from tests.sim.operator.mutants import MUTANTS, seeds_needed
from tests.sim.operator.plans import PROFILES, Plan, plan_of
from tests.sim.operator.runner import run
from tests.sim.story import StoryError, ViolationError

_CHUNK_SEEDS = 100


def _prepare() -> None:
    """Run the cyclic garbage collector rarely, because stories make much garbage and keep little."""
    gc.freeze()
    gc.set_threshold(200_000, 20, 100)


def _run_seeds(profile: str | None, seeds: range) -> tuple[Counter[str], list[str]]:
    covered: Counter[str] = Counter()
    failures = []
    for seed in seeds:
        try:
            covered.update(run(plan_of(seed, profile)).world.covered)
        except (ViolationError, StoryError) as error:
            failures.append(f"seed {seed}: {error}")
    return covered, failures


def _many(seeds: range, jobs: int, profile: str | None) -> int:
    began, covered, failed = time.monotonic(), Counter[str](), 0
    chunks = [seeds[first : first + _CHUNK_SEEDS] for first in range(0, len(seeds), _CHUNK_SEEDS)]
    with ProcessPoolExecutor(jobs, initializer=_prepare) as pool:
        for chunk, (seen, failures) in zip(
            chunks, pool.map(partial(_run_seeds, profile), chunks), strict=True
        ):
            covered += seen
            failed += len(failures)
            for failure in failures:
                print(failure, flush=True)
            if sys.stderr.isatty():
                sys.stderr.write(f"\r{chunk.stop - seeds.start} of {len(seeds)} seeds, {failed} failed ")
    print(f"{len(seeds)} seeds in {(time.monotonic() - began) / 60:.1f} min, {failed} failed")
    for what, count in sorted(covered.items()):
        print(f"{count:>12}  {what}")
    return 1 if failed else 0


def _failure(plan: Plan) -> str | None:
    """Return the invariant that the plan breaks, or the start of its error."""
    try:
        run(plan)
    except (ViolationError, StoryError) as error:
        return str(error)[:20]
    return None


def _tell(plan: Plan) -> int:
    failure = _failure(plan)
    for number in reversed(range(len(plan.steps)) if failure else ()):
        shorter = replace(plan, steps=plan.steps[:number] + plan.steps[number + 1 :])
        if _failure(shorter) == failure:
            plan = shorter
    try:
        print(run(plan, trace=True).world.story())
    except ViolationError as error:
        print(error)
    return 1 if failure else 0


def _mutants() -> int:
    missed = 0
    for mutant in MUTANTS:
        seeds = seeds_needed(mutant)
        missed += seeds is None
        found = f"seed {seeds:>4} of {mutant.seeds_max}" if seeds else f"NOT FOUND in {mutant.seeds_max}"
        print(f"{mutant.name}  {found}  {mutant.defect}", flush=True)
    return 1 if missed else 0


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.sim.operator", description=__doc__)
    parser.add_argument("--seeds", default="0:1000", help="FIRST:END, without the end")
    parser.add_argument("--jobs", type=int, default=2)
    parser.add_argument("--profile", choices=list(PROFILES))
    parser.add_argument("--tell", type=int, metavar="SEED")
    parser.add_argument("--mutants", action="store_true")
    options = parser.parse_args()
    logging.disable()  # the stories provoke warnings
    if options.mutants:
        return _mutants()
    if options.tell is not None:
        return _tell(plan_of(options.tell, options.profile))
    return _many(range(*map(int, options.seeds.split(":"))), options.jobs, options.profile)


if __name__ == "__main__":
    sys.exit(main())

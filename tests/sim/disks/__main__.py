"""Runs seeds of the stories about disks: `python -m tests.sim.disks --seeds 0:50000`.

A seed is one round of faults, and up to 20 consecutive seeds share a cluster. A failure therefore names a
range of seeds, which `--tell FIRST:END` reduces and prints with the bookies' logs. `--mutants` puts known
defects back, each of which must be found. The exit code is 1 if a seed fails or a mutant is missed.
"""

import argparse
import asyncio
import gc
import logging
import sys
import time
import traceback
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from dataclasses import replace
from functools import partial

from tests.sim.disks.mutants import MUTANTS, seeds_needed
from tests.sim.disks.plans import PROFILES, ROUNDS, Plan, plan_of
from tests.sim.disks.runner import run
from tests.sim.story import StoryError, ViolationError
from tests.sim.world import World


def _prepare() -> None:
    """Collect cycles only between stories, because stories make much garbage and keep little."""
    gc.freeze()
    gc.disable()


def _run_seeds(profile: str | None, seeds: range) -> tuple[Counter[str], list[str], float]:
    """Run the seeds on one cluster, and those after a failure on another. Also return the CPU seconds."""
    began, covered, failures = time.process_time(), Counter[str](), []
    while seeds:
        world = World(0)
        try:
            run(plan_of(seeds, profile), world)
        except (ViolationError, StoryError) as error:
            failures.append(f"seeds {seeds.start}:{seeds.start + world.covered['rounds']}: {error}")
        covered += world.covered
        seeds = seeds[max(1, world.covered["rounds"]) :]
    gc.collect()
    return covered, failures, time.process_time() - began


def _many(seeds: range, jobs: int, profile: str | None) -> int:
    covered, failed, cpu_s = Counter[str](), 0, 0.0
    chunks = [seeds[first : first + ROUNDS] for first in range(0, len(seeds), ROUNDS)]
    with ProcessPoolExecutor(jobs, initializer=_prepare) as pool:
        for seen, failures, used_s in pool.map(partial(_run_seeds, profile), chunks):
            covered += seen
            failed += len(failures)
            cpu_s += used_s
            for failure in failures:
                print(failure, flush=True)
            if sys.stderr.isatty():
                sys.stderr.write(f"\r{covered['rounds']} of {len(seeds)} seeds, {failed} failed ")
    for what, count in sorted(covered.items()):
        print(f"{count:>12}  {what}")
    print(f"{len(seeds)} seeds, {failed} failed, {cpu_s / len(seeds) * 1000:.0f} ms of CPU for each")
    return 1 if failed else 0


def _failure(plan: Plan) -> str | None:
    """Return the start of the plan's error, without its numbers."""
    try:
        run(plan)
    except (ViolationError, StoryError) as error:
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


class _TraceHandler(logging.Handler):
    def __init__(self, world: World) -> None:
        super().__init__()
        self._world = world

    def emit(self, record: logging.LogRecord) -> None:
        process = asyncio._get_running_loop()
        if process is not None and not process.over:
            self._world.tell(process.name, f"logs: {record.getMessage()}")


def _tell(plan: Plan) -> int:
    plan, world = _reduced(plan), World(0, trace=True)
    logging.disable(logging.NOTSET)
    logging.basicConfig(level=logging.INFO, handlers=[_TraceHandler(world)])
    try:
        run(plan, world)
    except (ViolationError, StoryError) as error:
        print(plan, world.story(), sep="\n")
        traceback.print_exception(error.__cause__, limit=-8, file=sys.stdout)
        return 1
    print(world.story())
    return 0


def _mutants() -> int:
    missed = 0
    for mutant in MUTANTS:
        seeds = seeds_needed(mutant)
        missed += seeds is None
        found = f"seed {seeds:>4} of {mutant.seeds_max}" if seeds else f"NOT FOUND in {mutant.seeds_max}"
        print(f"{mutant.name}  {found}  {mutant.defect}", flush=True)
    return 1 if missed else 0


def _seeds(text: str) -> range:
    first, end = map(int, text.split(":"))
    return range(first, end)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.sim.disks", description=__doc__)
    parser.add_argument("--seeds", type=_seeds, default="0:1000", help="FIRST:END, without the end")
    parser.add_argument("--jobs", type=int, default=2)
    parser.add_argument("--profile", choices=list(PROFILES))
    parser.add_argument("--tell", type=_seeds, metavar="FIRST:END")
    parser.add_argument("--mutants", action="store_true")
    options = parser.parse_args()
    logging.disable()  # the stories provoke warnings
    if options.mutants:
        return _mutants()
    if options.tell is not None:
        return _tell(plan_of(options.tell, options.profile))
    return _many(options.seeds, options.jobs, options.profile)


if __name__ == "__main__":
    sys.exit(main())

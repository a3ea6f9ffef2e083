"""Runs all simulators with fresh seeds for a given time, and prints how to replay each failure."""

import argparse
import secrets
import sys
import time
from collections.abc import Callable
from concurrent.futures import FIRST_COMPLETED, Executor, wait
from dataclasses import dataclass
from functools import partial

from tests.sim import command as protocol
from tests.sim.cluster import MODES
from tests.sim.disks import command as disks
from tests.sim.disks.plans import ROUNDS
from tests.sim.operator import command as operator
from tests.sim.runner import Batch, print_failures, worker_pool
from tests.sim.space import command as space
from tests.sim.streams import command as streams


@dataclass
class Target:
    """A simulator and its progress. `command` is its module, followed by its options."""

    command: str
    run_batch: Callable[[range], Batch]
    seeds: int = 0
    failed: int = 0
    used_s: float = 0.0


def all_targets() -> list[Target]:
    return [
        *(Target(f"tests.sim --mode {mode}", partial(protocol.run_batch, mode=mode)) for mode in MODES),
        *(Target(each.SIMULATOR.module, each.run_batch) for each in (streams, operator, disks, space)),
    ]


def run_campaign(targets: list[Target], first: int, duration_s: float, pool: Executor, jobs: int) -> int:
    """Give each target an equal share of the time, and at least one batch. Return the exit code."""
    deadline, running = time.monotonic() + duration_s, {}
    while True:
        target = min(targets, key=lambda each: (each.seeds > 0, each.used_s))
        if len(running) < jobs and (not target.seeds or time.monotonic() < deadline):
            seeds = range(first + target.seeds, first + target.seeds + ROUNDS)
            target.seeds += len(seeds)
            began = time.monotonic()
            running[pool.submit(target.run_batch, seeds)] = target, began
            continue
        if not running:
            break
        for future in wait(running, return_when=FIRST_COMPLETED).done:
            target, began = running.pop(future)
            target.used_s += time.monotonic() - began
            target.failed += len(future.result().failures)
            print_failures(future.result(), *target.command.split())
        if sys.stderr.isatty():
            sys.stderr.write(f"{max(0, deadline - time.monotonic()):.0f} s left \r")
    for target in targets:
        print(f"{target.command:<20}{target.seeds:>8} seeds, {target.failed} failed")
    return 1 if any(target.failed for target in targets) else 0


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.sim.campaign", description=__doc__)
    parser.add_argument("--minutes", type=float, default=10)
    parser.add_argument("--jobs", type=int, default=2)
    parser.add_argument("--first", type=int, default=secrets.randbits(40), help="the first seed")
    options = parser.parse_args()
    print(f"starting at seed {options.first}", flush=True)
    with worker_pool(options.jobs) as pool:
        return run_campaign(all_targets(), options.first, options.minutes * 60, pool, options.jobs)


if __name__ == "__main__":
    sys.exit(main())

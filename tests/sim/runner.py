"""The command line and the reports that the simulators of operators, disks, space and streams share."""

import argparse
import asyncio
import gc
import logging
import multiprocessing
import os
import secrets
import shlex
import sys
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence
from concurrent.futures import Executor, ProcessPoolExecutor
from contextlib import contextmanager
from contextvars import copy_context
from dataclasses import dataclass, field
from functools import partial
from typing import Any
from unittest.mock import patch

from bkctl.runtime import sharded_dict
from tests.sim.world import World

_HASH_SEED = "PYTHONHASHSEED"


@dataclass
class Batch:
    """The outcome of consecutive seeds. `failures` maps each argument of `--replay` to its error."""

    covered: Counter[str] = field(default_factory=Counter)
    failures: dict[str, str] = field(default_factory=dict)


def run_each(run_seed: Callable[[int], Counter[str]], seeds: range) -> Batch:
    """Run independent seeds, and continue after failures."""
    batch = Batch()
    for seed in seeds:
        try:
            # `SimLoop` has no contexts, so a context variable would otherwise keep every world alive.
            batch.covered.update(copy_context().run(run_seed, seed))
        except Exception as error:
            batch.failures[str(seed)] = f"{type(error).__name__}: {error}"
    return batch


def print_failures(batch: Batch, module: str, *options: str) -> None:
    """Print each failure with the command that replays it. Call this inside `worker_pool`."""
    python = ["env", f"{_HASH_SEED}={os.environ[_HASH_SEED]}", sys.executable]
    for seeds, error in batch.failures.items():
        command = shlex.join([*python, "-m", module, *options, "--replay", seeds])
        print(f"seed {seeds}: {error}\n  replay: {command}", flush=True)


@contextmanager
def worker_pool(jobs: int) -> Iterator[Executor]:
    """Start workers with a random but known hash seed, which a replay needs.

    The product starts some concurrent requests in the order of a set of strings, which affects the trace.
    """
    hash_seed = os.environ.get(_HASH_SEED, "")
    with (
        patch.dict(os.environ, {_HASH_SEED: hash_seed if hash_seed.isdigit() else str(secrets.randbits(32))}),
        ProcessPoolExecutor(jobs, multiprocessing.get_context("spawn"), initializer=_prepare_worker) as pool,
    ):
        yield pool


def _prepare_worker() -> None:
    """Silence the provoked warnings, and collect cycles rarely, because simulations create much garbage."""
    logging.disable()
    sharded_dict._PARTS = 7  # creating a thousand shards for each simulated bookie takes a fifth of the time
    gc.freeze()
    gc.set_threshold(500_000, 20, 100)


class _TraceHandler(logging.Handler):
    def __init__(self, world: World) -> None:
        super().__init__()
        self._world = world

    def emit(self, record: logging.LogRecord) -> None:
        process = asyncio._get_running_loop()
        if process is not None and not process.over:
            self._world.log(process.name, f"logs: {record.getMessage()}")


def trace_logs(world: World) -> None:
    """Add the log messages of all simulated processes to the trace."""
    logging.disable(logging.NOTSET)
    logging.basicConfig(level=logging.INFO, handlers=[_TraceHandler(world)], force=True)


def seed_range(text: str) -> range:
    """Parse `SEED` or `FIRST:END`."""
    first, colon, end = text.partition(":")
    if seeds := range(int(first), int(end) if colon else int(first) + 1):
        return seeds
    raise argparse.ArgumentTypeError(f"{text} contains no seed; END must be greater than FIRST")


@dataclass(frozen=True)
class Simulator:
    """The entry points of one simulator. `replay` prints a trace, and returns whether the seeds pass."""

    module: str
    run_batch: Callable[[range, str | None], Batch]
    batch_seeds: int
    replay: Callable[[range, str | None], bool]
    mutants: Sequence[Any]
    seeds_needed: Callable[[Any], int | None]
    profiles: Collection[str] = ()

    def main(self, description: str, arguments: Sequence[str] | None = None) -> int:
        """Run the command line. The exit code is 1 if a seed fails or a mutant is missed."""
        parser = argparse.ArgumentParser(prog=f"python -m {self.module}", description=description)
        parser.add_argument("--seeds", type=seed_range, default="0:1000", help="FIRST:END, without the end")
        parser.add_argument("--jobs", type=int, default=2)
        parser.add_argument("--profile", choices=list(self.profiles))
        parser.add_argument("--replay", "--tell", type=seed_range, metavar="SEEDS", help="replay a failure")
        parser.add_argument("--mutants", action="store_true", help="check that known defects are detected")
        options = parser.parse_args(arguments)
        logging.disable()  # the simulations provoke warnings
        if options.mutants:
            return self._check_mutants()
        if options.replay:
            return 0 if self.replay(options.replay, options.profile) else 1
        return self._run_seeds(options.seeds, options.jobs, options.profile)

    def _run_seeds(self, seeds: range, jobs: int, profile: str | None) -> int:
        began, covered, failed = time.monotonic(), Counter[str](), 0
        chunks = [seeds[first : first + self.batch_seeds] for first in range(0, len(seeds), self.batch_seeds)]
        with worker_pool(jobs) as pool:
            batches = pool.map(partial(self.run_batch, profile=profile), chunks)
            for chunk, batch in zip(chunks, batches, strict=True):
                covered += batch.covered
                failed += len(batch.failures)
                print_failures(batch, self.module, *(("--profile", profile) if profile else ()))
                if sys.stderr.isatty():
                    sys.stderr.write(f"\r{chunk.stop - seeds.start} of {len(seeds)} seeds, {failed} failed ")
        for event, count in sorted(covered.items()):
            print(f"{count:>12}  {event}")
        print(f"{len(seeds)} seeds in {(time.monotonic() - began) / 60:.1f} min, {failed} failed")
        return 1 if failed else 0

    def _check_mutants(self) -> int:
        missed = 0
        for mutant in self.mutants:
            seeds = self.seeds_needed(mutant)
            missed += seeds is None
            result = f"seed {seeds:>4} of" if seeds else "NOT FOUND in"
            print(f"{mutant.name}  {result} {mutant.seeds_max}  {mutant.defect}", flush=True)
        return 1 if missed else 0

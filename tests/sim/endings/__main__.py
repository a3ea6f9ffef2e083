"""Runs the cases of some subjects, or replays one case."""

import argparse
import logging
import sys

from tests.sim.endings.cases import Case
from tests.sim.endings.generator import endings_of, every_case, sample
from tests.sim.endings.report import describe, summarize
from tests.sim.endings.run import run_case
from tests.sim.endings.subjects import SUBJECTS
from tests.sim.endings.virtual import VirtualWorld


def main() -> bool:
    """Return whether a case has failed."""
    parser = argparse.ArgumentParser(prog="python -m tests.sim.endings", description=__doc__)
    parser.add_argument("subjects", nargs="*", default=SUBJECTS, help=", ".join(SUBJECTS))
    parser.add_argument("--replay", type=Case.parse, metavar="SUBJECT:ENDING:POINT[:LOSS:REQUEST]")
    parser.add_argument("--sample", type=int, metavar="N", help="try N points of each ending instead of all")
    parser.add_argument("--seed", type=int, default=0, help="the seed of the sample")
    parser.add_argument("--exhaustive", action="store_true", help="try every loss at every iteration")
    options, world = parser.parse_args(), VirtualWorld()
    if options.replay:
        logging.basicConfig(level=logging.INFO)
        result = run_case(world, options.replay)
        print(*describe(result), sep="\n")
        return bool(result.problems)
    failed = False
    for subject in options.subjects:
        results = every_case(world, subject, exhaustive=options.exhaustive)
        if options.sample:
            results = sample(world, subject, options.seed, endings_of(world, subject) * options.sample)
        count, problems = summarize(results)
        print(f"{subject}: {count} cases", *problems, sep="\n  ", flush=True)
        failed |= bool(problems)
    return failed


if __name__ == "__main__":
    sys.exit(main())

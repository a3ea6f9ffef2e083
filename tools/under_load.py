"""Repeats a command beside busy processes until it fails, for `make test-changed REPEAT=5`.

The tests then get a fraction of a CPU and are preempted at random, as in CI, which exposes their races.
"""

import argparse
import multiprocessing
import os
import signal
import subprocess
import sys

_BUSY_PROCESSES_PER_CPU = 3


def _spin(parent: int) -> None:
    """Keep a CPU busy until the parent has ended, even if it was killed."""
    while os.getppid() == parent:
        pass


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tools.under_load", description=__doc__)
    parser.add_argument("rounds", type=int, help="how often to run the command")
    parser.add_argument("command", nargs=argparse.REMAINDER)
    options = parser.parse_args()
    if options.rounds < 1 or not options.command:
        parser.error("name at least one round, and a command")

    signal.signal(signal.SIGINT, signal.SIG_DFL)  # so that Ctrl-C prints no traceback
    processes = multiprocessing.get_context("fork")  # so that this process is their parent
    for _ in range(_BUSY_PROCESSES_PER_CPU * len(os.sched_getaffinity(0))):
        processes.Process(target=_spin, args=(os.getpid(),), daemon=True).start()
    for number in range(1, options.rounds + 1):
        print(f"== round {number} of {options.rounds} under load", file=sys.stderr)
        if subprocess.call(options.command) != 0:
            print(f"round {number} of {options.rounds} failed", file=sys.stderr)
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())

"""`python -m tests.bench.same_client plan | run DIR | report DIR | page DIR`."""

import argparse
import signal
import sys
from dataclasses import replace
from fnmatch import fnmatch
from pathlib import Path

import tests.bench.same_client
from tests.bench.same_client import results
from tests.bench.same_client.campaign import measure, pending
from tests.bench.same_client.checkouts import Checkout
from tests.bench.same_client.page import insert
from tests.bench.same_client.plan import AFTER, BEFORE, QUICK, SETUPS, Durations, Setup, expected_s
from tests.bench.same_client.report import report
from tests.interop.apache import resolve


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.same_client",
        description=tests.bench.same_client.__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("work", choices=["plan", "run", "report", "page"])
    parser.add_argument(
        "directory", type=Path, nargs="?", default=Path(".cache/bench"), help="of the results"
    )
    parser.add_argument("--before", type=Path, metavar="CHECKOUT", help="an earlier checkout of bkctl")
    parser.add_argument(
        "--cells", nargs="+", default=["*"], metavar="NAME", help="names or patterns, as v2-*"
    )
    parser.add_argument("--setups", nargs="+", default=["*"], metavar="NAME", help="names or patterns")
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--warm-up-rounds", type=int, metavar="N", help="the limit, if the JVMs stay busy")
    parser.add_argument("--quick", action="store_true", help="tiny workloads, to check that everything works")
    options = parser.parse_args()
    durations = QUICK if options.quick else Durations()
    if options.warm_up_rounds is not None:
        durations = replace(durations, rounds_max=options.warm_up_rounds)
    setups = [
        replace(setup, cells=cells)
        for setup in SETUPS
        if _matches(setup.name, options.setups) and (setup.side != BEFORE or options.before)
        if (cells := tuple(cell for cell in setup.cells if _matches(cell.name, options.cells)))
    ]
    if not setups or min(options.runs, durations.rounds_max) < 1:
        parser.error("nothing to do; `plan` shows the names of setups and cells, and counts start at 1")
    home = options.directory.absolute()
    try:
        if options.work in ("plan", "run"):
            _plan(home, setups, durations, options.runs)
        if options.work == "run":
            signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # clean up the bookies and their files
            measure(home, resolve(), _checkouts(options.before), setups, durations, options.runs)
        if options.work != "plan":
            assert results.load(home), f"no results in {home}"
        if options.work == "page":
            insert(results.load(home), Path(__file__).parents[3] / "docs" / "performance.md")
        elif options.work != "plan":
            print(report(results.load(home)))
    except AssertionError as error:
        print(error, file=sys.stderr)
        return 1
    if options.work == "run" and pending(home, setups, options.runs):
        print("some measurements failed; the same command repeats only those", file=sys.stderr)
        return 1
    return 0


def _matches(name: str, patterns: list[str]) -> bool:
    return any(fnmatch(name, pattern) for pattern in patterns)


def _plan(home: Path, setups: list[Setup], durations: Durations, runs: int) -> None:
    for setup in setups:
        print(f"{setup.name:19} {' '.join(cell.name for cell in setup.cells)}", file=sys.stderr)
    left = pending(home, setups, runs)
    count, minutes = len(left), expected_s(left, durations) / 60
    print(f"{count} measurements are pending: about {minutes:.0f} minutes on two idle cores", file=sys.stderr)


def _checkouts(before: Path | None) -> dict[str, Checkout]:
    roots = {BEFORE: before, AFTER: Path(__file__).parents[3]}
    checkouts = {side: Checkout.at(root) for side, root in roots.items() if root is not None}
    for side, checkout in checkouts.items():
        assert checkout.compiled, f"{roots[side]} has no current compiled loops; run `make native` there"
    return checkouts


if __name__ == "__main__":
    sys.exit(main())

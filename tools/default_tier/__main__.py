"""Measures the candidates for `make test`, and writes those that do not fit to tests/deferred.toml."""

import argparse
import shutil
import subprocess
import sys

import pytest

from tests.support import deferred
from tests.support.budget import BUDGET_S
from tools.default_tier import measure
from tools.default_tier.records import DIRECTORY, Records
from tools.default_tier.selection import Cost, Selection

_FILLED_SHARE = 0.8  # the rest is for new tests


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tools.default_tier", description=__doc__)
    parser.add_argument("--resume", action="store_true", help="keep the measurements of earlier runs")
    parser.add_argument("command", nargs=argparse.REMAINDER, help="the command that runs pytest")
    options = parser.parse_args()
    if not options.command:
        parser.error("name the command that runs pytest, or use `make default-tier`")
    if not options.resume:
        shutil.rmtree(DIRECTORY, ignore_errors=True)
    for kind in measure.MEASUREMENTS:
        print(f"measuring the {kind} of each test", file=sys.stderr)
        code = subprocess.call([*options.command, "-p", measure.__name__, "--measure", kind])
        if code not in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED):
            print("nothing was selected, because pytest failed; continue with RESUME=1", file=sys.stderr)
            return code

    costs = {test: Cost(*cost) for test, cost in Records("times").items()}
    if unmatched := [each.pattern for each in deferred.REQUIRED if not any(map(each.fullmatch, costs))]:
        print(f"no test matches {', '.join(unmatched)}; update tests/support/deferred.py", file=sys.stderr)
        return 1
    selection = Selection(costs, Records("branches"))
    selection.fill(BUDGET_S * _FILLED_SHARE)
    deferred.FILE.write_text(deferred.render(costs, selection.tests))
    print(f"selected {len(selection.tests)} of {len(costs)} tests, {selection.used_s:.0f} standard seconds")
    return 0


if __name__ == "__main__":
    sys.exit(main())

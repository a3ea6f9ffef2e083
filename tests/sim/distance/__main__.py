"""Prints the round trips of commands on a small and a large cluster, and fails if one violates its budget.

python -m tests.sim.distance 'ledger delete' --trace
"""

import argparse
import pkgutil
import re
import sys
from collections import Counter
from importlib import import_module
from itertools import groupby

from bkctl.cli.command_tree import nodes
from tests.commands import BUDGETS
from tests.sim.distance.measure import faults, measure


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("prefixes", nargs="*", default=[""], help="the first words of the commands")
    parser.add_argument("--trace", action="store_true", help="list the requests on the large cluster")
    options = parser.parse_args()
    budgets = {line: each for line, each in BUDGETS.items() if line.startswith(tuple(options.prefixes))}
    if not budgets:
        parser.error("no command begins with these words")
    if len(budgets) > 10:
        _import_for_all_forks()
    has_failed = False
    for (line, budget), (small, large) in zip(budgets.items(), measure(budgets), strict=True):
        found = list(faults(budget, small, large))
        has_failed |= bool(found)
        print(f"{small.trips:4} {large.trips:4}  {line}", *found, sep="  FAULT: ", flush=True)
        if options.trace:
            _print_trace(large.trace)
    return has_failed


def _import_for_all_forks():
    list(nodes())
    for name in ("cli.shared", "cli.rows", "inspection", "monitoring", "operations", "pulsar"):
        for module in pkgutil.walk_packages(import_module(f"bkctl.{name}").__path__, f"bkctl.{name}."):
            import_module(module.name)


def _print_trace(trace):
    for position, requests in groupby(trace, key=lambda request: request[0]):
        counts = Counter(re.sub(r"\d[0-9a-f]*", "N", what) for _, what in requests)
        print(f"{position:14}", ", ".join(f"{count} {what}" for what, count in counts.items()))


sys.exit(main())

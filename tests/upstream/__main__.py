"""Runs the released tests of Apache BookKeeper against bkctl, and prints the figures.

Tests that have a result are not run again, unless they failed unexpectedly. The exit code is 0 if every test
has passed or is listed in expected.py.
"""

import argparse
import os
import socket
import subprocess
import sys
from pathlib import Path

from tests.support.forking.server import preload
from tests.support.sources import digest_of
from tests.upstream import shim
from tests.upstream.classes import CLASSES, TestClass
from tests.upstream.report import Report, is_unexpected
from tests.upstream.results import Results
from tests.upstream.run import run_class

_ROOT = Path(__file__).parents[2]
# The tests listen on all interfaces and connect to invented addresses, so they get a network of their own.
# The namespace of process ids stops whatever they leave running.
_UNSHARE = ("unshare", "--map-root-user", "--net", "--uts", "--pid", "--mount-proc", "--kill-child")
_OUTER_NETWORK = "BKCTL_UPSTREAM_OUTER_NETWORK"


def _network() -> str:
    return os.readlink("/proc/self/ns/net")


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.upstream", description=__doc__)
    parser.add_argument("classes", nargs="*", metavar="CLASS", help="such as TestFencing (default: all)")
    parser.add_argument(
        "--results", type=Path, help="the directory of results (default: one per source tree)"
    )
    parser.add_argument("--report", action="store_true", help="only print the figures")
    parser.add_argument("--java", action="store_true", help="run the unexpected failures without bkctl")
    arguments = parser.parse_args()
    if unknown := set(arguments.classes) - {tested.simple_name for tested in CLASSES}:
        parser.error(f"not listed in tests/upstream/classes.py: {', '.join(sorted(unknown))}")
    return arguments


def _default_directory() -> Path:
    """Return a directory that changes with the sources, so that results of other code are never reused."""
    digest = digest_of(_ROOT / "bkctl", _ROOT / "tests/upstream", without={"expected.py"})
    return _ROOT / ".cache" / "upstream" / digest


def _run(classes: list[TestClass], results: Results, *, java: bool) -> None:
    built = shim.build()
    preload()
    for tested in classes:
        known, complete = results.read(tested.name)
        repeated = {test for test, result in known.items() if is_unexpected(tested, test, result)}
        done = known.keys() - repeated
        if java and repeated:
            without = Results(results.directory / "java")
            run_class(built, tested, done, without, java=True)
            outcomes = without.read(tested.name)[0]
            for test in sorted(repeated & outcomes.keys()):
                print(f"{tested.simple_name}.{test} {outcomes[test].outcome} without bkctl", flush=True)
        elif not java and (repeated or not complete):
            print(f"running {tested.name}", file=sys.stderr, flush=True)
            run_class(built, tested, done, results, java=False)


def main() -> int:
    """Run the command line, and return the exit code."""
    arguments = _arguments()
    classes = [tested for tested in CLASSES if tested.simple_name in arguments.classes] or list(CLASSES)
    results = Results(arguments.results or _default_directory())
    if os.environ.get(_OUTER_NETWORK, _network()) != _network():
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        socket.sethostname("localhost")
        _run(classes, results, java=arguments.java)
    elif not arguments.report:
        shim.build()  # the download needs the network
        os.environ[_OUTER_NETWORK] = _network()
        os.execvp("unshare", [*_UNSHARE, sys.executable, "-m", "tests.upstream", *sys.argv[1:]])
    report = Report.of(classes, results)
    print(f"{report.render()}\nResults and logs: {results.directory}")
    return 1 if report.problems else 0


if __name__ == "__main__":
    sys.exit(main())

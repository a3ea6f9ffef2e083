"""Runs the suites of CI or all suites, continues after failures, and ends with a table of the results."""

import argparse
import enum
import hashlib
import os
import re
import shutil
import subprocess
import sys
import tempfile
import textwrap
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from tests.support.rerun import SUMMARY_VARIABLE
from tests.support.sources import digest_of
from tools.install import describe, provide
from tools.prerequisites import NEEDS

# The targets of one stage run concurrently, because none of them keeps more than one CPU busy. The upgrade
# test runs at a low priority, so the first stage would starve it.
CI_STAGES = [
    ["lint", "docs", "test-sanitizers", "lowest-short"],
    ["test"],
    ["test-system"],
    ["test-upgrade"],
    ["test-selection"],
]

# In this user namespace, root keeps its own files, but has another id and no privileges.
_WITHOUT_ROOT = ["unshare", "--user", "--map-user=65534", "--map-group=65534"]

ALL_SUITES = [
    "lint", "docs", "test", "test-system", "test-sanitizers", "test-upgrade", "test-next-year", "lowest",
    "test-long", "crash-points", "sim-mutants", "sim", "sim-operator", "sim-disks", "sim-space", "sim-all",
    "interop", "upstream-tests", "availability", "pulsar", "pulsar-constrained", "pulsar-migration",
    "oxia-test", "torture", "deploy-systemd", "deploy-images", "deploy-k8s", "dist-test", "cross",
]  # fmt: skip

_PRODUCT = ("bkctl", "hatch_build.py", "pyproject.toml", "requirements.lock")
# These suites also check the manual, or build the release's files, so an earlier result does not count.
_ALWAYS_RUN = {"lint", "docs", "test", "test-system", "dist-test"}


class Outcome(enum.StrEnum):
    """How a step has ended."""

    PASSED = "passed"
    FAILED = "failed"
    COULD_NOT_RUN = "could not run"


@dataclass(frozen=True)
class Result:
    """A row of the final table."""

    step: str
    outcome: Outcome
    seconds: float
    reason: str = ""
    failed_tests: str = ""  # a line for each, which says whether it has failed twice


def run_ci(stages: Sequence[Sequence[str]]) -> Iterator[Result]:
    """Install the tools of all stages at once, and run the stages unless a tool is missing."""
    start = time.monotonic()
    if missing := provide(each for stage in stages for target in stage for each in NEEDS.get(target, ())):
        yield Result("tools", Outcome.FAILED, time.monotonic() - start, describe(missing))
        return
    yield Result("tools", Outcome.PASSED, time.monotonic() - start)
    yield _make("native")  # first, so that concurrent targets do not each compile it
    for stage in stages:
        if len(stage) == 1:
            yield _make(stage[0])
        else:
            yield from _make_concurrently(stage)


def run_all(targets: Sequence[str], records: Path) -> Iterator[Result]:
    """Run each target whose prerequisites are present or can be installed, unless it has already passed.

    The directory `records` has a file for each target that has passed, with its duration.
    """
    records.mkdir(parents=True, exist_ok=True)
    for target in targets:
        record = records / target
        if target not in _ALWAYS_RUN and record.exists() and (seconds := record.read_text()):
            yield Result(target, Outcome.PASSED, float(seconds), "in an earlier run")
        elif missing := provide(NEEDS.get(target, ())):
            yield Result(target, Outcome.COULD_NOT_RUN, 0, describe(missing))
        else:
            result = _make(target)
            if result.outcome is Outcome.PASSED:
                record.write_text(str(result.seconds))
            yield result


def records_directory(root: Path, make_flags: str) -> Path:
    """Return a directory that changes with the product and with make's variables, such as `SEEDS`."""
    words = re.split(r"(?<!\\) ", make_flags)  # make escapes the spaces within a value
    variables = sorted(word for word in words if re.match(r"(?!SUITES=)\w+=", word))
    selection = hashlib.sha256(repr(variables).encode()).hexdigest()[:8]
    return root / ".cache" / "suites" / digest_of(*(root / name for name in _PRODUCT)) / selection


def _drop_root() -> list[str]:
    """Return the prefix that runs a command without privileges, so that `make test` cannot depend on them."""
    if os.geteuid() != 0:
        return []
    if shutil.which("unshare") and subprocess.call([*_WITHOUT_ROOT, "test", "-w", "."]) == 0:
        return _WITHOUT_ROOT
    print("warning: make test runs as root, because it cannot run in a user namespace here", file=sys.stderr)
    return []


def _make(target: str, log: IO[str] | None = None) -> Result:
    print(f"\n== make {target}", file=log, flush=True)
    start = time.monotonic()
    prefix = _drop_root() if target == "test" else []
    with tempfile.NamedTemporaryFile("r") as failures:
        command = [*prefix, "make", "--no-print-directory", target]
        code = subprocess.call(
            command, stdout=log, stderr=log, env=os.environ | {SUMMARY_VARIABLE: failures.name}
        )
        outcome = Outcome.FAILED if code else Outcome.PASSED
        return Result(target, outcome, time.monotonic() - start, failed_tests=failures.read())


def _make_concurrently(targets: Sequence[str]) -> Iterator[Result]:
    def capture(target: str) -> tuple[Result, str]:
        # A file, because a process that a failed test leaves behind would keep a pipe open.
        with tempfile.TemporaryFile("w+", errors="replace") as log:
            result = _make(target, log)
            log.seek(0)
            return result, log.read()

    print(f"\n== running concurrently: {', '.join(targets)}", flush=True)
    with ThreadPoolExecutor(len(targets)) as pool:
        for future in as_completed([pool.submit(capture, target) for target in targets]):
            result, output = future.result()
            print(output, end="", flush=True)
            yield result


def report(running: Iterator[Result]) -> int:
    """Print the table once all steps have ended, and return 1 if one of them has failed."""
    start = time.monotonic()
    results = list(running)
    print(f"\n{'Step':<18}{'Time':>9}  Result")
    for result in results:
        reason = f" ({result.reason})" if result.reason else ""
        print(f"{result.step:<18}{result.seconds:>7.0f} s  {result.outcome}{reason}")
        print(textwrap.indent(result.failed_tests, "    "), end="")
    print(f"{'elapsed':<18}{time.monotonic() - start:>7.0f} s")
    return int(any(result.outcome is Outcome.FAILED for result in results))


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tools.suites", description=__doc__)
    parser.add_argument("suites", choices=("ci", "all"))
    parser.add_argument("only", nargs="*", metavar="SUITE", help="limits `all` to these suites")
    arguments = parser.parse_args()
    if arguments.suites == "ci":
        return report(run_ci(CI_STAGES))
    if unknown := [name for name in arguments.only if name not in ALL_SUITES]:
        parser.error(f"no suite {', '.join(unknown)}; the suites are {' '.join(ALL_SUITES)}")
    records = records_directory(Path.cwd(), os.environ.get("MAKEFLAGS", ""))
    return report(run_all(arguments.only or ALL_SUITES, records))


if __name__ == "__main__":
    sys.exit(main())

"""The second run of failed tests, and the repetition of tests under load."""

import os
import subprocess
import sys

import psutil
import pytest

from tests.support.rerun import SUMMARY_VARIABLE, TESTS_MAX
from tests.support.tiers import TESTS

pytestmark = pytest.mark.slow

SAMPLE = """
import os, pathlib
import pytest

pytestmark = pytest.mark.xdist_group("a/group.py")

def test_passes():
    pass

@pytest.mark.parametrize("case", ["user@host [a]"])
def test_regression(case):
    assert False

def test_race():
    marker = pathlib.Path("ran")
    has_run = marker.exists()
    marker.touch()
    assert has_run

def test_crash():
    os._exit(3)
"""

# Logs the processes that run beside it, and fails in the given round.
ROUND = """
import pathlib, sys
import psutil

log = pathlib.Path(sys.argv[1])
with log.open("a") as lines:
    print(*(child.pid for child in psutil.Process().parent().children()), file=lines)
sys.exit(len(log.read_text().splitlines()) == int(sys.argv[2]))
"""


def run_pytest(directory, source, *options):
    """Return the exit code, and the lines that CI would repeat in its summary."""
    (directory / "test_sample.py").write_text(source)
    (directory / "pytest.ini").write_text(f'[pytest]\npythonpath = "{TESTS.parent}"')
    (summary := directory / "summary").touch()
    variables = {
        SUMMARY_VARIABLE: str(summary),
        "PYTEST_ADDOPTS": "-p tests.support.rerun -p tests.support.boundary -p tests.support.tiers "
        "-p xdist.plugin --basetemp=temporary",
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    }
    command = [sys.executable, "-m", "pytest", "--rerun-failed", *options]
    done = subprocess.run(command, cwd=directory, env=os.environ | variables, capture_output=True, text=True)
    assert summary.read_text() in done.stdout
    return done.returncode, summary.read_text().splitlines()


def test_each_failed_test_gets_a_verdict(tmp_path):
    code, lines = run_pytest(tmp_path, SAMPLE, "-n", "1", "--dist", "loadgroup")
    assert code == pytest.ExitCode.TESTS_FAILED
    assert sorted(lines) == [
        "FAILED ONCE   test_sample.py::test_race",
        "FAILED TWICE  test_sample.py::test_crash",
        "FAILED TWICE  test_sample.py::test_regression[user@host [a]]",
    ]


@pytest.mark.parametrize(("test", "exit_code", "verdicts"), [("race", 1, 1), ("passes", 0, 0)])
def test_only_the_first_run_decides_the_exit_code(tmp_path, test, exit_code, verdicts):
    code, lines = run_pytest(tmp_path, SAMPLE, "-k", f"test_{test}")
    assert (code, len(lines)) == (exit_code, verdicts)


def test_only_the_first_of_many_failures_run_again(tmp_path):
    source = "".join(f"def test_{number}(): assert False\n" for number in range(TESTS_MAX + 1))
    _, lines = run_pytest(tmp_path, source)
    assert [line[:14].strip() for line in lines] == ["FAILED TWICE"] * TESTS_MAX + ["NOT RERUN"]


@pytest.mark.parametrize(("failing_round", "exit_code", "rounds"), [(0, 0, 3), (2, 1, 2)])
def test_rounds_run_beside_busy_processes_until_one_fails(tmp_path, failing_round, exit_code, rounds):
    log = tmp_path / "log"
    one_round = [sys.executable, "-c", ROUND, log, str(failing_round)]
    command = [sys.executable, "-m", "tools.under_load", "3", *one_round]
    assert subprocess.call(command, cwd=TESTS.parent) == exit_code

    children_by_round = [set(map(int, line.split())) for line in log.read_text().splitlines()]
    busy = set.intersection(*children_by_round)
    assert len(children_by_round) == rounds
    assert len(busy) > len(os.sched_getaffinity(0))
    assert not any(map(psutil.pid_exists, busy))

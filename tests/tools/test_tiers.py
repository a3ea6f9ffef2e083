"""The selection of tiers, and the boundary and budget of `make test`, in a pytest run of their own."""

import os
import re
import subprocess
import sys

import pytest

from tests.support.budget import BUDGET_S
from tests.support.child_site import fixed_disk
from tests.support.cpu_time import CpuClock
from tests.support.tiers import TESTS

pytestmark = pytest.mark.slow

SAMPLE = """
import contextlib, os, subprocess, sys
import pytest
from tests.support import cpu_time

@pytest.mark.slow
def test_slow():
    pass

def test_basic_programs():
    subprocess.run(["sh", "-c", "echo | cat"], check=True)
    subprocess.run([sys.executable, "-S", "-c", ""], check=True)

def test_own_file(tmp_path):
    (tmp_path / "tool").write_text("#!/bin/sh")
    (tmp_path / "tool").chmod(0o755)
    subprocess.run([tmp_path / "tool"], check=True)

def test_tool_by_path():
    subprocess.run([os.path.abspath("tool")], check=True)

def test_tool_with_ignored_error():
    with contextlib.suppress(OSError):
        subprocess.run(["tool"])

def test_tool_of_a_child():
    subprocess.run("tool", shell=True, check=True)

def test_skipped():
    pytest.skip()

def test_expensive():
    cpu_time.CpuClock.in_standard_s = lambda *_: float(os.environ.get("USED_S", 1))

@pytest.mark.system
def test_tool_in_its_tier():
    subprocess.run(["tool"], check=True)

@pytest.mark.system
@pytest.mark.long
def test_long():
    pass
"""
BUSY = """
import time

def test_busy():
    end_s = time.process_time() + {cpu_s}
    while time.process_time() < end_s:
        pass
"""
USE_TOOLS = {"tool_by_path", "tool_with_ignored_error", "tool_of_a_child"}


@pytest.fixture
def run_sample(tmp_path):
    (tmp_path / "test_sample.py").write_text(SAMPLE)
    (tmp_path / "pytest.ini").write_text(
        f'[pytest]\ntestpaths = .\nmarkers = long\npythonpath = "{TESTS.parent}"'
    )
    (tmp_path / "tool").write_text("#!/bin/sh")
    (tmp_path / "tool").chmod(0o755)

    def run(*options):
        plugins = ["-p", "tests.support.tiers", "-p", "tests.support.boundary", "-p", "tests.support.budget"]
        variables = {
            "PATH": f"{tmp_path}:{os.environ['PATH']}",
            "PYTEST_ADDOPTS": "",
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        }
        command = [
            sys.executable,
            "-m",
            "pytest",
            "-v",
            "--tb=no",
            "--basetemp=temporary",
            *plugins,
            *options,
        ]
        done = subprocess.run(
            command, cwd=tmp_path, env=os.environ | variables, capture_output=True, text=True
        )
        return f"{done.stdout}{done.stderr}exit code {done.returncode}"

    return run


def names(output, outcome):
    return set(re.findall(rf"::test_(\w+) {outcome}", output))


def test_make_test_rejects_tools_and_ends_with_what_it_has_not_run(run_sample):
    output = run_sample("--tier", "default")
    assert names(output, "PASSED") == {"basic_programs", "own_file", "expensive"}, output
    assert names(output, "FAILED") == USE_TOOLS
    assert "make test-system" in output.rpartition("3 failed")[2]


def test_ci_also_rejects_skipped_tests(run_sample):
    output = run_sample("--tier", "default,system", "--strict-tiers")
    passed = {"basic_programs", "own_file", "expensive", "slow", "tool_in_its_tier"}
    assert names(output, "PASSED") == passed, output
    assert names(output, "FAILED") == USE_TOOLS | {"skipped"}


@pytest.mark.system
@pytest.mark.parametrize(
    ("used_s", "options", "exit_code"),
    [
        (BUDGET_S, "--strict-tiers", 0),
        (2 * BUDGET_S, "", 0),
        (2 * BUDGET_S, "--strict-tiers", 1),
        (2 * BUDGET_S, "--strict-tiers -p xdist.plugin -n 1", 1),
    ],
)
def test_an_exceeded_budget_is_reported_and_fails_ci(run_sample, monkeypatch, used_s, options, exit_code):
    monkeypatch.setenv("USED_S", str(used_s))
    output = run_sample("--tier", "default", "-k", "expensive", *options.split())
    assert f"CPU budget: {used_s} of {BUDGET_S} standard seconds" in output
    assert ("costliest tests `slow`" in output) == (used_s > BUDGET_S)
    assert output.endswith(f"exit code {exit_code}"), output


@pytest.mark.system
@pytest.mark.parametrize("options", ["", "-p xdist.plugin -n 2"])
def test_the_budget_names_the_costliest_modules_first(run_sample, tmp_path, options):
    for name, cpu_s in {"a": 0.3, "b": 0, "c": 0.9}.items():
        (tmp_path / f"test_{name}.py").write_text(BUSY.format(cpu_s=cpu_s))
    output = run_sample("--tier", "default", "-k", "busy", "--costliest", "2", *options.split())
    assert re.findall(r"(?m)^ +[\d.]+  (.*)", output) == ["test_c.py", "test_a.py"], output


@pytest.mark.system
def test_the_clock_includes_a_grandchild_before_and_after_its_exit():
    program = "import sys, time\nwhile time.process_time() < 0.3: pass\nprint(flush=True)\nsys.stdin.read()"
    command = ["sh", "-c", '"$0" -c "$1"; true', sys.executable, program]
    clock = CpuClock()
    start_s = clock.read()
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        child.stdout.readline()
        assert clock.read() - start_s > 0.2
    assert clock.read() - start_s > 0.2


@pytest.mark.system
@pytest.mark.parametrize("source", ["pytest.importorskip('absent')", "def test_xfail(): pytest.xfail()"])
def test_ci_rejects_a_skipped_module_and_an_expected_failure(run_sample, tmp_path, source):
    (tmp_path / "test_other.py").write_text(f"import pytest\n{source}")
    output = run_sample("--strict-tiers", "test_other.py", "test_sample.py::test_own_file")
    assert output.endswith(("exit code 1", "exit code 2")), output


def test_too_little_space_is_reported_before_the_first_test(run_sample, tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setenv(
        fixed_disk.VARIABLE, fixed_disk.describe(tmp_path, total_bytes=1 << 40, free_bytes=1 << 20)
    )
    output = run_sample("--tier", "default")
    assert "only 1 MiB are free; free some space, or set TMPDIR" in output
    assert not names(output, "PASSED")

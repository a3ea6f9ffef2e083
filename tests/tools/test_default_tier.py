"""The selection of the default tier, its measurements, and its file."""

import os
import random
import subprocess
import sys
import tomllib

import pytest

from tests.support import deferred
from tests.support.cpu_time import CpuClock
from tests.support.tiers import TESTS
from tools.default_tier.records import Records
from tools.default_tier.selection import CHEAP_S, Cost, Selection

REQUIRED = "tests/end_to_end/test_a.py::test_a"


def seconds_of(tests, costs):
    fixtures = {name: seconds for test in tests for name, seconds in costs[test].shared_s.items()}
    return sum(costs[test].own_s for test in tests) + sum(fixtures.values())


@pytest.mark.parametrize("seed", range(10))
def test_the_file_keeps_a_selection_that_fills_the_budget(seed):
    rng = random.Random(seed)
    cases = ["", "[a]", '[a "b"]', "[a::b[0]]", r"[\x00]"]
    tests = [f"tests/test_{m}.py::test_{f}{case}" for m in "abc" for f in "abc" for case in cases]
    costs = {test: Cost(rng.choice([CHEAP_S, 0.25, 0.5]), rng.choice([{}, {"shared": 1}])) for test in tests}
    costs[REQUIRED] = Cost(3, {})
    branches = {test: {"client/a.py": rng.sample(range(100), 5)} for test in costs}
    budget_s = rng.uniform(5, 12)

    selection = Selection(costs, branches)
    selection.fill(budget_s)

    kept = selection.tests
    assert kept >= {REQUIRED, *(test for test in tests if costs[test] == (CHEAP_S, {}))}
    assert seconds_of(kept, costs) <= budget_s
    assert all(seconds_of(kept | {other}, costs) > budget_s for other in costs.keys() - kept)
    listed = tomllib.loads(deferred.render(costs, kept))
    assert {test for test in costs if not deferred.is_deferred(test, listed)} == kept
    assert not deferred.is_deferred("tests/test_a.py::test_new", listed)


def test_new_branches_of_the_core_are_preferred():
    branches = {
        "m::f[broad]": {"server/a.py": range(100)},
        "m::f[covered]": {"server/a.py": range(90)},
        "m::f[outside]": {"tui/a.py": range(20)},
        "m::f[rare]": {"server/a.py": range(100, 110)},
    }
    selection = Selection(dict.fromkeys(branches, Cost(0.5, {})), branches)
    selection.fill(1)
    assert selection.tests == {"m::f[broad]", "m::f[rare]"}


def test_a_required_test_is_never_deferred():
    assert not deferred.is_deferred(REQUIRED, tomllib.loads(deferred.render([REQUIRED], set())))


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


SAMPLE = """
import pytest
from bkctl.sample import sign

@pytest.fixture(scope="module")
def shared(): pass

def test_positive(shared): sign(1)
def test_again(shared): sign(2)
def test_negative(): sign(-1)
"""


@pytest.mark.system
def test_each_test_is_measured_once_with_its_fixtures_and_branches(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "bkctl").mkdir()
    (tmp_path / "bkctl/__init__.py").write_text("native = None")
    (tmp_path / "bkctl/sample.py").write_text("def sign(x):\n if x > 0:\n  return 1\n return -1\n")
    (tmp_path / "test_sample.py").write_text(SAMPLE)
    variables = {"PYTHONPATH": str(TESTS.parent), "PYTEST_ADDOPTS": "", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}

    def measure(kind):
        command = [sys.executable, "-m", "pytest", "-p", "tools.default_tier.measure", "--measure", kind]
        return subprocess.call(command, env=os.environ | variables)

    codes = [measure("times"), measure("branches"), measure("times")]
    assert codes == [0, 0, pytest.ExitCode.NO_TESTS_COLLECTED]
    assert [len(Cost(*cost).shared_s) for cost in Records("times").values()] == [1, 1, 0]
    positive, again, negative = (set(taken["sample.py"]) for taken in Records("branches").values())
    assert positive == again != negative

"""Checks that `make lowest-short` has a test for every dependency."""

import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from tools.lowest_selection import TESTS

ROOT = Path(__file__).parents[2]
_HINT = "update tools/lowest_selection.py"


def test_every_dependency_has_a_selected_test() -> None:
    dependencies = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    assert TESTS.keys() == {Requirement(each).name for each in dependencies}, _HINT


@pytest.mark.parametrize("dependency", TESTS)
def test_every_selected_test_exists(dependency: str) -> None:
    module, _, function = TESTS[dependency].partition("::")
    assert f"def {function}" in (ROOT / "tests" / module).read_text(), _HINT

"""Checks that the selection of long and interop tests for CI is current and covers every feature."""

import re
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from tests.support.ci_selection import ALL, INTEROP, LONG, TESTS, Features, select, selected_tests

_ALL_LONG = re.compile(r"^pytestmark = (\[[^\]]*)?pytest\.mark\.long\b", re.MULTILINE)
_HINT = "update tests/support/ci_selection.py"


def modules_of(features: Features) -> list[Path]:
    return sorted(TESTS / module for modules in features.values() for module in modules)


def test_every_interop_module_belongs_to_one_feature() -> None:
    assert modules_of(INTEROP) == sorted((TESTS / "interop").glob("test_*.py")), _HINT


def test_every_long_module_belongs_to_one_feature() -> None:
    long = [path for path in TESTS.rglob("test_*.py") if _ALL_LONG.search(path.read_text())]
    assert modules_of(LONG) == sorted(long), _HINT


def test_every_feature_has_a_selected_test() -> None:
    assert [name for name, modules in (*LONG.items(), *INTEROP.items()) if not any(modules.values())] == []


def test_every_selected_test_exists() -> None:
    stale = [
        (path.name, entry)
        for path, entries in selected_tests().items()
        for entry in entries
        if entry != ALL and f"def {entry.partition('[')[0]}(" not in path.read_text()
    ]
    assert stale == [], _HINT


def selected_names(*entries: str) -> list[str]:
    items: list[Any] = []
    for name in ("test_a[x-1]", "test_a[y-1]", "test_a[y-2]", "test_ab"):
        items.append(Mock(path=Path("test_m.py")))
        items[-1].name = name
    return [item.name for item in select(items, {Path("test_m.py"): list(entries)})]


def test_an_entry_selects_the_first_matching_case() -> None:
    assert selected_names("test_ab", "test_a") == ["test_a[x-1]", "test_ab"]
    assert selected_names("test_a[y]") == ["test_a[y-1]"]
    assert len(selected_names(ALL)) == 4


@pytest.mark.parametrize("entry", ["test_b", "test_a[z]"])
def test_an_entry_without_a_match_fails_the_run(entry: str) -> None:
    with pytest.raises(pytest.UsageError, match="has no test"):
        selected_names(entry)

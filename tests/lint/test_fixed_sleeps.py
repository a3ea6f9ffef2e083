"""Tests on the real clock wait for conditions, because no fixed sleep is long enough on a busy machine."""

import ast
from pathlib import Path

import pytest

TESTS = Path(__file__).parents[1]
_WITH_PROCESSES = ("conformance", "end_to_end", "faults", "integration", "interop")
# Most sleeps of asyncio in the unit tests use virtual time, which the source does not reveal.
_SLEEPS = dict.fromkeys(_WITH_PROCESSES, ("time.sleep", "asyncio.sleep")) | {"unit": ("time.sleep",)}


def unexplained_sleeps(source: str, functions: tuple[str, ...]) -> list[int]:
    """Return the lines of the sleeps that have no comment, and are not the interval of a `while` loop."""
    lines, nodes = source.splitlines(), list(ast.walk(ast.parse(source)))
    repeated = {inner for node in nodes if isinstance(node, ast.While) for inner in ast.walk(node)}
    return [
        node.lineno
        for node in nodes
        if isinstance(node, ast.Call) and ast.unparse(node.func) in functions and node not in repeated
        if not ast.unparse(node).endswith("(0)") and "  # " not in lines[node.lineno - 1]
    ]


def test_every_fixed_sleep_has_a_reason():
    found = [
        f"{path.relative_to(TESTS)}:{line}"
        for directory, functions in _SLEEPS.items()
        for path in sorted((TESTS / directory).rglob("*.py"))
        if "sleep(" in (source := path.read_text())
        for line in unexplained_sleeps(source, functions)
    ]
    assert found == [], "use `eventually`; if the sleep is the test's stimulus, explain that on its line"


@pytest.mark.parametrize(
    ("source", "lines"),
    [
        ("time.sleep(1)", [1]),
        ("time.sleep(1)  # the slow disk", []),
        ("time.sleep(0)", []),
        ("while waits():\n    time.sleep(1)", []),
    ],
)
def test_only_an_unexplained_fixed_sleep_is_found(source, lines):
    assert unexplained_sleeps(source, ("time.sleep",)) == lines

"""Checks the rules for the layout of the test suites."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]

# Text rather than syntax trees, because tests also keep programs for subprocesses in strings.
_TEST_MODULE_IMPORT = re.compile(
    r"""^[ \t]*(?:
        (?:from|import)[ ]+(?:tests\b|\.)[\w.]*\btest_\w+
      | from[ ]+(?:tests\b|\.)[\w.]*[ ]+import[ ]+(?:\([^)]*?|[^\n(]*?)\btest_\w+
    )""",
    re.MULTILINE | re.VERBOSE,
)


def test_no_module_imports_a_test_module() -> None:
    found = {
        str(path.relative_to(ROOT)): imports
        for directory in ("benchmarks", "tests", "tools")
        for path in (ROOT / directory).rglob("*.py")
        if (imports := _TEST_MODULE_IMPORT.findall(path.read_text()))
    }
    assert not found, "move the shared code to tests/support, or to a helper module of the suite"


@pytest.mark.parametrize(
    ("source", "is_forbidden"),
    [
        ("from tests.unit.test_a import b", True),
        ("    import tests.unit.test_a", True),
        ("from tests.unit import helpers, test_a", True),
        ("from tests.unit import (\n    test_a,\n)", True),
        ("from .test_a import b", True),
        ("from . import test_a", True),
        ("from tests.support.polling import eventually\ndef test_a(): ...", False),
        ("from tests.unit.self_test_cases import b", False),
    ],
)
def test_every_form_of_import_is_recognized(source: str, is_forbidden: bool) -> None:
    assert bool(_TEST_MODULE_IMPORT.search(source)) is is_forbidden

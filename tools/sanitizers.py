"""The pytest plugin of `make test-sanitizers`, which selects the tests of the C extension.

It loads the library that BKCTL_SANITIZED names in place of the checkout's, which stays as it is. That applies
only to pytest's own process, so the tests' subprocesses run without sanitizers.

A sanitizer aborts the process at its first finding, and pytest then prints the stack of the running test.
"""

import importlib.util
import os
import re
import sys
from pathlib import Path

import pytest

_UNIT = Path(__file__).parents[1] / "tests/unit"

# Every test that uses the fixture `loops` is selected. These paths add the code that has no Python form, and
# the comparisons of both forms.
_SELECTED_PATHS = [
    _UNIT / name
    for name in (
        "native",
        "server/requests/test_located_fetch.py",
        "server/requests/test_plain_reads.py",
        "server/test_journal_callbacks.py",
        "storage/journal/test_group_commit.py",
        "storage/test_fs.py",
        "storage/test_read_patterns.py",
        "wire/test_add_run.py",
    )
]


def _load_sanitized_extension() -> None:
    """Load the library, and make sure that bkctl uses it. This must precede the first import of bkctl."""
    spec = importlib.util.spec_from_file_location("bkctl.native._loops", os.environ["BKCTL_SANITIZED"])
    module = sys.modules[spec.name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    from bkctl import native

    assert native.compiled is module, f"the sanitized extension is not used: {native.fallback_reason}"
    del os.environ["LD_PRELOAD"], os.environ["PYTHONMALLOC"]


_load_sanitized_extension()


def pytest_configure() -> None:
    for path in _SELECTED_PATHS:
        if not path.exists():
            raise pytest.UsageError(f"{path} does not exist; update {__name__}")


def pytest_ignore_collect(collection_path: Path) -> bool | None:
    """Skip the modules without selected tests, because importing them all takes longer than the tests."""
    if not collection_path.match("test_*.py") or _is_in_selected_path(collection_path):
        return None
    return None if re.search(r"\bloops\b", collection_path.read_text()) else True


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    config.hook.pytest_deselected(items=[item for item in items if not _is_selected(item)])
    items[:] = filter(_is_selected, items)


def _is_selected(item: pytest.Item) -> bool:
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    return parameters["loops"] == "compiled" if "loops" in parameters else _is_in_selected_path(item.path)


def _is_in_selected_path(path: Path) -> bool:
    return any(map(path.is_relative_to, _SELECTED_PATHS))

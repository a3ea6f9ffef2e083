"""A pytest plugin that assigns each test to one tier, and selects tiers with `--tier default,system`.

PYTEST_DONT_REWRITE, because conftest.py imports this module before pytest loads it as a plugin.
"""

import enum
import re
import shutil
import tempfile
from collections.abc import Generator
from pathlib import Path

import pytest

from bkctl import native

TESTS = Path(__file__).parents[1]
FREE_BYTES_MIN = 4 << 30  # the files of concurrent tests, and the reserves of their bookies


class Tier(enum.StrEnum):
    """A set of tests that one make target runs."""

    DEFAULT = "default"
    SYSTEM = "system"
    LONG = "long"
    MUTANTS = "mutants"
    LINT = "lint"
    SEPARATE = "separate"  # the directories outside `testpaths`, which have their own targets


_MARKERS = {  # the first one that a test has decides
    "mutants": Tier.MUTANTS,
    "long": Tier.LONG,
    "system": Tier.SYSTEM,
    "zookeeper": Tier.SYSTEM,
    "slow": Tier.SYSTEM,
}
SEPARATE_SUITES = ("distribution", "interop", "real_oxia", "upgrade")
_DIRECTORIES = {"integration": Tier.SYSTEM, "lint": Tier.LINT} | dict.fromkeys(SEPARATE_SUITES, Tier.SEPARATE)
_NOT_RUN = """\
Not run:
  make test-system   ZooKeeper, terminals, shells, slow tests, sweeps and the manual's examples
  make lint          formatting, types, prose and generated files
  make test-all      every suite, including long tests and those with Apache BookKeeper and Pulsar"""
_NOT_COMPILED = "  make test          the C extension, once a C23 compiler and Python's headers are installed"

# Of tests/released, the default tier checks the interfaces, and runs real bookies on the data of the oldest
# and the newest release.
_RELEASED = TESTS / "released"
_NEWEST = max(int(path.name[1:]) for path in _RELEASED.glob("v[0-9]*"))
_RELEASED_IN_DEFAULT_TIER = re.compile(
    rf"test_(offered|python_api)\.py::|::test_every_ledger_is_read\w+\[v(1|{_NEWEST})\]"
)


def tier_of(item: pytest.Item) -> Tier:
    """Return the tier that a test's markers name, or else that of its directory."""
    of_directory = _tier_of_path(item.path)
    if of_directory in (Tier.LINT, Tier.SEPARATE):
        return of_directory
    markers = {marker.name for marker in item.iter_markers()}
    return next((tier for name, tier in _MARKERS.items() if name in markers), of_directory)


def _tier_of_path(path: Path) -> Tier:
    directory, _, _ = str(path).removeprefix(f"{TESTS}/").partition("/")
    return _DIRECTORIES.get(directory, Tier.DEFAULT)


def _selected(config: pytest.Config) -> set[Tier]:
    text = config.getoption("tier")
    try:
        return {Tier(name) for name in text.split(",")}
    except ValueError:
        raise pytest.UsageError(f"--tier {text} names an unknown tier; use {', '.join(Tier)}") from None


def _runs_only_default(config: pytest.Config) -> bool:
    return _selected(config) == {Tier.DEFAULT}


def runs_whole_default_tier(config: pytest.Config) -> bool:
    """Return whether this run is `make test`, as opposed to a wider or narrower selection."""
    return _runs_only_default(config) and not config.getoption("file_or_dir", None)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--tier", default=",".join(Tier), help="the tiers to run; by default, %(default)s")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "slow: needs no tools, but exceeds the budget; in `make test-system`")
    config.addinivalue_line("markers", "system: needs a tool or root, or is a sweep; in `make test-system`")
    config.addinivalue_line("markers", "mutants: checks that a known defect is found; in `make sim-mutants`")
    directory = tempfile.gettempdir()
    if _runs_only_default(config) and (free := shutil.disk_usage(directory).free) < FREE_BYTES_MIN:
        raise pytest.UsageError(
            f"the tests need {FREE_BYTES_MIN >> 20:,} MiB in {directory}, but only {free >> 20:,} MiB are "
            "free; free some space, or set TMPDIR to a directory on another disk"
        )


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Keep `make test` from importing the directories of other tiers."""
    if _runs_only_default(config) and _tier_of_path(collection_path) is not Tier.DEFAULT:
        return True
    return None


def pytest_itemcollected(item: pytest.Item) -> None:
    if item.path.parent == _RELEASED and not _RELEASED_IN_DEFAULT_TIER.search(item.nodeid):
        item.add_marker(pytest.mark.slow)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    tiers = _selected(config)
    selected, deselected = [], []
    for item in items:
        if tier_of(item) in tiers:
            selected.append(item)
        else:
            deselected.append(item)
    config.hook.pytest_deselected(items=deselected)
    items[:] = selected


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_sessionfinish(session: pytest.Session) -> Generator[None]:
    """End the output of `make test`, after pytest's own summary, with what it has not run."""
    yield
    config = session.config
    terminal = config.pluginmanager.get_plugin("terminalreporter")
    if terminal and runs_whole_default_tier(config):
        terminal.write_line(_NOT_RUN)
        if native.compiled is None:
            terminal.write_line(_NOT_COMPILED)

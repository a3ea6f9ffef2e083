"""Fixtures and rules for all tests."""

import asyncio
import functools
import gc
import importlib
import inspect
import logging
import signal
import warnings
from collections.abc import Generator, Iterator
from types import SimpleNamespace
from typing import Any

import pytest
import typer.main
from hypothesis import HealthCheck, settings

from bkctl import native
from bkctl.metadata.drivers.sqlite import SqliteTree
from bkctl.storage.rocksdb import process as index_process
from tests.support.ci_selection import CiSelection
from tests.support.index_process_pool import IndexProcessPool
from tests.support.name_server import name_server  # noqa: F401 # a fixture
from tests.support.socks_proxy import proxy  # noqa: F401 # a fixture
from tests.support.tiers import Tier, tier_of
from tests.support.virtual_time import InstantLoop
from tests.support.zookeeper_server import ZooKeeperServer

pytest_plugins = [
    "tests.support.tiers",
    "tests.support.isolation",
    "tests.support.boundary",
    "tests.support.budget",
    "tests.support.rerun",
]

# A test run in the background of a shell ignores SIGINT, and so would the programs that it starts.
signal.signal(signal.SIGINT, signal.default_int_handler)
if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:  # as under nohup; a handler is not inherited
    signal.signal(signal.SIGHUP, lambda *_: None)

# A test's result must depend neither on the machine's load nor on random examples.
# `pytest --hypothesis-profile default` draws anew.
settings.register_profile(
    "tests", deadline=None, derandomize=True, suppress_health_check=[HealthCheck.too_slow]
)
settings.load_profile("tests")


_USUAL_SESSION_MS, _LONG_SESSION_MS = 10_000, 600_000
_begin_session = SqliteTree.__init__


def _begin_long_session(
    tree: SqliteTree, path: Any, *, session_timeout_ms: int = _USUAL_SESSION_MS, create: bool = False
) -> None:
    """Use a timeout that survives a stall of the machine, unless the test sets one."""
    if session_timeout_ms == _USUAL_SESSION_MS:
        session_timeout_ms = _LONG_SESSION_MS
    _begin_session(tree, path, session_timeout_ms=session_timeout_ms, create=create)


SqliteTree.__init__ = _begin_long_session  # type: ignore[method-assign]

# Tests run thousands of command lines in this process, and typer inspects the same functions for each.
typer.main.get_params_from_function = functools.lru_cache(2048)(typer.main.get_params_from_function)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--ci-selection", action="store_true", help="run only the tests in tests/support/ci_selection.py"
    )


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("ci_selection"):
        config.pluginmanager.register(CiSelection())
    config.addinivalue_line(
        "markers", "fault(number, ...): the fault cases that it is of; see docs/guarantees.md"
    )


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Collect without Python's garbage collector, which would scan the growing heap again and again."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item, nextitem: pytest.Item | None) -> Iterator[None]:
    """Freeze the objects that outlive a test module, so that later garbage collections skip them.

    Otherwise each full collection scans all modules and test items, which takes half a second.
    """
    try:
        return (yield)
    finally:
        if nextitem is not None and nextitem.path != item.path:
            gc.collect()
            gc.freeze()


@pytest.fixture(autouse=True)
def _default_log_levels() -> None:
    """Reset the log levels, because commands and admin calls of earlier tests change them in this process."""
    logging.getLogger().setLevel(logging.WARNING)
    logging.getLogger("bkctl").setLevel(logging.NOTSET)


@pytest.fixture(scope="session")
def _index_process_pool() -> Iterator[IndexProcessPool]:
    pool = IndexProcessPool()
    yield pool
    pool.clear()


@pytest.fixture(autouse=True)
def _reused_index_processes(
    request: pytest.FixtureRequest, _index_process_pool: IndexProcessPool
) -> Iterator[None]:
    """Reuse index processes in the main suite. Long tests check leaks and full disks, so they do not."""
    with pytest.MonkeyPatch.context() as patch:
        if any(map(request.node.get_closest_marker, ("own_index_processes", "long"))):
            _index_process_pool.clear()
        else:
            patch.setattr(index_process, "_Process", _index_process_pool.lease)
        yield


@pytest.fixture
def killed_in_process() -> Iterator[None]:
    """Close the sockets that a simulated kill leaves open, so that their warnings fail no later test."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", ResourceWarning)
        yield
        gc.collect()


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """`pytest -k F18` finds the tests of a fault case by its number; groups stay on one worker."""
    for item in items:
        for mark in item.iter_markers("fault"):
            item.extra_keyword_matches.update(mark.args)
        if config.pluginmanager.has_plugin("xdist") and (group := _group(item)):
            item.add_marker(pytest.mark.xdist_group(group))


def _group(item: pytest.Item) -> str | None:
    """Return the group whose tests share a worker, because they share a fixture such as a cluster.

    The many short tests of the default tier and those marked `slow` are also distributed by module. Any
    other test without such a fixture may run on any worker.
    """
    fixtures = item._fixtureinfo.name2fixturedefs.values() if isinstance(item, pytest.Function) else ()
    scopes = {definitions[-1].scope for definitions in fixtures}
    if "package" in scopes:
        return str(item.path.parent)
    is_only_slow = item.get_closest_marker("slow") and not item.get_closest_marker("system")
    if "module" in scopes or tier_of(item) is Tier.DEFAULT or is_only_slow:
        return str(item.path)
    return None


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Run a coroutine test in the loop of its `runner` fixture, in an `InstantLoop`, or in a new loop."""
    if not inspect.iscoroutinefunction(pyfuncitem.obj):
        return None
    names = inspect.signature(pyfuncitem.obj).parameters
    is_instant = pyfuncitem.get_closest_marker("instant") is not None
    test = pyfuncitem.obj(**{name: pyfuncitem.funcargs[name] for name in names})
    if isinstance(runner := pyfuncitem.funcargs.get("runner"), asyncio.Runner):
        runner.run(test)
    else:
        with asyncio.Runner(loop_factory=InstantLoop if is_instant else None) as runner:
            runner.run(test)
    return True


@pytest.fixture(params=["python", "compiled"])
def loops(request: pytest.FixtureRequest) -> Any:
    """The loops of bkctl.native, first in Python, then in C. The test has imported their module."""
    if request.param == "python":
        return SimpleNamespace(**native.python_implementations)
    if native.compiled is None:
        pytest.skip("bkctl/native is not compiled: no compiler, or `make native` has not run")
    return native.compiled


@pytest.fixture(params=["asyncio", "uvloop"])
def runner(request: pytest.FixtureRequest) -> Iterator[asyncio.Runner]:
    """Run the test once on each event loop."""
    with asyncio.Runner(loop_factory=importlib.import_module(request.param).new_event_loop) as runner:
        yield runner


@pytest.fixture(scope="session")
def zookeeper_server() -> Iterator[ZooKeeperServer]:
    """One running server for all tests; a test that stops it must restart it. Each test has its own root."""
    server = ZooKeeperServer()
    try:
        server.start()
        yield server
    finally:
        server.close()

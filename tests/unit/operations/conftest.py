"""A cluster on each metadata driver, for the tests of undo and restore."""

import itertools
from pathlib import Path

import pytest

from bkctl.operations.metadata import steps
from tests.conformance.tree_drivers import Driver, MemoryDriver, SqliteDriver, ZooKeeperDriver
from tests.support.virtual_time import steady_loops  # noqa: F401 # a fixture
from tests.unit.operations.site import Site
from tests.unit.operations.sqlite_cluster import uri_in

_chroots = (f"/operations-{number}" for number in itertools.count())


@pytest.fixture(
    params=[
        "memory",
        pytest.param("sqlite", marks=pytest.mark.system),
        pytest.param("zookeeper", marks=pytest.mark.zookeeper),
    ]
)
def driver(request: pytest.FixtureRequest, tmp_path: Path) -> Driver:
    if request.param == "memory":
        return MemoryDriver()
    if request.param == "sqlite":
        return SqliteDriver(tmp_path)
    return ZooKeeperDriver(request.getfixturevalue("zookeeper_server"), next(_chroots))


@pytest.fixture
def site(driver: Driver, monkeypatch: pytest.MonkeyPatch) -> Site:
    """A test that takes this fixture needs the decorator `on_site`."""
    site = Site(driver)
    monkeypatch.setattr(steps, "check_restorable", site.check_restorable)
    monkeypatch.setattr(steps, "check_successor", site.successor_lacks)
    return site


@pytest.fixture
def uri(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    """Return the URI of the test's metadata store, and give the test its own undo log."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    return uri_in(tmp_path)

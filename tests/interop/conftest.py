"""Shared fixtures: the jars, one ZooKeeper and one Java driver. Each cluster has its own root znode."""

import itertools
import platform
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from bkctl import __version__
from tests.interop import matrix
from tests.interop.apache import (
    Apache,
    JavaClient,
    JavaDriver,
    cache_lock,
    resolve,
    resolve_broker,
    resolve_pulsar,
    resolve_streams,
)
from tests.interop.java_bookies import STORAGES, JavaCluster, java_bookies
from tests.interop.retry import JavaRetry
from tests.support.bookie_process import bkctl
from tests.support.real_oxia import EXECUTABLE as OXIA_EXECUTABLE
from tests.support.zookeeper_server import ZooKeeperServer

_roots = itertools.count(1)
_TEST_S = 900  # includes the start of a cluster on a busy machine


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(JavaRetry(Path(__file__).parent))


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if item.path.parent == Path(__file__).parent:
            item.add_marker(pytest.mark.timeout(_TEST_S))


def pytest_collection_finish(session: pytest.Session) -> None:
    """Download the jars before the first test, so that this does not count towards its timeout."""
    if session.config.option.collectonly:
        return
    wanted = {name for item in session.items for name in _fixtures(item)}
    downloads = {
        "apache": resolve,
        "pulsar": resolve_pulsar,
        "broker": resolve_broker,
        "distributedlog": resolve_streams,
    }
    for needed, download in downloads.items():
        try:
            if needed in wanted:
                download()
        except AssertionError as error:
            pytest.exit(str(error), returncode=1)


def _fixtures(item: pytest.Item) -> list[str]:
    return item.fixturenames if isinstance(item, pytest.Function) else []


@pytest.fixture(scope="session")
def apache() -> Apache:
    found = resolve()
    _facts.update(
        {
            "Apache BookKeeper": found.version,
            "Java": found.java_version(),
            "bkctl": __version__,
            "Python": platform.python_version(),
        }
    )
    return found


@pytest.fixture(scope="session")
def pulsar() -> Apache:
    """Return the BookKeeper of a Pulsar release, with Pulsar's metadata driver."""
    return resolve_pulsar()


@pytest.fixture(scope="session")
def broker() -> Apache:
    """Return a Pulsar broker release, with the BookKeeper that it bundles."""
    return resolve_broker()


@pytest.fixture(autouse=True)
def _since(request: pytest.FixtureRequest) -> None:
    """Skip a test marked `@pytest.mark.since("4.17")` if Apache BookKeeper is older than that."""
    for marker in request.node.iter_markers("since"):
        version = request.getfixturevalue("apache").version
        if _numbers(version) < _numbers(marker.args[0]):
            pytest.skip(f"Apache BookKeeper {version} is older than {marker.args[0]}")


def _numbers(version: str) -> list[int]:
    return [int(number) for number in version.split(".")]


@pytest.fixture(scope="session")
def zookeeper(apache: Apache) -> Iterator[ZooKeeperServer]:
    server = ZooKeeperServer(apache.class_path)
    try:
        server.start()
        yield server
    finally:
        server.close()


@pytest.fixture(scope="session")
def driver(apache: Apache, tmp_path_factory: pytest.TempPathFactory) -> Iterator[JavaDriver]:
    driver = JavaDriver(apache, tmp_path_factory.mktemp("driver") / "driver.log")
    try:
        yield driver
    finally:
        driver.close()


@pytest.fixture(scope="session")
def new_uri(zookeeper: ZooKeeperServer) -> Callable[..., str]:
    """Return a function `(layout="hierarchical")` that returns the URI of an uninitialized cluster."""

    def uri(layout: str = "hierarchical") -> str:
        return f"zk+{layout}://{zookeeper.hosts}/interop-{next(_roots)}"

    return uri


@pytest.fixture(scope="session")
def new_cluster(new_uri: Callable[..., str]) -> Callable[..., str]:
    """Return a function like `new_uri` that also initializes the cluster with bkctl."""

    def uri(layout: str = "hierarchical") -> str:
        made = new_uri(layout)
        done = bkctl("cluster", "init", "-u", made)
        assert done.returncode == 0, done.stderr
        return made

    return uri


_outcomes: list[tuple[str, str, bool]] = []
_facts: dict[str, str] = {}


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    if report.when == "call" or report.failed:
        path, _, name = report.location
        _outcomes.append((Path(path).stem, name.partition("[")[0], report.passed))


def pytest_sessionfinish(session: pytest.Session) -> None:
    """Record this worker's results for the compatibility table, unless it ran only a selection."""
    is_selection = session.config.getoption("ci_selection") or OXIA_EXECUTABLE
    if "Apache BookKeeper" in _facts and not is_selection:
        with cache_lock():
            matrix.record(_facts.pop("Apache BookKeeper"), _facts, _outcomes)


@pytest.fixture(scope="module", params=STORAGES)
def cluster(
    request: pytest.FixtureRequest,
    apache: Apache,
    new_cluster: Callable[..., str],
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[JavaCluster]:
    """Yield a cluster of Java bookies, once for each ledger storage."""
    home: Path = tmp_path_factory.mktemp("java")
    with java_bookies(apache, new_cluster(), home, request.param) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def java(cluster: JavaCluster, driver: JavaDriver) -> Iterator[JavaClient]:
    """Yield a Java client of that cluster."""
    client = driver.client("java", cluster.uri)
    yield client
    client.close()

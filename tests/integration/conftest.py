"""Default fixtures of the integration tests. A module overrides them if it needs another cluster."""

import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.child_site import fixed_disk
from tests.support.cluster import Cluster
from tests.support.command_line import CommandLine


@pytest.fixture
def bkctl(tmp_path: Path) -> Iterator[CommandLine]:
    """Run commands with their own configuration, and kill those that outlive the test."""
    command_line = CommandLine.below(tmp_path)
    yield command_line
    command_line.end_all()


@pytest.fixture
def uri(tmp_path: Path) -> str:
    """Return the URI of a SQLite metadata store that does not exist yet."""
    return f"sqlite://{tmp_path}/metadata.db"


@pytest.fixture
def cluster(tmp_path: Path, uri: str) -> Iterator[Cluster]:
    """Initialize the cluster at `uri`, and run three bookies in it."""
    with Cluster(tmp_path, 3, uri=uri) as started:
        yield started


@pytest.fixture
def empty_cluster(tmp_path: Path, uri: str) -> Iterator[Cluster]:
    """Initialize the cluster at `uri`, for a test that adds its own bookies."""
    with Cluster(tmp_path, uri=uri) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def local_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[CommandLine]:
    """Yield a command line whose current context is a cluster of three bookies, which a module shares."""
    command_line = CommandLine.below(tmp_path_factory.mktemp("local"))
    assert command_line.run("cluster", "up", "-d").returncode == 0
    yield command_line
    command_line.end_all()
    assert command_line.run("cluster", "down").returncode == 0


@pytest.fixture
def on_disk(monkeypatch):
    """Yield a directory whose files can leave the page cache, unlike those of a tmpfs at /tmp."""
    with tempfile.TemporaryDirectory(dir="/var/tmp") as name:
        disk = fixed_disk.describe(name, total_bytes=256 << 30, free_bytes=160 << 30)
        monkeypatch.setenv(fixed_disk.VARIABLE, disk)
        yield Path(name)

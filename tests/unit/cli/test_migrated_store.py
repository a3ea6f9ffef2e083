"""Commands during and after Pulsar's migration of the metadata to another store."""

import asyncio
import json

import pytest

from bkctl.formats import service_uri
from bkctl.metadata.drivers.sqlite import SqliteTree
from tests.commands import METADATA_CHANGES
from tests.support.pulsar_migration import FLAG, TARGET, flag, put
from tests.support.sweeps import sweep
from tests.unit.cli.changing_fixtures import cluster, prepare_command
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.declared_traits import ON_CLUSTER
from tests.unit.cli.small_cluster import SmallCluster

pytestmark = pytest.mark.slow

__all__ = ["cluster"]

# The example of `cluster init` changes a cluster at another root.
CHANGING = [name for name in METADATA_CHANGES if name in ON_CLUSTER and name != "cluster init"]
READING = [
    "ledger list",
    "bookie list",
    "cluster info",
    "autorecovery status",
    "top --once",
    "shell listledgers",
]


def set_flag(uri: str, data: bytes) -> None:
    async def write() -> None:
        tree = SqliteTree(service_uri.parse(uri).path)
        await tree.open()
        await put(tree, FLAG, data)
        await tree.close()

    asyncio.run(write())


@pytest.mark.parametrize("phase", ["COPYING", "COMPLETED"])
@sweep("command", CHANGING, every=12)
def test_every_changing_command_refuses_and_names_the_target(
    cluster: SmallCluster, command: str, phase: str
) -> None:
    _, line = prepare_command(cluster, command)
    set_flag(cluster.uri, flag(phase))
    before, runs = cluster.everything(), cluster.runs()
    refused = cluster.run(*line)
    assert (refused.code, TARGET in refused.err) == (4, True), refused
    assert (cluster.everything(), cluster.runs()) == (before, runs)


@pytest.mark.parametrize("line", READING)
def test_reading_an_abandoned_store_needs_the_option(bkctl: Bkctl, uri: str, line: str) -> None:
    words = [*line.split(), "-u", uri]
    set_flag(uri, flag("COPYING"))
    assert bkctl(*words).code == 0
    set_flag(uri, flag("COMPLETED"))
    refused = bkctl(*words)
    assert refused.code != 0
    assert TARGET in refused.err
    assert "--read-migrated" in refused.err
    assert bkctl(*words, "--read-migrated").code == 0


def test_the_option_allows_no_change(bkctl: Bkctl, uri: str) -> None:
    set_flag(uri, flag("COMPLETED"))
    assert bkctl("autorecovery", "off", "-u", uri, "--read-migrated").code == 4
    assert bkctl("gc", "run", "--all", "-u", uri, "--read-migrated").code == 4


@pytest.mark.parametrize(
    ("data", "options", "code", "text"),
    [
        (flag("PREPARATION"), (), "METADATA_MIGRATING", TARGET),
        (b"{", (), "METADATA_MIGRATING", "cannot be parsed"),
        (flag("COMPLETED"), (), "METADATA_MIGRATED", TARGET),
        (flag("COMPLETED"), ("--read-migrated",), "METADATA_MIGRATED", TARGET),
        (flag("COMPLETED"), ("--mute", "METADATA_MIGRATED"), "METADATA_MIGRATED", TARGET),
    ],
)
def test_health_is_critical(
    bkctl: Bkctl, uri: str, data: bytes, options: tuple[str, ...], code: str, text: str
) -> None:
    set_flag(uri, data)
    result = bkctl("health", "-u", uri, "-o", "json", *options)
    worst = json.loads(result.out)["items"][0]
    assert (result.code, worst["code"], worst["severity"], worst["muted"]) == (10, code, "error", False)
    assert text in worst["text"]
    assert bkctl("health", "-u", uri, "--format", "nagios", *options).out.startswith("BOOKKEEPER CRITICAL")

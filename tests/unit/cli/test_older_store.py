"""With every driver, a bookie's rejection of an older store blocks only the dangerous operations."""

import itertools
from contextlib import ExitStack
from unittest.mock import AsyncMock, Mock

import pytest

from bkctl.autorecovery.auditor.bookie_check import BookieCheck
from bkctl.errors import BookieStartError
from bkctl.metadata.generations import Generations
from bkctl.server.environment import Environment
from bkctl.server.start_stop import start_bookie
from bkctl.storage.fs import OsFs
from tests.support.embedded_bookie import settings_for
from tests.support.oxia_server import OxiaServer
from tests.unit.cli.metadata_fixtures import in_store
from tests.unit.inspection.scripted_cluster import scripted_cluster

pytestmark = [pytest.mark.slow, pytest.mark.fault("F61")]

PROBLEM = "under-replication markers may be missing"
DRIVERS = [
    "sqlite",
    pytest.param("zookeeper", marks=pytest.mark.zookeeper),
    pytest.param("oxia", marks=pytest.mark.system),
]
DANGEROUS = [
    "bookie decommission old --yes",
    "bookie recover old --yes",
    "bookie ok-to-stop old",
    "bookie maintenance start old",
    "bookie init -c new.conf",
    "bookie format -c old.conf --confirm old",
    "cookie delete old --yes",
    "cookie rename old renamed -c renamed.conf --yes",
    "ledger accept-loss 7 --confirm 7",
    "metadata backup --to backups --keep 1",
    "pulsar orphans --no-others --trust-shards",
]

_chroots = (f"/older-store-{number}" for number in itertools.count())


class Site:
    """A cluster without running bookies."""

    def __init__(self, uri, home):
        self.uri, self._home = uri, home
        for name, disks in ("old", "old"), ("renamed", "old"), ("new", "new"):
            (home / f"{name}.conf").write_text(
                f"bookieId={name}\nmetadataServiceUri={uri}\nallowLoopback=true\nadvertisedAddress=127.0.0.1\n"
                f"journalDirectories={home}/{disks}/journal\nledgerDirectories={home}/{disks}/ledgers\n"
            )

    def on_store(self, action):
        return in_store(self.uri, action, session_timeout_ms=60_000)

    def start_and_stop(self, name):
        async def run(store):
            settings = settings_for(self._home / name, bookieId=name)
            server = await start_bookie(settings, store, Environment(OsFs()))
            await server.stop()

        self.on_store(run)

    def reject(self, name):
        self.on_store(lambda store: Generations(store.tree, store.root, store.layout.manager).refuse(name, 9))


@pytest.fixture(params=DRIVERS)
def site(request, bkctl, monkeypatch, tmp_path):
    with ExitStack() as stack:
        uri = f"sqlite://{tmp_path}/metadata.db"
        if request.param == "zookeeper":
            uri = f"zk://{request.getfixturevalue('zookeeper_server').hosts}{next(_chroots)}/ledgers"
        elif request.param == "oxia":
            uri = stack.enter_context(OxiaServer()).uri()
        monkeypatch.setenv("BKCTL_METADATA_URI", uri)
        monkeypatch.chdir(tmp_path)
        assert bkctl("cluster", "init").code == 0
        site = Site(uri, tmp_path)
        site.start_and_stop("old")
        yield site


@pytest.mark.parametrize("command", DANGEROUS)
def test_a_command_is_refused_until_the_operator_follows_its_advice(bkctl, site, command):
    site.on_store(lambda store: store.tree.create(store.root.replace("/ledgers", "/managed-ledgers")))
    with scripted_cluster(site.uri, 4) as cluster:
        cluster.ledger(7, sizes=(1, 1, 1))
        cluster.store("available/a", None)
        site.reject("never-returns")
        refused = bkctl(*command.split())
        assert refused.code == 4, refused
        assert PROBLEM in refused.err
        assert "bkctl gc accept-store" in refused.err
        assert bkctl("gc", "accept-store", "--yes").code == 0
        repeated = bkctl(*command.split())
        assert repeated.code == 0, repeated


def test_processes_do_not_act_on_a_missing_node_and_other_work_continues(bkctl, site):
    async def sweep_markers(store):
        await store.underreplication.prepare()
        await store.underreplication.add_missing(7, ["old"], 1)
        return await BookieCheck(Mock(metadata=store), AsyncMock()).sweep()

    site.reject("never-returns")
    assert site.on_store(sweep_markers) == 0
    with pytest.raises(BookieStartError, match=PROBLEM):
        site.start_and_stop("new")

    site.start_and_stop("old")
    assert bkctl("ledger", "list").code == 0
    saved = bkctl("metadata", "backup", "rest.gz")
    assert (saved.code, PROBLEM in saved.err) == (9, True)

    assert bkctl("gc", "accept-store", "--yes").code == 0
    assert site.on_store(sweep_markers) == 1
    site.start_and_stop("new")


@pytest.mark.parametrize("remedy", ["the bookie starts", "a full restore"])
def test_a_rejection_ends_with_its_cause(bkctl, site, remedy):
    assert bkctl("metadata", "backup", "saved.gz").code == 0
    site.reject("old")
    assert bkctl("metadata", "verify").code == 7
    if remedy == "a full restore":
        site.on_store(lambda store: store.cookies.delete("old"))
        restored = bkctl("metadata", "restore", "saved.gz", "--yes")
        assert restored.code == 0, restored
    else:
        site.start_and_stop("old")
    assert bkctl("metadata", "verify").code == 0

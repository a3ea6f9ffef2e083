"""No command acts on a key that is missing because a shard of Oxia is older or empty."""

import json
from unittest.mock import AsyncMock, Mock

import pytest

from bkctl.autorecovery.auditor.bookie_check import BookieCheck
from bkctl.errors import BookieStartError, RefusedError
from bkctl.metadata.generations import Generations
from bkctl.monitoring.sources.live import LiveSource
from bkctl.server.environment import Environment
from bkctl.server.start_stop import start_bookie
from bkctl.storage.fs import OsFs
from tests.support.embedded_bookie import settings_for
from tests.support.oxia_server import OxiaServer
from tests.unit.cli.metadata_fixtures import in_store
from tests.unit.inspection.scripted_cluster import scripted_cluster

pytestmark = [pytest.mark.fault("F80"), pytest.mark.system]  # Oxia's test double is expensive

ADVICE = "a shard of the metadata store has lost its data or gone back in time"


class Site:
    """A cluster without running bookies, in which one shard can go back by two generations."""

    def __init__(self, server):
        self.server, self.uri = server, server.uri()
        self.shard_id = server.shard_id_of("/ledgers/cookies/gone")
        self.raise_generation()
        self._older = server.snapshot_shard(self.shard_id)
        self.raise_generation()
        self.raise_generation()  # one generation less can look like an interrupted increment

    def on_store(self, action):
        return in_store(self.uri, action, session_timeout_ms=60_000)

    def raise_generation(self):
        async def action(store):
            nodes = Generations(store.tree, store.root, store.layout.manager)
            old = await nodes.read("a")
            await nodes.replace("a", old, old.newest + 1, 0)

        self.on_store(action)

    def go_back(self):
        """Return the snapshot that brings the current data back."""
        current = self.server.snapshot_shard(self.shard_id)
        self.server.restore_shard(self._older)
        return current

    def cookie_key(self):
        """Return the key of a cookie that survives `go_back`."""
        keys = (f"/ledgers/cookies/{name}" for name in "abcdefgh")
        return next(key for key in keys if self.server.shard_id_of(key) != self.shard_id)


@pytest.fixture
def site(bkctl, monkeypatch):
    with OxiaServer() as server:
        monkeypatch.setenv("BKCTL_METADATA_URI", server.uri())
        assert bkctl("cluster", "init").code == 0
        yield Site(server)


def is_refused(result):
    return result.code == 4 and ADVICE in result.err and "bkctl gc accept-store" in result.err


@pytest.mark.parametrize(
    "command",
    [
        "bookie decommission BOOKIE --yes",
        "bookie recover BOOKIE --yes",
        "cookie delete BOOKIE --yes",
        "bookie ok-to-stop BOOKIE",
        "bookie maintenance start BOOKIE",
    ],
)
def test_a_bookie_does_not_look_unused(bkctl, site, command):
    site.server.put(key := site.cookie_key(), b"cookie")
    site.go_back()
    result = bkctl(*command.replace("BOOKIE", key.rpartition("/")[2]).split())
    assert is_refused(result), result
    assert site.server.record(key) is not None


@pytest.mark.parametrize("is_accepted", [True, False], ids=["accepted", "brought back"])
def test_health_reports_the_shard_and_both_remedies_end_the_refusals(bkctl, site, is_accepted):
    site.server.put(key := site.cookie_key(), b"cookie")
    assert "METADATA_STORE_OLDER" not in bkctl("health", "-o", "json").out
    current = site.go_back()
    assert "METADATA_STORE_OLDER" in bkctl("health", "-o", "json").out
    (plan,) = json.loads(bkctl("gc", "accept-store", "--dry-run", "-o", "json").out)["items"]
    assert plan["refusing_bookies"] == ["a"]
    if is_accepted:
        assert bkctl("gc", "accept-store", "--yes").code == 0
    else:
        site.server.restore_shard(current)
    assert "METADATA_STORE_OLDER" not in bkctl("health", "-o", "json").out
    assert bkctl("cookie", "delete", key.rpartition("/")[2], "--yes").code == 0


def test_polling_reads_the_witnesses_only_after_an_interruption(site, monkeypatch):
    checks, check = [], Generations.bookies_with_older_shards
    monkeypatch.setattr(
        Generations, "bookies_with_older_shards", lambda self: checks.append(1) or check(self)
    )
    monkeypatch.setattr("bkctl.metadata.shard_check._RECHECK_S", 3600)

    async def poll(store):
        source = LiveSource(store, interval_ms=1_000, timeout_ms=1_000, owns_store=False)
        found = [(await source.store_state()).refusing_bookies for _ in range(3)]
        site.go_back()
        found += [(await source.store_state()).refusing_bookies for _ in range(3)]
        await source.close()
        return found

    assert site.on_store(poll) == [()] * 3 + [("a",)] * 3
    assert len(checks) == 2


def test_the_directories_of_a_bookie_without_a_cookie_are_neither_new_nor_erased(bkctl, site, tmp_path):
    conf = tmp_path / "bookie.conf"
    conf.write_text(
        f"bookieId=gone\nmetadataServiceUri={site.uri}\nallowLoopback=true\nadvertisedAddress=127.0.0.1\n"
        f"journalDirectories={tmp_path}/journal\nledgerDirectories={tmp_path}/ledgers\n"
    )
    site.go_back()
    assert is_refused(bkctl("bookie", "init", "-c", str(conf)))
    (tmp_path / "ledgers/current").mkdir(parents=True)
    (entry_log := tmp_path / "ledgers/current/0.log").write_bytes(b"entries")
    assert is_refused(bkctl("bookie", "format", "-c", str(conf), "--confirm", "gone"))
    assert entry_log.exists()


def start_and_stop(site, directory):
    async def run(store):
        server = await start_bookie(settings_for(directory, bookieId="gone"), store, Environment(OsFs()))
        await server.stop()

    site.on_store(run)


def test_a_bookie_whose_cookie_may_be_lost_does_not_start_as_a_new_one(site, tmp_path):
    site.go_back()
    with pytest.raises(BookieStartError, match=ADVICE):
        start_and_stop(site, tmp_path)
    assert site.server.record("/ledgers/cookies/gone") is None


def test_a_cluster_that_has_lost_its_instance_id_is_not_initialized_again(bkctl, site, tmp_path):
    site.server.delete("/ledgers/INSTANCEID")
    with pytest.raises(BookieStartError, match="one of its shards may have lost its data"):
        start_and_stop(site, tmp_path)
    site.server.delete("/ledgers/LAYOUT")
    for words, code in (["cluster", "init"], 4), (["ledger", "list"], 3):
        result = bkctl(*words)
        assert (result.code, "one of its shards may have lost its data" in result.err) == (code, True)
    assert site.server.record("/ledgers/INSTANCEID") is None


def test_a_cluster_that_has_lost_its_root_does_not_count_as_empty_for_a_restore(bkctl, site, tmp_path):
    file = str(tmp_path / "saved.gz")
    assert bkctl("metadata", "backup", file).code == 0
    site.server.delete("/ledgers")
    result = bkctl("metadata", "restore", file, "--yes")
    assert (result.code, "one of its shards may have lost its data" in result.err) == (8, True)


def test_entries_on_a_bookie_whose_cookie_may_be_lost_are_not_given_up(bkctl, site):
    site.go_back()
    ledger_id = 7
    with scripted_cluster(site.uri) as cluster:
        cluster.ledger(ledger_id, sizes=(1, 1, 1))
        cluster.store("available/a", None)
        result = bkctl("ledger", "accept-loss", str(ledger_id), "--confirm", str(ledger_id))
    assert is_refused(result), result


def test_a_missing_ledger_keeps_its_marker_until_the_shards_are_current(site):
    async def settle(store):
        await store.underreplication.add_missing(7, ["a"], 1)
        check = BookieCheck(Mock(metadata=store), AsyncMock())
        with pytest.raises(RefusedError, match=ADVICE):
            await check.settle(7)
        assert await check.sweep() == 0
        assert await store.underreplication.read_marker(7) is not None
        site.server.restore_shard(current)
        await store.underreplication.add_missing(7, ["a"], 1)
        assert await check.sweep() == 1

    current = site.go_back()
    site.on_store(settle)


def test_a_backup_of_an_older_shard_displaces_no_other(bkctl, site, tmp_path):
    rotate = ("metadata", "backup", "--to", str(directory := tmp_path / "backups"), "--keep", "1")
    assert (bkctl(*rotate).code, bkctl("metadata", "verify").code) == (0, 0)
    before = list(directory.iterdir())
    site.go_back()
    assert is_refused(bkctl(*rotate))
    assert is_refused(bkctl(*rotate, "--dry-run"))
    assert list(directory.iterdir()) == before
    saved = bkctl("metadata", "backup", str(tmp_path / "rest.gz"))
    assert (saved.code, ADVICE in saved.err) == (9, True)
    verified = bkctl("metadata", "verify", "-o", "json")
    assert (verified.code, ADVICE in verified.out) == (7, True)


def test_no_orphan_is_listed(bkctl, site):
    site.go_back()
    site.server.put("/managed-ledgers")
    assert is_refused(bkctl("pulsar", "orphans", "--no-others", "--trust-shards"))

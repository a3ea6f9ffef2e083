"""Today's code opens what releases store from version 3 on; see `fill_clusters`."""

import json
import sqlite3
from contextlib import closing, contextmanager

import pytest

from bkctl.client import BlockingBookKeeper, BookKeeper
from bkctl.errors import EntryGivenUpError
from bkctl.formats import gap_check, gc_schedule, grace_periods, superseded
from bkctl.metadata.copies import CopyRecords
from bkctl.offline.indexes import DbIndex
from bkctl.operations.metadata.backup_file import read_head
from bkctl.operations.metadata.backup_rotation import backup_name
from bkctl.storage.fs import OsFs
from bkctl.storage.retained_journals import read_identities
from tests.released.bookies import STANDALONE, Bookies
from tests.released.fill_clusters import LARGE_LEDGER
from tests.released.stored import VERSIONS, Store, newest_in_default_tier
from tests.support.oxia_server import OxiaServer
from tests.support.polling import eventually

WITH_ITS_DATA = ("--keep-data", "--force")  # the copy may be on another file system than the original


@pytest.fixture(scope="module", params=newest_in_default_tier(VERSIONS[2:]))
def copy(request, tmp_path_factory):
    """A copy of the store. Each test changes a different part of it."""
    return Store.copied(request.param, tmp_path_factory.mktemp(request.param))


@pytest.fixture(scope="module")
def degraded(copy):
    cluster = Store(copy.version, copy.directory / "degraded")
    with cluster.bookies_running():
        yield cluster


@contextmanager
def one_bookie(directory, name, uri=""):
    bookies = Bookies(directory, uri)
    try:
        bookies.start(name)
        yield
    finally:
        bookies.end_all()


def ledger_ids(directory):
    return {text: int(each) for text, each in json.loads((directory / "ledgers.json").read_text()).items()}


def check_ledger(directory, uri, text):
    with BlockingBookKeeper(uri) as client:
        entries = client.open_ledger(ledger_ids(directory)[text]).entries()
        assert [entry.payload.decode().strip() for entry in entries] == [text]


def test_the_store_has_every_kind_of_file(copy, tmp_path):
    found = {path.name for path in Store.copied(copy.version, tmp_path).directory.rglob("bkctl-*")}
    history = ("generation", "deleted", "given-away", "retained")
    others = ("directories", "directory-not-online.txn", "reserve", "scrub", "synced")
    assert {f"bkctl-{name}" for name in history + others} <= found


@pytest.mark.parametrize("text", ["moved", "recreated", "in one directory", "in the other directory"])
def test_the_ledgers_of_a_degraded_cluster_are_read(degraded, text):
    check_ledger(degraded.directory, degraded.uri, text)


def test_an_accepted_loss_is_reported(degraded):
    with pytest.raises(EntryGivenUpError):
        check_ledger(degraded.directory, degraded.uri, "given up")


def test_a_retained_ledger_survives_garbage_collection_and_returns_with_a_newer_backup(copy, tmp_path):
    cluster = Store(copy.version, Store.copied(copy.version, tmp_path).directory / "degraded")
    with one_bookie(cluster.directory, "b"):
        cluster.items("gc", "run", "b", "--force", "--wait")
        assert cluster.items("gc", "release", "b", "--dry-run")[0]["retained"] == 1
    uri = f"sqlite://{tmp_path}/restored.db"
    code, _, err = cluster.run("metadata", "restore", "newer.gz", "--yes", "-u", uri)
    assert code == 0, err
    with one_bookie(cluster.directory, "b", uri):
        check_ledger(cluster.directory, uri, "retained")


def test_an_offline_directory_stays_offline_until_it_returns_with_its_data(degraded):
    first, second = degraded.items("disk", "list", "a")
    assert (first["state"], second["state"]) == ("online", "offline")
    assert "noisy" in second["reason"]
    degraded.items("disk", "online", "a", second["path"], *WITH_ITS_DATA)
    ids = [str(each) for text, each in ledger_ids(degraded.directory).items() if "directory" in text]
    eventually(lambda: degraded.run("ledger", "verify", *ids, "-u", degraded.uri)[0] == 0)


def test_a_scrub_stays_paused_and_its_last_pass_is_known(degraded):
    (status,) = degraded.items("scrub", "status", "b")
    assert status["state"] == "paused"
    assert status["last_pass"]


def test_maintenance_and_an_unfinished_rolling_restart_are_known(degraded):
    (reservation,) = degraded.items("bookie", "maintenance", "list")
    assert (reservation["bookie_id"], reservation["reason"]) == ("c", "kernel")
    resume = ("cluster", "rolling-restart", "--exec", "false {bookie}", "--resume", "--yes")
    assert "0 of 1 bookies are done" in degraded.run(*resume, "-u", degraded.uri)[2]


def test_the_standalone_bookie_finds_its_data(copy):
    directory = copy.directory / "standalone"
    with one_bookie(directory, STANDALONE):
        check_ledger(directory, f"sqlite://{directory}/data/bkctl/standalone/metadata.db", "standalone")


@pytest.mark.system
def test_a_cluster_on_oxia_is_read_and_reuses_no_ledger_id(copy):
    directory = copy.directory / "oxia"
    with OxiaServer() as server:
        for key, record in json.loads((directory / "keys.json").read_text()).items():
            server.put(key, bytes.fromhex(record["value"]), times=record["writes"])
        with one_bookie(directory, "a", server.uri()), BlockingBookKeeper(server.uri()) as client:
            check_ledger(directory, server.uri(), "on Oxia")
            with client.create_ledger(ensemble_size=1, write_quorum_size=1, ack_quorum_size=1) as ledger:
                assert ledger.ledger_id > ledger_ids(directory)["on Oxia"]


def test_rotation_recognizes_the_released_backups(copy):
    """It recognizes them by their names, which depend on the URI, so that a copy cannot rotate them."""
    backups = list((copy.directory / "user/backups").iterdir())
    assert len(backups) == 2
    for path in backups:
        assert backup_name(read_head(path)) == path.name
        copy.items("metadata", "verify", str(path))


def test_a_recording_keeps_its_busiest_ledgers_and_declared_hosts(copy):
    code, out, err = copy.run("top", "--replay", "user/open-ledgers.jsonl", "--once", "-o", "json")
    assert code == 0, err
    recorded = json.loads((copy.directory / "user/open-ledgers.jsonl").read_text().splitlines()[-1])
    (snapshot,) = json.loads(out)["items"]
    assert snapshot["busiest"] == recorded["busiest"]
    assert "host-of-many" in out


@pytest.mark.parametrize("version", VERSIONS[VERSIONS.index("v5") :])
def test_a_directory_returns_with_its_retained_journals_and_identities(version, tmp_path):
    cluster = Store(version, Store.copied(version, tmp_path).directory / "interrupted")
    journals = list(cluster.directory.glob("a/journal-*/current"))
    (identities,) = read_identities(OsFs(), journals, 1).values()
    assert ledger_ids(cluster.directory)["in the other directory"] in identities
    with closing(sqlite3.connect(cluster.directory / "metadata.db")) as store:
        (progress,) = store.execute("SELECT data FROM node WHERE name = 'gap-check'").fetchone()
    assert gap_check.decode(progress).scanned_ms > 0
    with cluster.bookies_running():
        cluster.items("disk", "online", "a", "a/ledgers-2", *WITH_ITS_DATA)
        for text in ("in one directory", "in the other directory", "announced"):
            check_ledger(cluster.directory, cluster.uri, text)


@pytest.mark.parametrize("version", VERSIONS[VERSIONS.index("v6") :])
def test_leftovers_and_the_schedules_of_garbage_collection_are_read(version, tmp_path):
    cluster = Store(version, Store.copied(version, tmp_path).directory / "reused")
    ledger_id = ledger_ids(cluster.directory)["reused"]
    states = [
        DbIndex(path.parent, path.parent).ledger(ledger_id)
        for path in cluster.directory.glob("a/*/current/ledgers")
    ]
    assert [state.leftovers for state in states if state] == [range(1, 3)]
    schedules = [gc_schedule.decode(path.read_bytes()) for path in cluster.directory.rglob("bkctl-gc")]
    assert min(each.collection_ms for each in schedules) > 0
    with cluster.bookies_running():
        check_ledger(cluster.directory, cluster.uri, "reused")


@pytest.fixture(params=VERSIONS[VERSIONS.index("v7") :])
def unfinished(request, tmp_path):
    return Store(request.param, Store.copied(request.param, tmp_path).directory / "unfinished")


def read_text(cluster, ledger_id):
    with BlockingBookKeeper(cluster.uri) as client:
        return "".join(f"{entry.payload.decode()}\n" for entry in client.open_ledger(ledger_id).entries())


async def test_grace_periods_superseded_records_and_the_targets_of_copies_are_read(unfinished):
    ids = ledger_ids(unfinished.directory)
    (periods,) = unfinished.directory.glob("a/*/current/bkctl-grace")
    deleted, _ = grace_periods.decode(periods.read_bytes())
    assert int.from_bytes(deleted[:8]) == ids["deleted"]
    (estimate,) = unfinished.directory.glob("b/*/current/bkctl-superseded")
    assert {ledger_id for _, ledger_id, _ in superseded.decode(estimate.read_bytes())} == {ids["large"]}
    async with await BookKeeper.connect(unfinished.uri) as client:
        store = client.metadata
        assert await CopyRecords(store.tree, store.root).all() == {ids["large"]: {"b"}}


@pytest.mark.system
def test_deletions_stay_paused_so_that_one_can_be_undone(unfinished):
    with unfinished.bookies_running():
        assert unfinished.run("gc", "run", "a", "--force", "--wait", "-u", unfinished.uri)[0] == 9
        unfinished.items("undo", "apply", "last", "--yes")
        check_ledger(unfinished.directory, unfinished.uri, "deleted")


@pytest.mark.system
def test_a_killed_import_and_a_killed_copy_are_completed(unfinished):
    with unfinished.bookies_running():
        unfinished.items("ledger", "import", "large.tar", "--new-ids")
        unfinished.items("bookie", "recover", "a", "--yes")
    with one_bookie(unfinished.directory, "b"):
        texts = [read_text(unfinished, each["ledger_id"]) for each in unfinished.items("ledger", "list")]
    assert texts == [LARGE_LEDGER] * 2


@pytest.mark.system
def test_a_bookie_from_before_a_format_is_erased_without_accepting_a_loss(unfinished):
    assert any(unfinished.directory.glob("former/*/current/*.log"))
    command = ("bookie", "format", "-c", "former.properties", "--confirm", "former")
    code, _, err = unfinished.run(*command, "-u", unfinished.uri)
    assert code == 0, err
    assert not any(unfinished.directory.glob("former/*/current/*.log"))


def test_contexts_keep_their_proxy_and_their_cluster(unfinished):
    assert "socks5://127.0.0.1:1080" in unfinished.run("context", "show", "remote", "-o", "json")[1]
    change = ("-C", "here", "gc", "resume", "--deletions")
    assert unfinished.run(*change)[0] == 0
    (unfinished.directory.parent / "reused/metadata.db").rename(unfinished.directory / "metadata.db")
    assert unfinished.run(*change)[0] == 4


@pytest.fixture(params=VERSIONS[VERSIONS.index("v8") :])
def persisted(request, tmp_path):
    return Store(request.param, Store.copied(request.param, tmp_path).directory / "persisted")


def test_a_bookie_stays_read_only_at_an_operators_request(persisted):
    with persisted.bookies_running():
        assert [each["state"] for each in persisted.items("bookie", "list")] == ["ro"]


def test_entry_logs_with_large_ids_are_read_and_continued(persisted):
    def log_ids():
        return {int(path.stem, 16) for path in persisted.directory.glob("a/ledgers-2/current/*.log")}

    released = log_ids()
    assert min(released) > 10_000_000
    with persisted.bookies_running():
        persisted.items("bookie", "readonly", "off", "a")
        eventually(lambda: persisted.items("bookie", "list")[0]["state"] == "rw")
        with BlockingBookKeeper(persisted.uri) as client:
            for _ in range(2):  # one for each directory
                with client.create_ledger(ensemble_size=1, write_quorum_size=1, ack_quorum_size=1) as ledger:
                    ledger.add(b"later")
        persisted.items("bookie", "flush", "a")
        for text in ("in one directory", "in the other directory"):
            check_ledger(persisted.directory, persisted.uri, text)
    assert min(log_ids() - released) > max(released)


def test_the_first_value_of_a_setting_is_undone(persisted):
    def stored_delays():
        with closing(sqlite3.connect(persisted.directory / "metadata.db")) as store:
            return store.execute("SELECT data FROM node WHERE name = 'lostBookieRecoveryDelay'").fetchall()

    assert stored_delays() == [(b"600",)]
    persisted.items("undo", "apply", "last", "--yes")
    assert stored_delays() == []

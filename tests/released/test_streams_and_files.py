"""Today's code opens the streams, undo records, exports and backups of releases from version 2 on."""

import asyncio
import json
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from bkctl.client import BlockingBookKeeper
from bkctl.errors import BadInputError
from bkctl.streams import BlockingLogNamespace, LedgerShape
from tests.released.ledger_checks import check_ledgers, digest_of
from tests.released.stored import VERSIONS, Store, newest_in_default_tier

SINCE_V2 = newest_in_default_tier(VERSIONS[1:])


@pytest.fixture(scope="module", params=SINCE_V2)
def cluster(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Store]:
    """A running copy of the store. Each test changes a different part of it."""
    copy = Store.copied(request.param, tmp_path_factory.mktemp(request.param))
    with copy.bookies_running():
        yield copy


def expected(store: Store, key: str) -> Any:
    return json.loads((store.directory / "expected.json").read_text())[key]


def check_stream(store: Store, name: str) -> None:
    """Checks its records, the positions of its subscribers, and where each subscriber resumes."""
    stream = expected(store, "streams")[name]
    with BlockingLogNamespace(store.uri) as logs:

        def read(subscriber: str | None = None) -> list[list[Any]]:
            reader = logs.reader(name, subscriber_id=subscriber)
            return [[str(record.dlsn), record.txid, record.payload.decode()] for record in reader]

        assert read() == stream["records"]
        positions = [position for position, _, _ in stream["records"]]
        for subscriber, position in stream["subscribers"].items():
            assert read(subscriber) == stream["records"][positions.index(position) + 1 :]
    subscribers = store.items("log", "subscribers", name)
    assert {item["subscriber"]: item["position"] for item in subscribers} == stream["subscribers"]
    store.items("log", "verify", name)


def undo(store: Store, command: str) -> None:
    (run,) = (item for item in store.items("undo", "list") if command in item["command"])
    assert store.items("undo", "show", run["run"])
    store.items("undo", "apply", run["run"], "--yes")


@pytest.mark.parametrize("name", ["orders", "compressed", "ended", "empty"])
def test_streams_are_read_completely(cluster: Store, name: str) -> None:
    check_stream(cluster, name)


def test_an_abandoned_stream_is_continued_and_an_ended_one_is_not(cluster: Store) -> None:
    before = [text.encode() for _, _, text in expected(cluster, "streams")["abandoned"]["records"]]
    with BlockingLogNamespace(cluster.uri, shape=LedgerShape(3, 2, 2)) as logs:
        with logs.writer("abandoned") as writer:
            writer.write(b"today")
        found = [(record.sequence_id, record.payload) for record in logs.reader("abandoned")]
        assert found == list(enumerate([*before, b"today"]))
        with pytest.raises(BadInputError, match="ended"):
            logs.writer("ended").write(b"more")


@pytest.mark.parametrize(
    ("command", "name"), [("log delete", "undo/deleted"), ("log truncate", "undo/truncated")]
)
def test_undo_records_restore_streams(cluster: Store, command: str, name: str) -> None:
    undo(cluster, command)
    check_stream(cluster, name)


def test_undo_records_restore_ledgers_and_racks(cluster: Store) -> None:
    ledgers = expected(cluster, "deleted_ledgers")
    undo(cluster, f"ledger delete {next(iter(ledgers.values()))} ")
    cluster.items("undo", "apply", "user/delete.undo.jsonl", "--yes")
    with BlockingBookKeeper(cluster.uri) as client:
        for text, ledger_id in ledgers.items():
            assert [entry.payload.decode() for entry in client.open_ledger(ledger_id).entries()] == [text]
    undo(cluster, "rack set /after")
    racks = json.dumps(cluster.items("rack", "show"))
    assert "/before" in racks
    assert "/after" not in racks


def test_the_export_is_imported_completely(cluster: Store) -> None:
    closed = {each["ledger_id"]: each for each in cluster.ledgers if each["state"] == "CLOSED"}
    imported = cluster.items("ledger", "import", "user/ledgers.tar", "--new-ids")
    assert sorted(item["source_ledger_id"] for item in imported) == sorted(closed)
    with BlockingBookKeeper(cluster.uri) as client:
        for item in imported:
            ledger = closed[item["source_ledger_id"]]
            assert item["ledger_id"] not in closed
            reader = client.open_ledger(item["ledger_id"], ledger["password"].encode())
            assert [digest_of(entry.payload) for entry in reader.entries()] == ledger["payloads"]
            labels = {key: value.hex() for key, value in reader.metadata.custom_metadata.items()}
            assert ledger["custom_metadata"].items() <= labels.items()


@pytest.mark.parametrize("version", SINCE_V2)
def test_the_backup_replaces_a_lost_metadata_store(version: str, tmp_path: Path) -> None:
    store = Store.copied(version, tmp_path)
    for path in tmp_path.glob("metadata.db*"):
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    store.items("metadata", "verify", "user/metadata.gz")
    store.items("metadata", "restore", "user/metadata.gz", "--yes")
    # The release deleted this ledger after it had made the backup.
    store.ledgers[:] = [ledger for ledger in store.ledgers if ledger["name"] != "deleted"]
    # A restore fences the writers of open ledgers.
    store.ledgers[:] = [
        each | {"state": each["state"].replace("OPEN", "IN_RECOVERY")} for each in store.ledgers
    ]
    with store.bookies_running():
        asyncio.run(check_ledgers(store))
        assert "/after" in json.dumps(store.items("rack", "show"))
        if version != "v2":  # its backups have no streams
            check_stream(store, "orders")

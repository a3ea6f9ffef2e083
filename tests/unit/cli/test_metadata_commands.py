"""The commands that need no bookie, against an SQLite metadata store."""

import io
import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from bkctl.errors import BkctlError
from bkctl.metadata.api import ANY_VERSION
from bkctl.metadata.drivers import sqlite_database
from bkctl.metadata.store import MetadataStore
from bkctl.runtime.timestamps import iso_time
from bkctl.types import LedgerId, MetadataState
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.json_output import items
from tests.unit.cli.metadata_fixtures import ENSEMBLE, create_ledgers, in_store, ledger, registered_bookies
from tests.unit.cli.threaded_bookie import ThreadedBookie

pytestmark = pytest.mark.slow


@pytest.fixture
def ledgers(uri: str) -> list[int]:
    """Ids of an open, an in-recovery and three closed ledgers."""
    return create_ledgers(uri, [MetadataState.OPEN, MetadataState.IN_RECOVERY] + [MetadataState.CLOSED] * 3)


def test_init_makes_a_cluster_once(bkctl: Bkctl, tmp_path: Path) -> None:
    uri = f"sqlite://{tmp_path}/new.db"
    (first,) = items(bkctl, "cluster", "init", "-u", uri)
    (again,) = items(bkctl, "cluster", "init", "-u", uri)
    assert (first["created"], again["created"]) == (True, False)
    assert first["instance_id"] == again["instance_id"]
    assert items(bkctl, "cluster", "info", "-u", uri) == [
        {"instance_id": first["instance_id"], "layout": "hierarchical", "metadata_uri": uri}
    ]


def test_a_missing_cluster_is_not_found_and_says_what_to_do(bkctl: Bkctl, tmp_path: Path) -> None:
    result = bkctl("ledger", "list", "-u", f"sqlite://{tmp_path}/none.db")
    assert result.code == 3
    assert "bkctl cluster init" in result.err
    assert not (tmp_path / "none.db").exists()


def test_list_shows_all_ledgers_ascending(bkctl: Bkctl, uri: str, ledgers: list[int]) -> None:
    rows = items(bkctl, "ledger", "list", "-u", uri)
    assert [row["ledger_id"] for row in rows] == ledgers
    assert bkctl("ledger", "list", "-u", uri, "-o", "name").out.split() == [str(i) for i in ledgers]


@pytest.fixture
def damaged(uri: str, ledgers: list[int]) -> str:
    """The path of ledger 1, whose metadata is damaged; a node that is no ledger stands beside it."""
    path = f"/ledgers/00/0000/L{ledgers[1]:04d}"

    async def damage(store: MetadataStore) -> None:
        await store.tree.set(path, b"no metadata", ANY_VERSION)
        await store.tree.create(f"{path}-backup", b"")

    in_store(uri, damage)
    return path


@pytest.mark.parametrize(
    ("arguments", "shown"),
    [
        (["ledger", "list", "-o", "name"], 5),
        (["ledger", "list", "-o", "csv"], 1 + 4),
        (["ledger", "list", "--state", "closed", "-o", "name"], 3),
        (["shell", "listledgers", "-m"], None),
    ],
)
def test_a_list_continues_without_what_is_corrupt(
    bkctl: Bkctl, uri: str, ledgers: list[int], damaged: str, arguments: list[str], shown: int | None
) -> None:
    result = bkctl(*arguments, "-u", uri)
    assert (result.code, f"{damaged}-backup" in result.err) == (9, True)
    if shown is None:
        assert [f"ledgerID: {ledger_id}" in result.out for ledger_id in ledgers] == [True, False] + 3 * [True]
    else:
        assert len(result.out.splitlines()) == shown
    names_it = f"skipped: ledger {ledgers[1]}: {damaged}: ledger metadata" in result.err
    assert names_it is (arguments[-1] != "name" or "--state" in arguments)


def test_a_count_reports_what_it_lacks(bkctl: Bkctl, uri: str, damaged: str) -> None:
    result = bkctl("ledger", "list", "--count", "--state", "closed", "-u", uri, "-o", "json")
    assert (result.code, json.loads(result.out)["items"]) == (9, [{"count": 3}])


def test_what_is_corrupt_can_be_deleted(bkctl: Bkctl, uri: str, ledgers: list[int], damaged: str) -> None:
    gone = [str(ledgers[1]), f"{damaged}-backup"]
    deleted = bkctl("ledger", "delete", *gone, "--confirm", "2", "-u", uri, "-o", "json")
    assert deleted.code == 0
    assert [row["ledger_id"] for row in json.loads(deleted.out)["items"]] == [ledgers[1], gone[1]]
    assert len(items(bkctl, "ledger", "list", "-u", uri)) == 4
    sound = bkctl("ledger", "delete", "/ledgers/00/0000/L0000", "--confirm", "1", "-u", uri)
    assert (sound.code, "not a stray node" in sound.err) == (2, True)


def test_list_by_state_and_count(bkctl: Bkctl, uri: str, ledgers: list[int]) -> None:
    for state, count in (("open", 1), ("in_recovery", 1), ("in-recovery", 1), ("CLOSED", 3)):
        assert items(bkctl, "ledger", "list", "-u", uri, "--state", state, "--count") == [{"count": count}]
        assert len(items(bkctl, "ledger", "list", "-u", uri, "--state", state)) == count
    assert items(bkctl, "ledger", "list", "-u", uri, "--count") == [{"count": 5}]
    assert bkctl("ledger", "list", "-u", uri, "--state", "ajar").code == 2


def test_list_reads_metadata_some_at_a_time_and_stops_at_its_limit(bkctl: Bkctl, uri: str) -> None:
    ids = create_ledgers(uri, [MetadataState.CLOSED] * 70)
    assert [row["ledger_id"] for row in items(bkctl, "ledger", "list", "-u", uri)] == ids
    for form in ("name", "jsonl"):
        assert len(bkctl("ledger", "list", "-u", uri, "--limit", "5", "-o", form).out.splitlines()) == 5


def test_show_reports_everything_but_the_password(bkctl: Bkctl, uri: str, ledgers: list[int]) -> None:
    (row,) = items(bkctl, "ledger", "show", hex(ledgers[-1]), "-u", uri)
    assert row == {
        "ledger_id": ledgers[-1],
        "state": "CLOSED",
        "ensemble_size": 3,
        "write_quorum_size": 3,
        "ack_quorum_size": 2,
        "digest_type": "CRC32C",
        "last_entry_id": 9,
        "length": 2048,
        "ctime": "2023-11-14T22:13:20.123Z",
        "format_version": 3,
        "custom_metadata": {"application": "pulsar", "raw": "base64:/w=="},
        "segments": [{"first_entry_id": 0, "ensemble": list(ENSEMBLE)}],
        "owner": "pulsar",
        "component": "",
        "topic": None,
        "subscription": None,
        "stream": None,
        "namespace": None,
        "stream_segment": None,
        "subscribers": None,
        "lac": 9,
        "beyond_lac": None,
        "unavailable_bookies": list(ENSEMBLE),
    }


def test_show_of_an_open_ledger_knows_no_end(bkctl: Bkctl, uri: str, ledgers: list[int]) -> None:
    (row,) = items(bkctl, "ledger", "show", str(ledgers[0]), "-u", uri, code=9)  # its bookies are down
    assert (row["state"], row["last_entry_id"], row["length"]) == ("OPEN", None, None)


def test_a_ledger_that_stores_no_creation_time_shows_when_the_store_made_it(bkctl: Bkctl, uri: str) -> None:
    async def create(store: MetadataStore) -> None:
        metadata = replace(ledger(MetadataState.OPEN), ctime_ms=None)
        await store.ledgers.create(metadata, LedgerId(5), creator_token=7)

    before = iso_time(time.time_ns() // 1_000_000)
    in_store(uri, create)
    (row,) = items(bkctl, "ledger", "show", "5", "-u", uri, code=9)  # its bookies are down
    assert before <= row["ctime"] <= iso_time(time.time_ns() // 1_000_000)
    (listed,) = items(bkctl, "ledger", "list", "-u", uri)
    assert listed.items() <= row.items()


def test_show_of_an_unknown_ledger_is_not_found(bkctl: Bkctl, uri: str) -> None:
    assert bkctl("ledger", "show", "99", "-u", uri).code == 3


def test_show_takes_several_ledgers_and_stdin(
    bkctl: Bkctl, uri: str, ledgers: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    assert (
        json.loads(bkctl("ledger", "show", str(ledgers[0]), "-u", uri, "-o", "json").out)["kind"] == "Ledger"
    )
    monkeypatch.setattr("sys.stdin", io.StringIO(f"\ufeff{ledgers[1]}\r\n{ledgers[0]}\r\n"))
    document = json.loads(bkctl("ledger", "show", str(ledgers[2]), "-", "-u", uri, "-o", "json").out)
    assert document["kind"] == "LedgerList"
    assert [row["ledger_id"] for row in document["items"]] == [ledgers[2], ledgers[1], ledgers[0]]
    result = bkctl("ledger", "show", "7777", str(ledgers[0]), "-u", uri, "-o", "name")
    assert (result.code, result.out, "7777" in result.err) == (9, f"{ledgers[0]}\n", True)
    assert bkctl("ledger", "show", "-", "-u", uri).code == 0  # stdin is now empty


@pytest.mark.parametrize("verb", ["fence", "recover", "delete"])
def test_an_unknown_ledger_causes_no_confirmation_prompt(bkctl: Bkctl, uri: str, verb: str) -> None:
    result = bkctl("ledger", verb, "7777", "-u", uri)
    assert (result.code, "confirm" in result.err) == (3, False)


def test_delete_needs_the_count_and_deletes(bkctl: Bkctl, uri: str, ledgers: list[int]) -> None:
    words = ["ledger", "delete", str(ledgers[0]), str(ledgers[1]), str(ledgers[0]), "-u", uri]
    refused = bkctl(*words, "--yes")
    assert refused.code == 4
    assert "--confirm 2" in refused.err
    assert bkctl(*words, "--confirm", "3").code == 4
    assert items(bkctl, "ledger", "list", "-u", uri, "--count") == [{"count": 5}]
    rows = items(bkctl, *words, "--confirm", "2")
    assert [(row["ledger_id"], row["state"]) for row in rows] == [(i, "ok") for i in ledgers[:2]]
    assert items(bkctl, "ledger", "list", "-u", uri, "--count") == [{"count": 3}]


def test_delete_of_some_unknown_ledgers_is_partial(bkctl: Bkctl, uri: str, ledgers: list[int]) -> None:
    result = bkctl("ledger", "delete", "7777", str(ledgers[4]), "-u", uri, "--confirm", "2", "-o", "json")
    assert result.code == 9
    assert [row["state"] for row in json.loads(result.out)["items"]] == ["error", "ok"]
    assert bkctl("ledger", "delete", "7777", "-u", uri, "--confirm", "1").code == 3


@pytest.fixture
def bookies(uri: str) -> Iterator[None]:
    with registered_bookies(uri):
        yield


@pytest.fixture
def lost_bookies(uri: str) -> None:
    with registered_bookies(uri):
        pass


def test_bookies_are_listed_by_state(bkctl: Bkctl, uri: str, bookies: None) -> None:
    rows = items(bkctl, "bookie", "list", "-u", uri)
    assert [(row["bookie_id"], row["state"], row.get("address")) for row in rows] == [
        (ENSEMBLE[0], "rw", "10.0.0.1:3181"),
        (ENSEMBLE[1], "ro", "10.0.0.2:3181"),
        (ENSEMBLE[2], "lost", None),
    ]
    for flag, bookie_id in (("--rw", ENSEMBLE[0]), ("--ro", ENSEMBLE[1]), ("--lost", ENSEMBLE[2])):
        assert bkctl("bookie", "list", flag, "-u", uri, "-o", "name").out == f"{bookie_id}\n"


def test_a_bookie_is_listed_with_everything_that_it_publishes(bkctl: Bkctl, uri: str, bookies: None) -> None:
    (row,) = items(bkctl, "bookie", "list", "--rw", "-u", uri)
    assert row["properties"] == {"version": "1"}
    assert row["endpoints"] == [
        {
            "id": "bookie",
            "protocol": "bookie-rpc",
            "host": "10.0.0.1",
            "port": 3181,
            "auth": ["sasl"],
            "extensions": ["tls"],
        }
    ]


def test_status_is_unhealthy_while_a_bookie_is_lost(bkctl: Bkctl, uri: str, bookies: None) -> None:
    result = bkctl("cluster", "status", "-u", uri, "-o", "json")
    assert result.code == 10
    (row,) = json.loads(result.out)["items"]
    assert (row["state"], row["writable"], row["readonly"], row["lost"]) == ("unhealthy", 1, 1, 1)


def init(uri: str, directory: Path, *more: str, bookie_id: str = ENSEMBLE[2]) -> list[str]:
    return [
        *(
            "-u",
            uri,
            "--bookie-id",
            bookie_id,
            "--advertised-address",
            "127.0.0.1",
            "--set",
            "allowLoopback=true",
        ),
        *("-j", str(directory / "journal"), "-l", str(directory / "ledgers"), *more),
    ]


def test_bookie_init_accepts_a_new_bookie_and_writes_nothing(bkctl: Bkctl, uri: str, tmp_path: Path) -> None:
    (row,) = items(bkctl, "bookie", "init", *init(uri, tmp_path))
    assert (row["bookie_id"], row["state"]) == (ENSEMBLE[2], "ok")
    assert not (tmp_path / "ledgers").exists()


def test_bookie_init_refuses_directories_with_data(bkctl: Bkctl, uri: str, tmp_path: Path) -> None:
    (tmp_path / "ledgers" / "current").mkdir(parents=True)
    assert bkctl("bookie", "init", *init(uri, tmp_path)).code == 0
    (tmp_path / "ledgers" / "current" / "VERSION").touch()
    result = bkctl("bookie", "init", *init(uri, tmp_path))
    assert result.code == 8
    assert str(tmp_path / "ledgers") in result.err


def test_bookie_init_refuses_a_known_bookie(
    bkctl: Bkctl, uri: str, tmp_path: Path, lost_bookies: None
) -> None:
    result = bkctl("bookie", "init", *init(uri, tmp_path))
    assert result.code == 8
    assert "cookie" in result.err


def test_bookie_format_needs_the_bookie_id_and_empties_the_directories(
    bkctl: Bkctl, uri: str, tmp_path: Path, lost_bookies: None
) -> None:
    current = tmp_path / "ledgers" / "current"
    current.mkdir(parents=True)
    (current / "0.log").write_bytes(b"entries")
    refused = bkctl("bookie", "format", *init(uri, tmp_path, "--yes"))
    assert refused.code == 4
    assert f"--confirm {ENSEMBLE[2]}" in refused.err
    assert (current / "0.log").exists()
    kept = bkctl("bookie", "format", *init(uri, tmp_path, "--confirm", ENSEMBLE[2]))
    assert kept.code == 0
    assert "--accept-empty" in kept.err
    current.mkdir()
    (current / "0.log").write_bytes(b"entries")
    words = init(uri, tmp_path, "--confirm", ENSEMBLE[2], "--delete-cookie")
    (row,) = items(bkctl, "bookie", "format", *words)
    assert row["cookie_deleted"] is True
    assert os.listdir(tmp_path / "ledgers") == []
    assert items(bkctl, "bookie", "list", "--lost", "-u", uri, "--filter", f"bookie_id={ENSEMBLE[2]}") == []


_HOLDER = """
import fcntl, os, sys
flags = os.O_RDONLY if sys.argv[1] == "flock" else os.O_RDWR
getattr(fcntl, sys.argv[1])(os.open(sys.argv[2], flags), fcntl.LOCK_EX)
print(flush=True)
sys.stdin.read()
"""


@pytest.mark.parametrize(
    ("lock", "name"),
    [("flock", "ledgers/current"), ("lockf", "ledgers/current/ledgers/LOCK")],
    ids=["of bkctl", "of RocksDB, which is all that Apache BookKeeper takes"],
)
def test_bookie_format_deletes_nothing_that_a_process_has_open(
    bkctl: Bkctl, uri: str, tmp_path: Path, lost_bookies: None, lock: str, name: str
) -> None:
    (tmp_path / "ledgers/current/ledgers").mkdir(parents=True)
    (tmp_path / "ledgers/current/ledgers/LOCK").touch()
    (tmp_path / "ledgers/current/0.log").write_bytes(b"entries")
    command = [sys.executable, "-c", _HOLDER, lock, str(tmp_path / name)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout is not None
        holder.stdout.readline()
        result = bkctl("bookie", "format", *init(uri, tmp_path, "--confirm", ENSEMBLE[2]))
        holder.communicate()
    assert result.code == 4, result.err
    assert "in use by a process" in result.err
    assert (tmp_path / "ledgers/current/0.log").read_bytes() == b"entries"


def test_bookie_format_refuses_at_once_while_the_bookie_responds(
    bkctl: Bkctl, uri: str, tmp_path: Path
) -> None:
    with ThreadedBookie(uri, tmp_path / "running", bookieId="b"):
        result = bkctl("bookie", "format", *init(uri, tmp_path, "--confirm", "b", bookie_id="b"))
    assert result.code == 4
    assert result.err.splitlines() == ["bkctl: bookie b is registered and running; stop it first"]


def test_bookie_format_waits_for_the_session_of_an_unresponsive_bookie(
    bkctl: Bkctl, uri: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    bookie = ThreadedBookie(uri, tmp_path / "running", bookieId="b")
    notices = []

    def end_session(_: object, text: str) -> None:
        notices.append(text)
        bookie.end()

    async def time_out(_: object) -> None:
        raise BkctlError("no response")

    monkeypatch.setattr("bkctl.client.transport.channel.BookieChannel.bookie_info", time_out)
    monkeypatch.setattr("bkctl.operations.bookies.session_expiry.notify", end_session)
    words = init(uri, tmp_path, "--confirm", "b", "--delete-cookie", bookie_id="b")
    (row,) = items(bkctl, "bookie", "format", *words)
    assert row["cookie_deleted"]
    assert notices == [
        "bookie b is registered but does not respond; waiting up to 20 s for its session to expire"
    ]


@pytest.mark.parametrize(
    ("flags", "words"),
    [
        (["--set", "journalDirectories"], "KEY=VALUE"),
        (["-p", "0", "-j", "/nonexistent/j", "-l", "/nonexistent/l"], "--bookie-id"),
        (["-c", "/nonexistent/bk.conf"], "bk.conf"),
        (["--set", "bookiePort=many"], "bookiePort"),
    ],
)
def test_bookie_settings_that_cannot_be_used_are_usage(
    bkctl: Bkctl, uri: str, flags: list[str], words: str
) -> None:
    result = bkctl("bookie", "init", "-u", uri, *flags)
    assert result.code == 2
    assert words in result.err


def test_a_store_that_cannot_be_written_is_reported_before_a_confirmation_is_asked_for(
    bkctl: Bkctl, uri: str, ledgers: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    assert "--confirm" in bkctl("ledger", "delete", str(ledgers[0]), "-u", uri).err
    monkeypatch.setattr(sqlite_database, "_uri", lambda path: f"file:{path}?mode=ro")
    result = bkctl("ledger", "delete", "3", "-u", uri)
    assert (result.code, "read-only for this user" in result.err) == (6, True)

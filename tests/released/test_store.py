"""The current code opens every file and every ledger that a release has stored."""

import json
import time
from pathlib import Path

import pytest

from bkctl.config.bookie import load_bookie_settings
from tests.released.ledger_checks import check_ledgers, digest_of
from tests.released.stored import Store

PATIENCE_S = 60

LOOKS = [  # commands that inspect the files of a stopped bookie
    "journal verify",
    "journal replay --dry-run",
    "entrylog verify --all",
    "index verify",
    "index rebuild ledgers --dry-run",
    "index rebuild locations --dry-run",
    "cookie diff",
    "gc explain",
]


@pytest.mark.parametrize("look", LOOKS)
def test_files_are_intact_for_the_commands_that_inspect_them(store: Store, look: str) -> None:
    for bookie in store.bookies:
        code, out, err = store.run(*look.split(), "-c", f"{bookie}.conf", "-u", store.uri, "-o", "json")
        assert code in (0, 9), (bookie, err)
        items = json.loads(out)["items"]
        # The stores have ledgers with DUMMY and MAC digests, which these commands cannot check.
        assert (code == 9) == any(item.get("digests_unknown") for item in items), (bookie, err)
        for item in items:
            assert not item.get("error"), (bookie, item)


def test_entry_logs_and_journals_show_every_entry(store: Store, tmp_path: Path) -> None:
    passwords: list[str] = []
    for number, password in enumerate({ledger["password"] for ledger in store.ledgers}):
        (tmp_path / str(number)).write_text(password)
        passwords += ["--password-file", str(tmp_path / str(number))]
    found: dict[tuple[int, int], str] = {}
    for noun, pattern in (("entrylog", "*/*/current/*.log"), ("journal", "*/*/current/*.txn")):
        for path in store.directory.glob(pattern):
            code, out, err = store.run(noun, "dump", str(path), "--payload", "hex", *passwords, "-o", "jsonl")
            assert code == 0, (path, err)
            for record in map(json.loads, out.splitlines()):
                if record.get("payload") is not None:
                    payload = bytes.fromhex(record["payload"])
                    found[record["ledger_id"], record["entry_id"]] = digest_of(payload)
    for ledger in store.ledgers:
        for entry_id, digest in enumerate(ledger["payloads"]):
            assert found.get((ledger["ledger_id"], entry_id)) == digest, (ledger["name"], entry_id)


def test_files_of_its_commands_are_understood(store: Store) -> None:
    """Contexts, a recording and benchmark results are readable, and muted codes stay muted."""
    code, out, err = store.run("context", "list", "-o", "json")
    assert code == 0, err
    contexts = {item["name"]: item for item in json.loads(out)["items"]}
    assert contexts["here"]["current"]
    assert contexts["safe"]["read_only"]
    assert {item["metadata_uri"] for item in contexts.values()} == {store.uri}

    code, out, err = store.run("top", "--replay", "user/recording.jsonl", "--once", "-o", "json")
    assert code == 0, err
    (snapshot,) = json.loads(out)["items"]
    assert [bookie["bookie_id"] for bookie in snapshot["bookies"]] == store.bookies

    code, out, err = store.run("bench", "compare", "user/bench.jsonl", "user/bench.jsonl", "-o", "json")
    assert code == 0, err
    assert {item["ratio"] for item in json.loads(out)["items"]} == {1.0, None}

    _, out, err = store.run("health", "-o", "json")  # of the current context, with no bookie
    assert {"BOOKIE_LOST": True}.items() <= {
        item["code"]: item["muted"] for item in json.loads(out)["items"]
    }.items(), err


def test_a_bookie_finds_its_disks_though_its_file_reads_otherwise_now(
    store: Store, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """In earlier releases the last line for a key won, with either of the two keys for journals."""
    monkeypatch.chdir(store.directory)
    for bookie in store.bookies:
        text = (store.directory / f"{bookie}.conf").read_text()
        conf = tmp_path / f"{bookie}.conf"
        conf.write_text(f"journalDirectories=/new/j\nledgerDirectories=/new/l\n{text}")
        before = load_bookie_settings(store.directory / f"{bookie}.conf", {})
        after = load_bookie_settings(conf, {})
        assert after.journal_directories == before.journal_directories
        assert after.ledger_directories == before.ledger_directories
        assert "the bookie keeps" in after.warnings[-1]


async def test_every_ledger_is_read_whole_and_open_ones_are_recovered(running: Store) -> None:
    await check_ledgers(running)


def test_every_replica_is_there_also_on_the_bookie_that_had_lost_its_own(running: Store) -> None:
    """That bookie restores its replicas in the background."""
    there = [str(ledger["ledger_id"]) for ledger in running.ledgers if ledger["state"] != "DELETED"]
    deadline = time.monotonic() + PATIENCE_S
    while True:
        words = ["ledger", "verify", *there, "--summary", "-u", running.uri, "-o", "json"]
        code, out, err = running.run(*words)
        if code == 0 or time.monotonic() > deadline:
            break
        time.sleep(0.2)
    assert code == 0, out + err
    assert sorted(str(item["ledger_id"]) for item in json.loads(out)["items"]) == sorted(there)

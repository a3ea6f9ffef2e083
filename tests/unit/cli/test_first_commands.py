"""Commands that a new user tries first succeed, or say what to do."""

import subprocess
from pathlib import Path

import pytest

from bkctl.cli.commands.completion import fish
from bkctl.cli.exit_codes import ExitCode
from bkctl.types import MetadataState
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.json_output import items
from tests.unit.cli.metadata_fixtures import in_store
from tests.unit.inspection.scripted_cluster import scripted_cluster

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _selected(uri: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("BKCTL_METADATA_URI", uri)
    monkeypatch.delenv("BKCTL_LOG_NAMESPACE", raising=False)


def test_recovering_a_closed_ledger_needs_no_confirmation(bkctl: Bkctl, uri: str, tmp_path: Path) -> None:
    with scripted_cluster(uri) as cluster:
        cluster.ledger(1)
        cluster.ledger(2, state=MetadataState.IN_RECOVERY)
        result = bkctl("ledger", "recover", "1", "--no-input")
        assert (result.code, result.err) == (0, "ledger 1 is already closed; nothing was changed\n")
        (row,) = items(bkctl, "ledger", "recover", "1")
        assert (row["state"], row["last_entry_id"], row["entries_rewritten"]) == ("CLOSED", 9, 0)
        (tmp_path / "wrong").write_text("guess")
        assert bkctl("ledger", "recover", "1", "--password-file", str(tmp_path / "wrong")).code == 5
        assert bkctl("ledger", "recover", "2", "--no-input").code == ExitCode.REFUSED
        assert bkctl("ledger", "recover", "3", "--yes").code == ExitCode.NOT_FOUND


def test_reading_no_confirmed_entry_points_to_the_unconfirmed_ones(bkctl: Bkctl, uri: str) -> None:
    with scripted_cluster(uri) as cluster:
        cluster.ledger(1, [b"one"], state=MetadataState.OPEN, lac=-1)
        result = bkctl("ledger", "read", "1", "--raw")
        assert (result.code, result.out, "--unconfirmed" in result.err) == (9, "", True)


def test_the_first_stream_creates_the_default_namespace(bkctl: Bkctl) -> None:
    assert bkctl("log", "create", "orders", "--read-only").code == ExitCode.REFUSED
    assert bkctl("log", "list").code == ExitCode.NOT_FOUND
    assert bkctl("log", "create", "orders").err == "created namespace /logs\n"
    assert bkctl("log", "create", "payments").err == ""
    assert bkctl("log", "list", "-o", "name").out == "orders\npayments\n"


@pytest.mark.parametrize("verb", ["create", "write"])
def test_a_named_namespace_is_not_created(bkctl: Bkctl, verb: str) -> None:
    for path in ("/logs", "/lgos"):
        assert bkctl("log", verb, "orders", "--namespace", path).code == ExitCode.NOT_FOUND
        assert bkctl("log", "list", "--namespace", path).code == ExitCode.NOT_FOUND


def test_the_default_namespace_is_not_created_next_to_another_one(bkctl: Bkctl) -> None:
    assert bkctl("log", "bind", "/app/logs").code == 0
    result = bkctl("log", "write", "orders")
    assert (result.code, "--namespace /app/logs" in result.err) == (ExitCode.NOT_FOUND, True)


def test_the_default_namespace_does_not_take_over_an_existing_node(bkctl: Bkctl, uri: str) -> None:
    in_store(uri, lambda store: store.tree.create("/logs/theirs", b"", parents=True))
    result = bkctl("log", "write", "orders")
    assert (result.code, "another application" in result.err) == (ExitCode.NOT_FOUND, True)


@pytest.mark.system
def test_fish_sources_its_completions_without_an_error(tmp_path: Path) -> None:
    done = subprocess.run(
        ["fish", "--no-config", "-c", "cat | source"],
        input=fish.script(),
        capture_output=True,
        text=True,
        env={"HOME": str(tmp_path), "PATH": "/usr/local/bin:/usr/bin:/bin", "LANG": "C.UTF-8"},
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.parametrize("command", ["read", "read --unconfirmed", "tail"])
def test_raw_entries_end_at_the_limit(bkctl: Bkctl, uri: str, command: str) -> None:
    with scripted_cluster(uri) as cluster:
        cluster.ledger(1, [b"one", b"two", b"three", b"four"], state=MetadataState.OPEN, lac=2)
        result = bkctl("ledger", *command.split(), "1", "--raw", "--limit", "2", "--timeout", "30")
        assert (result.code, result.out) == (0, "one\ntwo\n")

"""Commands that take a list of ledgers: commas, stdin, an empty list, and partial failure."""

import io
import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from bkctl.cli.arguments import parse_ledger_ids
from bkctl.errors import BadInputError
from bkctl.types import MetadataState
from tests.support.sweeps import sweep
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.json_output import items
from tests.unit.cli.metadata_fixtures import create_ledgers
from tests.unit.cli.terminal_output import answer_prompts
from tests.unit.cli.threaded_bookie import ThreadedBookie
from tests.unit.inspection.scripted_cluster import scripted_cluster

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _selected(uri: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("BKCTL_METADATA_URI", uri)


@pytest.fixture
def bookie(uri: str, tmp_path: Path) -> Iterator[None]:
    with ThreadedBookie(uri, tmp_path / "bookie"):
        yield


def give(monkeypatch: pytest.MonkeyPatch, text: str) -> None:
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(text.encode())))


def states(bkctl: Bkctl) -> list[str]:
    return [row["state"] for row in items(bkctl, "ledger", "list")]


def test_commas_separate_ids(bkctl: Bkctl, uri: str, monkeypatch: pytest.MonkeyPatch) -> None:
    create_ledgers(uri, [MetadataState.CLOSED] * 5)
    give(monkeypatch, '"3", "1", 4\n')
    assert [row["ledger_id"] for row in items(bkctl, "ledger", "show", "0,1,", "2", "-")] == [0, 1, 2, 3, 4]


@pytest.mark.parametrize("word", ["1,000", "1,234", "12,034,567", "", "1,x", ","])
def test_a_word_that_is_no_list_of_ids_is_rejected(word: str) -> None:
    with pytest.raises(BadInputError):
        parse_ledger_ids([word])


@sweep(
    "command",
    [
        *(f"ledger {verb} -" for verb in ("show", "owner", "verify", "fence", "recover", "delete")),
        "ledger delete - --confirm 0",
        "autorecovery verify - --clear-healthy",
        "autorecovery replicate -",
        "bookie recover b1:3181 --yes --ledger -",
        "metadata restore missing.backup --yes --ledger -",
        "index rebuild files -",
        "ledger accept-loss - --confirm 0",
    ],
    every=4,
)
def test_an_empty_list_changes_nothing(
    bkctl: Bkctl, uri: str, command: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    create_ledgers(uri, [MetadataState.OPEN])
    give(monkeypatch, "\n")
    assert items(bkctl, *command.split()) == []
    assert states(bkctl) == ["OPEN"]


def test_an_empty_list_is_exported_as_an_empty_archive(
    bkctl: Bkctl, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    give(monkeypatch, "")
    assert items(bkctl, "ledger", "export", "-", "--to", str(tmp_path / "none.tar")) == []
    assert items(bkctl, "ledger", "import", str(tmp_path / "none.tar")) == []


@pytest.mark.usefixtures("bookie")
@sweep(("verb", "state"), [("fence", "IN_RECOVERY"), ("recover", "CLOSED")])
def test_a_list_needs_one_confirmation_and_continues_after_a_failure(
    bkctl: Bkctl, verb: str, state: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    for _ in range(4):
        assert bkctl("ledger", "create").code == 0
    (single,) = items(bkctl, "ledger", "recover", "0", "--yes")
    assert "error" not in single
    assert bkctl("ledger", verb, "1,2").code == 4
    assert bkctl("ledger", verb, "1,2", "--dry-run").out.endswith("  ledger 1\n  ledger 2\n")
    assert states(bkctl) == ["CLOSED", "OPEN", "OPEN", "OPEN"]

    give(monkeypatch, "2\n77\n0\n1\n")
    result = bkctl("ledger", verb, "-", "--yes", "-o", "json")
    rows = json.loads(result.out)["items"]
    assert result.code == 9
    assert [(row["ledger_id"], row["state"], bool(row["error"])) for row in rows] == [
        (2, state, False),
        (77, "error", True),
        (0, "CLOSED", False),
        (1, state, False),
    ]
    assert states(bkctl) == ["CLOSED", state, state, "OPEN"]
    assert bkctl("ledger", verb, "1", "2", "--yes").code == 0


@pytest.mark.parametrize(
    ("ledgers", "answer", "code"), [("3", "3", 0), ("3", "1", 0), ("3", "2", 4), ("3,0", "3", 4)]
)
def test_the_prompt_for_one_ledger_accepts_its_id_or_the_count(
    bkctl: Bkctl, uri: str, ledgers: str, answer: str, code: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    create_ledgers(uri, [MetadataState.CLOSED] * 4)
    assert bkctl("ledger", "delete", ledgers, "--confirm", "3").code == 4
    answer_prompts(monkeypatch, lambda: answer)
    assert bkctl("ledger", "delete", ledgers).code == code
    assert len(states(bkctl)) == (4 if code else 3)


@pytest.mark.parametrize("verb", ["fence", "recover", "accept-loss", "delete"])
def test_the_exit_code_is_that_of_the_only_ledger_or_nine(bkctl, uri, monkeypatch, verb):
    create_ledgers(uri, [MetadataState.CLOSED])
    for text, count, code in ("99\n", "1", 3), ("98\n99\n", "2", 9):
        give(monkeypatch, text)
        consent = ["--yes"] if verb in ("fence", "recover") else ["--confirm", count]
        assert bkctl("ledger", verb, "-", *consent).code == code


def test_one_row_of_csv_is_no_list(bkctl, uri, monkeypatch):
    create_ledgers(uri, [MetadataState.CLOSED] * 3)
    for words in ["--dry-run"], ["--confirm", "1"], ["--confirm", "2"]:
        give(monkeypatch, "1,2\n")
        result = bkctl("ledger", "delete", "-", *words)
        assert (result.code, "a row of CSV" in result.err, len(states(bkctl))) == (2, True, 3)


def test_corrupt_metadata_is_deleted_only_as_an_argument(bkctl, uri, monkeypatch):
    create_ledgers(uri, [MetadataState.CLOSED])
    with scripted_cluster(uri, 0) as cluster:
        cluster.store("00/0000/L0005", b"corrupt")
    give(monkeypatch, bkctl("ledger", "list", "-o", "name").out)
    assert bkctl("ledger", "delete", "-", "--confirm", "2").code == 4
    named = bkctl("ledger", "delete", "5", "--confirm", "1")
    assert (named.code, "is corrupt" in named.err, states(bkctl)) == (0, True, ["CLOSED"])

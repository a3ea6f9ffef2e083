"""`bkctl cluster nuke` and `bkctl metadata format`: prompts, results and undo."""

import itertools

import pytest

from bkctl.formats import service_info
from bkctl.formats.service_info import BookieServiceInfo
from bkctl.metadata.drivers.sqlite import SqliteTree
from bkctl.metadata.store import MetadataStore
from bkctl.operations.metadata.undo_log import undo_directory
from bkctl.types import MetadataState
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.json_output import items
from tests.unit.cli.metadata_fixtures import create_ledgers, full, in_store, tree_of

pytestmark = pytest.mark.slow

__all__ = ["full"]  # a fixture

BOTH = pytest.mark.parametrize("command", [("cluster", "nuke"), ("metadata", "format")])


def instance_id(bkctl: Bkctl, uri: str) -> str:
    return str(items(bkctl, "cluster", "info", "-u", uri)[0]["instance_id"])


@BOTH
def test_the_instance_id_must_be_typed_and_an_undo_brings_all_back(
    bkctl: Bkctl, full: str, command: tuple[str, str]
) -> None:
    before, identity = tree_of(full), instance_id(bkctl, full)
    (planned,) = items(bkctl, *command, "--plan", "-u", full)
    assert (planned["ledgers"], planned["cookies"], planned["instance_id"]) == (6, 1, identity)
    for given in ((), ("--yes",), ("--confirm", "6")):
        assert bkctl(*command, *given, "--no-input", "-u", full).code == 4
    assert tree_of(full) == before
    (done,) = items(bkctl, *command, "--confirm", identity, "-u", full)
    if command[1] == "nuke":
        assert bkctl("ledger", "list", "-u", full).code == 3
    else:
        assert items(bkctl, "ledger", "list", "-u", full) == items(bkctl, "cookie", "list", "-u", full) == []
        assert instance_id(bkctl, full) == done["instance_id"] != identity
    run = items(bkctl, "undo", "list")[-1]
    assert (run["changes"], run["instance_id"]) == (None, identity)
    assert items(bkctl, "undo", "show", run["run"], "-u", full) == []
    assert bkctl("undo", "apply", run["run"], "--yes", "-u", full).code == 0
    assert tree_of(full) == before
    assert create_ledgers(full, [MetadataState.OPEN])[0] >= 5, "no id is given twice"


@pytest.mark.system
@BOTH
def test_killed_at_any_step_it_continues(
    bkctl: Bkctl, full: str, command: tuple[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    before, delete, left = tree_of(full), SqliteTree.delete, 0

    async def dying(tree: SqliteTree, path: str, version: int) -> None:
        nonlocal left
        if left <= 0:
            raise KeyboardInterrupt
        await delete(tree, path, version)
        left -= 1

    monkeypatch.setattr(SqliteTree, "delete", dying)
    for number in itertools.count():
        left = 3
        result = bkctl(*command, "--confirm", _confirmation(bkctl, full), "-u", full, "-o", "json")
        if result.code == 0:
            break
        assert (result.code, number < 30) == (130, True), result.err
    monkeypatch.setattr(SqliteTree, "delete", delete)
    assert number > 3
    assert bkctl("ledger", "list", "-u", full).code == (3 if command[1] == "nuke" else 0)
    first = min(undo_directory().glob("*.metadata.gz"))
    assert bkctl("metadata", "restore", str(first), "--yes", "-u", full).code == 0
    assert tree_of(full) == before


def _confirmation(bkctl: Bkctl, uri: str) -> str:
    (planned,) = items(bkctl, "cluster", "nuke", "--plan", "-u", uri)
    return str(planned["instance_id"] or "/ledgers")


def test_a_cluster_with_a_bookie_stays(bkctl: Bkctl, full: str) -> None:
    async def register(store: MetadataStore) -> None:
        await store.tree.create("/ledgers/available/b1:3181", service_info.encode(BookieServiceInfo(())))

    in_store(full, register)
    identity = instance_id(bkctl, full)
    for command in (("cluster", "nuke"), ("metadata", "format")):
        result = bkctl(*command, "--confirm", identity, "-u", full)
        assert (result.code, "stop them first" in result.err) == (4, True)

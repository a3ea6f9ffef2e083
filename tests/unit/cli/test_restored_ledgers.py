"""Ledger metadata is restored, or changed to other bookies, only if these have the entries."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from bkctl.client.factory import temporary_pool
from bkctl.formats import ledger_metadata, underreplication
from bkctl.inspection import restorable, survey_batch
from bkctl.inspection.replicas import survey_metadata
from bkctl.metadata.api import ANY_VERSION
from bkctl.metadata.drivers.sqlite import SqliteTree
from bkctl.metadata.recreation import VERSION_MARGIN
from bkctl.metadata.store import MetadataStore
from bkctl.types import LedgerId, MetadataState
from tests.support.sweeps import sweep
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.json_output import items
from tests.unit.cli.metadata_fixtures import in_store, node
from tests.unit.inspection.scripted_cluster import ScriptedCluster, scripted_cluster

pytestmark = pytest.mark.slow

PATH = "/ledgers/00/0000/L0042"


@pytest.fixture
def cluster(uri: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[ScriptedCluster]:
    """Bookies a to e. Lists that never come are not waited for long. Nobody may have fenced or changed
    anything."""

    def pool_for_lists(*arguments, **settings):
        silent = not any(bookie.lists for bookie in cluster.bookies.values())
        return temporary_pool(*arguments, **settings | ({"read_timeout_ms": 100} if silent else {}))

    monkeypatch.setattr(survey_batch, "temporary_pool", pool_for_lists)
    monkeypatch.setenv("BKCTL_METADATA_URI", uri)
    with scripted_cluster(uri, 5) as cluster:
        yield cluster
        assert cluster.changes == []


def deleted(bkctl: Bkctl, cluster: ScriptedCluster, collected: str = "") -> str:
    """Delete ledger 42, and its entries on the bookies `collected`; the name of the run."""
    assert bkctl("ledger", "delete", "42", "--confirm", "1").code == 0
    for name in collected:
        del cluster[name].entries[42]
    return str(items(bkctl, "undo", "list")[-1]["run"])


@sweep(
    ("sizes", "collected", "back", "lists"),
    [
        ((3, 3, 2), "", True, True),
        ((3, 3, 2), "ab", True, True),
        ((3, 3, 2), "abc", False, True),
        ((3, 2, 2), "ab", False, True),
        ((3, 3, 2), "ab", True, False),
        ((3, 2, 2), "ab", False, False),
    ],
)
def test_a_closed_ledger_comes_back_while_each_entry_is_somewhere(
    bkctl: Bkctl,
    cluster: ScriptedCluster,
    sizes: tuple[int, int, int],
    collected: str,
    back: bool,
    lists: bool,
) -> None:
    """`lists` False: as Apache's bookies, which cannot say what they have."""
    cluster.ledger(42, sizes=sizes)
    for bookie in cluster.bookies.values():
        bookie.lists = lists
    stored = node(cluster.uri, PATH)[0]
    run = deleted(bkctl, cluster, collected)
    (step,) = items(bkctl, "undo", "apply", run, "--yes", code=0 if back else 7)
    if not back:
        assert (step["state"], "on no bookie that should have" in step["reason"]) == ("stays", True)
        assert bkctl("ledger", "show", "42").code == 3
        return
    assert (step["state"], node(cluster.uri, PATH)[0]) == ("as before", stored)
    marks = items(bkctl, "autorecovery", "list")
    assert [mark["missing"] for mark in marks] == ([["a", "b"]] if collected else [])


def test_a_bookie_that_lost_its_data_is_not_taken_for_one_that_has_the_entries(
    bkctl: Bkctl, cluster: ScriptedCluster
) -> None:
    cluster.ledger(42, sizes=(2, 2, 1))
    run = deleted(bkctl, cluster, collected="ab")
    cluster["b"].limbo = True
    (step,) = items(bkctl, "undo", "apply", run, "--yes", code=7)
    assert step["state"] == "stays"
    assert "have lost data, or that retain the ledger without serving it: b" in step["reason"]


def test_an_open_ledger_stays_deleted_if_a_bookie_collects_it_between_two_requests(
    bkctl: Bkctl, cluster: ScriptedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No entry is confirmed, so no list lacks one. Only the bookie's next answer shows the deletion."""
    cluster.ledger(42, [b"payload"], state=MetadataState.OPEN)
    run = deleted(bkctl, cluster, collected="")

    async def look_and_collect(*arguments: Any, **named: Any) -> Any:
        found = await survey_metadata(*arguments, **named)
        cluster["c"].entries.pop(42, None)
        return found

    monkeypatch.setattr(restorable, "survey_metadata", look_and_collect)
    (step,) = items(bkctl, "undo", "apply", run, "--plan", code=7)
    assert "c may have deleted entries of its end" in step["reason"]


@pytest.mark.parametrize(("collected", "back"), [("", True), ("c", False)])
def test_an_open_ledger_comes_back_only_if_all_its_bookies_have_it(
    bkctl: Bkctl, cluster: ScriptedCluster, collected: str, back: bool
) -> None:
    cluster.ledger(42, state=MetadataState.OPEN)
    run = deleted(bkctl, cluster, collected)
    (step,) = items(bkctl, "undo", "apply", run, "--yes", code=0 if back else 7)
    assert step["reason"] == (
        None
        if back
        else "it was not closed, and c may have deleted entries of its end, so a recovery could cut them off"
    )


def test_a_ledger_that_is_collected_just_then_does_not_come_back(
    bkctl: Bkctl, cluster: ScriptedCluster
) -> None:
    cluster.ledger(42)
    run = deleted(bkctl, cluster)

    asked = 0

    def collect(request: Any) -> None:
        nonlocal asked
        asked += getattr(request, "HasField", lambda _: False)("getListOfEntriesOfLedgerRequest")
        if asked == 3:  # for the plan, before it is back, and after that
            for bookie in cluster.bookies.values():
                bookie.entries.pop(42, None)

    cluster["a"].before_answer = collect
    (step,) = items(bkctl, "undo", "apply", run, "--yes", code=7)
    assert step["state"] == "stays"
    assert bkctl("ledger", "show", "42").code == 3


def test_a_ledger_in_the_java_dump_format_is_exported_and_imported(
    bkctl: Bkctl, cluster: ScriptedCluster, tmp_path: Path
) -> None:
    cluster.ledger(42)
    file, stored = str(tmp_path / "42"), node(cluster.uri, PATH)[0]
    assert bkctl("metadata", "export", "42", file).code == 0
    assert Path(file).read_bytes() == stored
    assert items(bkctl, "metadata", "import", "42", file)[0]["state"] == "as before"
    deleted(bkctl, cluster)
    assert items(bkctl, "metadata", "import", "42", file, "--plan")[0]["state"] == "comes back"
    assert bkctl("metadata", "import", "42", file, "--yes").code == 0
    assert node(cluster.uri, PATH) == (stored, VERSION_MARGIN)

    shorter = ledger_metadata.decode(stored).with_closed(3, 21)  # type: ignore[arg-type]
    Path(file).write_bytes(ledger_metadata.encode(shorter))
    assert bkctl("metadata", "import", "42", file, "--yes").code == 8
    (step,) = items(bkctl, "metadata", "import", "42", file, "--update", "--yes", code=8)
    assert "cannot be reverted" in step["reason"]
    Path(file).write_bytes(b"no metadata")
    assert bkctl("metadata", "import", "42", file, "--update", "--yes").code == 7
    assert node(cluster.uri, PATH) == (stored, VERSION_MARGIN)


def test_a_corrupt_ledger_is_replaced_by_its_export(
    bkctl: Bkctl, cluster: ScriptedCluster, tmp_path: Path
) -> None:
    cluster.ledger(42)
    stored = node(cluster.uri, PATH)[0]
    assert bkctl("metadata", "export", "42", str(tmp_path / "42")).code == 0

    async def damage(store: MetadataStore) -> None:
        await store.tree.set(PATH, b"nothing", ANY_VERSION)

    in_store(cluster.uri, damage)
    assert bkctl("metadata", "import", "42", str(tmp_path / "42"), "--update", "--yes").code == 0
    assert node(cluster.uri, PATH)[0] == stored


def test_a_bookie_gives_its_place_to_the_one_with_its_entries(bkctl: Bkctl, cluster: ScriptedCluster) -> None:
    words = ["metadata", "replace-bookie", "c", "d"]
    for ledger_id, segments in ((1, {0: "abc"}), (2, {0: "abe", 5: "cab"}), (3, {0: "abc"}), (4, {0: "acd"})):
        cluster.ledger(ledger_id, segments=segments)
    cluster.ledger(5, segments={0: "abc"}, state=MetadataState.OPEN)
    refused = bkctl(*words, "--yes")
    assert (refused.code, "c is registered" in refused.err) == (4, True)
    cluster.store("available/c", None)
    for ledger_id in (1, 2, 5):
        cluster["d"].entries[ledger_id] = cluster["c"].entries[ledger_id]
    reasons = {
        1: None, 2: None, 3: "d lacks 10 of its entries",
        4: "d is already in an ensemble together with c", 5: None,
    }  # fmt: skip
    planned = items(bkctl, *words, "--plan", code=9)
    assert {row["ledger_id"]: row["reason"] for row in planned} == reasons
    assert len(items(bkctl, *words, "--limit", "1", "--yes")) == 1
    rows = items(bkctl, *words, "--yes", "--rate", "1000", code=9)
    assert [row["ledger_id"] for row in rows] == [2, 3, 4, 5]
    found = {row["ledger_id"]: row["segments"] for row in items(bkctl, "ledger", "list")}
    ensembles = {i: ["".join(segment["ensemble"]) for segment in segments] for i, segments in found.items()}
    assert ensembles == {1: ["abd"], 2: ["abe", "dab"], 3: ["abc"], 4: ["acd"], 5: ["abd"]}

    first = items(bkctl, "undo", "list")[0]
    (step,) = items(bkctl, "undo", "apply", first["run"], "--yes", code=7)
    assert (step["state"], step["reason"].startswith("c does not report its entries")) == ("stays", True)
    assert underreplication.lock_path("/ledgers", LedgerId(1)) not in json.dumps(
        items(bkctl, "metadata", "tree")
    )


@pytest.mark.system
@pytest.mark.usefixtures("killed_in_process")
@pytest.mark.parametrize("command", ["undo", "replace-bookie"])
def test_killed_at_any_write_it_continues(
    bkctl: Bkctl, cluster: ScriptedCluster, command: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A lock that a killed process leaves ends with its session; here that ends at once."""
    for ledger_id in (1, 2, 3):
        cluster.ledger(ledger_id, segments={0: "abc"})
        cluster["d"].entries[ledger_id] = cluster["c"].entries[ledger_id]
    if command == "undo":
        assert bkctl("ledger", "delete", "1", "2", "3", "--confirm", "3").code == 0
        words = ["undo", "apply", str(items(bkctl, "undo", "list")[0]["run"]), "--yes"]
    else:
        cluster.store("available/c", None)
        words = ["metadata", "replace-bookie", "c", "d", "--yes"]
    left = 0

    def dying(method: Any) -> Any:
        async def write(tree: SqliteTree, path: str, *given: Any, **how: Any) -> Any:
            nonlocal left
            if left <= 0:
                raise KeyboardInterrupt
            left -= 1
            return await method(tree, path, *given, **how)

        return write

    with monkeypatch.context() as patch:
        for name in ("create", "set"):
            patch.setattr(SqliteTree, name, dying(getattr(SqliteTree, name)))
        codes = []
        while not codes or codes[-1]:
            left = 2 + len(codes)  # a ledger takes its lock, its parents and its node
            codes.append(bkctl(*words).code)
            assert (codes[-1] in (0, 130), len(codes) < 10) == (True, True), codes
    assert len(codes) > 1
    ensembles = [row["segments"][0]["ensemble"] for row in items(bkctl, "ledger", "list")]
    assert ensembles == [["a", "b", "c" if command == "undo" else "d"]] * 3

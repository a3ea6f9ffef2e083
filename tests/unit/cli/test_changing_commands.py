"""Commands that change metadata are killed before each step, and then repeated and undone."""

import json
import re
from unittest.mock import AsyncMock

import pytest

from bkctl.operations.metadata.steps import fence_saved_metadata
from tests.commands import METADATA_CHANGES
from tests.commands.record import MetadataChange
from tests.commands.shared import ASKS, TRIED
from tests.commands.states import all_stopped
from tests.support.sweeps import sweep
from tests.unit.cli.changing_fixtures import cluster, prepare_command
from tests.unit.cli.declared_traits import PREVIEWED, TRAITS
from tests.unit.cli.small_cluster import Nodes, SmallCluster

pytestmark = pytest.mark.slow

__all__ = ["cluster"]  # fixtures

_RECORD = "state/"  # steps that keep what is there for `undo`: alike in all commands
_EACH_STEP = "ledger delete"  # is killed before these, too


@sweep("command", sorted(METADATA_CHANGES.keys() & PREVIEWED), every=8)
def test_a_dry_run_describes_the_change_and_changes_nothing(cluster: SmallCluster, command: str) -> None:
    change, line = prepare_command(cluster, command)
    before, runs = cluster.everything(), cluster.runs()
    previewed = cluster.run(*line, "--dry-run")
    assert previewed.code == 0, previewed
    assert change.look == "--dry-run" or "dry run: " in previewed.out + previewed.err, previewed
    if change.look == ASKS:
        end = line.index("--confirm") if "--confirm" in line else line.index("--yes")
        asked = cluster.run(*line[:end])
        assert (asked.code, "not confirmed: this " in asked.err) == (4, True), asked
    assert (cluster.everything(), cluster.runs()) == (before, runs)


@pytest.mark.parametrize(
    "line",
    [
        "bookie flush a",
        "bookie log-level debug a",
        "bookie readonly on a",
        "gc pause --all",
        "gc resume a",
        "gc run a",
        "scrub start a --wait",
        "scrub pause a",
        "scrub resume --all",
        "generate alerts --to {work}/new",
        "cluster certificates h1 --dir {work}/new",
        "log subscribers orders --set me=1,0,0",
        "log write orders {work}/entries --entry-per file --take-over --yes",
        "rack set /r2 a --yes -o name",
    ],
)
def test_other_dry_runs_stop_before_the_change(cluster: SmallCluster, line: str, monkeypatch) -> None:
    # These bookies have no admin service, so any other call would fail.
    monkeypatch.setattr("bkctl.operations.bookies.control.read_mode", AsyncMock())
    cluster.bring_back("filled")
    before = cluster.everything()
    previewed = cluster.run(*cluster.words(line), "--dry-run")
    assert previewed.code == 0, previewed
    assert re.fullmatch(r"(dry run: this .+|puts a in /r2.+)\n", previewed.out), previewed
    assert cluster.everything() == before
    assert not (cluster.work / "new").exists()


@pytest.mark.parametrize(
    ("line", "change"),
    [
        ("ledger delete 1 2 3 4 5 6 --accept-loss", r"ledger \d( of stream orders .+)?"),
        ("autorecovery replicate 1 2", r"ledger \d.*"),
        ("log delete orders", r"segment \d, ledger \d+"),
        ("rack set /r2 a", r"a: from /r1 to /r2"),
        ("rack delete a", r"a: from /r1 to no rack"),
    ],
)
def test_a_dry_run_lists_the_affected_objects(cluster: SmallCluster, line: str, change: str) -> None:
    cluster.bring_back("filled")
    (item,) = json.loads(cluster.run(*line.split(), "--dry-run", "-o", "json").out)["items"]
    assert item["changes"]
    assert [each for each in item["changes"] if not re.fullmatch(change, each)] == []
    shown = cluster.run(*line.split(), "--dry-run").out.splitlines()
    assert shown == [f"dry run: this {item['plan']}", *(f"  {each}" for each in item["changes"])]


@pytest.mark.system
@pytest.mark.parametrize(
    "command",
    [pytest.param(name, marks=[pytest.mark.long] * change.long) for name, change in METADATA_CHANGES.items()],
)
def test_a_kill_leaves_what_can_be_finished_and_undone(cluster: SmallCluster, command: str) -> None:
    change, line = prepare_command(cluster, command)
    cluster.keep("before")
    earlier, before, seen = cluster.runs(), cluster.nodes(), [(cluster.nodes(), cluster.files())]
    whole = cluster.processes.run(*line)
    assert whole.code in (0, change.over), whole
    after, files = cluster.nodes(), _settled(cluster)
    _check(cluster, change)
    _undo(cluster, change, before, earlier)
    for count, step in enumerate(whole.steps):
        if step.split()[1].startswith(_RECORD) and command != _EACH_STEP:
            continue
        cluster.bring_back("before")
        cluster.processes.run(*line, steps=count)
        left = cluster.nodes(), cluster.files()
        if left in seen and command != _EACH_STEP:
            continue
        seen.append(left)
        _check_left(change, before, left[0], after, whole.steps)
        _check(cluster, change)
        cluster.keep("left")
        _undo(cluster, change, before, earlier)
        cluster.bring_back("left")
        again = cluster.run(*line)
        assert again.code in (0, change.over), (step, again)
        assert _settled(cluster).items() >= files.items(), step
        if (now := cluster.nodes()) != after:
            assert change.makes or _with_data(now).keys() == _with_data(after).keys(), step
            _check(cluster, change)


@sweep("command", sorted(METADATA_CHANGES), every=13)
@pytest.mark.usefixtures("addressed_advice")
def test_on_a_new_cluster_last_undoes_the_command_or_warns_of_it(cluster: SmallCluster, command: str) -> None:
    change = METADATA_CHANGES[command]
    cluster.bring_back("new")
    change.before(cluster)
    line = [*command.split(), *cluster.words(change.first or change.words)]
    if change.between is None:  # the other commands delete or restore the whole cluster
        cluster.ledger(99)
        cluster.done("ledger delete 99 --confirm 1")
    earlier, before = cluster.runs(), cluster.nodes()
    ended = cluster.run(*line)
    assert ended.code in (0, change.over), ended
    after, has_run = cluster.nodes(), cluster.runs() != earlier
    assert has_run == (change.undo.kept and after != before)
    if change.between is None and command != "undo apply":
        is_passed_over = not has_run and TRAITS[command].recorded and after != before
        warned = cluster.run("undo", "apply", "last", "--dry-run").err
        assert not is_passed_over or re.search(f"passes over a later change .+ ran '{command}", warned)
        assert not has_run or "passes over" not in warned
    _undo(cluster, change, before, earlier)
    if has_run and change.undo.text.startswith("everything") and change.between is None:
        assert _settings_and_data(cluster.nodes()) == _settings_and_data(before)


def _settings_and_data(found: Nodes) -> Nodes:
    """Omit empty parents, the markers' layout, and the history of versions, which an undo only adds to."""
    kept = {path: data for path, data in found.items() if data or path.endswith("/disable")}
    return {
        path: data for path, data in kept.items() if not re.search("/underreplication/(bkctl/|LAYOUT)", path)
    }


def _check_left(change: MetadataChange, before: Nodes, left: Nodes, after: Nodes, steps: list[str]) -> None:
    changed = {path for path in left.keys() | before.keys() if left.get(path) != before.get(path)}
    assert changed <= {word for step in steps for word in step.split()}, "it touched what it never does"
    tried = [left[path] for path in changed if change.left is TRIED and left[path]]
    assert [data for data in tried if b"application" not in data or b"bkctl" not in data] == []
    is_untouched = _with_data(left) == _with_data(before)
    assert change.left or is_untouched or _with_data(left).keys() == _with_data(after).keys(), "half done"


def _check(cluster: SmallCluster, change: MetadataChange) -> None:
    """All that is there can be read."""
    found = cluster.run("metadata", "verify")
    # These commands delete the ledgers of a stream before its segments, or without them.
    orphans = any(
        change is METADATA_CHANGES[name] for name in ("log delete", "cluster nuke", "metadata format")
    )
    expected = (change.between or "^$") + r"|segment \d+\) is missing" * orphans
    assert found.code == 0 or re.search(expected, found.out + found.err), found
    assert cluster.unreadable() == []


def _undo(cluster: SmallCluster, change: MetadataChange, before: Nodes, earlier: list[str]) -> None:
    """Undo what the command did."""
    runs = [run for run in cluster.runs() if run not in earlier]
    assert len(runs) <= change.undo.kept
    for run in runs:
        undone = cluster.run("undo", "apply", run, "--yes")
        if undone.code and change.undo.says:
            assert change.undo.says in undone.out + undone.err
            return
        assert undone.code == 0, undone
        now = cluster.nodes()
        if change.before is all_stopped:  # the way back is a full restore, which fences open ledgers
            now |= {
                path: data for path, data in before.items() if now.get(path) == fence_saved_metadata(data)
            }
        assert {path: now.get(path) for path in before} == before


def _settled(cluster: SmallCluster) -> dict[str, bytes]:
    """Files without those that have the time in their names."""
    return {name: data for name, data in cluster.files().items() if "BACKUP" not in name}


def _with_data(found: Nodes) -> Nodes:
    """An empty folder may be left, or be missing."""
    return {path: data for path, data in found.items() if data}

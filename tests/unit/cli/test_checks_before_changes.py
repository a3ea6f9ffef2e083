"""No changing command changes anything after a usage error, in a dry run, or in read-only mode."""

import copy
import json

import pytest

from bkctl.localcluster.state import BookieState, ClusterState, write_state
from tests.commands import CHANGES, CHANGING_LINES, METADATA_CHANGES
from tests.support.sweeps import sweep
from tests.unit.cli.changing_fixtures import cluster
from tests.unit.cli.declared_traits import CHANGING, PREVIEWED, TRAITS

pytestmark = pytest.mark.slow

__all__ = ["cluster"]  # fixtures

_USAGE_ERRORS = ("--nonsense", "--output nonsense", "--limit nonsense", "--timeout nonsense")
_ROW_ERRORS = ("--columns nonsense", "--sort nonsense")
_SELECTIONS = ("--filter state=ok", "--query items[?state]")
_NO_CLUSTER = "-u sqlite://{work}/missing.db"


@pytest.fixture(scope="module", autouse=True)
def _extend_cluster(cluster):
    cluster.done("context add old {uri}")
    cluster.done("context add protected {uri} --protect")
    cluster.done("cookie generate -c {work}/g.conf --to {work}/g.cookie")
    write_state(cluster.work, ClusterState(cluster.uri, (BookieState("a", 1),)))
    cluster.keep("extended")


def prepare(cluster, command):
    cluster.bring_back("extended")
    if command == "index compact":
        (cluster.work / "f/ledgers/current/locations").mkdir()
    if command in METADATA_CHANGES:
        METADATA_CHANGES[command].before(cluster)
    return CHANGING_LINES[command]


def state_of(cluster):
    stored = [(copy.deepcopy(each.entries), set(each.fenced)) for each in cluster.bookies.values()]
    return cluster.everything(), cluster.runs(), stored


def run_unchanged(cluster, line):
    before = state_of(cluster)
    result = cluster.run(*cluster.words(line))
    assert state_of(cluster) == before, line
    return result


def test_every_changing_command_declares_its_columns():
    assert [name for name in CHANGING if TRAITS[name].rows and not TRAITS[name].columns()] == []


@sweep("command", sorted(CHANGING), every=5)
def test_a_usage_error_changes_nothing(cluster, command):
    line, traits = prepare(cluster, command), TRAITS[command]
    errors = [*_USAGE_ERRORS, *(_ROW_ERRORS if traits.rows else ())]
    if traits.rows and not traits.endless:
        errors.append("--query nonsense(items)")
    before = state_of(cluster)
    for error in errors:
        result = cluster.run(*cluster.words(f"{line} {error}"))
        assert (result.code, result.out, "nonsense" in result.err) == (2, "", True), (error, result)
    for selection in _SELECTIONS[: 2 if traits.rows and not (traits.one_row or traits.endless) else 1]:
        result = cluster.run(*cluster.words(f"{line} {selection}"))
        assert (result.code, result.out, "would select only" in result.err) == (2, "", True), result
    assert state_of(cluster) == before


@pytest.mark.parametrize(
    "line", ["deleteledger -l 1 -f", "cookie_delete f", "autorecovery -d", "recover f -f"]
)
def test_a_shell_command_checks_its_columns_first(cluster, line):
    cluster.bring_back("extended")
    result = run_unchanged(cluster, f"shell {line} --columns nonsense")
    assert (result.code, "nonsense" in result.err) == (2, True)


@sweep("command", sorted(name for name in CHANGING if TRAITS[name].applies("--read-only")), every=5)
def test_read_only_mode_refuses_the_change_and_its_dry_run(cluster, command):
    line, traits = prepare(cluster, command), TRAITS[command]
    modes = ["--read-only"]
    if traits.is_operation and traits.cluster and " -u " not in line:
        modes.append("-C protected")
    for mode in modes:
        for dry_run in ("", "--dry-run") if traits.is_operation else ("",):
            result = run_unchanged(cluster, f"{line} {mode} {dry_run}")
            assert (result.code, "read-only" in result.err) == (4, True), (mode, dry_run, result)


@sweep("command", sorted(PREVIEWED), every=5)
def test_a_dry_run_changes_nothing_and_fails_like_the_real_run(cluster, command):
    valid = prepare(cluster, command)
    run_unchanged(cluster, f"{valid} --dry-run")
    lines = [f"{command} {words}" for words in CHANGES[command].failing]
    if TRAITS[command].cluster and CHANGES[command].needs_store:
        lines.append(f"{valid} {_NO_CLUSTER}")
    for line in lines:
        before = state_of(cluster)
        previewed = run_unchanged(cluster, f"{line} --dry-run")
        real = cluster.run(*cluster.words(line))
        assert previewed.code == real.code != 0, (line, previewed, real)
        if state_of(cluster) != before:
            # A replication first creates the empty parent nodes of its locks.
            assert real.code not in (2, 3, 4) or command == "autorecovery replicate", (line, real)
            prepare(cluster, command)


@sweep("command", sorted(METADATA_CHANGES), every=8)
def test_the_declared_columns_are_those_of_the_result(cluster, command):
    result = cluster.run(*cluster.words(prepare(cluster, command)), "-o", "csv")
    printed = set(result.out.splitlines()[0].split(","))
    declared = {column.key for column in TRAITS[command].columns()}
    assert printed < declared if CHANGES[command].several_forms else printed == declared


def test_a_dry_run_on_a_protected_cluster_still_shows_its_plan(cluster):
    result = run_unchanged(cluster, prepare(cluster, "bookie recover") + " -C protected --dry-run -o name")
    assert (result.code, result.out) == (4, "2\n")


def test_local_cluster_commands_print_rows_only_on_request(cluster, monkeypatch):
    async def respond(*_request):
        return "killed"

    monkeypatch.setattr("bkctl.localcluster.control.send_request", respond)
    monkeypatch.setattr("bkctl.localcluster.control.require_supervisor", lambda *_: None)
    for command in ("cluster bookie kill", "cluster down"):
        words = prepare(cluster, command).split()
        (row,) = json.loads(cluster.run(*words, "-o", "json").out)["items"]
        assert row["state"] == "stopped"
        assert cluster.run(*words).out == ""


def test_no_replica_moves_to_a_bookie_that_also_leaves(cluster, monkeypatch):
    async def unregister(client, bookie_id):
        await client.metadata.tree.delete(f"/ledgers/available/{bookie_id}", -1)

    monkeypatch.setattr("bkctl.operations.bookies.decommission._make_read_only", unregister)
    cluster.bring_back("extended")
    cluster.done("log delete orders --confirm orders")
    ledger_ids = range(100, 112)
    for ledger_id in ledger_ids:
        cluster.ledger(ledger_id, segments={0: "abf"})
    line = "bookie decommission f d e -o name"
    assert set(run_unchanged(cluster, f"{line} --dry-run --columns new_bookie_id").out.split()) == {"c"}
    result = cluster.run(*line.split(), "--yes")
    assert (result.code, result.out.split()) == (0, ["f", "d", "e"])
    assert [name for name in "cde" if cluster[name].entries.keys() & ledger_ids] == ["c"]

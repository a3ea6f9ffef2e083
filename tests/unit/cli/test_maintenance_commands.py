"""`bkctl bookie maintenance` and `bkctl cluster rolling-restart` over scripted bookies."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from bkctl.operations.bookies import rolling_restart
from tests.unit.cli.conftest import Bkctl, Result
from tests.unit.cli.results import items
from tests.unit.inspection.scripted_cluster import ScriptedCluster, scripted_cluster
from tests.unit.operations.bookies.restartable import poll_quickly

pytestmark = pytest.mark.slow

Run = Callable[..., Result]


@pytest.fixture
def cluster(uri: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[ScriptedCluster]:
    poll_quickly(monkeypatch)
    with scripted_cluster(uri, 3) as cluster:
        cluster.ledger(1)
        yield cluster


@pytest.fixture
def run(bkctl: Bkctl, cluster: ScriptedCluster) -> Run:
    return lambda *words: bkctl(*words, "-u", cluster.uri)


def test_a_maintenance_is_started_listed_and_stopped(run: Run) -> None:
    group = "bookie", "maintenance"
    (row,) = items(run(*group, "start", "a", "--for", "1h", "--reason", "new \x1b[5m disk", "-o", "json"))
    assert list(row) == ["bookie_id", "state", "left_s", "since", "until", "holder", "reason"]
    assert (row["bookie_id"], row["state"], row["left_s"]) == ("a", "active", 3600)
    assert r"new \x1b[5m disk" in run(*group, "list").out
    assert run(*group, "start", "a").code == 8
    for more in ((), ("--dry-run",)):
        refused = run(*group, "start", "b", *more)
        assert (refused.code, "(shared_quorum, 1 ledger)" in refused.err) == (4, True), refused
    explained = run("bookie", "ok-to-stop", "b", "--explain")
    assert (explained.code, "in maintenance, so counted as stopping too: a" in explained.out) == (10, True)
    assert [run(*group, "stop", *words).code for words in ((), ("a", "--all"), ("z",))] == [2, 2, 3]
    assert [row["state"] for row in items(run(*group, "stop", "a", "-o", "json"))] == ["ended"]
    assert "no bookie is in maintenance" in run(*group, "list").err


def test_a_dry_run_shows_the_commands_and_the_verdicts(
    run: Run, cluster: ScriptedCluster, tmp_path: Path
) -> None:
    line = "cluster", "rolling-restart", "--exec", f"touch {tmp_path}/ran-{{bookie}}"
    cluster.ledger(2, sizes=(1, 1, 1), segments={0: "b"})
    planned = items(run(*line, "--dry-run", "-o", "json"), 4)
    assert [(row["bookie_id"], row["verdict"]) for row in planned] == [
        ("a", "yes"),
        ("b", "no"),
        ("c", "yes"),
    ]
    assert planned[0]["command"] == ["touch", f"{tmp_path}/ran-a"]
    assert run(*line, "--dry-run", "--ignore", "last_copy").code == 0
    assert run(*line, "--dry-run", "--ignore", "lastcopy").code == 2
    assert "not confirmed: this restarts 3 bookies" in run(*line).err
    assert list(tmp_path.glob("ran-*")) == []


def test_a_failing_command_stops_the_run_and_a_corrected_one_resumes_it(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def healthy(*_: object) -> str:
        return ""

    line = "cluster", "rolling-restart", "--yes", "--pause", "0", "-o", "json", "--exec"
    monkeypatch.setattr(rolling_restart.RollingRestart, "_obstacle", healthy)  # these bookies cannot restart
    failed = run(*line, "test {bookie} = a")
    assert [row["outcome"] for row in items(failed, 9)] == ["restarted", "failed", "pending"]
    assert "bkctl: the restart command exited with code 1" in failed.err
    assert run(*line, "true {bookie}").code == 8
    resumed = items(run(*line, "true {bookie}", "--resume"))
    assert [row["outcome"] for row in resumed] == ["earlier", "restarted", "restarted"]
    assert run("undo", "list", "-o", "name").out == ""


def test_the_restart_command_inherits_the_selected_cluster(run, cluster, monkeypatch):
    monkeypatch.setenv("BKCTL_METADATA_URI", "memory:///another")
    script = "sh -c 'echo {bookie} of $BKCTL_METADATA_URI; exit 1'"
    failed = run("cluster", "rolling-restart", "--yes", "--exec", script, "-u", cluster.uri)
    assert f"a of {cluster.uri}" in failed.err

"""`bkctl cluster up` and `down` start and stop a local cluster, and leave nothing behind."""

import json
import os
import signal
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from bkctl.cli.options import Output
from tests.support.command_line import CommandLine, children, gone, interrupted, kill
from tests.support.format_check import check_format
from tests.support.polling import eventually
from tests.support.ports import port_below_a_taken_one

pytestmark = pytest.mark.long

Up = Callable[..., "subprocess.Popen[bytes]"]


@pytest.fixture
def up(bkctl: CommandLine) -> Up:
    """Return a function that starts `cluster up` and waits until it is ready."""

    def start(*arguments: str) -> "subprocess.Popen[bytes]":
        process = bkctl.start("cluster", "up", "-o", "jsonl", *arguments)
        assert process.stdout is not None
        assert process.stdout.readline().startswith(b'{"context":'), process.communicate()
        return process

    return start


def test_ctrl_c_leaves_nothing_behind(bkctl: CommandLine, up: Up) -> None:
    assert bkctl.run("context", "add", "before", "sqlite:///nowhere.db").returncode == 0
    process = up("-n", "2")
    bookies = children(process.pid)
    assert len(bookies) == 2
    (status,) = bkctl.items("cluster", "status")
    assert (status["writable"], status["state"]) == (2, "ok")
    code, _, err = interrupted(process)
    assert code == 0
    assert b"commands now work on 'local'; to go back: bkctl context use before" in err
    assert b"stopping the bookies" in err
    assert b"commands now work on 'before' again" in err
    assert gone(bookies)
    assert bkctl.left_behind() == []
    assert [(c["name"], c["current"]) for c in bkctl.items("context", "list")] == [("before", True)]


def test_ctrl_c_at_the_terminal_reaches_no_bookie(bkctl: CommandLine, up: Up) -> None:
    """The terminal signals only the foreground process group, and the supervisor shuts the bookies down."""
    process = up("-n", "2")
    groups = {os.getpgid(bookie.pid) for bookie in children(process.pid)}
    assert os.getpgid(process.pid) not in groups
    assert interrupted(process)[0] == 0


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_other_signals_are_as_good_as_ctrl_c(bkctl: CommandLine, up: Up, number: int) -> None:
    process = up("-n", "1")
    bookies = children(process.pid)
    assert interrupted(process, number)[0] == 0
    assert gone(bookies)
    assert bkctl.left_behind() == []


def test_a_second_ctrl_c_leaves_at_once(bkctl: CommandLine, up: Up) -> None:
    process = up("-n", "1")
    (bookie,) = children(process.pid)
    bookie.suspend()  # so that it cannot shut down
    process.send_signal(signal.SIGINT)
    assert process.stderr is not None
    eventually(lambda: b"Ctrl-C again" in process.stderr.readline(), "it says that it stops")  # type: ignore[union-attr]
    assert interrupted(process)[0] == 130
    assert gone([bookie])
    assert bkctl.left_behind() == []


def test_a_bookie_that_dies_is_started_again(bkctl: CommandLine, up: Up) -> None:
    process = up("-n", "2")
    victim, other = children(process.pid)
    victim.kill()
    eventually(lambda: gone([victim]) and len(children(process.pid)) == 2, "there are two bookies again")
    eventually(
        lambda: {b["state"] for b in bkctl.items("bookie", "list")} == {"rw"}, "both bookies are registered"
    )
    assert other in children(process.pid)
    assert b"exited (SIGKILL); restarting it in 0.5 s" in interrupted(process)[2]


def test_a_recovery_can_be_tried(bkctl: CommandLine, up: Up, tmp_path: Path) -> None:
    def control(*words: str) -> str:
        result = bkctl.run("cluster", "bookie", *words)
        assert result.returncode == 0, result.stderr
        return result.stderr.decode()

    process = up("-n", "2", "--dir", str(tmp_path / "c"))
    bkctl.items("ledger", "write", stdin=b"one\n")
    assert "bookie 3 " in control("add")
    follower = bkctl.start("cluster", "bookie", "logs", "1", "-f")
    assert "was killed" in control("kill", "1")
    assert "is already stopped" in control("stop", "1")
    (lost,) = [row for row in bkctl.run("health").stderr.splitlines() if b"next, for BOOKIE_" in row]
    assert b"bkctl -C local cluster bookie start 127.0.0.1:" in lost
    assert bkctl.run("autorecovery", "delay", "1").returncode == 0
    assert bkctl.run("cluster", "wait-healthy", "--code", "LEDGERS_UNDERREPLICATED").returncode == 0
    assert bkctl.run("ledger", "verify", "0").returncode == 0
    assert len(children(process.pid)) == 2
    assert "is ready" in control("start", lost.split()[-1].decode())
    assert "is already running" in control("start", "1")
    with (tmp_path / "c/bookie-1.log").open("ab") as log:
        log.write(b"appended\n")
    assert follower.stdout is not None
    assert b"appended\n" in follower.stdout  # reads lines until this one
    assert interrupted(follower)[0] == 130
    assert "has stopped" in control("stop", "3")
    bookies = children(process.pid)
    code, _, err = interrupted(process)
    assert (code, b"restarting" in err, b"bkctl -C local cluster bookie kill 1" in err) == (0, False, True)
    assert gone(bookies)
    assert len(json.loads((tmp_path / "c/cluster.json").read_text())["bookies"]) == 3


def test_a_decommissioned_bookie_is_not_started_again(bkctl: CommandLine, up: Up, tmp_path: Path) -> None:
    first = up("-n", "2", "--dir", str(tmp_path / "c"))
    removed, kept = bkctl.run("bookie", "list", "-o", "name").stdout.decode().split()
    assert bkctl.run("cluster", "bookie", "stop", removed).returncode == 0
    assert bkctl.run("bookie", "decommission", removed, "--yes").returncode == 0
    assert interrupted(first)[0] == 0
    second = up("--dir", str(tmp_path / "c"))
    assert bkctl.run("bookie", "list", "-o", "name").stdout.decode().split() == [kept]
    assert bkctl.run("cluster", "bookie", "start", removed).returncode == 1
    code, _, err = interrupted(second)
    assert (code, b"was decommissioned" in err) == (0, True)


def test_autorecovery_runs_in_the_bookies(bkctl: CommandLine, up: Up) -> None:
    process = up("-n", "1")
    (bookie_id,) = bkctl.run("bookie", "list", "-o", "name").stdout.decode().split()

    def auditor() -> tuple[str, int]:
        (status,) = bkctl.items("autorecovery", "status")
        return status["auditor"], status["lost_bookie_delay_s"]

    eventually(lambda: auditor() == (bookie_id, 15), "the bookie is the auditor")
    assert interrupted(process)[0] == 0


def test_a_directory_keeps_its_data_and_ports(bkctl: CommandLine, up: Up, tmp_path: Path) -> None:
    first = up("--dir", str(tmp_path / "c"), "-n", "2")
    (ledger,) = bkctl.items("ledger", "write", stdin=b"one\ntwo\n")
    before = bkctl.run("bookie", "list", "-o", "name").stdout
    assert bkctl.run("cluster", "up", "--dir", str(tmp_path / "c")).returncode == 8
    assert interrupted(first)[0] == 0
    assert bkctl.run("cluster", "up", "--dir", str(tmp_path / "c"), "-n", "1").returncode == 2
    second = up("--dir", str(tmp_path / "c"))
    assert bkctl.run("bookie", "list", "-o", "name").stdout == before
    assert bkctl.run("ledger", "read", str(ledger["ledger_id"]), "--raw").stdout == b"one\ntwo\n"
    assert interrupted(second)[0] == 0


@pytest.mark.parametrize("form", Output)
def test_the_commands_print_every_format(bkctl: CommandLine, form: Output) -> None:
    def check(line: str, kind: str) -> None:
        ended = bkctl.run("cluster", *line.split(), "-o", form.value)
        assert (ended.returncode, bool(ended.stdout)) == (0, True), ended.stderr
        check_format(form, ended.stdout.decode(), kind)

    try:
        check("up -d -n 1", "LocalCluster")
        for line in ("bookie add", "bookie stop 1", "bookie start 1", "bookie kill 2"):
            check(line, "LocalBookieList")
    finally:
        check("down", "LocalClusterShutdown")


def test_detached_clusters_run_until_down(bkctl: CommandLine) -> None:
    started = bkctl.run("cluster", "up", "-d", "-n", "1", "--no-autorecovery", "-o", "json")
    (cluster,) = json.loads(started.stdout)["items"]
    bookies = children(cluster["pid"])
    try:
        assert any(word.endswith("autoRecoveryDaemonEnabled=false") for word in bookies[0].cmdline())
        assert bkctl.run("bookie", "list", "-o", "name").stdout.decode().split() == cluster["bookies"]
        assert b"stop it and delete its data with: bkctl cluster down" in started.stderr
        down = bkctl.run("cluster", "down")
        assert (down.returncode, f"{cluster['directory']} is deleted" in down.stderr.decode()) == (0, True)
        assert gone(bookies)
        assert bkctl.left_behind() == []
        again = bkctl.run("cluster", "down", "--dir", cluster["directory"])
        assert again.returncode == 3
        assert b"no local cluster" in again.stderr
    finally:
        kill(bookies)


def test_down_cleans_up_after_a_supervisor_that_was_killed(bkctl: CommandLine, up: Up) -> None:
    process = up("-n", "2")
    bookies = children(process.pid)
    process.kill()
    process.wait()
    assert not gone(bookies)
    result = bkctl.run("cluster", "down")
    assert result.returncode == 0
    assert b"is gone; stopping the bookies" in result.stderr
    assert gone(bookies)
    assert bkctl.left_behind() == []


def test_down_leaves_a_foreign_process_with_the_same_pid_alone(bkctl: CommandLine, tmp_path: Path) -> None:
    with subprocess.Popen(["sleep", "60"]) as stranger:
        try:
            identity = {"pid": stranger.pid, "started": 1.0}
            state = {
                "metadata_uri": "sqlite:///x.db",
                "bookies": [{"bookie_id": "b", "port": 1, "process": identity}],
                "supervisor": identity,
            }
            (tmp_path / "cluster.json").write_text(json.dumps(state))
            assert bkctl.run("cluster", "down", "--dir", str(tmp_path)).returncode == 0
            assert stranger.poll() is None
        finally:
            stranger.kill()


def test_a_port_that_is_taken_ends_the_start_and_leaves_nothing(bkctl: CommandLine) -> None:
    port, taken = port_below_a_taken_one()
    with taken:
        for mode in ([], ["-d"]):
            result = bkctl.run("cluster", "up", "-n", "2", "--base-port", str(port), *mode)
            assert result.returncode == 1
            assert f"port {port + 1} cannot be used" in result.stderr.decode()
            assert bkctl.left_behind() == []


def test_a_context_of_another_cluster_is_not_overwritten(bkctl: CommandLine, tmp_path: Path) -> None:
    assert bkctl.run("context", "add", "prod", "sqlite:///nonexistent/prod.db").returncode == 0
    result = bkctl.run("cluster", "up", "-n", "1", "-C", "prod")
    assert result.returncode == 8
    assert b"'prod' names another cluster" in result.stderr
    assert bkctl.left_behind() == []
    assert bkctl.items("context", "list")[0]["metadata_uri"] == "sqlite:///nonexistent/prod.db"

"""`bookie probe`, `ping`, `ok-to-stop` and `doctor` on real bookies, some killed or suspended."""

import contextlib
import json
import os
import resource
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import psutil
import pytest

from bkctl.metadata.drivers.sqlite import SqliteTree
from tests.integration.small_disk import mounted
from tests.integration.terminal import Terminal
from tests.support.bookie_process import bkctl
from tests.support.cluster import Cluster
from tests.support.command_line import CommandLine, interrupted
from tests.support.polling import eventually
from tests.support.ports import free_port

pytestmark = pytest.mark.long


@pytest.fixture
def command_line(tmp_path: Path) -> Iterator[CommandLine]:
    running = CommandLine.below(tmp_path)
    yield running
    running.end_all()


def asked(*words: str) -> tuple[int, list[dict[str, Any]]]:
    """Run a command, and return its exit code and JSON items."""
    result = bkctl(*words, "-o", "json")
    assert b"Traceback" not in result.stderr, result.stderr
    return result.returncode, json.loads(result.stdout)["items"] if result.stdout else []


def test_probes_and_stop_checks_follow_a_bookie_that_is_killed(tmp_path: Path, uri: str) -> None:
    with Cluster(tmp_path, 4, uri=uri) as running:
        written = bkctl("ledger", "write", "-E", "2", "-w", "2", "-a", "2", "-u", uri, stdin=b"entry\n" * 10)
        assert written.returncode == 0, written.stderr
        _, (ledger,) = asked("ledger", "list", "-u", uri)
        first, second = ledger["segments"][0]["ensemble"]
        victim = {each.name: each for each in running}[second]
        for words in ((), ("--write",), ("--live", "--address", victim.address)):
            code, (row,) = asked("bookie", "probe", second, *words, "--within", "60", "-u", uri)
            assert (code, row["state"]) == (0, "ok"), row
        assert asked("bookie", "ok-to-stop", first, "-E", "2", "-u", uri)[0] == 0

        victim.kill()
        assert asked("bookie", "probe", "--address", victim.address)[0] == 6
        assert asked("bookie", "probe", second, "-u", uri)[0] == 6

        def unregistered() -> bool:
            return asked("bookie", "probe", second, "--ready", "-u", uri)[0] == 10

        code, (row,) = asked("bookie", "ok-to-stop", first, "-E", "2", "-u", uri)
        assert code == 10  # even if its session has not expired
        eventually(unregistered, "the bookie's session is over")
        code, (row,) = asked("bookie", "ok-to-stop", first, "-E", "2", "-u", uri)
        assert (code, row["silent"]) == (10, [])
        assert [r["reason"] for r in row["reasons"] if r["blocks"]] == ["last_copy"]
        assert [r["ledger_id"] for r in row["blocking_ledgers"]] == [ledger["ledger_id"]]
        code, rows = asked("bookie", "ping", first, second, "-n", "1", "-u", uri)
        assert (code, [r["state"] for r in rows]) == (9, ["ok", "ok", "error", "error"])

        victim.start()
        assert asked("bookie", "ok-to-stop", first, "-E", "2", "-u", uri)[0] == 0


async def test_a_bookie_that_has_just_become_writable_is_not_reported_as_read_only(
    tmp_path: Path, uri: str
) -> None:
    """It is briefly registered as both writable and read-only, so its own report decides."""
    with Cluster(tmp_path, 1, uri=uri) as (bookie,):
        tree = SqliteTree(tmp_path / "metadata.db")
        await tree.open()
        await tree.create(f"/ledgers/available/readonly/{bookie.name}")
        assert asked("bookie", "why-readonly", "-u", uri) == (0, [])
        code, (row,) = asked("bookie", "why-readonly", bookie.name, "-u", uri)
        assert (code, row["state"], row["reason"]) == (0, "rw", None)
        await tree.close()


async def test_a_bookie_that_refuses_is_reported_as_read_only_before_it_is_registered_so(
    tmp_path: Path, uri: str
) -> None:
    with Cluster(tmp_path, 1, ["forceReadOnlyBookie=true"], uri=uri) as (bookie,):
        tree = SqliteTree(tmp_path / "metadata.db")
        await tree.open()
        registered = await tree.get(f"/ledgers/available/readonly/{bookie.name}")
        await tree.create(f"/ledgers/available/{bookie.name}", registered.data)
        code, (row,) = asked("bookie", "why-readonly", bookie.name, "-u", uri)
        assert (code, row["state"], row["reason"]) == (0, "ro", "forceReadOnlyBookie")
        await tree.close()


def test_a_persisted_read_only_mode_survives_a_kill(tmp_path: Path, uri: str) -> None:
    with Cluster(tmp_path, 1, ["persistBookieStatusEnabled=true"], uri=uri) as (bookie,):
        for mode, state in (("on", "ro"), ("off", "rw")):
            done = bkctl("bookie", "readonly", mode, bookie.name, "-u", uri)
            assert (done.returncode, b"restarts" in done.stderr) == (0, False)
            bookie.kill()
            bookie.start()
            _, (row,) = asked("bookie", "why-readonly", bookie.name, "-u", uri)
            assert (row["state"], "bookie readonly off" in (row["remedy"] or "")) == (state, mode == "on")


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.parametrize("verb", ["probe", "ping"])
def test_a_write_that_is_called_off_leaves_no_ledger(
    tmp_path: Path, uri: str, command_line: CommandLine, verb: str, number: int
) -> None:
    """The bookie is suspended, so that the command hangs in its add."""
    with Cluster(tmp_path / "cluster", 1, uri=uri) as (bookie,):
        bookie.signal(signal.SIGSTOP)
        words = ("--within", "60") if verb == "probe" else ()
        process = command_line.start("bookie", verb, bookie.name, "--write", *words, "-u", uri)

        def made() -> bool:
            return bool(asked("ledger", "list", "-u", uri)[1])

        eventually(made, "the scratch ledger is there")
        code, _, err = interrupted(process, number)
        assert code == (130 if number == signal.SIGINT else 143)
        assert b"Traceback" not in err
        assert asked("ledger", "list", "-u", uri) == (0, [])
        bookie.signal(signal.SIGCONT)


def test_a_ping_on_a_terminal_reports_each_round_and_sums_up_after_ctrl_c(
    tmp_path: Path, uri: str, command_line: CommandLine
) -> None:
    command = [sys.executable, "-m", "bkctl", "bookie", "ping", "--all", "-n", "0", "--interval", "0.1"]
    with (
        Cluster(tmp_path / "cluster", 1, uri=uri),
        Terminal([*command, "-u", uri], 120, 30, command_line.environment) as terminal,
    ):
        terminal.until(lambda text: text.count(": connect") >= 3, "three rounds are told")  # or later ones
        for process in psutil.Process(terminal.pid).children():  # Ctrl-C would also kill the shell
            process.send_signal(signal.SIGINT)
        screen = terminal.shows("ENDED 130")
        assert "P50 MS" in screen
        assert "Traceback" not in screen


def test_probes_of_liveness_are_cheap(tmp_path: Path, uri: str) -> None:
    """Measured in CPU time, so that a busy machine does not fail it."""
    with Cluster(tmp_path, 1, uri=uri) as (bookie,):
        command = [sys.executable, "-m", "bkctl", "bookie", "probe", "--address", bookie.address]
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        for _ in range(3):
            subprocess.run(command, check=True, capture_output=True)
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
        spent = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
        assert spent / 3 < 0.8


# -- doctor ---------------------------------------------------------------------------------------


def configured(directory: Path, uri: str, port: int, **more: str) -> Path:
    directory.mkdir(exist_ok=True)
    lines = {
        "metadataServiceUri": uri,
        "bookieId": "bookie-1",
        "bookiePort": str(port),
        "advertisedAddress": "127.0.0.1",
        "allowLoopback": "true",
        "autoRecoveryDaemonEnabled": "false",
        "journalDirectories": f"{directory}/journal",
        "ledgerDirectories": f"{directory}/ledgers",
        "dbStorage_writeCacheMaxSizeMb": "8",
        "journalPreAllocSizeMB": "1",
        "bkctl.queuedAddBytesMax": "1048576",
        **more,
    }
    conf = directory / "bk_server.conf"
    conf.write_text("".join(f"{key}={value}\n" for key, value in lines.items()))
    return conf


def examined(*words: str) -> dict[tuple[str, str], list[Mapping[str, Any]]]:
    """Run `doctor`, and return its rows by area and check."""
    code, rows = asked("doctor", *words)
    states = {row["state"] for row in rows}
    assert code == (10 if "problem" in states else 11 if "warning" in states else 0)
    found: dict[tuple[str, str], list[Mapping[str, Any]]] = {}
    for row in rows:
        found.setdefault((row["area"], row["check"]), []).append(row)
    return found


def states(rows: list[Mapping[str, Any]]) -> list[str]:
    return [row["state"] for row in rows]


def contents(directory: Path) -> set[str]:
    return {str(path) for path in directory.rglob("*")}


def run_once(uri: str, conf: Path) -> None:
    """Start and stop the bookie, so that its directories are initialized."""
    with Cluster(conf.parent, uri=uri, initialize=False) as cluster:
        cluster.add(conf=conf).start()
        cluster.stop()


def test_a_preflight_before_the_first_start_changes_nothing(tmp_path: Path, uri: str) -> None:
    assert bkctl("cluster", "init", "-u", uri).returncode == 0
    conf = configured(tmp_path / "b", uri, free_port())
    before = contents(tmp_path / "b")
    found = examined("-c", str(conf))
    assert contents(tmp_path / "b") == before
    assert "problem" not in {state for rows in found.values() for state in states(rows)}
    assert "a new bookie" in found["cookie", "cookie"][0]["detail"]


def test_a_running_bookie_is_known_again(tmp_path: Path, uri: str) -> None:
    with Cluster(tmp_path, 1, uri=uri) as (bookie,):
        assert bookie.process is not None
        port = bookie.address.rpartition(":")[2]
        words = ["-p", port, *bookie.arguments[4:]]
        before = contents(tmp_path / "bookie-1" / "journal")
        found = examined(*words, "-u", uri)
        assert contents(tmp_path / "bookie-1" / "journal") == before
        assert f"this bookie (process {bookie.process.pid})" in found["net", "port"][0]["detail"]
        assert found["net", "registered"][0]["detail"] == "registered there, and responds"
        assert found["limits", "nofile"][0]["subject"] == f"open files of process {bookie.process.pid}"
        assert states(found["cookie", "cookie"]) == ["ok"]
        bookie.signal(signal.SIGSTOP)
        found = examined("net", *words, "-u", uri)
        assert "from here it does not respond within 3 s" in found["net", "registered"][0]["detail"]
        bookie.signal(signal.SIGCONT)


def test_unreadable_directories_are_an_obstacle(uri: str) -> None:
    if os.geteuid() != 0:
        pytest.skip("only root may become another user")
    with tempfile.TemporaryDirectory() as made:
        directory = Path(made)
        conf = configured(directory, uri, free_port())
        directory.chmod(0o755)
        for name in ("journal", "ledgers"):
            (directory / name).mkdir(mode=0o700)
        command = [
            "setpriv",
            "--reuid=65534",
            "--regid=65534",
            "--clear-groups",
            sys.executable,
            "-m",
            "bkctl",
        ]
        command += ["doctor", "disk", "limits", "-c", str(conf), "-o", "json"]
        environment = {**os.environ, "XDG_CONFIG_HOME": f"{directory}/config"}
        result = subprocess.run(command, capture_output=True, check=False, env=environment)
    assert result.returncode == 10, result.stderr
    space = [r for r in json.loads(result.stdout)["items"] if r["check"] == "space"]
    assert [r["detail"].endswith("cannot be written") for r in space] == [True, True]


def fill(path: Path) -> None:
    with path.open("wb", buffering=0) as file, contextlib.suppress(OSError):
        while True:
            file.write(bytes(1 << 16))


def test_a_full_disk_is_found_and_nothing_is_left_on_it(tmp_path: Path, uri: str) -> None:
    assert bkctl("cluster", "init", "-u", uri).returncode == 0
    with mounted(tmp_path / "disk"):
        conf = configured(tmp_path / "disk", uri, free_port(), **{"bkctl.ledgerReserveBytes": "1048576"})
        run_once(uri, conf)
        assert "problem" not in states(examined("disk", "-c", str(conf))["disk", "space"])
        fill(tmp_path / "disk" / "filler")
        before = contents(tmp_path / "disk")
        found = examined("disk", "-c", str(conf))
        assert contents(tmp_path / "disk") == before
        assert states(found["disk", "space"]) == ["problem", "problem"]
        assert f"bkctl -c {conf} gc status" in found["disk", "space"][1]["fix"]
        assert states(found["disk", "sync"]) == ["problem", "problem"]
        assert {row["detail"].split()[0] for row in found["disk", "file_system"]} == {"tmpfs"}


def test_a_disk_that_was_exchanged_and_a_port_that_is_taken(tmp_path: Path, uri: str) -> None:
    assert bkctl("cluster", "init", "-u", uri).returncode == 0
    port = free_port()  # a bookie uses it later
    with socket.create_server(("127.0.0.1", port)):
        conf = configured(tmp_path / "b", uri, port)
        found = examined("net", "-c", str(conf))
        assert states(found["net", "port"]) == ["problem"]
        assert f"process {os.getpid()} " in found["net", "port"][0]["detail"]
    run_once(uri, conf)
    assert states(examined("cookie", "-c", str(conf))["cookie", "cookie"]) == ["ok"]
    (tmp_path / "b" / "ledgers").rename(tmp_path / "b" / "lost")
    (tmp_path / "b" / "ledgers").mkdir()
    (row,) = examined("cookie", "-c", str(conf))["cookie", "cookie"]
    assert row["state"] == "problem"
    assert "--accept-empty" in row["fix"]
    renamed = configured(tmp_path / "b", uri, port, bookieId="bookie-2")
    assert "bookie_id" in {check for _, check in examined("cookie", "-c", str(renamed))}


def test_few_open_files_are_a_problem(tmp_path: Path, uri: str) -> None:
    assert bkctl("cluster", "init", "-u", uri).returncode == 0
    conf = configured(tmp_path / "b", uri, free_port())
    command = ["prlimit", "--nofile=200:200", sys.executable, "-m", "bkctl", "doctor", "limits"]
    result = subprocess.run([*command, "-c", str(conf), "-o", "json"], capture_output=True, check=False)
    assert result.returncode == 10, result.stderr
    (row,) = [r for r in json.loads(result.stdout)["items"] if r["check"] == "nofile"]
    assert (row["state"], row["subject"]) == ("problem", "open files of this shell")
    assert "LimitNOFILE=" in row["fix"]

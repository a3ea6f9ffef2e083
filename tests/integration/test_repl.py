"""`bkctl repl` in a real terminal, with SQLite and with ZooKeeper."""

import itertools
import signal
import socket
import sys
from pathlib import Path

import psutil
import pytest

from tests.integration.terminal import Terminal
from tests.support.bookie_process import bkctl
from tests.support.cluster import Cluster
from tests.support.polling import eventually
from tests.support.zookeeper_server import ZooKeeperServer

pytestmark = [pytest.mark.long, pytest.mark.zookeeper]


def is_at_prompt(text: str) -> bool:
    """Return whether the last line above the status line is an empty prompt."""
    lines = [line for line in text.splitlines() if line.strip()]
    return len(lines) > 1 and lines[-2].endswith(">") and lines[-1].startswith(" ")


def wait_for_one_connection(terminal: Terminal, server: ZooKeeperServer) -> None:
    """Wait until the idle session has exactly one connection. After a stall it may have to reconnect."""

    def connected() -> bool:
        of_all = [
            found.status
            for process in psutil.Process(
                terminal.pid
            ).children()  # not the subprocess that checks the health
            for found in process.net_connections()
            if found.raddr and found.raddr.port == server.port
        ]
        return of_all == [psutil.CONN_ESTABLISHED]

    terminal.until(is_at_prompt, "waits for the next command")
    eventually(connected, "there is one connection")


def test_tab_completes_ids_and_all_commands_share_one_session(
    zookeeper_server: ZooKeeperServer, tmp_path: Path
) -> None:
    uri = f"zk+hierarchical://{zookeeper_server.hosts}/repl"
    assert bkctl("cluster", "init", "-u", uri).returncode == 0
    places = {f"XDG_{name}_HOME": str(tmp_path / name) for name in ("CONFIG", "STATE", "CACHE")}
    command = [sys.executable, "-m", "bkctl", "-u", uri, "repl"]
    with Terminal(command, 160, 40, places) as terminal:
        terminal.shows("repl>")
        terminal.type("autorec\tof\t\r")
        terminal.shows("autorecovery off", "nothing is re-replicated until")
        wait_for_one_connection(terminal, zookeeper_server)
        terminal.type("cluster info -o json\r")
        terminal.shows('"instance_id":')
        wait_for_one_connection(terminal, zookeeper_server)
        terminal.type("exit\r")
        terminal.shows("ENDED 0")
    history = (tmp_path / "STATE/bkctl/history").read_text().splitlines()
    assert history[0].split() == ["autorecovery", "off"]
    assert history[-1] == "exit"


class Shell:
    """Enters lines, each on an empty screen."""

    def __init__(self, terminal, uri, directory):
        self.terminal, self.uri, self.directory = terminal, uri, directory
        self._numbers = itertools.count()

    def start(self, line, *shown):
        marker = f"line-{next(self._numbers)}"
        self.terminal.until(is_at_prompt, "waits for the next command")
        self.terminal.type(f"clear; !echo {marker}-begins; {line}\r")
        self.terminal.until(lambda text: text.startswith(f"{marker}-begins"), "the line has begun")
        return self.terminal.shows(*shown)

    def finish(self, *shown):
        self.terminal.shows(*shown)
        return self.terminal.until(is_at_prompt, "waits for the next command")

    def run(self, line, *shown):
        self.start(line)
        return self.finish(*shown)

    def answer(self, line, prompt, answer, *shown):
        self.start(line, prompt)
        self.terminal.type(f"{answer}\r")
        return self.finish(*shown)

    @property
    def process(self):
        return psutil.Process(self.terminal.pid).children(recursive=True)[0]


@pytest.fixture(params=["sqlite", "zookeeper"])
def shell(request, tmp_path):
    uri = f"sqlite://{tmp_path}/metadata.db"
    if request.param == "zookeeper":
        hosts = request.getfixturevalue("zookeeper_server").hosts
        uri = f"zk+hierarchical://{hosts}/{tmp_path.name}"
    places = {f"XDG_{name}_HOME": str(tmp_path / name) for name in ("CONFIG", "STATE", "CACHE")}
    environment = places | {"TERM": "tmux-256color", "SHELL": "/bin/sh", "BKCTL_PAGER": "wc -l; echo paged"}
    command = ["env", "-C", str(tmp_path), sys.executable, "-m", "bkctl", "-u", uri, "repl"]
    with Cluster(tmp_path, 1, uri=uri), Terminal(command, 160, 30, environment) as terminal:
        terminal.shows(f"Cluster {uri}", "Try 'health'")
        terminal.until(
            lambda text: is_at_prompt(text) and "checking" not in text, "the first check has ended"
        )
        yield Shell(terminal, uri, tmp_path)


def test_the_status_line_shows_the_health(shell):
    def is_healthy():  # on a busy machine, a check may find a slow journal or time out
        shell.run("health")
        return " healthy " in shell.terminal.until(lambda text: "checking" not in text, "the check has ended")

    eventually(is_healthy, "the status line shows that the cluster is healthy")


def test_the_life_of_a_ledger_needs_no_id_and_leaves_the_shell_working(shell):
    terminal = shell.terminal
    shell.run("ledger create -E 1 --id 77", "ledger 77: created", "$_ = 77")
    shell.start("ledger write $_ --keep-open", "until Ctrl-D")
    terminal.type("first entry\r")
    terminal.press("C-d")
    shell.finish("wrote 1 entry")
    shell.start("ledger tail $_; version", "first entry")
    terminal.press("C-c")
    assert "VERSION" not in shell.finish("exit code 130").upper()
    shell.answer("ledger fence $_", "[y/N]", "y", "ledger 77: fenced")
    shell.start("top", "Overview")
    terminal.press("q")
    shell.finish()
    shell.answer("ledger recover $_", "[y/N]", "y", "ledger 77: closed at entry 0")
    shell.run("ledger read $_ && explain none || ledger delete $_ --confirm 1", "first entry", "77: deleted")
    shell.answer("undo apply last", "[y/N]", "y", "as before")
    shell.run("ledger create -E 9; ledger delete $_ --confirm 1", "$_ has no value yet")
    shell.process.send_signal(signal.SIGTERM)  # no command has left its handler behind
    terminal.shows("ENDED 143")


def test_pipes_settings_the_pager_and_the_editor(shell):
    terminal = shell.terminal
    shell.run("seq 100 | ledger write -E 1 --id 4711 > written", "$_ = 4711")
    assert "CLOSED" in (shell.directory / "written").read_text()
    shell.run("ledger read $_ --raw | tail -1 | tr 0 x; ledger read $_ --raw > copy", "1xx")
    shell.run("ledger write -E 1 < copy; ledger list -o name | ledger verify -", "2 ledgers, 200 entries")
    shell.run("ledger read 4711 > /dev/full; ledger read 4711 --raw | true; version", "No space left")
    shell.run("ledger read 4711", "101\npaged")
    assert "paged" not in shell.run(
        "set pager off; set output csv; set timing on; bookie list; set timing off", "bookie-1,rw", "took "
    )

    terminal.type("ledger show 47")
    terminal.shows("4711")
    terminal.press("C-u")
    terminal.type("bookie show ")
    terminal.shows("bookie-1  writable")
    terminal.press("C-u")
    terminal.type("ledger reco")
    terminal.shows("Fence ledgers, find and replicate")
    assert "\x1b[1mledger" in terminal.colored_text
    terminal.press("C-u")
    terminal.type("clear; !echo line-0")
    terminal.shows("line-0-begins; seq 100 | ledger write")  # a suggestion from the history
    terminal.press("C-c")

    assert "-o csv" in shell.run(
        f"context add other '{shell.uri}' --read-only; use other", "other ro>", " read-only "
    )
    shell.run("ledger delete 4711 --confirm 1", "is read-only here")
    terminal.type("help # password=secret\r")
    shell.finish("use CONTEXT")
    terminal.press("C-d")
    terminal.shows("ENDED 0")
    assert "secret" not in (shell.directory / "STATE/bkctl/history").read_text()


def test_keys_and_commands_work_without_a_cluster(tmp_path):
    places = {f"XDG_{name}_HOME": str(tmp_path / name) for name in ("CONFIG", "STATE", "CACHE")}
    with socket.create_server(("127.0.0.1", 0)) as silent:
        uri = f"zk://127.0.0.1:{silent.getsockname()[1]}/silent"
        with Terminal([sys.executable, "-m", "bkctl", "-u", uri, "repl"], 100, 24, places) as terminal:
            terminal.shows("checking …")
            terminal.type("ledger show \t12345")
            terminal.shows("> ledger show 12345")
            terminal.type("\x15explain 4\r")
            terminal.shows("safety check")
            terminal.type("exit 3\r")
            terminal.shows("ENDED 3")


def test_a_command_after_an_expired_session_gets_a_new_one(zookeeper_server, tmp_path):
    uri = f"zk+hierarchical://{zookeeper_server.hosts}/expired"
    assert bkctl("cluster", "init", "-u", uri).returncode == 0
    places = {f"XDG_{name}_HOME": str(tmp_path / name) for name in ("CONFIG", "STATE", "CACHE")}
    with Terminal([sys.executable, "-m", "bkctl", "-u", uri, "repl"], 160, 30, places) as terminal:
        shell = Shell(terminal, uri, tmp_path)
        shell.run("autorecovery off", "nothing is re-replicated until")
        process = shell.process

        def states():
            return {each.status for each in process.net_connections() if each.raddr}

        process.suspend()
        eventually(lambda: states() == {psutil.CONN_CLOSE_WAIT}, "the server has expired the session")
        process.resume()
        assert "exit code" not in shell.run("autorecovery on; ledger list --count", "\n0\n")

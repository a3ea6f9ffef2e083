"""`bkctl top` in a real terminal (tmux), before a real cluster."""

import json
import os
import re
import shutil
import signal
import subprocess
import threading
from collections.abc import Iterator
from contextlib import closing
from itertools import dropwhile
from pathlib import Path

import psutil
import pytest

from bkctl.monitoring.recording import Recording
from bkctl.tui.actions import Selection, actions_on
from tests.integration.terminal import Terminal
from tests.support.bookie_process import bkctl
from tests.support.child_site import python_path
from tests.support.cluster import Cluster
from tests.support.command_line import COMMAND, COMMAND_TIMEOUT_S
from tests.support.polling import eventually
from tests.unit.tui import recorded

pytestmark = pytest.mark.long

RESTORED = {"alternate_on": "0", "cursor_flag": "1", "mouse_any_flag": "0"}


@pytest.fixture(autouse=True)
def _tmux() -> None:
    assert shutil.which("tmux"), "these tests need tmux: apt-get install tmux"


@pytest.fixture(scope="module")
def recording(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("recorded") / "cluster.jsonl"
    recorded.record(path)
    return path


@pytest.fixture
def cluster(tmp_path: Path, uri: str) -> Iterator[Cluster]:
    with Cluster(tmp_path, 4, uri=uri) as started:
        yield started


@pytest.fixture
def writer(cluster: Cluster, uri: str) -> "Iterator[subprocess.Popen[bytes]]":
    """Adds 200 entries per second to one ledger, until it is closed."""
    process = subprocess.Popen(
        [*COMMAND, "ledger", "write", "-u", uri], stdin=subprocess.PIPE, stdout=subprocess.DEVNULL
    )
    stop = threading.Event()

    def feed() -> None:
        assert process.stdin is not None
        while not stop.wait(0.05):
            process.stdin.write(b"an entry\n" * 10)
            process.stdin.flush()

    thread = threading.Thread(target=feed)
    thread.start()
    try:
        yield process
    finally:
        stop.set()
        thread.join()
        process.communicate(timeout=COMMAND_TIMEOUT_S)


def environment(tmp_path: Path, **changes: str) -> dict[str, str]:
    return {
        "XDG_CONFIG_HOME": str(tmp_path),
        "TERM": "tmux-256color",
        "PYTHONPATH": python_path(os.getcwd()),
    } | changes


def top(*arguments: str) -> list[str]:
    return [*COMMAND, "top", *arguments]


def test_a_bookie_dies_under_a_writer_and_the_view_shows_it(
    cluster: Cluster,
    writer: "subprocess.Popen[bytes]",
    uri: str,
    tmp_path: Path,
) -> None:
    """1. Only autorecovery is missing.  2. The ledger that is written.  3. One of its bookies is killed:
    down, another ensemble, an event.  4. Keys and sizes.  5. The terminal is as it was before."""
    kept = tmp_path / "kept.jsonl"
    command = top("-u", uri, "--refresh", "1", "--record", str(kept))
    with Terminal(command, 100, 30, environment(tmp_path)) as terminal:
        terminal.shows("! degraded", "4 rw", "autorecovery is not running", "ENSEMBLE")
        terminal.press("4")
        terminal.shows("open", "3/3/2")
        terminal.press("Enter")
        shown = terminal.shows("Ledgers › Ledger 0", "segments (1)", "all")
        victim = next(bookie for bookie in cluster if f" {bookie.name} " in shown)
        victim.kill()
        terminal.shows("segments (2)", "✗ unhealthy")  # down, or already lost
        terminal.press("9")
        terminal.shows("ensemble_changed", "from entry", "✗ bookie_", victim.name)
        terminal.press("2")
        terminal.until(
            lambda text: any(victim.name in line and "✗" in line for line in text.splitlines()), "lost"
        )
        terminal.press("?")
        terminal.shows("help: Bookies")
        terminal.press("Escape")
        terminal.until(lambda text: "help:" not in text, "the help is closed")
        terminal.press("/")
        terminal.shows("filter: words")
        terminal.press("x", "y", "z")
        terminal.shows("/xyz", "0 of 4")
        terminal.press("Escape")  # alone: with another key at once it would be that key with Alt
        terminal.until(lambda text: "xyz" not in text, "the filter is gone")
        terminal.press("p")
        terminal.shows("paused")
        terminal.press("p", "1")
        terminal.shows("Overview", "✗ BOOKIE_")
        terminal.resize(20, 10)
        terminal.shows("needs 60x16")
        terminal.resize(160, 48)
        terminal.shows("Overview", "✗ BOOKIE_", "busiest open ledgers", " ✗ 0 ", "ledger 0 ensemble changed")
        terminal.press("q")
        terminal.shows("ENDED 0")
        assert terminal.modes == RESTORED
    assert conditions_in(kept, victim.name)[-1] in ("down", "lost")
    assert "rw" in conditions_in(kept, victim.name)


def conditions_in(path: Path, bookie_id: str) -> list[str]:
    """Return the condition of a bookie in each recorded snapshot that has a list of bookies."""
    with closing(Recording(path)) as recording:
        snapshots = [recording.snapshot(index) for index in range(len(recording))]
    # On a busy machine, the first snapshots are published before the list of bookies has been read.
    listed = [s.bookie(bookie_id) for s in dropwhile(lambda each: each.membership.read_ms is None, snapshots)]
    assert None not in listed, "a bookie with a cookie is always listed"
    return [bookie.condition for bookie in listed if bookie is not None]


def bookie_action(title: str) -> int:
    return [action.title for action in actions_on(Selection("bookie", ("b",)))].index(title)


def test_actions_reach_bookies_and_ledgers_and_nothing_where_it_is_read_only(
    cluster: Cluster, uri: str, tmp_path: Path
) -> None:
    """1. A bookie is made read-only, and writable again.  2. An open ledger is recovered, after its
    prompt.  3. Its rows are saved, the view recorded.  4. With --read-only none of that is offered."""
    names = sorted(bookie.name for bookie in cluster)
    assert bkctl("ledger", "create", "-u", uri).returncode == 0
    command = ["sh", "-c", f'cd {tmp_path} && exec "$@"', "sh", *top("-u", uri, "--refresh", "1")]
    with Terminal(command, 120, 30, environment(tmp_path)) as terminal:
        terminal.shows("4 rw")
        terminal.press("2")
        terminal.shows(f"▸ {names[0]}")
        terminal.press("a")
        terminal.shows(f"bookie {names[0]}", "make read-only")
        terminal.press("Down", "Down", "Enter")
        terminal.shows(f"bookie probe {names[0]}", "exit code 0")
        terminal.press("q")
        terminal.until(lambda text: "exit code" not in text, "the check is closed")
        terminal.press("a")
        terminal.shows("make read-only")
        terminal.press(*["Down"] * bookie_action("make read-only"), "Enter")
        terminal.shows("$ bkctl -u ", f"bookie readonly on {names[0]}", "Press y to run it")
        terminal.press("y")
        terminal.shows("3 rw 1 ro", "u: undo")
        terminal.press("u")
        terminal.shows(f"bookie readonly off {names[0]}", "Press y to run it")
        terminal.press("y")
        terminal.shows("4 rw", "r: run again")
        terminal.press("q")

        terminal.press("4")
        terminal.shows("▸        0  open")
        terminal.press("R")
        terminal.shows(" rec ")
        terminal.press("a")
        terminal.shows("recover and close")
        terminal.press("C")
        terminal.shows("ledger recover 0", "Press y to run it")
        terminal.press("y")
        terminal.shows("[y/N]")
        terminal.press("y", "Enter")
        terminal.shows("exit code 0")
        terminal.press("q")
        terminal.shows("0  closed")
        terminal.press("o")
        terminal.shows("bkctl-ledgers-")
        terminal.press("Enter")
        terminal.shows("saved")
        terminal.press("q")
        terminal.shows("ENDED 0")
    (saved,) = tmp_path.glob("bkctl-ledgers-*.json")
    (row,) = json.loads(saved.read_text())["items"]
    assert (row["ledger_id"], row["state"]) == (0, "CLOSED")
    (recorded_path,) = tmp_path.glob("bkctl-top-*.jsonl")
    recording = Recording(recorded_path)
    assert len(recording) >= 1
    recording.close()

    with Terminal(top("-u", uri, "--read-only"), 120, 30, environment(tmp_path)) as terminal:
        terminal.shows("4 rw")
        terminal.press("2")
        terminal.shows(f"▸ {names[0]}")
        terminal.press("a")
        shown = terminal.shows("read-only: nothing is changed", "explain read-only state")
        assert "make read-only" not in shown


def test_one_snapshot_of_a_running_cluster(cluster: Cluster, uri: str) -> None:
    result = bkctl("top", "--once", "-u", uri, "-o", "json", "--filter", "state=ok")
    assert result.returncode == 0, result.stderr
    assert result.stdout.count(b'"state":"rw"') >= 4
    assert b'"source":"admin"' in result.stdout
    assert b'"per_second":0.0' in result.stdout  # rates need two looks


def test_a_context_switch_leaves_nothing_of_the_old_cluster(uri: str, tmp_path: Path) -> None:
    """The variables and files of the first cluster do not reach the second view, but --read-only does."""
    other, secret = f"sqlite://{tmp_path}/other.db", tmp_path / "first.conf"
    secret.write_text("bkctl.adminToken=env:HOME\n")
    for each in (uri, other):
        assert bkctl("cluster", "init", "-u", each).returncode == 0
    contexts = {"gone": f"sqlite://{tmp_path}/missing/gone.db", "other": other}
    (tmp_path / "bkctl").mkdir()
    (tmp_path / "bkctl" / "contexts.json").write_text(
        json.dumps({"contexts": {name: {"metadata_uri": each} for name, each in contexts.items()}})
    )
    first = environment(tmp_path, BKCTL_METADATA_URI=uri, BKCTL_CLIENT_CONF=str(secret))
    with Terminal(between_stty(top("--read-only")), 100, 30, first) as terminal:
        terminal.shows(Path(uri).name, "NO_WRITABLE_BOOKIE")
        terminal.press("c")
        terminal.shows("switch to a context", "gone")
        terminal.press("Enter")
        terminal.shows("switch to gone anyway?")
        terminal.press("n")
        terminal.until(lambda text: "anyway?" not in text, "the question is closed")
        terminal.press("c")
        terminal.shows("switch to a context", "gone")
        terminal.press("Down", "Enter")
        terminal.shows("bkctl top other", "NO_WRITABLE_BOOKIE")
        process = psutil.Process(terminal.pid).children(recursive=True)[-1]
        assert {"--context=other", "--read-only"} <= set(process.cmdline())
        assert not {"BKCTL_METADATA_URI", "BKCTL_CLIENT_CONF"} & set(process.environ())
        databases = {Path(file.path).name for file in process.open_files() if file.path.endswith(".db")}
        assert databases == {"other.db"}
        terminal.press("q")
        terminal.shows("ENDED 0", "STTY SAME")
        assert terminal.modes == RESTORED


def between_stty(command: list[str]) -> list[str]:
    """The command, and then a word on whether the line discipline is as it was."""
    script = 'b=$(stty -g); "$@"; c=$?; test "$b" = "$(stty -g)" && echo STTY SAME; exit $c'
    return ["sh", "-c", script, "sh", *command]


@pytest.mark.parametrize("keys", [("q",), ("C-c",), ("o", "C-c"), ("4", "/", "C-c"), ("z", "q")])
def test_quitting_restores_the_terminal(recording: Path, tmp_path: Path, keys: tuple[str, ...]) -> None:
    command = between_stty(top("--replay", str(recording)))
    with Terminal(command, 80, 24, environment(tmp_path)) as terminal:
        terminal.shows("Overview", "replay")
        assert terminal.modes["alternate_on"] == "1"
        terminal.press(*keys)
        terminal.shows("ENDED 0", "STTY SAME")
        assert terminal.modes == RESTORED


@pytest.mark.parametrize(
    ("number", "code"), [(signal.SIGTERM, 143), (signal.SIGHUP, 143), (signal.SIGINT, 130)]
)
def test_signals_restore_the_terminal(
    recording: Path, tmp_path: Path, number: signal.Signals, code: int
) -> None:
    command = between_stty(top("--replay", str(recording)))
    with Terminal(command, 80, 24, environment(tmp_path)) as terminal:
        terminal.shows("replay")
        programs = psutil.Process(terminal.pid).children(recursive=True)
        (program,) = [process for process in programs if "--replay" in process.cmdline()[3:5]]
        program.send_signal(number)
        terminal.shows(f"ENDED {code}", "STTY SAME")
        assert terminal.modes == RESTORED


@pytest.mark.parametrize("key", ["2", "o"])
def test_a_terminal_that_is_closed_ends_the_view(recording: Path, tmp_path: Path, key: str) -> None:
    with Terminal(top("--replay", str(recording)), 80, 24, environment(tmp_path)) as terminal:
        terminal.shows("replay")
        terminal.press(key)
        programs = psutil.Process(terminal.pid).children(recursive=True)
        assert programs
    _, alive = psutil.wait_procs(programs, timeout=COMMAND_TIMEOUT_S)
    assert not alive


def test_every_key_of_every_screen_in_a_terminal(recording: Path, tmp_path: Path) -> None:
    """Also while it is made as small as 20x5, and large again."""
    crumbs = {"1": "Overview", "2": "Bookies", "4": "Ledgers", "6": "Replication", "7": "Disk & GC",
              "9": "Events", "3": "Bookies › Bookie", "5": "Ledgers › Ledger 1042"}  # fmt: skip
    words = ("s", "S", "<", ">", "g", "G", "t", "x", "w", "Left", "Right", "w", "z", "Tab", "z", "p", "]",
             "[", "Space", "+", "-", "r", "Down", "Up", "PgDn", "PgUp", "Home", "End")  # fmt: skip
    with Terminal(top("--replay", str(recording)), 80, 24, environment(tmp_path)) as terminal:
        terminal.shows("replay")
        for key, place in crumbs.items():
            terminal.press(key)
            terminal.shows(f"  {place}")
            terminal.press(*words)
            terminal.press("?")
            terminal.shows("help: ")
            terminal.resize(20, 5)
            terminal.resize(80, 24)
            terminal.press("x")  # closes it
            terminal.until(lambda text: "help: " not in text, "the help is closed")
            terminal.resize(20, 5)
            terminal.shows("20x5: needs 60x16")
            terminal.resize(80, 24)
            terminal.shows(f"  {place}")
        terminal.press("q")
        terminal.shows("ENDED 0")
        assert terminal.modes == RESTORED


def test_clusters_without_a_context_are_named_at_80_columns(tmp_path: Path) -> None:
    """The two paths differ only in the part that the header omits."""
    headers = set()
    for name in ("prod", "test"):
        path = tmp_path / name / "a-directory-with-a-long-name" / "metadata.db"
        path.parent.mkdir(parents=True)
        assert bkctl("cluster", "init", "-u", f"sqlite://{path}").returncode == 0
        with Terminal(top("-u", f"sqlite://{path}"), 80, 24, environment(tmp_path)) as terminal:
            headers.add(terminal.shows("/metadata.db ", "0 rw", "no bookie is writable").partition("\n")[0])
    assert len(headers) == 2


def test_a_recording_names_and_addresses_its_own_cluster(recording: Path, tmp_path: Path) -> None:
    other = environment(tmp_path, BKCTL_METADATA_URI=f"sqlite://{tmp_path}/other.db")
    with Terminal(top("--replay", str(recording)), 160, 48, other) as terminal:
        terminal.shows("bkctl top zk1:2181/ledgers", " rw ")
        terminal.press("x")
        terminal.shows("bkctl -u 'zk+hierarchical://zk1:2181;zk2:2181/ledgers'")


def test_a_pipe_is_not_a_terminal(recording: Path, tmp_path: Path) -> None:
    command = ["sh", "-c", '"$@" | cat; exit 0', "sh", *top("--replay", str(recording))]
    with Terminal(command, 120, 24, environment(tmp_path)) as terminal:
        assert "top needs a terminal; use 'bkctl top --once'" in terminal.shows("ENDED 0")


@pytest.mark.parametrize("term", ["dumb", ""])
def test_a_dumb_terminal_gets_one_line(recording: Path, tmp_path: Path, term: str) -> None:
    command = top("--replay", str(recording))
    with Terminal(command, 120, 24, environment(tmp_path, TERM=term)) as terminal:
        text = terminal.shows("ENDED 2")
        assert "cannot show top; use 'bkctl top --once', or 'bkctl cluster status'" in text


@pytest.mark.parametrize("no_color", [False, True], ids=["colours", "NO_COLOR"])
def test_no_color_keeps_the_colours_of_the_terminal(recording: Path, tmp_path: Path, no_color: bool) -> None:
    wanted = {"NO_COLOR": "1"} if no_color else {}
    command = top("--replay", str(recording))
    with Terminal(command, 80, 24, environment(tmp_path, COLORTERM="truecolor", **wanted)) as terminal:
        terminal.shows("Overview", "replay")
        colors = {
            tuple(code.split(";")[2:5])
            for code in terminal.colored_text.replace("\x1b[", "m").split("m")
            if code.startswith(("38;2;", "48;2;"))
        }
        assert bool(colors) != no_color, colors


def test_the_terminal_theme_is_remembered_and_paints_no_fixed_colour(recording: Path, tmp_path: Path) -> None:
    command, variables = top("--replay", str(recording)), environment(tmp_path, COLORTERM="truecolor")
    with Terminal(command, 120, 35, variables) as terminal:
        terminal.shows("Overview", "replay")
        terminal.type("tttq")
        terminal.shows("ENDED 0")
    with Terminal(command, 120, 35, variables) as terminal:
        for keys, text in ("", "Overview"), ("5", "replicas"), ("6", "re-replication"), ("a", "ACTION"):
            terminal.shows("replay")
            terminal.type("5" * (keys == "a") + keys)
            terminal.shows(text)
            assert not re.search(r"[34]8;2;", terminal.colored_text), keys


def test_20_columns_say_what_is_needed(recording: Path, tmp_path: Path) -> None:
    misled = environment(tmp_path, COLUMNS="80", LINES="24")  # as shells export them
    with Terminal(top("--replay", str(recording)), 20, 10, misled) as terminal:
        terminal.shows("20x10: needs 60x16")
        terminal.press("q")
        terminal.shows("ENDED 0")


def test_stopping_and_continuing_adds_no_threads(uri: str, tmp_path: Path) -> None:
    assert bkctl("cluster", "init", "-u", uri).returncode == 0
    command = ["sh", "-c", '"$@"; stty -a | grep -o " -*icanon"', "sh", *top("-u", uri)]
    with Terminal(command, 100, 30, environment(tmp_path)) as terminal:
        terminal.shows("NO_WRITABLE_BOOKIE")
        process = psutil.Process(terminal.pid).children(recursive=True)[-1]
        before = process.num_threads()
        for stop in (signal.SIGSTOP, signal.SIGTSTP, signal.SIGSTOP, signal.SIGSTOP):
            known = {thread.id for thread in process.threads()}
            process.send_signal(stop)
            eventually(lambda: process.status() == psutil.STATUS_STOPPED, "it has stopped")
            process.send_signal(signal.SIGCONT)
            eventually(
                lambda known=known: len({thread.id for thread in process.threads()} - known) >= 2,
                "it reads and writes the terminal again",
            )
            terminal.press("2")
            terminal.until(lambda text: "NO_WRITABLE_BOOKIE" not in text, "it takes keys")
            terminal.press("1")
            terminal.shows("NO_WRITABLE_BOOKIE")
        assert process.num_threads() == before
        terminal.press("q")
        assert " icanon" in terminal.shows("ENDED 0")
        assert terminal.modes == RESTORED

"""Writers, followers and subscribers in pipelines, against one bookie."""

import errno
import io
import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from bkctl.cli.shared.payload_sinks import RawPayloadSink
from bkctl.streams import BlockingLogNamespace, Dlsn, LedgerShape
from tests.support.command_line import CommandLine
from tests.support.polling import TIMEOUT_S, eventually
from tests.support.sweeps import sweep
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.json_output import items
from tests.unit.cli.threaded_bookie import ThreadedBookie

pytestmark = pytest.mark.slow

Process = subprocess.Popen[bytes]

READ = ("log", "read", "jobs", "--subscriber", "me", "--raw")
FOLLOW = ("log", "tail", "-f", "jobs", "--subscriber", "me", "--raw")


@pytest.fixture(autouse=True)
def _cluster(uri: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setenv("BKCTL_METADATA_URI", uri)
    with ThreadedBookie(uri, tmp_path / "bookie"):
        yield


@pytest.fixture
def processes(tmp_path: Path) -> Iterator[CommandLine]:
    command_line = CommandLine.below(tmp_path)
    yield command_line
    command_line.end_all()


def append(uri: str, *payloads: bytes) -> None:
    """Write one log segment of the stream `jobs`, and take the stream over if it has a writer."""
    with (
        BlockingLogNamespace(uri, bind=True, shape=LedgerShape(1, 1, 1)) as logs,
        logs.writer("jobs", take_over=True) as writer,
    ):
        writer.write_many(payloads)


def position(bkctl: Bkctl) -> str | None:
    return next((row["position"] for row in items(bkctl, "log", "subscribers", "jobs")), None)


def send(process: Process, line: bytes) -> None:
    assert process.stdin is not None
    process.stdin.write(line)
    process.stdin.flush()


def next_line(process: Process) -> bytes:
    assert process.stdout is not None
    return process.stdout.readline()


def hang_up(process: Process) -> None:
    assert process.stdout is not None
    process.stdout.close()


def errors(process: Process) -> str:
    assert process.stderr is not None
    return process.stderr.read().decode()


def give(monkeypatch: pytest.MonkeyPatch, path: Path, data: bytes) -> io.TextIOWrapper:
    path.write_bytes(data)
    stdin = path.open()
    monkeypatch.setattr("sys.stdin", stdin)
    return stdin


@pytest.mark.system
def test_a_ledger_writer_with_idle_input_exits_when_an_add_fails(
    bkctl: Bkctl, uri: str, processes: CommandLine
) -> None:
    writer = processes.start("ledger", "write", "--ids", "-u", uri)
    send(writer, b"one\n")
    assert next_line(writer).startswith(b'{"entry_id":0,"ledger_id":')
    assert bkctl("ledger", "recover", "0", "--yes").code == 0
    send(writer, b"two\n")
    assert writer.wait(TIMEOUT_S) == 8
    assert "stored up to entry 0" in errors(writer)


@pytest.mark.system
def test_an_idle_stream_writer_exits_when_it_is_taken_over(uri: str, processes: CommandLine) -> None:
    writer = processes.start("log", "write", "jobs", "--ids", "-u", uri)
    send(writer, b"one\n")
    assert next_line(writer) == b'{"dlsn":"1,0,0"}\n'
    append(uri, b"two")
    assert writer.wait(TIMEOUT_S) == 8
    assert "another writer has taken over stream jobs" in errors(writer)


@pytest.mark.system
def test_a_stream_writer_exits_when_its_positions_cannot_be_printed(uri: str, processes: CommandLine) -> None:
    writer = processes.start("log", "write", "jobs", "--ids", "-u", uri)
    hang_up(writer)
    send(writer, b"one\n")
    assert writer.wait(TIMEOUT_S) == 141
    assert "Traceback" not in errors(writer)


@pytest.mark.system
@pytest.mark.parametrize(
    "command",
    [
        "log tail -f jobs",
        "ledger tail 100",
        "events -f --since 1h --refresh 60",
        "ledger list --watch --refresh 60",
        "cluster status -w --refresh 60 -o jsonl",
    ],
)
def test_a_follower_exits_when_its_pipe_closes(
    bkctl: Bkctl, uri: str, processes: CommandLine, command: str, tmp_path: Path
) -> None:
    append(uri, b"finished")
    (tmp_path / "entry").write_text("finished")
    written = bkctl(
        "ledger", "write", "--id", "100", "--keep-open", "--entry-per", "file", f"{tmp_path}/entry"
    )
    assert written.code == 0
    follower = processes.start(*command.split(), "-u", uri)
    assert next_line(follower)
    hang_up(follower)
    assert follower.wait(TIMEOUT_S) == 141
    assert "Traceback" not in errors(follower)


def test_a_subscriber_continues_after_the_records_that_it_has_printed(bkctl: Bkctl, uri: str) -> None:
    append(uri, b"a", b"b", b"c", b"d", b"e")
    assert bkctl(*READ, "--limit", "2").out == "a\nb\n"
    assert [row["payload"] for row in items(bkctl, *READ[:-1], "--limit", "1")] == ["c"]
    assert bkctl(*READ, "--no-commit", "--read-only").out == "d\ne\n"
    assert bkctl("log", "tail", "jobs", "-n", "1", *READ[3:]).out == "d\ne\n"
    assert (bkctl(*READ).out, position(bkctl)) == ("", "1,0,4")


def test_a_new_subscriber_keeps_its_start_without_a_record(bkctl: Bkctl, uri: str) -> None:
    append(uri, b"old")
    tail = ("log", "tail", "jobs", "-n", "0", *READ[3:])
    assert bkctl(*tail).out == ""
    append(uri, b"new")
    assert bkctl(*tail).out == "new\n"


@sweep(
    ("command", "code"),
    [
        ("read --filter payload=b", 2),
        ("read --sort -txid --limit 1", 2),
        ("tail -f -o json", 2),
        ("tail -f --sort txid", 2),
        ("read --read-only", 4),
    ],
)
def test_options_that_prevent_a_correct_commit_are_rejected(
    bkctl: Bkctl, uri: str, command: str, code: int
) -> None:
    append(uri, b"a", b"b")
    result = bkctl("log", *command.split(), "jobs", "--subscriber", "me")
    assert (result.code, result.out, position(bkctl)) == (code, "", None)


def test_a_failed_write_commits_only_the_earlier_records(
    bkctl: Bkctl, uri: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    append(uri, b"a")
    append(uri, b"b")
    flushes = iter([None, OSError(errno.ENOSPC, "No space left on device")])

    def flush(sink: object) -> None:
        if error := next(flushes):
            raise error

    monkeypatch.setattr(RawPayloadSink, "flush", flush)
    assert (bkctl(*READ).code, position(bkctl)) == (1, "1,0,0")


def test_a_commit_that_is_due_precedes_the_next_batch(
    bkctl: Bkctl, uri: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A slow reader of the pipe blocks the event loop, so a commit in the background would not finish."""
    append(uri, b"a")
    append(uri, b"b")
    monkeypatch.setattr("bkctl.cli.commands.log.subscription.COMMIT_INTERVAL_S", 0)
    committed = []
    with BlockingLogNamespace(uri) as logs:
        monkeypatch.setattr(
            RawPayloadSink, "write", lambda *_: committed.append(logs.upkeep("jobs").position("me"))
        )
        assert bkctl(*READ).code == 0
    assert committed == [None, Dlsn(1, 0, 0)]


def test_a_subscriber_learns_once_of_truncated_records(bkctl: Bkctl, uri: str) -> None:
    append(uri, b"a", b"b")
    append(uri, b"c")
    assert bkctl(*READ, "--limit", "1").out == "a\n"
    with BlockingLogNamespace(uri) as logs:
        logs.truncate("jobs", Dlsn(3, 0, 0))
    result = bkctl(*READ)
    assert (result.code, result.out, "truncated" in result.err) == (7, "", True)
    append(uri, b"d")
    result = bkctl(*READ)
    assert (result.code, result.out, result.err) == (0, "d\n", "")


@pytest.mark.system
def test_records_that_stay_in_a_closed_pipe_are_not_committed(
    bkctl: Bkctl, uri: str, processes: CommandLine
) -> None:
    append(uri, b"a", b"b")
    reader = processes.start(*READ, "-u", uri)
    assert reader.stdout is not None
    assert os.read(reader.stdout.fileno(), 2) == b"a\n"
    hang_up(reader)
    assert (reader.wait(TIMEOUT_S), position(bkctl)) == (141, None)


@pytest.mark.system
def test_a_follower_waits_for_its_stream_and_commits_while_it_runs(
    bkctl: Bkctl, uri: str, processes: CommandLine
) -> None:
    follower = processes.start(*FOLLOW, "-F", "-n", "0", "-u", uri)
    assert follower.stderr is not None
    assert follower.stderr.readline() == b"waiting for stream jobs to be created\n"
    append(uri, b"a")
    assert next_line(follower) == b"a\n"
    eventually(lambda: position(bkctl) == "1,0,0")
    follower.kill()

    follower = processes.start(*FOLLOW, "-u", uri)
    append(uri, b"b")
    assert next_line(follower) == b"b\n"
    follower.send_signal(signal.SIGTERM)
    assert (follower.wait(TIMEOUT_S), position(bkctl)) == (143, "2,0,0")


def test_a_dash_is_an_entry_from_stdin(bkctl: Bkctl, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("-").write_text("file")
    with give(monkeypatch, tmp_path / "stdin", b"two\nlines"):
        assert bkctl("ledger", "write", "--entry-per", "file", "-", "-").code == 2
        assert bkctl("ledger", "write", "--entry-per", "file", "-", "./-").code == 0
    assert [row["payload"] for row in items(bkctl, "ledger", "read", "0")] == ["two\nlines", "file"]


def test_a_dash_is_a_file_from_stdin(bkctl: Bkctl, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert bkctl("metadata", "backup", str(tmp_path / "backup.gz")).code == 0
    backup = (tmp_path / "backup.gz").read_bytes()
    with give(monkeypatch, tmp_path / "stdin", backup):
        assert items(bkctl, "metadata", "diff", str(tmp_path / "backup.gz"), "-") == []
    with give(monkeypatch, tmp_path / "stdin", b"secret\n"):
        assert "stdin cannot provide both" in bkctl("ledger", "write", "--password-file", "-").err
    with give(monkeypatch, tmp_path / "stdin", b"secret\n"):
        assert bkctl("ledger", "create", "--password-file", "-").code == 0
    for password, code in (("secret", 0), ("guess", 5)):
        monkeypatch.setenv("BKCTL_LEDGER_PASSWORD", password)
        assert bkctl("ledger", "read", "0").code == code


def test_a_dash_is_a_list_of_names(bkctl: Bkctl, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with give(monkeypatch, tmp_path / "stdin", b"a\nb,c  # a comment\n"):
        assert bkctl("log", "create", "-").code == 0
    assert bkctl("log", "list", "-o", "name").out == "a\nb,c\n"
    with give(monkeypatch, tmp_path / "stdin", bkctl("bookie", "list", "-o", "name").out.encode()):
        assert items(bkctl, "bookie", "ping", "-", "-n", "1")
    for command in ("log lag -", "bookie maintenance stop -", "gc run -"):
        with give(monkeypatch, tmp_path / "stdin", b""):
            result = bkctl(*command.split(), "-o", "json")
        assert (result.code, json.loads(result.out)["items"], "nothing to do" in result.err) == (0, [], True)


@pytest.mark.parametrize("command", ["ledger write", "ledger write 3", "log write jobs"])
def test_text_as_an_argument_shows_how_to_write_a_line(bkctl: Bkctl, command: str) -> None:
    result = bkctl(*command.split(), "hello", "world")
    assert (result.code, f"echo 'hello world' | bkctl {command}\n" in result.err) == (2, True)


@pytest.mark.system
@pytest.mark.parametrize("command", ["ledger write", "log write jobs"])
def test_a_writer_on_a_terminal_mentions_ctrl_d(
    bkctl: Bkctl, command: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    keyboard, terminal = os.openpty()
    with open(keyboard, "wb", buffering=0) as keys, open(terminal) as stdin:
        monkeypatch.setattr(sys, "stdin", stdin)
        keys.write(b"hello\n\x04")
        result = bkctl(*command.split())
    assert (result.code, "reading lines from the terminal until Ctrl-D" in result.err) == (0, True)

"""Properties of every command: its formats, and its handling of closed pipes, signals and bad input."""

import contextlib
import io
import json
import os
import re
import signal
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from bkctl.__main__ import main
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.options import Output
from bkctl.metadata.drivers.zookeeper import ZooKeeperTree
from tests.commands import EXAMPLES, RECORDS
from tests.integration.every_command import HOSTILE, SHAPES_FILE, Samples, run, samples
from tests.support.command_line import CommandLine, has_begun, interrupted
from tests.support.filter_check import all_columns_filterable
from tests.support.format_check import check_format
from tests.support.polling import eventually
from tests.support.socks_proxy import SocksServer, direct_hosts
from tests.unit.cli.declared_traits import ON_CLUSTER

SHAPES = json.loads(SHAPES_FILE.read_text())
WITH_STORE = [name for name, example in EXAMPLES.items() if name in ON_CLUSTER and not example.offline]

# These exit codes are valid results of a check, because a bookie of this cluster is stopped.
VERDICTS = {ExitCode.DONE, ExitCode.PARTIAL, ExitCode.UNHEALTHY, ExitCode.DEGRADED}

WORKS_S = 1.0  # by then the command is working; an earlier Ctrl-C is valid too

# For the tests that mostly wait. They get a second cluster, so that the run does not end on a single worker.
OWN_WORKER = pytest.mark.xdist_group("waiting")


@pytest.fixture(scope="module")
def made(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Samples]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_CONFIG_HOME", str(tmp_path_factory.mktemp("config")))
        patch.setenv("XDG_STATE_HOME", str(tmp_path_factory.mktemp("state")))
        for name in ("BKCTL_METADATA_URI", "BKCTL_CONTEXT", "BOOKIE_CONF"):
            patch.delenv(name, raising=False)
        with samples(tmp_path_factory.mktemp("cluster")) as made:
            yield made


@pytest.mark.parametrize("form", Output)
@pytest.mark.parametrize("command", EXAMPLES)
def test_every_format_has_the_golden_shape(made: Samples, command: str, form: Output) -> None:
    words, golden = made.command_line(command), SHAPES[command]
    with all_columns_filterable() if form is Output.JSON else contextlib.nullcontext():
        code, out, err = run([*words, "-o", form.value])
    assert code in VERDICTS, err
    keys = check_format(form, out, golden["kind"])
    assert [key for key in keys if not re.fullmatch(r"[a-z][a-z0-9_]*", key)] == []
    if keys and form is not Output.CSV:  # CSV has the declared columns instead
        assert keys == golden["keys"]


def on_a_terminal(words: list[str]) -> str:
    """Return what the command writes to a pseudo-terminal, on stdout and stderr."""
    master, slave = os.openpty()
    told: list[bytes] = []

    def read() -> None:
        with contextlib.suppress(OSError):  # the terminal is gone
            while data := os.read(master, 65536):
                told.append(data)

    reader = threading.Thread(target=read)
    reader.start()
    with (
        open(slave, "w", encoding="utf-8") as terminal,
        contextlib.redirect_stdout(terminal),
        contextlib.redirect_stderr(terminal),
    ):
        main(words)
    reader.join()
    os.close(master)
    return b"".join(told).decode()


@pytest.mark.parametrize(
    ("command", "form"),
    [(name, form) for name in EXAMPLES for form in ("default", "csv") if not name.startswith("bench")]
    + [(name, form) for name in ("ledger show", "ledger read", "ledger list") for form in ("wide", "yaml")],
)
def test_text_of_users_does_not_drive_the_terminal(made: Samples, command: str, form: str) -> None:
    words = made.command_line(command)
    told = on_a_terminal(words if form == "default" else [*words, "-o", form])
    assert told
    for piece in HOSTILE.split(" "):
        assert piece not in told
    assert re.findall("[\x00-\x08\x0b\x0c\x0e-\x1a\x1c-\x1f\x7f-\x9f\u202e]", told) == []


@pytest.mark.parametrize("command", [name for name in EXAMPLES if name != "version"])
def test_a_closed_pipe_ends_it_silently(made: Samples, command: str, monkeypatch: pytest.MonkeyPatch) -> None:
    reading, writing = os.pipe()
    os.close(reading)
    err = io.StringIO()
    with os.fdopen(writing, "w") as stdout:
        monkeypatch.setattr(sys, "stdout", stdout)
        monkeypatch.setattr(sys, "stderr", err)
        code = main([*made.command_line(command), "-o", "json"])
        monkeypatch.undo()
    assert code == ExitCode.CLOSED_PIPE, err.getvalue()
    assert "bkctl:" not in err.getvalue().replace("bkctl: note", "")
    assert "Traceback" not in err.getvalue()


@pytest.mark.parametrize("command", RECORDS)
def test_an_unknown_option_is_wrong_usage_in_one_line(command: str) -> None:
    code, out, err = run([*command.split(), "--nonsense"])
    assert (code, out) == (ExitCode.USAGE, "")
    assert err.startswith("bkctl: ")
    assert err.count("\n") == 1


@OWN_WORKER
@pytest.mark.parametrize("command", WITH_STORE)
def test_a_store_that_cannot_be_reached_is_reported_in_one_line(
    made: Samples, command: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nothing listens at ZooKeeper's address, and the timeout is shortened from 10 s."""
    start_tree = ZooKeeperTree.__init__

    def impatient(tree: ZooKeeperTree, servers: Any, **settings: Any) -> None:
        start_tree(tree, servers, **{**settings, "session_timeout_ms": 200})

    monkeypatch.setattr(ZooKeeperTree, "__init__", impatient)
    words = made.command_line(command, uri="zk://127.0.0.1:1/ledgers")
    verdict = EXAMPLES[command].without_store
    patience_s = "5" if verdict else "60"  # the others fail earlier
    code, _, err = run([*words, "--timeout", patience_s])
    assert code == (verdict or ExitCode.UNREACHABLE), err
    assert "Traceback" not in err
    if not verdict:
        assert len([line for line in err.splitlines() if line.startswith("bkctl: ")]) == 1, err


@pytest.mark.parametrize("command", WITH_STORE)
def test_no_connection_and_no_lookup_bypasses_the_proxy(made: Samples, command: str) -> None:
    """The second run names a ZooKeeper, and must stop at the proxy, which then requires a password."""
    words = made.command_line(command)
    with SocksServer() as proxy, direct_hosts() as direct:
        code, _, err = run([*words, "--proxy-url", proxy.url])
        assert code not in (ExitCode.UNREACHABLE, ExitCode.USAGE), err  # others depend on earlier tests
        assert proxy.targets or command not in ("ledger read", "gc status", "health", "bookie ping")
        proxy.login = b"user", b"password"
        if command != "cluster wait-healthy":  # it would wait for the store
            code, out, err = run([*words[:-1], "zk://zk.cluster.test:2181/ledgers", "--proxy-url", proxy.url])
            assert code == ExitCode.UNREACHABLE, err
            assert f"the proxy {proxy.url} requires authentication" in " ".join((out + err).split())
    assert direct == set()


@OWN_WORKER
@pytest.mark.parametrize("command", [name for name, example in EXAMPLES.items() if example.endless])
def test_ctrl_c_ends_it_with_130_and_no_traceback(made: Samples, command: str, tmp_path: Path) -> None:
    words = [made._word(word) for word in EXAMPLES[command].endless.split()]
    line = CommandLine.below(tmp_path)
    process = line.start(*command.split(), *words, "-u", made.uri)
    try:
        eventually(lambda: process.poll() is not None or has_begun(process), "it has begun")
        time.sleep(WORKS_S)  # it must not end by itself
        assert process.poll() is None, process.communicate()
        code, _, err = interrupted(process, signal.SIGINT)
        assert code == ExitCode.INTERRUPTED, err
        assert b"Traceback" not in err
    finally:
        line.end_all()

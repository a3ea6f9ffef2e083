"""Compares the terminal output of the most common commands with the files in `snapshots`.

To accept a change, run this module with UPDATE_SNAPSHOTS=1, and review the difference.
"""

import io
import os
import re
import shlex
import tempfile
from pathlib import Path

import pytest

from bkctl.server import disk_monitor
from bkctl.server.gc import space
from bkctl.storage.fs import OsFs
from bkctl.types import MetadataState
from tests.support.polling import eventually
from tests.unit.cli.fake_cluster import put_in_place
from tests.unit.cli.health_fixtures import lose
from tests.unit.cli.terminal_output import WIDTH, four_bookies, terminal
from tests.unit.cli.threaded_bookie import ThreadedBookie

pytestmark = pytest.mark.system  # a sweep over the terminal output of the common commands

__all__ = ["four_bookies", "terminal"]  # fixtures

SNAPSHOTS = Path(__file__).with_name("snapshots")

# What differs between runs. Within tables, a replacement has the width of the original.
VARYING = {
    r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ": "2026-10-23T11:30:00Z",
    r"\d{8}T\d{6}\.\d{3}-\d+": "20261023T113000.000-4711",
    r"\b\d{13}\b": "1792755000000",
    r"127\.0\.0\.1:\d{5}": "127.0.0.1:31810",
    r"/tmp/bk\w{8}": "/srv/bookkeeper",
    r"(?m)^(  uptime +).*": r"\g<1>5s",
    r"(?m)^(  version +).*": r"\g<1>1.2.3",
    r"(created with .* on) [a-d], [a-d], [a-d]": r"\1 a, b, c",
}


@pytest.fixture
def check(terminal, monkeypatch):
    """Run command lines, each with three lines on stdin, and compare their output with a snapshot."""

    def run(name, *lines):
        text = ""
        for line in lines:
            with tempfile.TemporaryFile() as stdin:
                stdin.write(b"one\ntwo\nthree\n")
                stdin.seek(0)
                monkeypatch.setattr("sys.stdin", io.TextIOWrapper(stdin))
                result = terminal(*shlex.split(line))
            if line != "cluster status":  # it has no table, and keeps each URI and problem on one line
                # The terminal itself wraps a line with a command, so that it can be pasted.
                assert [x for x in result.out.splitlines() if len(x) > WIDTH and "bkctl " not in x] == [], (
                    line
                )
            code = f"[exit code {result.code}]\n" if result.code else ""
            text += f"$ bkctl {line}\n{result.out}{result.err}{code}\n"
        for pattern, replacement in VARYING.items():
            text = re.sub(pattern, replacement, text)
        path = SNAPSHOTS / f"{name}.txt"
        if os.environ.get("UPDATE_SNAPSHOTS"):
            path.write_text(text, encoding="utf-8")
        assert text == path.read_text(encoding="utf-8")

    return run


def test_ledgers(check, four_bookies):
    metadata = {"application": b"billing", "team": b"payments"}
    four_bookies.ledger(40, [b"order"] * 1200, segments={0: "abc", 1000: "abd"}, custom_metadata=metadata)
    four_bookies.ledger(41, [b"first", b"\xff\x00", b"a\ttab"])
    four_bookies.ledger(42, state=MetadataState.OPEN)
    check(
        "ledgers",
        "ledger write",
        "ledger create",
        "ledger list",
        "ledger show 40 42",
        "ledger read 41",
        "ledger tail 41",
        "ledger lac 42",
        "ledger verify 41",
        "ledger diagnose 41",
        "ledger fence 42 --yes",
        "ledger recover 42 1 --yes",
        "ledger delete 41 42 --confirm 2",
        "ledger list --state open",
    )


def test_streams(check, four_bookies):
    check(
        "streams",
        "log create orders",
        "log write orders",
        "log list",
        "log show orders",
        "log read orders",
        "log subscribers orders",
        "ledger list",
    )


def test_bookies(check, bkctl, uri, monkeypatch):
    monkeypatch.setenv("BKCTL_METADATA_URI", uri)
    monkeypatch.setattr(OsFs, "usable_bytes", lambda fs, path: 300 << 30)
    monkeypatch.setattr(OsFs, "total_bytes", lambda fs, path: 500 << 30)
    monkeypatch.setattr(disk_monitor, "_journal_bytes", lambda path: (2 << 30, 0))
    monkeypatch.setattr(space, "measure", lambda *_: space.FileBytes(index=3 << 30))
    with (
        tempfile.TemporaryDirectory(prefix="bk", dir="/tmp") as root,  # a path of constant length
        ThreadedBookie(uri, Path(root), ledgerDirectories=f"{root}/1,{root}/2") as bookie,
    ):
        eventually(lambda: all(worker.files.index for worker in bookie.server.collector._directories.workers))
        check(
            "bookies",
            "bookie list",
            "bookie show bookie-1",
            "disk list",
            "bookie readonly on bookie-1",
            "bookie readonly off bookie-1",
            "autorecovery delay 5m",
            "autorecovery list",
        )


def test_monitoring(check, monkeypatch):
    cluster = put_in_place(monkeypatch)
    check("healthy", "health", "cluster status")
    lose(cluster, 1)
    check("degraded", "health", "cluster status")

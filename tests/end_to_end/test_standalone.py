"""The first minute with a standalone bookie, in real processes."""

import subprocess
from pathlib import Path

import psutil
import pytest

from tests.support.command_line import CommandLine, interrupted

LINES = b"1\n2\n3\n"


def start(bkctl: CommandLine, *options: str) -> "subprocess.Popen[bytes]":
    bookie = bkctl.start("bookie", "start", "-p", "0", *options)
    assert bookie.stdout is not None
    assert bookie.stdout.readline().startswith(b"ready standalone at 127.0.0.1:"), bookie.communicate()
    return bookie


def test_it_serves_a_second_terminal_and_keeps_its_data_after_a_kill(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "data"))
    bkctl = CommandLine.below(tmp_path)
    try:
        bookie = start(bkctl, "--standalone")  # this machine may have data in the default directories
        sockets = psutil.Process(bookie.pid).net_connections()
        assert {each.laddr.ip for each in sockets if each.status == psutil.CONN_LISTEN} == {"127.0.0.1"}
        for words in (["ledger", "write"], ["ledger", "write", "--keep-open"], ["log", "write", "orders"]):
            bkctl.items(*words, stdin=LINES)
        bookie.kill()
        bookie.wait()

        bookie = start(bkctl)
        for words in (["ledger", "read", "0"], ["ledger", "read", "1"], ["log", "read", "orders"]):
            assert bkctl.run(*words, "--raw").stdout == LINES
        code, _, err = interrupted(bookie)
        assert (code, f"{tmp_path}/data/bkctl/standalone;".encode() in err) == (0, True)
        assert err.count(b"WARNING data is stored in temporary directories") == str(tmp_path).startswith(
            "/tmp/"
        )
    finally:
        bkctl.end_all()

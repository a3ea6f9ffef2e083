"""Writes to a local cluster, kills its bookies, and fences and recovers the ledger, all with commands."""

import json

import pytest

from bkctl.cli.exit_codes import ExitCode
from tests.support.command_line import COMMAND_TIMEOUT_S

LINES = [b"entry %d\n" % number for number in range(200)]


def control(bkctl, *words):
    done = bkctl.run("cluster", *words)
    assert done.returncode == 0, done.stderr


@pytest.fixture
def cluster(bkctl):
    control(bkctl, "up", "-d")
    yield
    control(bkctl, "down")


def write_until_acknowledged(writer, first, end):
    writer.stdin.write(b"".join(LINES[first:end]))
    writer.stdin.flush()
    for entry_id in range(first, end):
        assert json.loads(writer.stdout.readline())["entry_id"] == entry_id


def test_acknowledged_entries_survive_a_fence_and_the_kill_of_every_bookie(bkctl, cluster):
    problems = json.loads(bkctl.run("health", "-o", "json").stdout)["items"]
    assert {"BOOKIE_READONLY", "DISK_NEARLY_FULL"}.isdisjoint(problem["code"] for problem in problems)

    writer = bkctl.start("ledger", "write", "--id", "7", "--ids", "-E", "3", "-Q", "3", "-A", "2")
    write_until_acknowledged(writer, 0, 100)
    control(bkctl, "bookie", "kill", "1")
    write_until_acknowledged(writer, 100, 200)

    (fenced,) = bkctl.items("ledger", "fence", "7", "--yes")
    assert fenced["state"] == "IN_RECOVERY"
    out, err = writer.communicate(b"after the fence\n", timeout=COMMAND_TIMEOUT_S)
    assert (writer.returncode, out) == (ExitCode.CONFLICT, b""), err

    for bookie in ("2", "3"):
        control(bkctl, "bookie", "kill", bookie)
    for bookie in ("1", "2", "3"):
        control(bkctl, "bookie", "start", bookie)
    (recovered,) = bkctl.items("ledger", "recover", "7", "--yes")
    assert (recovered["state"], recovered["last_entry_id"]) == ("CLOSED", 199)
    assert bkctl.run("ledger", "read", "7", "--raw").stdout == b"".join(LINES)

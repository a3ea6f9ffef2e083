"""Incidents on real bookies, each resolved in a real terminal without leaving `bkctl top`."""

import json
import os
import re
import shutil
from contextlib import contextmanager

import pytest

from tests.integration.small_disk import SETTINGS, mounted
from tests.integration.terminal import Terminal
from tests.support.bookie_process import bkctl
from tests.support.child_site import python_path
from tests.support.cluster import Cluster
from tests.support.command_line import COMMAND
from tests.support.replicas import corrupt

pytestmark = pytest.mark.long


@contextmanager
def top(uri, tmp_path, *first_screen):
    environment = {
        "XDG_CONFIG_HOME": str(tmp_path),
        "TERM": "tmux-256color",
        "PYTHONPATH": python_path(os.getcwd()),
    }
    with Terminal([*COMMAND, "top", "-u", uri, "--refresh", "1"], 120, 35, environment) as terminal:
        terminal.shows(*first_screen)
        yield terminal


def run(uri, *arguments, stdin=b""):
    done = bkctl(*arguments, "-u", uri, "-o", "json", stdin=stdin)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)["items"]


def choose(terminal, text):
    """Move the cursor down to the row with `text`, and press Enter."""
    lines = terminal.shows(text).splitlines()
    row = max(number for number, line in enumerate(lines) if text in line)
    cursor = max(number for number, line in enumerate(lines[: row + 1]) if "▸" in line)
    terminal.press(*["Down"] * (row - cursor), "Enter")


def confirm(terminal, prompt=None, answer="y"):
    """Run the command whose dry run is shown, answer its prompt, and wait for its success."""
    terminal.shows("Press y to run it")
    terminal.press("y")
    if prompt is not None:
        terminal.shows(prompt, "Type your answer")
        terminal.type(f"{answer}\r")
    assert "● exit code 0" in terminal.shows(" exit code ", "r: run again")


def close(terminal):
    terminal.press("q")
    terminal.until(lambda text: "r: run again" not in text, "the pane is closed")


def test_a_lost_bookie_is_decommissioned(uri, tmp_path):
    with Cluster(tmp_path, 4, uri=uri) as started:
        run(uri, "ledger", "write", stdin=b"entry\n" * 100)
        ensemble = run(uri, "ledger", "show", "0")[0]["segments"][0]["ensemble"]
        victim = next(bookie for bookie in started if bookie.name in ensemble)
        victim.kill()
        with top(uri, tmp_path, "BOOKIE_LOST", "1 ledger has replicas on it") as terminal:
            terminal.press("P")
            terminal.shows("The bookie is not registered", "affected ledgers (1)")
            choose(terminal, f"bookie decommission {victim.name} --if-down")
            confirm(terminal, "[y/N]")
            close(terminal)
            terminal.shows("This problem is resolved", "! degraded")  # it has no autorecovery
        assert victim.name not in run(uri, "ledger", "show", "0")[0]["segments"][0]["ensemble"]
        run(uri, "ledger", "verify", "0")


def test_a_full_disk_is_freed(uri, tmp_path):
    quiet = ["gcWaitTime=3600000", "minorCompactionInterval=3600", "majorCompactionInterval=86400"]
    limits = ["diskUsageThreshold=0.4", "diskUsageWarnThreshold=0.4", "diskUsageLwmThreshold=0.4"]
    with mounted(tmp_path / "disk"), Cluster(tmp_path, uri=uri) as cluster:
        bookie = cluster.add("b1", [*SETTINGS, *quiet, *limits, "diskCheckInterval=200"])
        bookie.directory.mkdir()
        (bookie.directory / "ledgers").symlink_to(tmp_path / "disk")
        bookie.start()
        run(uri, "ledger", "write", "-E", "1", stdin=(b"x" * 65_535 + b"\n") * 256)
        run(uri, "bookie", "flush", "b1")
        usage = shutil.disk_usage(tmp_path / "disk")
        (tmp_path / "disk" / "foreign").write_bytes(bytes(usage.total // 2 - usage.used))
        with top(uri, tmp_path, "DIRECTORY_FULL", "◐ ro") as terminal:
            assert "! BOOKIE_READONLY" not in terminal.text.partition("AGO")[0]  # it is the same incident
            terminal.press("P")
            terminal.shows("BOOKIE_READONLY", "affected ledgers (1)")
            terminal.press("Tab", "C-d")
            confirm(terminal, "Type the ledger's id", "0")
            close(terminal)
            terminal.press("BTab")
            choose(terminal, "gc run b1 --major --wait")
            confirm(terminal)
            close(terminal)
            terminal.shows("This problem is resolved", "1 rw")
            # This small disk is still close to its limit, so its long gcWaitTime deserves a warning.
            terminal.press("1")
            terminal.shows("! GC_BLOCKED", "● rw")
            terminal.until(
                lambda text: sum(map(text.partition("PROBLEM")[2].partition("AGO")[0].count, "!✗")) == 1,
                "no other warning or error remains",
            )


def test_an_abandoned_ledger_is_recovered_and_a_deletion_undone(cluster, uri, tmp_path):
    run(uri, "ledger", "write", "--keep-open", stdin=b"first\nlast\n")
    with top(uri, tmp_path, "3 rw", "3/3/2") as terminal:
        terminal.press("Tab", "e")
        terminal.shows("Entries of ledger 0", "following", "last", "write set  ● bookie-")
        assert run(uri, "ledger", "show", "0")[0]["state"] == "OPEN"
        terminal.press("C")
        confirm(terminal, "[y/N]")
        assert "u: undo" not in terminal.shows("ledger 0: closed at entry 1")
        close(terminal)
        terminal.until(lambda text: "following" not in text and "2 entries" in text, "the ledger is closed")
        terminal.press("C-d")
        confirm(terminal, "Type the ledger's id", "0")
        assert run(uri, "ledger", "list") == []
        terminal.press("u")
        confirm(terminal, "[y/N]")
    assert run(uri, "ledger", "show", "0")[0]["state"] == "CLOSED"


def test_a_corrupt_replica_is_found_and_repaired(cluster, uri, tmp_path):
    run(uri, "ledger", "write", stdin=b"intact\nthe one that rots\n")
    run(uri, "scrub", "pause", "bookie-2")  # so that no periodic pass finds it first
    corrupt(cluster[1], b"the one that rots", repairs=True)
    with top(uri, tmp_path, "3 rw") as terminal:
        terminal.press("4")
        terminal.shows("closed")
        terminal.press("v")
        terminal.shows("✗ exit code 7", "bookie-2")
        close(terminal)
        terminal.type(":bookie bookie-2\ra")
        choose(terminal, "scrub and repair")
        confirm(terminal)
        close(terminal)
        terminal.type(":ledger 0\re")
        terminal.shows("Entries of ledger 0", "the one that rots")
        terminal.press("Down")
        terminal.shows("entry 1, ", "● bookie-1", "● bookie-2", "● bookie-3")
        terminal.press("v")
        terminal.shows("● exit code 0", "none bad")


def test_a_payload_is_found_among_100_000_entries_and_in_a_stream(cluster, uri, tmp_path):
    lines = [b'{"order": %d}\n' % number for number in range(100_000)]
    lines[87_654] = b'{"order": "Needle", "note": "\x1b[2J"}\n'
    run(uri, "ledger", "write", stdin=b"".join(lines))
    for part in lines[87_650:87_660], lines[:300]:
        run(uri, "log", "write", "orders", stdin=b"".join(part))
    with top(uri, tmp_path, "3 rw") as terminal:
        terminal.type(":ledger 0\re/needle\r")
        assert "\x1b[2J" not in terminal.shows("found 'needle' in entry 87654", r"\x1b[2J", "write set  ●")
        terminal.press("8")
        terminal.shows("orders")
        terminal.press("Enter")
        terminal.shows("2 segments ● following", '{"order": 299}')
        run(uri, "log", "write", "orders", stdin=b"in the next segment\n")
        terminal.shows("in the next segment")
        terminal.type("/needle\r")
        terminal.until(
            lambda text: bool(re.search(r"found 'needle' in record 1,\d+,\d+", text)), "it is found"
        )


def test_the_view_stays_on_its_cluster_when_the_current_context_changes(cluster, uri, tmp_path):
    run(uri, "ledger", "write", stdin=b"of the first cluster\n")
    (tmp_path / "bkctl").mkdir()
    contexts = {"first": {"metadata_uri": uri}, "second": {"metadata_uri": f"sqlite://{tmp_path}/none/x.db"}}
    (tmp_path / "bkctl" / "contexts.json").write_text(json.dumps({"contexts": contexts, "current": "first"}))
    environment = {"XDG_CONFIG_HOME": str(tmp_path), "TERM": "tmux-256color"}
    with Terminal([*COMMAND, "top"], 120, 35, environment) as terminal:
        terminal.shows("bkctl top first", "3 rw")
        terminal.type(":context use second\r")
        confirm(terminal)
        terminal.type("q:ledger 0\re")
        terminal.shows("of the first cluster")
        terminal.press("v")
        terminal.shows("● exit code 0")

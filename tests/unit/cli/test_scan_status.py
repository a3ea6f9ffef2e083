"""The status line of long scans appears on a quiet terminal, and never runs into other output."""

import asyncio
import io
from contextlib import redirect_stderr, redirect_stdout

import pytest

from bkctl.__main__ import main
from bkctl.cli.scan_status import scan_status
from bkctl.metadata.scan import report_progress
from tests.support.virtual_time import InstantLoop, run_instantly
from tests.unit.monitoring.distant_cluster import DistantCluster, FarTree

ERASE = "\r\x1b[K"


class Terminal(io.StringIO):
    def isatty(self):
        return True

    @property
    def lines(self):
        return [line.rpartition(ERASE)[2] for line in self.getvalue().split("\n")]


class Pipe(io.StringIO):
    def seekable(self):
        return False


async def scan(seconds):
    for _ in range(10 * seconds):
        report_progress(read=1000)
        await asyncio.sleep(0.1)


@pytest.mark.instant
async def test_the_line_alternates_with_rows_and_leaves_no_trace():
    with redirect_stderr(Terminal()) as terminal, redirect_stdout(terminal), scan_status():
        await scan(2)
        assert terminal.lines[0].startswith("scanning: ")
        terminal.write("a row")
        await scan(2)
        assert terminal.lines == ["a row"]
        terminal.write("\n")
        await scan(2)
        assert terminal.lines[1].startswith("scanning: ")
        await asyncio.sleep(3)
        assert terminal.lines == ["a row", ""]
        await scan(2)
    assert (terminal.lines, vars(terminal)) == (["a row", ""], {})


@pytest.mark.instant
async def test_the_line_ends_with_the_first_output_to_a_pipe():
    with redirect_stderr(Terminal()) as terminal, redirect_stdout(Pipe()) as pipe, scan_status():
        await scan(2)
        assert terminal.lines != [""]
        pipe.write("a row\n")
        await scan(3)
        assert (terminal.lines, pipe.getvalue()) == ([""], "a row\n")


@pytest.mark.system
@pytest.mark.parametrize(
    ("words", "text"),
    [
        ("health --timeout 1h", "of about 6,000 ledgers"),
        ("cluster wait-healthy --timeout 30", "of about 6,000 ledgers"),
        ("ledger list --state open", " nodes"),
    ],
)
def test_a_command_shows_its_long_scan(words, text, monkeypatch):
    cluster = run_instantly(DistantCluster.create(0))
    cluster.add_ledgers(range(6000))
    monkeypatch.setattr("bkctl.metadata.drivers.memory.MemoryTree", lambda **_: FarTree(cluster.nodes, 0.8))
    monkeypatch.setattr("asyncio.events.new_event_loop", InstantLoop)
    monkeypatch.setenv("TERM", "xterm")
    with redirect_stderr(Terminal()) as terminal, redirect_stdout(terminal):
        main([*words.split(), "-u", "memory:///ledgers"])
    assert text in terminal.getvalue()
    assert not any("scanning" in line for line in terminal.lines)

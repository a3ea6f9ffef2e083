"""`bkctl demo` cleans up however it ends. tests/end_to_end checks its acts."""

import signal
from pathlib import Path

import psutil
import pytest

from bkctl.cli.options import Output
from tests.support.command_line import CommandLine, gone, interrupted, said
from tests.support.format_check import check_format

pytestmark = pytest.mark.long


def bookies_below(directory: Path) -> list[psutil.Process]:
    """Running ones that have their files there."""
    return [
        p for p in psutil.process_iter(["cmdline"]) if str(directory) in " ".join(p.info["cmdline"] or ())
    ]


@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, 130), (signal.SIGTERM, 143)])
def test_a_demo_that_is_interrupted_cleans_up(bkctl: CommandLine, number: int, code: int) -> None:
    demo = bkctl.start("demo")
    assert demo.stdout is not None
    assert "three bookies" in demo.stdout.readline().decode()
    assert demo.stdout.readline().count(b"127.0.0.1:") == 3  # of which the story soon kills one
    status, _, err = interrupted(demo, number)
    assert (status, said(err)) == (code, b"")
    assert bookies_below(bkctl.temporary) == []
    assert bkctl.left_behind() == []


def test_keep_leaves_a_cluster_for_cluster_down(bkctl: CommandLine) -> None:
    assert bkctl.run("demo", "--keep").returncode == 0
    (name,) = bkctl.left_behind()
    directory = bkctl.temporary / name
    uri = f"sqlite://{directory}/metadata.db"
    assert bkctl.items("cluster", "status", "-u", uri)[0]["writable"] == 3
    bookies = bookies_below(directory)
    assert len(bookies) == 6  # each has an index process
    assert bkctl.run("cluster", "down", "--dir", str(directory)).returncode == 0
    assert gone(bookies)
    assert bkctl.left_behind() == []


@pytest.mark.parametrize("form", Output)
def test_the_acts_are_printed_in_every_format(bkctl: CommandLine, form: Output) -> None:
    ended = bkctl.run("demo", "-o", form.value)
    assert (ended.returncode, bool(ended.stdout)) == (0, True), ended.stderr
    check_format(form, ended.stdout.decode(), "Demo")

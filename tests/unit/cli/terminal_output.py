"""Fixtures that run commands as on a terminal of 80 columns."""

import io
import sys
from collections.abc import Callable, Iterator
from types import SimpleNamespace

import pytest

from tests.unit.cli.conftest import Bkctl, Result
from tests.unit.cli.small_cluster import StoringBookie
from tests.unit.inspection.scripted_cluster import ScriptedCluster

WIDTH = 80


class Terminal(io.StringIO):
    encoding = "utf-8"

    def isatty(self) -> bool:
        return True


@pytest.fixture
def terminal(bkctl: Bkctl, monkeypatch: pytest.MonkeyPatch) -> Bkctl:
    """Like `bkctl`, but stdout is a terminal. Colours need `--color always`."""
    monkeypatch.setenv("COLUMNS", str(WIDTH))
    monkeypatch.setenv("NO_COLOR", "1")
    monkeypatch.setenv("TERM", "xterm")

    def run(*arguments: str) -> Result:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(sys.stdout, "isatty", lambda: True)
            return bkctl(*arguments)

    return run


@pytest.fixture
def four_bookies(uri: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[ScriptedCluster]:
    """The default cluster of the commands. Its bookies a, b, c and d store entries in memory."""
    monkeypatch.setenv("BKCTL_METADATA_URI", uri)
    cluster = ScriptedCluster(uri, 4)
    cluster.bookies = {bookie_id: StoringBookie() for bookie_id in cluster.bookies}
    cluster.start()
    yield cluster
    cluster.stop()


def answer_prompts(patch: pytest.MonkeyPatch, answer: Callable[[], str]) -> None:
    """Make stdin and stderr a terminal, on which the result of `answer` is typed at each prompt."""
    patch.setattr(sys, "stdin", SimpleNamespace(isatty=lambda: True, readline=lambda: f"{answer()}\n"))
    patch.setattr(sys.stderr, "isatty", lambda: True)

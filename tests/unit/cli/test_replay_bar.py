"""The bar of a starting bookie is drawn from the thread that replays."""

import sys
import threading
import time
from pathlib import Path
from typing import Any

import pytest
import typer
from typer.testing import CliRunner

from bkctl.cli import progress
from bkctl.cli.commands.bookie import replay_bar as module
from bkctl.cli.options import GlobalOptions
from bkctl.server.replay import ReplayState
from tests.support.module_time import step_clock


@pytest.mark.parametrize("terminal", [True, False])
def test_a_bar_shows_the_replay_on_a_terminal_alone(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], terminal: bool
) -> None:
    step_clock(monkeypatch, progress, 1)
    app = typer.Typer()
    errors: list[BaseException] = []
    monkeypatch.setattr(threading, "excepthook", lambda args: errors.append(args.exc_value))

    @app.command()
    def command(context: typer.Context) -> None:
        context.obj = GlobalOptions()
        monkeypatch.setattr(sys, "stderr", stderr)
        replaying = module.replay_bar()
        assert (replaying is not None) is terminal
        if replaying is not None:
            state = ReplayState(Path("/j/current"), 100, started_s=time.monotonic() - 1)
            thread = threading.Thread(target=_replay, args=(replaying, state))
            thread.start()
            thread.join()

    stderr = _Stderr(terminal)
    result = CliRunner().invoke(app, [])
    assert result.exit_code == 0, result.exception
    assert errors == []
    assert ("replaying" in stderr.text and "40%" in stderr.text) is terminal


def _replay(replaying: Any, state: ReplayState) -> None:
    for state.read_bytes in (20, 40):
        replaying(state)
    state.finished = True
    replaying(state)


class _Stderr:
    encoding = "utf-8"

    def __init__(self, terminal: bool) -> None:
        self.text = ""
        self._terminal = terminal

    def write(self, text: str) -> int:
        self.text += text
        return len(text)

    def flush(self) -> None:
        pass

    def isatty(self) -> bool:
        return self._terminal

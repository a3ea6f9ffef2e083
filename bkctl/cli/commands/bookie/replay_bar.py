"""Shows a progress bar on a terminal while a starting bookie replays its journals."""

import contextlib
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING

import click

from bkctl.cli.options import global_options
from bkctl.cli.progress import progress

if TYPE_CHECKING:
    from bkctl.server.replay import ReplayCallback, ReplayState

_SHOWN_AFTER_S = 0.5  # a start after a clean stop replays nothing, and needs no bar


def replay_bar() -> "ReplayCallback | None":
    """Return a callback that draws the bar, or None without a terminal, where the log shows progress."""
    if global_options().quiet or not sys.stderr.isatty():
        return None
    from bkctl.server.replay import ReplayLog

    command = click.get_current_context()
    log = ReplayLog(every_s=float("inf"))  # logs only its last line
    open_bars = contextlib.ExitStack()
    update: Callable[[float, str], None] | None = None

    def replaying(state: "ReplayState") -> None:
        nonlocal update
        if state.finished:
            open_bars.close()
            update = None
        elif update is None and state.took_s > _SHOWN_AFTER_S:
            with command.scope(cleanup=False):  # this thread has no command context of its own
                update = open_bars.enter_context(progress("replaying", state.size_bytes))
        if update is not None:
            update(state.read_bytes, state.words)
        log(state)

    return replaying

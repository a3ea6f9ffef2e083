"""Repeats a reading command for --watch."""

import asyncio
import contextlib
import io
import shutil
import sys
import time
from collections.abc import Callable

import click

from bkctl.cli.event_loop import run
from bkctl.cli.exit_codes import ExitCode, exit_code_of
from bkctl.cli.options import GlobalOptions, Output
from bkctl.errors import BkctlError
from bkctl.runtime.text import count_of, one_line

_HOME, _END_OF_LINE, _BELOW = "\x1b[H", "\x1b[K\n", "\x1b[J"


class _Screen(io.TextIOWrapper):
    """Collects one round's output, formatted as for the terminal."""

    def isatty(self) -> bool:
        return True


def watch(command: Callable[[], object], options: GlobalOptions) -> None:
    """Run `command` until a signal or --timeout ends the watch.

    On a terminal, each table replaces the previous one. Otherwise the results follow each other.
    """
    deadline = time.monotonic() + (options.timeout_s or float("inf"))
    redraws = sys.stdout.isatty() and options.output in (None, Output.TABLE, Output.WIDE)
    while True:
        (_redraw if redraws else _run_once)(command)
        sys.stdout.flush()
        run(asyncio.sleep(min(options.refresh_s, deadline - time.monotonic())))
        if time.monotonic() >= deadline:
            raise TimeoutError


def _run_once(command: Callable[[], object]) -> None:
    """Run one round. A bad result or an unreachable cluster does not end the watch, because it may pass."""
    try:
        command()
    except click.exceptions.Exit as end:
        if end.exit_code >= ExitCode.INTERRUPTED:
            raise
    except BkctlError as error:
        if exit_code_of(error) != ExitCode.UNREACHABLE:
            raise
        sys.stderr.write(f"bkctl: {one_line(str(error))}\n")


def _redraw(command: Callable[[], object]) -> None:
    """Run one round, and then draw as much of its output as fits, so that the screen does not flicker."""
    screen, notes = _Screen(io.BytesIO(), sys.stdout.encoding, "replace"), io.StringIO()
    with contextlib.redirect_stdout(screen), contextlib.redirect_stderr(notes):
        _run_once(command)
    screen.seek(0)
    rows, below = screen.read().splitlines(), notes.getvalue().splitlines()
    space = max(2, shutil.get_terminal_size().lines - len(below) - 2)
    if len(rows) > space:
        rows[space - 1 :] = [f"({count_of(len(rows) - space + 1, 'more line')})"]
    title = f"{click.get_current_context().command_path}, {time.strftime('%H:%M:%S')}; Ctrl-C stops"
    sys.stdout.write(_HOME + "".join(line + _END_OF_LINE for line in (title, *rows, *below)) + _BELOW)

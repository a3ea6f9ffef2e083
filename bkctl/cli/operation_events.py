"""Shows the progress events and notices of an operation on stderr."""

import os
import stat
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import TextIO

from bkctl.cli.confirm import note
from bkctl.cli.progress import progress
from bkctl.operations.progress import Notice, Progress, ProgressCallback


@contextmanager
def show_events() -> Iterator[ProgressCallback]:
    """Yield a callback that draws a progress bar for each step and prints each notice."""
    bars: dict[str, tuple[ExitStack, Callable[[float, str], None]]] = {}

    def show(event: Progress | Notice) -> None:
        if isinstance(event, Notice):
            show_notice(event)
        elif event.finished:
            if event.step in bars:
                bars.pop(event.step)[0].close()
        elif event.step in bars:
            bars[event.step][1](event.done, event.detail)
        else:
            stack = ExitStack()
            bars[event.step] = stack, stack.enter_context(progress(event.step, event.total))

    try:
        yield show
    finally:
        for stack, _ in reversed(bars.values()):
            stack.close()


@contextmanager
def listing_events(*, waits: bool = False) -> Iterator[ProgressCallback | None]:
    """Yield the callback of `show_events` for a long listing, or None if its rows could run into the bar.

    They cannot if they go to a file, or if the listing `waits` until the end before it prints them.
    """
    if waits or _is_file(sys.stdout):
        with show_events() as events:
            yield events
    else:
        yield None


def _is_file(stream: TextIO) -> bool:
    try:
        return stat.S_ISREG(os.fstat(stream.fileno()).st_mode)
    except OSError, ValueError:  # a stream in memory
        return False


def show_notice(event: Progress | Notice) -> None:
    """Print a notice. This callback is for operations that need no progress bar."""
    if isinstance(event, Notice):
        note(event.message, despite_quiet=event.concerns_durability)

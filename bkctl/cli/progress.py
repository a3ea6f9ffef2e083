"""Shows progress on stderr: a bar on a terminal, and otherwise at most an occasional line."""

import contextlib
import signal
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any

from bkctl.cli.event_loop import termination_signals
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.options import global_options
from bkctl.runtime.text import one_line

_Update = Callable[[float, str], None]
_DRAWN_INTERVAL_S = 0.1
_BAR_INTERVAL_S = 0.25  # between updates of rates, which change constantly
_LINE_INTERVAL_S = 10.0


@contextlib.contextmanager
def progress(title: str, total: float | None) -> Iterator[_Update]:
    """Yield `update(done, words)`, which redraws a progress bar at most a few times per second.

    `done` counts up to `total`, which is None if it is unknown. The bar disappears at the end.
    """
    if global_options().quiet or not sys.stderr.isatty():
        yield lambda done, words: None
        return
    from rich.console import Console
    from rich.progress import BarColumn, Progress, TextColumn, TimeElapsedColumn

    head, tail = (TextColumn(form, markup=False) for form in ("{task.description}", "{task.fields[words]}"))
    bar = Progress(
        head,
        BarColumn(),
        tail,
        TimeElapsedColumn(),
        console=Console(stderr=True),
        auto_refresh=False,
        transient=True,
    )
    task = bar.add_task(one_line(title), total=total, words="")

    next_s = 0.0

    def update(done: float, words: str) -> None:
        nonlocal next_s
        now = time.monotonic()
        if now >= next_s:
            next_s = now + _DRAWN_INTERVAL_S
            bar.update(task, completed=done, words=one_line(words), refresh=True)

    with bar:
        yield update


@contextlib.contextmanager
def open_ended_progress(title: str) -> Iterator[Callable[[int, str], None]]:
    """Yield `update(done, words)` for work without a known end. It is cheap enough for very frequent calls.

    Without a terminal it prints a line every 10 s.
    """
    on_terminal, quiet = sys.stderr.isatty(), global_options().quiet
    interval_s = _BAR_INTERVAL_S if on_terminal else _LINE_INTERVAL_S
    start = time.monotonic()
    next_s = start + (0 if on_terminal else interval_s)
    with progress(title, None) as draw:

        def update(done: int, words: str) -> None:
            nonlocal next_s
            now = time.monotonic()
            if quiet or now < next_s:
                return
            next_s = now + interval_s
            status = f"{done:,} {words}, {done / max(now - start, 0.001):,.0f}/s"
            if on_terminal:
                draw(done, status)
            else:
                sys.stderr.write(one_line(f"{title}: {status}") + "\n")
                sys.stderr.flush()

        yield update


@contextlib.contextmanager
def counting_progress(
    title: str, what: str, total: float | None = None
) -> Iterator[Callable[[float, int], None]]:
    """Yield `counted(done, count)`, which shows progress and a rate for work without an event loop.

    `counted` raises TimeoutError after --timeout. SIGTERM raises SystemExit, so that the work can clean up.
    """
    timeout_s, start = global_options().timeout_s, time.monotonic()

    def on_termination(_number: int, _frame: Any) -> None:
        raise SystemExit(ExitCode.TERMINATED)  # not an Exception, so ordinary handlers let it pass

    with progress(title, total) as update, _handler(on_termination):

        def counted(done: float, count: int) -> None:
            passed_s = time.monotonic() - start
            if timeout_s is not None and passed_s > timeout_s:
                raise TimeoutError
            update(done, f"{count:,} {what}, {count / max(passed_s, 0.001):,.0f}/s")

        yield counted


@contextlib.contextmanager
def _handler(on_termination: Callable[[int, Any], None]) -> Iterator[None]:
    previous = {number: signal.signal(number, on_termination) for number in termination_signals()}
    try:
        yield
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)

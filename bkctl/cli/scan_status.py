"""Shows a status line on a terminal while a command scans much metadata, and prints nothing else.

All scans report to it through `metadata.scan`, so a command needs no code for it. Unlike a progress bar, it
can alternate with rows, because any output erases it first.
"""

import asyncio
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import Any

from bkctl.metadata.scan import progress_listener
from bkctl.runtime.text import one_line

_NODES_MIN = 1_000  # a poll reads fewer, and is not shown
_QUIET_S = 1.0  # without output, before the line appears
_ENDED_S = 1.5  # without progress, before it disappears
_DRAW_S = 0.25
_ERASE = "\r\x1b[K"


@contextmanager
def scan_status() -> Iterator[None]:
    """Show the progress of the scans in this block, and in the tasks that it starts."""
    line = _StatusLine()
    token = progress_listener.set(line.count)
    try:
        yield
    finally:
        progress_listener.reset(token)
        line.close()


class _StatusLine:
    """Counts the nodes of consecutive requests, and draws the line."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._terminal, self._write = sys.stderr, sys.stderr.write
        self._interceptions = ExitStack()
        self._timer: asyncio.TimerHandle | None = None
        self._listed, self._read, self._text = 0, 0, ""
        self._started_s = self._counted_s = self._output_s = self._loop.time()
        self._is_drawn = self._is_ended = self._is_mid_line = False

    def count(self, listed: int, read: int, text: str) -> None:
        if self._is_ended or asyncio.get_running_loop() is not self._loop:
            return
        now_s = self._loop.time()
        if self._timer is None and now_s > self._counted_s + _QUIET_S:
            self._listed, self._read, self._text, self._started_s = 0, 0, "", now_s
        self._listed, self._read = self._listed + listed, self._read + read
        self._text, self._counted_s = text or self._text, now_s
        if self._timer is None and self._listed + self._read >= _NODES_MIN and not self._has_bar():
            # Writers keep references to the streams, so replacing those in `sys` would miss their output.
            self._intercept(sys.stderr)
            self._intercept(sys.stdout)
            if hasattr(sys.stdout, "buffer"):
                self._intercept(sys.stdout.buffer)
            self._output_s = now_s
            self._timer = self._loop.call_later(_DRAW_S, self._draw)

    def close(self) -> None:
        self._is_ended = True
        self._stop()

    def _has_bar(self) -> bool:
        return sys.stderr is not self._terminal  # a progress bar redirects the stream

    def _intercept(self, stream: Any) -> None:
        if "write" not in vars(stream):
            stream.write = partial(self._pass_output, stream.write, stream.isatty(), stream.seekable())
            self._interceptions.callback(delattr, stream, "write")

    def _pass_output(self, write: Callable[[Any], int], is_terminal: bool, is_file: bool, data: Any) -> int:
        if data and (is_terminal or not is_file):
            self._erase()
            self._output_s, self._is_mid_line = self._loop.time(), data[-1:] not in ("\n", b"\n")
            self._is_ended |= not is_terminal  # from now on, the reader of the pipe may use the terminal
        return write(data)

    def _draw(self) -> None:
        now_s = self._loop.time()
        if self._is_ended or self._has_bar() or now_s > self._counted_s + _ENDED_S:
            self._stop()
            return
        if now_s >= self._output_s + _QUIET_S and not self._is_mid_line:
            counts = self._text or f"{self._listed:,} nodes listed, {self._read:,} read"
            text = f"scanning: {one_line(counts)}, {now_s - self._started_s:.0f} s"
            with suppress(OSError):  # a line that wraps could not be erased
                text = text[: (os.get_terminal_size(self._terminal.fileno()).columns or 80) - 1]
            self._show(text)
        self._timer = self._loop.call_later(_DRAW_S, self._draw)

    def _stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._is_mid_line = None, False
        self._erase()
        self._interceptions.close()

    def _erase(self) -> None:
        if self._is_drawn:
            self._show("")

    def _show(self, text: str) -> None:
        self._is_drawn = bool(text)
        with suppress(OSError):
            self._write(_ERASE + text)
            self._terminal.flush()

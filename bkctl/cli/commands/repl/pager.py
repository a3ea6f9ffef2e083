"""Hands the output of a command to a pager once it has filled the screen."""

import io
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, redirect_stdout, suppress
from typing import Any

from bkctl.cli.commands.repl.streams import redirected

_BURST_S = 2.0  # output that takes longer to fill the screen is being watched, and is not paged


def pager_command() -> str:
    """Return the user's pager, or "" if there is none."""
    default = "less -R" if shutil.which("less") else ""
    return os.environ.get("BKCTL_PAGER", os.environ.get("PAGER", default))


@contextmanager
def paged(command: str) -> Iterator[None]:
    """Page stdout within the block. Short output reaches the terminal at once, as it does without a pager."""
    with ExitStack() as stack:
        output = _PagedOutput(command, stack)
        stack.enter_context(redirected({1: 1}))  # a command redirects it to nowhere when the pager quits
        stack.enter_context(output.held_messages())
        text = io.TextIOWrapper(output, sys.stdout.encoding, sys.stdout.errors, write_through=True)
        with redirect_stdout(text):
            yield


class _PagedOutput(io.BufferedIOBase):
    """The terminal, until a screenful has been written. The pager then gets everything from the start."""

    def __init__(self, command: str, stack: ExitStack) -> None:
        self._command, self._stack = command, stack
        self._terminal = sys.stdout.buffer
        self._size = shutil.get_terminal_size()
        self._shown: bytearray | None = bytearray()  # None once there is no decision to make
        self._first_s: float | None = None
        self._pager: subprocess.Popen[bytes] | None = None

    name = "<stdout>"

    def writable(self) -> bool:
        return True

    def isatty(self) -> bool:
        return True

    def fileno(self) -> int:
        return 1

    def write(self, data: Any) -> int:
        count = len(data)
        if self._shown is not None:
            self._first_s = self._first_s or time.monotonic()
            self._shown += data
            if time.monotonic() - self._first_s > _BURST_S:
                self._shown = None
            elif self._fills_screen(self._shown):
                data, self._shown = self._shown, None
                self._start_pager()
        target = self._terminal if self._pager is None else self._pager.stdin
        assert target is not None
        target.write(data)
        target.flush()
        return count

    def _fills_screen(self, shown: bytearray) -> bool:
        columns, lines = self._size
        return shown.count(b"\n") >= lines - 1 or len(shown) > 2 * columns * lines

    @contextmanager
    def held_messages(self) -> Iterator[None]:
        """Provide the file for stderr while the pager has the screen, and print it afterwards."""
        with tempfile.TemporaryFile() as self._messages:
            yield
            self._messages.seek(0)
            shutil.copyfileobj(self._messages, sys.stderr.buffer)
            sys.stderr.flush()

    def _start_pager(self) -> None:
        self._pager = subprocess.Popen(self._command, shell=True, stdin=subprocess.PIPE)
        self._stack.enter_context(redirected({2: self._messages.fileno()}))
        self._stack.callback(_wait_for, self._pager)


def _wait_for(pager: "subprocess.Popen[bytes]") -> None:
    assert pager.stdin is not None
    with suppress(OSError):
        pager.stdin.close()
    while pager.returncode is None:
        with suppress(KeyboardInterrupt):  # a pager handles Ctrl-C itself
            pager.wait()

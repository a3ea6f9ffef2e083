"""Redirects the standard streams of a command that runs in the shell's process, and restores them."""

import os
import sys
import termios
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress

from bkctl.cli.standard_input import script_on_stdin


@contextmanager
def redirected(targets: Mapping[int, int]) -> Iterator[None]:
    """Replace each standard descriptor that is a key with its value.

    Descriptors are replaced rather than Python's objects, because commands also poll and inspect them.
    """
    _flush()
    with ExitStack() as stack:
        originals = {number: os.dup(number) for number in targets}
        for number, original in originals.items():
            stack.callback(os.close, original)
            stack.callback(os.dup2, original, number)
        for number, target in targets.items():
            os.dup2(originals.get(target, target), number)
        stack.callback(_flush_or_discard)
        if 0 in targets:  # the shell's own object may have buffered the following lines of a script
            stack.callback(setattr, sys, "stdin", sys.stdin)
            sys.stdin = stack.enter_context(open(0, closefd=False, errors="surrogateescape"))
            stack.enter_context(script_on_stdin(False))
        yield


@contextmanager
def terminal_restored() -> Iterator[None]:
    """Restore the terminal's modes after the block, in case a program was killed with echo turned off."""
    modes = termios.tcgetattr(0)
    try:
        yield
    finally:
        with suppress(termios.error, OSError):  # the terminal may have been closed
            termios.tcsetattr(0, termios.TCSADRAIN, modes)
            os.set_blocking(0, True)


def _flush() -> None:
    sys.stdout.flush()
    sys.stderr.flush()


def _flush_or_discard() -> None:
    """Flush the streams. What a full disk or a closed pipe rejects must not reach the terminal later."""
    for number, stream in (1, sys.stdout), (2, sys.stderr):
        try:
            stream.flush()
        except OSError:
            with open(os.devnull, "wb") as nowhere:
                os.dup2(nowhere.fileno(), number)
            stream.flush()

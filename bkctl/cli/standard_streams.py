"""Makes the standard streams accept any output, even if they are closed or do not use UTF-8."""

import codecs
import io
import os
import sys
from typing import Any

_ERRORS = "bkctl"
_PLAIN = str.maketrans(
    {"…": "...", "→": "->", "←": "<-", "↑": "^", "↓": "v", "✓": "+", "✗": "x", "·": ".", "●": "*", "›": ">"}
    | dict.fromkeys("─━", "-")
    | dict.fromkeys("│┃", "|")
    | dict.fromkeys("├└╭╮╰╯", "+")
)


class _UnbufferedOutput(io.FileIO):
    """Replaces the stdout of PYTHONUNBUFFERED, which drops the rest of a short write, as on a full disk."""

    def write(self, data: Any, /) -> int:
        rest = whole = memoryview(data).cast("B")
        while rest:
            rest = rest[os.write(self.fileno(), rest) :]
        return len(whole)


def prepare_streams() -> None:
    """Configure the streams. Call this once, before anything is written."""
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:  # otherwise a file or socket reuses the descriptor, and uvloop aborts
            setattr(sys, name, open(os.devnull, mode))  # noqa: SIM115 # for as long as the program runs
    codecs.register_error(_ERRORS, _encodable)
    original = sys.__stdout__
    if original is not None and original is sys.stdout and isinstance(original.buffer, io.FileIO):
        file = _UnbufferedOutput(original.fileno(), "w", closefd=False)
        sys.stdout = io.TextIOWrapper(file, original.encoding, original.errors, write_through=True)
    if isinstance(sys.stdout, io.TextIOWrapper) and sys.stdout.errors in ("strict", "surrogateescape"):
        sys.stdout.reconfigure(errors=_ERRORS)
    if isinstance(sys.stdin, io.TextIOWrapper) and sys.stdin.errors == "strict":
        sys.stdin.reconfigure(errors="surrogateescape")  # so that errors can quote invalid ids


def discard_unwritable_output() -> None:
    """Flush stdout after a failed command, and discard what it rejects.

    The interpreter would otherwise fail to flush it at exit, and replace the command's exit code with 120.
    """
    try:
        sys.stdout.flush()
    except OSError:
        discard_output()


def discard_output() -> None:
    """Redirect stdout, including what it has buffered, to the null device."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def _encodable(error: UnicodeError) -> tuple[str | bytes, int]:
    """Replace symbols with ASCII, restore the raw bytes of file names, and use "?" for the rest."""
    if not isinstance(error, UnicodeEncodeError):
        raise error
    character = error.object[error.start]
    if "\udc80" <= character <= "\udcff":
        return bytes([ord(character) - 0xDC00]), error.start + 1
    plain = character.translate(_PLAIN)
    return plain if plain.isascii() else "?", error.start + 1

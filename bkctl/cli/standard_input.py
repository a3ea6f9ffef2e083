"""Reads standard input for arguments that are given as `-`."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from pathlib import Path
from typing import Any

import click

from bkctl.errors import BadInputError
from bkctl.runtime.text import decode, format_bytes

STDIN = "-"

_CLAIM = "bkctl.stdin"  # the key in `click.Context.meta`, which all contexts of a command line share
_TEXT_BYTES_MAX = 64 << 20
_FILE_BYTES_MAX = 16 << 30
_CHUNK_BYTES = 1 << 20

_is_script = ContextVar("stdin is a script", default=False)


@contextmanager
def script_on_stdin(is_script: bool) -> Iterator[None]:
    """Declare for the block whether stdin holds the following commands of `bkctl repl`."""
    token = _is_script.set(is_script)
    try:
        yield
    finally:
        _is_script.reset(token)


def is_script_on_stdin() -> bool:
    return _is_script.get()


def claim_stdin(purpose: str) -> None:
    """Reserve stdin for `purpose`. Raises BadInputError if the command also reads it for something else."""
    if is_script_on_stdin():
        raise BadInputError(f"stdin is the script itself; give {purpose} with < FILE or a pipe")
    context = click.get_current_context(silent=True)
    if context is not None and (first := context.meta.setdefault(_CLAIM, purpose)) != purpose:
        raise BadInputError(f"stdin cannot provide both {first} and {purpose}; use a file for one of them")


def read_stdin_text(purpose: str) -> str:
    """Return all of stdin, decoded by its byte-order mark. Raises BadInputError."""
    claim_stdin(purpose)
    data = getattr(sys.stdin, "buffer", sys.stdin).read(_TEXT_BYTES_MAX + 1)
    if len(data) > _TEXT_BYTES_MAX:
        raise BadInputError(f"stdin has more than {_TEXT_BYTES_MAX >> 20} MiB of {purpose}; split the list")
    try:
        return data.lstrip("\ufeff") if isinstance(data, str) else decode(data)
    except UnicodeDecodeError as error:
        raise BadInputError(f"stdin is not valid {error.encoding}") from None


class InputFile(click.Path):
    """The type of a file that a command reads.

    For `-`, stdin is copied to a private temporary file, because commands seek in their files or read them
    twice. The copy is deleted when the command ends.
    """

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if value != STDIN or ctx is None or ctx.resilient_parsing:
            return super().convert(value, param, ctx)
        import tempfile

        if _CLAIM in ctx.meta:
            raise BadInputError("only one file can be -, because stdin can be read only once")
        claim_stdin("a file")
        path = Path(ctx.with_resource(tempfile.TemporaryDirectory(prefix="bkctl-")), "stdin")
        with path.open("wb") as file:
            while chunk := sys.stdin.buffer.read(_CHUNK_BYTES):
                if file.tell() + len(chunk) > _FILE_BYTES_MAX:
                    raise BadInputError(f"stdin has more than {format_bytes(_FILE_BYTES_MAX)}; name a file")
                file.write(chunk)
        return str(path)

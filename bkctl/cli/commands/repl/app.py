"""`bkctl repl`: runs commands from a terminal or a script, on one connection."""

import io
import sys
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path
from typing import Annotated, BinaryIO

import typer

from bkctl.cli.app import single_command
from bkctl.cli.context import extend_proxy_to_session
from bkctl.cli.event_loop import is_in_shell, shared_loop
from bkctl.cli.options import global_options
from bkctl.cli.standard_input import script_on_stdin
from bkctl.cli.traits import Traits
from bkctl.errors import BadInputError, RefusedError
from bkctl.runtime.text import decode, format_bytes

app = single_command()

_SCRIPT_BYTES_MAX = 64 << 20


@app.command()
@Traits(
    read_only=True,
    timeout=False,
    rows=False,
    interactive=True,
    also_uses=("--output", "--color", "--timeout", "--yes"),
)
def repl(
    file: Annotated[
        Path | None,
        typer.Argument(metavar="[FILE]", help="A script, with one or more commands on each line."),
    ] = None,
    commands: Annotated[
        list[str] | None,
        typer.Option("-e", "--execute", metavar="LINE", help="Run this line instead. Repeatable."),
    ] = None,
    stop_on_error: Annotated[
        bool | None,
        typer.Option(
            "--stop-on-error/--keep-going",
            help="Whether a script ends at its first error. Default: it does, unless it is read from stdin.",
        ),
    ] = None,
) -> None:
    """Run commands in an admin shell, without the `bkctl` prefix.

    `bkctl -C prod repl`
    `bkctl repl nightly.bk`
    `bkctl repl -e 'ledger create; ledger write $_ < lines.txt'`

    The shell completes commands, options and ids as you type. Pipes, redirections, `;`, `&&` and `!command`
    work as in a POSIX shell, and `help` explains the rest. The ZooKeeper connection stays open between
    commands. Global options such as -C, -o, --yes, --timeout and --read-only apply to every command.
    The shell keeps its cluster until you select another one in it, with `use NAME`.

    Exit code: that of the last command.
    """
    from bkctl.cli.commands.repl.cluster import ShellCluster
    from bkctl.cli.commands.repl.session import Session
    from bkctl.cli.commands.repl.shell import run_texts

    if is_in_shell():
        raise RefusedError("this is a session already; leave it with 'exit'")
    if file is not None and commands:
        raise BadInputError("give either a file or --execute")
    reads_stdin = not commands and (file is None or str(file) == "-")
    extend_proxy_to_session()
    session = Session(
        replace(global_options()),
        ShellCluster.resolve(global_options()),
        is_interactive=reads_stdin and sys.stdin.isatty(),
        stops_on_error=not reads_stdin if stop_on_error is None else stop_on_error,
    )
    with ExitStack() as stack:
        texts: Iterable[str]
        if session.is_interactive:
            from bkctl.cli.commands.repl.editor import entered_texts

            texts, source = stack.enter_context(closing(entered_texts(session))), "the input"
        elif reads_stdin:
            stack.enter_context(script_on_stdin(True))
            texts, source = _stdin_lines(), "stdin"
        elif file is not None:
            texts, source = [_read_file(file)], str(file)
        else:
            texts, source = commands or (), "--execute"
        stack.enter_context(shared_loop())
        if reads_stdin:  # the first command may come much later
            session.cluster.pin()
        code = run_texts(session, texts, source)
    raise typer.Exit(code)


def _stdin_lines() -> Iterator[str]:
    """Yield each line as it arrives, so that another program can drive the shell."""
    from bkctl.cli.commands.repl.syntax import LINE_CHARS_MAX

    stream = getattr(sys.stdin, "buffer", None)
    if isinstance(stream, io.BufferedReader) and stream.peek(1)[:1] in (b"\xff", b"\xfe", b"\0"):
        yield _read_script(stream, "stdin")  # UTF-16 and UTF-32 cannot be split into lines first
        return
    while line := sys.stdin.readline(LINE_CHARS_MAX):
        if len(line) == LINE_CHARS_MAX and not line.endswith("\n"):
            raise BadInputError(f"a line of the script is longer than {LINE_CHARS_MAX:,} characters")
        yield _decoded(line.encode(errors="surrogateescape"), "stdin")


def _read_file(path: Path) -> str:
    try:
        with path.open("rb") as file:
            return _read_script(file, str(path))
    except OSError as error:
        raise BadInputError(f"cannot read {path}: {error.strerror}") from error


def _read_script(file: BinaryIO, name: str) -> str:
    data = file.read(_SCRIPT_BYTES_MAX + 1)
    if len(data) > _SCRIPT_BYTES_MAX:
        raise BadInputError(f"{name} is larger than {format_bytes(_SCRIPT_BYTES_MAX)}; is it a script?")
    return _decoded(data, name)


def _decoded(data: bytes, name: str) -> str:
    try:
        return decode(data)
    except UnicodeDecodeError as error:
        raise BadInputError(f"{name} is not a text file: {error.reason}") from error

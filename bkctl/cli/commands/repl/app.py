"""`bkctl repl`: runs commands interactively, with history, completion and a persistent connection."""

import contextlib
import shlex
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import typer

from bkctl.cli.app import single_command
from bkctl.cli.command_line import run_command_line
from bkctl.cli.context import resolve_context
from bkctl.cli.event_loop import shared_loop
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.options import GlobalOptions, global_options
from bkctl.cli.traits import Traits
from bkctl.errors import BkctlError, RefusedError
from bkctl.runtime.text import one_line

if TYPE_CHECKING:
    import asyncio

app = single_command()

_HISTORY_LINES = 10_000
_ENDS = ("exit", "quit")


@app.command()
@Traits(read_only=True, timeout=False, rows=False)
def repl() -> None:
    """Run commands interactively, without the `bkctl` prefix.

    `bkctl -C prod repl`
    `bkctl repl < commands.txt`

    Tab completes commands, ledger ids and bookie ids, and Ctrl-R searches the history. The ZooKeeper
    connection stays open between commands. -C, -u and --read-only apply to all commands. Ctrl-D or `exit`
    ends the session.

    Exit code: that of the last command.
    """
    from bkctl.metadata import store
    from bkctl.metadata.session_cache import SessionCache

    if store.session_cache is not None:
        raise RefusedError("this is a session already; leave it with 'exit'")
    options = global_options()
    code = 0
    with shared_loop() as runner:
        store.session_cache = trees = SessionCache()
        try:
            for words in _lines(options, runner):
                try:
                    code = run_command_line([*_given(options), *words])
                except SystemExit as end:
                    code = end.code if isinstance(end.code, int) else ExitCode.FAILED
        finally:
            store.session_cache = None
            runner.run(trees.close())
    raise typer.Exit(code)


def _given(options: GlobalOptions) -> list[str]:
    """Return the session's options. They precede each command's own options, which override them."""
    words = ["-C", options.context] if options.context else []
    words += ["-u", options.metadata_uri] if options.metadata_uri else []
    words += ["-c", str(options.bookie_conf)] if options.bookie_conf else []
    flags = {"--read-only": options.read_only, "--read-migrated": options.read_migrated}
    return [*words, *(flag for flag, given in flags.items() if given)]


def _lines(options: GlobalOptions, runner: "asyncio.Runner") -> Iterator[list[str]]:
    """Yield the words of each line from a terminal or a script."""
    is_terminal = sys.stdin.isatty()
    with _helped(options, runner) if is_terminal else contextlib.nullcontext():
        while True:
            try:
                line = input(_prompt(options)) if is_terminal else next(sys.stdin)
            except (EOFError, StopIteration):
                if is_terminal:
                    print()
                return
            except KeyboardInterrupt:
                print()
                continue
            try:
                words = shlex.split(line, comments=True)
            except ValueError as error:
                sys.stderr.write(f"bkctl: {str(error).lower()} in this line\n")
                continue
            if words[:1] == ["bkctl"]:
                del words[0]
            if words and words[0] in _ENDS:
                return
            if words:
                yield words


def _prompt(options: GlobalOptions) -> str:
    try:
        context = resolve_context(options)
    except BkctlError:
        return "bkctl> "
    return f"{one_line(context.name or context.metadata_uri)}{' ro' if context.read_only else ''}> "


@contextlib.contextmanager
def _helped(options: GlobalOptions, runner: "asyncio.Runner") -> Iterator[None]:
    """Enable readline history and completion."""
    import readline

    import platformdirs

    from bkctl.cli import dynamic_completion
    from bkctl.cli.shared.completer import candidates

    def lookup(kind: str) -> list[str]:
        if kind in ("files", "directories"):
            begun = readline.get_line_buffer()[readline.get_begidx() : readline.get_endidx()]
            return [f"{path}/" if path.is_dir() else str(path) for path in _paths(begun)]
        found = dynamic_completion.local_values(kind, [])
        if found is None:
            found = runner.run(
                dynamic_completion.fetch_cluster_values(kind, resolve_context(options).metadata_uri)
            )
        return [value for value, _ in found]

    offered: list[str] = []

    def complete(begun: str, number: int) -> str | None:
        nonlocal offered
        if number == 0:
            offered = []
            with contextlib.suppress(Exception):  # readline would discard it silently
                words = shlex.split(readline.get_line_buffer()[: readline.get_begidx()])
                offered = candidates(words, begun, lookup)
        if number >= len(offered):
            return None
        return offered[number] + (" " if len(offered) == 1 and not offered[0].endswith("/") else "")

    history = Path(platformdirs.user_state_path("bkctl"), "history")
    with contextlib.suppress(OSError):
        readline.read_history_file(history)
    readline.set_history_length(_HISTORY_LINES)
    readline.set_completer_delims(" \t\n")
    readline.set_completer(complete)
    readline.parse_and_bind("tab: complete")
    try:
        yield
    finally:
        readline.set_completer(None)
        with contextlib.suppress(OSError):
            history.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            history.touch(mode=0o600)
            readline.write_history_file(history)


def _paths(begun: str) -> list[Path]:
    directory, _, name = begun.rpartition("/")
    place = Path(directory or ("/" if begun.startswith("/") else "."))
    return [path for path in place.glob("*") if path.name.startswith(name)] if place.is_dir() else []

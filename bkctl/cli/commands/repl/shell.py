"""Runs the lines of an interactive session or of a script."""

import shutil
import sys
import time
from collections.abc import Iterable
from contextlib import nullcontext
from functools import cache

import click

from bkctl.cli.app import root_command
from bkctl.cli.commands.repl.builtins import ALIASES, BUILTINS
from bkctl.cli.commands.repl.pipelines import abandon_pipeline, abandon_selection, report, run_pipeline
from bkctl.cli.commands.repl.session import Session, ShellExit
from bkctl.cli.commands.repl.streams import terminal_restored
from bkctl.cli.commands.repl.syntax import BlockError, CommandLine, Pipeline, parse_lines
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.verbs import resolve_alias
from bkctl.formats.shell_words import CommandNames


@cache
def _command_names() -> list[str]:
    root = root_command()
    return root.list_commands(click.Context(root))


def is_own(word: str) -> bool:
    """Return whether a command that begins with this word is one of bkctl or of the shell."""
    names = _command_names()
    return word == "bkctl" or word in BUILTINS | ALIASES or resolve_alias("", word, names) in names


def _is_program(word: str) -> bool:
    return shutil.which(word) is not None


COMMAND_NAMES = CommandNames(is_own, _is_program)


def run_texts(session: Session, texts: Iterable[str], source: str) -> int:
    """Run the lines of a script, or each text that is entered at the prompt, and return the exit code.

    `source` names them in messages.
    """
    try:
        if session.is_interactive:
            for text in texts:
                _run_entered(session, text, source)
        else:
            _run_lines(session, parse_lines(texts, COMMAND_NAMES), source)
    except ShellExit as end:
        return end.code
    finally:
        session.scripts.close()
    return session.code


def _run_entered(session: Session, text: str, source: str) -> None:
    """Run what the user has typed or pasted. None of it runs if one line is malformed."""
    lines = list(parse_lines([text], COMMAND_NAMES))
    malformed = next((line for line in lines if line.error), None)
    if malformed is None:
        _run_lines(session, lines, source)
    elif len(lines) == 1:
        _reject(session, malformed, "")
    else:
        _reject(session, malformed, f"nothing was run, because of line {malformed.number}: ")


def _run_lines(session: Session, lines: Iterable[CommandLine], source: str) -> None:
    for line in lines:
        place = f"line {line.number} of {source}"
        if line.error is None:
            continues = _run_line(session, line.pipelines)
        else:
            _reject(session, line, f"{place}: ")
            continues = not session.stops_on_error and not isinstance(line.error, BlockError)
        if not continues:
            if session.code != ExitCode.INTERRUPTED:
                report(f"stopped at {place}, which failed with exit code {session.code}")
            return


def _reject(session: Session, line: CommandLine, prefix: str) -> None:
    report(f"{prefix}{line.error}")
    session.code, session.last = ExitCode.USAGE, None
    abandon_selection(session, line.text)


def _run_line(session: Session, pipelines: list[Pipeline]) -> bool:
    """Run the pipelines of a line, and return whether the next line may run."""
    for index, pipeline in enumerate(pipelines):
        if pipeline.connector == "&&" and session.code:
            abandon_pipeline(session, pipeline.stages)
        elif pipeline.connector != "||" or session.code:
            session.code = _run_timed(session, pipeline)
        if session.code == ExitCode.TERMINATED:
            raise ShellExit(session.code)
        is_handled = index + 1 < len(pipelines) and pipelines[index + 1].connector != ";"
        if session.code == ExitCode.INTERRUPTED or (
            session.code and session.stops_on_error and not is_handled
        ):
            return False
    return True


def _run_timed(session: Session, pipeline: Pipeline) -> int:
    started_s, was_timed = time.monotonic(), session.shows_timing
    try:
        with terminal_restored() if session.is_interactive else nullcontext():
            code = run_pipeline(session, pipeline.stages)
    except KeyboardInterrupt:
        code = ExitCode.INTERRUPTED
    if was_timed and session.shows_timing:
        sys.stderr.write(f"took {(time.monotonic() - started_s) * 1000:,.0f} ms\n")
    return code

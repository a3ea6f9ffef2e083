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
from bkctl.cli.commands.repl.pipelines import report, run_pipeline
from bkctl.cli.commands.repl.session import Session, ShellExit
from bkctl.cli.commands.repl.streams import terminal_restored
from bkctl.cli.commands.repl.syntax import Pipeline, parse_line
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.verbs import resolve_alias
from bkctl.errors import BadInputError


@cache
def _command_names() -> list[str]:
    root = root_command()
    return root.list_commands(click.Context(root))


def is_own(word: str) -> bool:
    """Return whether a command that begins with this word is one of bkctl or of the shell."""
    names = _command_names()
    return word == "bkctl" or word in BUILTINS | ALIASES or resolve_alias("", word, names) in names


def run_lines(session: Session, lines: Iterable[str], source: str) -> int:
    """Run all lines, and return the exit code of the shell. `source` names them in messages."""
    try:
        for number, line in enumerate(lines, 1):
            _run_line(session, line.rstrip("\r\n"), f"line {number} of {source}")
    except ShellExit as end:
        return end.code
    return session.code


def _run_line(session: Session, line: str, place: str) -> None:
    try:
        pipelines = parse_line(
            line, is_own, lambda word: shutil.which(word) is not None, splits_words=session.is_interactive
        )
    except BadInputError as error:
        report(f"{error} in this line")
        session.code = ExitCode.USAGE
        _stop_if_failed(session, place)
        return
    for index, pipeline in enumerate(pipelines):
        if pipeline.connector == ";" or (pipeline.connector == "&&") == (session.code == 0):
            session.code = _run_timed(session, pipeline)
        if session.code == ExitCode.TERMINATED or (
            session.code == ExitCode.INTERRUPTED and not session.is_interactive
        ):
            raise ShellExit(session.code)
        if session.code == ExitCode.INTERRUPTED:
            return
        if all(following.connector == ";" for following in pipelines[index + 1 : index + 2]):
            _stop_if_failed(session, place)


def _stop_if_failed(session: Session, place: str) -> None:
    if session.code and session.stops_on_error and not session.is_interactive:
        report(f"stopped at {place}, which failed with exit code {session.code}")
        raise ShellExit(session.code)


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

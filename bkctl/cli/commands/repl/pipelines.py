"""Runs one pipeline of the shell, and applies its results to the session."""

import os
import re
import signal
import subprocess
import sys
import tempfile
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from itertools import pairwise

import click

from bkctl.cli.command_line import run_command_line
from bkctl.cli.commands.repl.builtins import find_builtin
from bkctl.cli.commands.repl.cluster import changes_contexts, stored_contexts
from bkctl.cli.commands.repl.last_object import last_object_after, scope_of
from bkctl.cli.commands.repl.pager import paged, pager_command
from bkctl.cli.commands.repl.plan import Command, Place, plan_pipeline
from bkctl.cli.commands.repl.session import Session
from bkctl.cli.commands.repl.streams import redirected
from bkctl.cli.commands.repl.syntax import Stage
from bkctl.cli.exit_codes import ExitCode, exit_code_of
from bkctl.cli.result_ids import ResultIds, collected_ids
from bkctl.cli.shared.command_words import parse_command
from bkctl.cli.standard_input import is_script_on_stdin
from bkctl.client.factory import configure_process
from bkctl.errors import BadInputError, BkctlError
from bkctl.formats.shell_words import LAST, Token
from bkctl.runtime.files import open_private
from bkctl.runtime.text import one_line
from bkctl.security.child_process import child_bkctl

_SELECTING = re.compile(
    r"(?:^|[;&|])\s*(?:bkctl\s+)?(use|context\s+use|cluster\s+up|context\s+add(?=.*--use))\b", re.DOTALL
)
_SIGNS_OF_TROUBLE = (ExitCode.UNREACHABLE, ExitCode.UNHEALTHY, ExitCode.DEGRADED, ExitCode.TIMED_OUT)
_REPLACE, _APPEND = os.O_WRONLY | os.O_CREAT | os.O_TRUNC, os.O_WRONLY | os.O_CREAT | os.O_APPEND
_OPEN_FLAGS = {
    "<": (0, os.O_RDONLY),
    ">": (1, _REPLACE),
    ">>": (1, _APPEND),
    "2>": (2, _REPLACE),
    "2>>": (2, _APPEND),
}


@dataclass(slots=True)
class _Run:
    """A command with its place and outcome. `descriptors` replace its streams, and `files` closes them."""

    command: Command
    place: Place
    descriptors: dict[int, int] = field(default_factory=dict)
    files: ExitStack = field(default_factory=ExitStack)
    process: "subprocess.Popen[bytes] | None" = None
    code: int = ExitCode.FAILED
    result: ResultIds = field(default_factory=ResultIds)


def report(message: str) -> None:
    sys.stderr.write(f"bkctl: {one_line(message)}\n")


def run_pipeline(session: Session, stages: list[Stage]) -> int:
    """Run the stages, and return the last exit code that is neither 0 nor due to a closed pipe."""
    try:
        commands = [_expand(session, stage) for stage in stages]
        runs = [_Run(*each) for each in zip(commands, plan_pipeline(commands), strict=True)]
        _run_and_apply(session, runs)
        return next((run.code for run in reversed(runs) if run.code not in (0, ExitCode.CLOSED_PIPE)), 0)
    except BkctlError as error:
        report(str(error))
        code: int = exit_code_of(error)
    except OSError as error:
        report(f"{error.filename}: {error.strerror}" if error.filename else str(error))
        code = ExitCode.FAILED
    except KeyboardInterrupt:
        code = ExitCode.INTERRUPTED
    abandon_pipeline(session, stages)
    return code


def abandon_pipeline(session: Session, stages: list[Stage]) -> None:
    """Forget the object and the cluster that a pipeline would have replaced, had it not been for an error."""
    for stage in stages:
        try:
            _update_last(session, _expand(session, stage), ResultIds(), failed=True)
        except BadInputError:
            session.last = None
        abandon_selection(session, " ".join(word.text for word in stage.words))


def abandon_selection(session: Session, text: str) -> None:
    """Leave the cluster if `text`, which has failed and may be malformed, was meant to select another."""
    if found := _SELECTING.search(text):
        session.switch_to(session.cluster.deselected(found[1]))


def _expand(session: Session, stage: Stage) -> Command:
    """Replace `$_` in words that are already split, so that an id can never become syntax."""
    if stage.script:
        return Command(stage)
    last = session.last if stage.uses_last else None
    if stage.uses_last and last is None:
        raise BadInputError(f"{LAST} has no value yet; a command on one ledger, stream or bookie sets it")
    if last is not None and last.id.startswith("-"):
        raise BadInputError(f"{LAST} is '{last.id}', which would be taken for an option")
    words = [_expanded(session, word) for word in stage.words]
    if builtin := find_builtin(words, session):
        return Command(stage, words, builtin)
    try:
        parsed = parse_command(words)
    except click.UsageError:  # the command itself explains the mistake
        return Command(stage, words)
    command = Command(stage, words, parsed=None if "--help" in parsed.options else parsed)
    if last is not None and command.traits.changes and last.scope not in ("", scope_of(parsed)):
        raise BadInputError(f"{LAST} comes from a command with {last.scope}; add that, or type the id")
    if (
        last is not None
        and command.traits.changes
        and not last.scope
        and session.cluster.differs_from(parsed)
    ):
        raise BadInputError(
            f"{LAST} comes from this shell's cluster, but the command names another; type the id"
        )
    return command


def _expanded(session: Session, word: Token) -> str:
    return word.expanded("" if session.last is None else session.last.id, os.path.expanduser)


def _run_and_apply(session: Session, runs: list[_Run]) -> None:
    selecting = [(run, parsed) for run in runs if (parsed := run.command.parsed) and changes_contexts(parsed)]
    had_current = bool(selecting) and stored_contexts().current is not None
    if any(run.place is Place.PROCESS for run in runs):  # a process cannot report the cluster that it reaches
        session.cluster.pin()
    _run_all(session, runs)
    for run in runs:
        command, failed = run.command, run.code not in (0, ExitCode.CLOSED_PIPE)
        _update_last(session, command, run.result, failed=failed)
        traits = command.traits
        if traits.changes or run.process or traits.checks_health or run.code in _SIGNS_OF_TROUBLE:
            session.changes += 1
        if command.parsed is None and failed:
            abandon_selection(session, " ".join(command.words))
    for run, parsed in selecting:
        session.switch_to(session.cluster.after(parsed, run.code, had_current=had_current))


def _update_last(session: Session, command: Command, result: ResultIds, *, failed: bool) -> None:
    stage = command.stage
    if command.parsed is not None:
        session.last = last_object_after(
            session.last, command.parsed, result, failed=failed, uses_last=stage.uses_last
        )
    elif stage.script:
        if re.search(r"\bbkctl\s", stage.script) and "BKCTL_LAST" not in stage.script:
            session.last = None  # the objects of that command are not known here
    elif failed and command.builtin is None and not stage.uses_last:
        session.last = None  # a mistyped command may name an object too


def _run_all(session: Session, runs: list[_Run]) -> None:
    try:
        _connect(session, runs)
        if (first := runs[0]).place is Place.STORED:
            _run_inside(session, first)
            first.files.close()
            if first.code in (ExitCode.INTERRUPTED, ExitCode.TERMINATED):
                runs[-1].code = first.code
                return  # the next command must not act on a part of the list
        for run in runs:
            if run.place is Place.PROCESS:
                run.process = _start(session, run)
                run.files.close()
        for run in runs:
            if run.place is Place.SHELL:
                _run_inside(session, run)
    finally:
        for run in runs:
            run.files.close()
        for run in runs:
            if run.process is not None:
                run.code = _wait_for(run.process)


def _connect(session: Session, runs: list[_Run]) -> None:
    """Open all pipes and files, so that no command runs if a redirection fails."""
    for writer, reader in pairwise(runs):
        source, sink = _channel(stored=writer.place is Place.STORED)
        reader.descriptors[0], writer.descriptors[1] = source, sink
        reader.files.callback(os.close, source)
        writer.files.callback(os.close, sink)
        if writer.place is Place.STORED:  # both descriptors share one offset
            writer.files.callback(os.lseek, sink, 0, os.SEEK_SET)
    for run in runs:
        _redirect(session, run)


def _channel(*, stored: bool) -> tuple[int, int]:
    """Return the descriptors for reading and writing a pipe, or a temporary file."""
    if not stored:
        return os.pipe()
    with tempfile.TemporaryFile() as file:
        return os.dup(file.fileno()), os.dup(file.fileno())


def _redirect(session: Session, run: _Run) -> None:
    for operator, target in run.command.stage.redirections:
        if operator == "2>&1":
            run.descriptors[2] = run.descriptors.get(1, 1)
            continue
        if None in target.pieces and session.last is not None and "/" in session.last.id:
            raise BadInputError(f"{LAST} is '{session.last.id}', which would name another directory")
        number, flags = _OPEN_FLAGS[operator]
        path = _expanded(session, target)
        run.descriptors[number] = open_private(path, flags)
        run.files.callback(os.close, run.descriptors[number])
        if os.path.isdir(path):  # only writing to one fails by itself
            raise BadInputError(f"{path} is a directory")


def _start(session: Session, run: _Run) -> "subprocess.Popen[bytes]":
    command = run.command
    if command.stage.script:
        arguments = [os.environ.get("SHELL") or "/bin/sh", "-c", command.stage.script]
        environment = session.external_environment()
    else:
        words = [*session.words_for(command.parsed), *command.words]
        arguments, environment = child_bkctl(words, session.cluster.selection)
    sys.stdout.flush()
    descriptors = run.descriptors
    stdin = descriptors.get(0, subprocess.DEVNULL if is_script_on_stdin() else None)
    return subprocess.Popen(
        arguments, stdin=stdin, stdout=descriptors.get(1), stderr=descriptors.get(2), env=environment
    )


def _wait_for(process: "subprocess.Popen[bytes]") -> int:
    """Wait for a process. The terminal sends it Ctrl-C too, but SIGTERM reaches only the shell."""
    received: list[int] = []

    def forward(number: int, _frame: object) -> None:
        received.append(number)
        process.send_signal(number)

    previous = signal.signal(signal.SIGTERM, forward)
    try:
        while process.returncode is None:
            with suppress(KeyboardInterrupt):
                process.wait()
    finally:
        signal.signal(signal.SIGTERM, previous)
    if received:
        return ExitCode.TERMINATED
    return process.returncode if process.returncode >= 0 else 128 - process.returncode


def _run_inside(session: Session, run: _Run) -> None:
    command = run.command
    is_on_screen = session.is_interactive and not run.descriptors and sys.stdout.isatty()
    pager = pager_command() if is_on_screen and session.uses_pager else ""
    with ExitStack() as stack:
        stack.enter_context(redirected(run.descriptors))
        if pager and not command.traits.changes and not command.follows:
            stack.enter_context(paged(pager))
        if command.builtin is not None:
            with suppress(BrokenPipeError):
                command.builtin.run(session, command.words[1:])
            run.code = ExitCode.DONE
        else:
            run.result = stack.enter_context(collected_ids())
            run.code = _run_command(session, command) if command.words else ExitCode.DONE


def _run_command(session: Session, command: Command) -> int:
    configure_process()  # the previous command may have used the credentials of another cluster
    try:
        return run_command_line(
            [*session.words_for(command.parsed), *command.words], session.cluster.selection
        )
    except SystemExit as end:
        return end.code if isinstance(end.code, int) else ExitCode.FAILED
    except Exception:
        if not session.is_interactive:
            raise
        import traceback

        traceback.print_exc()  # a defect of one command must not end the session
        return ExitCode.FAILED

"""Runs one pipeline of the shell.

The last bkctl command of a pipeline runs in the shell's process, on its open connection. So does a list
command at the start, whose output is stored until the next command reads it. Every other command runs
concurrently in a process of its own.
"""

import os
import signal
import subprocess
import sys
import tempfile
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field

import click

from bkctl.cli.command_line import run_command_line
from bkctl.cli.commands.repl.builtins import Builtin, find_builtin
from bkctl.cli.commands.repl.pager import paged, pager_command
from bkctl.cli.commands.repl.session import Session
from bkctl.cli.commands.repl.streams import redirected
from bkctl.cli.commands.repl.syntax import LAST, Stage
from bkctl.cli.exit_codes import ExitCode, exit_code_of
from bkctl.cli.result_ids import collected_ids
from bkctl.cli.shared.command_words import parse_command
from bkctl.cli.standard_input import is_script_on_stdin
from bkctl.cli.traits import Traits, traits_of
from bkctl.errors import BadInputError, BkctlError
from bkctl.runtime.text import one_line

_FOLLOWING = {"--follow", "--watch", "-F"}
_WITH_OWN_LOOP = (("top",), ("exporter",))
_REPLACE, _APPEND = os.O_WRONLY | os.O_CREAT | os.O_TRUNC, os.O_WRONLY | os.O_CREAT | os.O_APPEND
_OPEN_FLAGS = {
    "<": (0, os.O_RDONLY),
    ">": (1, _REPLACE),
    ">>": (1, _APPEND),
    "2>": (2, _REPLACE),
    "2>>": (2, _APPEND),
}


@dataclass(slots=True)
class _Command:
    """A stage whose words are expanded. `descriptors` replace its standard streams."""

    stage: Stage
    words: list[str] = field(default_factory=list)
    builtin: Builtin | None = None
    traits: Traits = field(default_factory=Traits)
    follows: bool = False
    needs_process: bool = False
    descriptors: dict[int, int] = field(default_factory=dict)


def report(message: str) -> None:
    sys.stderr.write(f"bkctl: {one_line(message)}\n")


def run_pipeline(session: Session, stages: list[Stage]) -> int:
    """Run the stages, and return the last exit code that is neither 0 nor due to a closed pipe."""
    try:
        commands = [_expand(session, stage) for stage in stages]
        codes = _run_all(session, commands)
    except BkctlError as error:
        report(str(error))
        return exit_code_of(error)
    except OSError as error:
        report(f"{error.filename}: {error.strerror}" if error.filename else str(error))
        return ExitCode.FAILED
    return next((code for code in reversed(codes) if code not in (0, ExitCode.CLOSED_PIPE)), 0)


def _expand(session: Session, stage: Stage) -> _Command:
    """Replace `$_` in words that are already split, so that an id can never become syntax."""
    if stage.script:
        return _Command(stage, needs_process=True)
    if stage.uses_last and session.last_id is None:
        raise BadInputError(f"{LAST} has no value yet; a result with one ledger, stream or bookie sets it")
    if stage.uses_last and str(session.last_id).startswith("-"):
        raise BadInputError(f"{LAST} is '{session.last_id}', which would be taken for an option")
    words = [word.expanded(session.last_id or "") for word in stage.words]
    command = _Command(stage, words, find_builtin(words, session))
    if command.builtin is None:
        with suppress(click.UsageError):  # the command itself explains the mistake
            parsed = parse_command(words)
            if "--help" not in parsed.options:
                traits = command.traits = traits_of(parsed.command)
                command.follows = traits.endless or not _FOLLOWING.isdisjoint(parsed.options)
                # A server changes the signals, the logging and the event loop of its process.
                command.needs_process = parsed.path in _WITH_OWN_LOOP or (
                    traits.changes and not traits.is_operation
                )
    return command


def _run_all(session: Session, commands: list[_Command]) -> list[int]:
    codes: dict[int, int] = {}
    processes: dict[int, subprocess.Popen[bytes]] = {}
    inside = max((index for index, each in enumerate(commands) if not each.needs_process), default=None)
    first = commands[0]
    is_stored = bool(inside) and (first.builtin is not None or (first.traits.watch and not first.follows))
    try:
        with ExitStack() as for_inside:
            source: int | None = None  # the input of the next command
            for index, command in enumerate(commands):
                with ExitStack() as for_process:
                    files = for_inside if index == inside else for_process
                    if source is not None:
                        command.descriptors[0] = source
                        files.callback(os.close, source)
                    if index + 1 < len(commands):
                        source, command.descriptors[1] = _channel(stored=is_stored and not index)
                        files.callback(os.close, command.descriptors[1])
                    try:
                        _redirect(session, command, files)
                        if is_stored and not index and source is not None:
                            codes[index] = _run_inside(session, command)
                            os.lseek(source, 0, os.SEEK_SET)
                        elif index != inside:
                            processes[index] = _start(session, command)
                    except BaseException:
                        if index + 1 < len(commands) and source is not None:
                            os.close(source)
                        raise
                    if codes.get(index) in (ExitCode.INTERRUPTED, ExitCode.TERMINATED) and source is not None:
                        os.close(source)
                        return [codes[index]]  # the next command must not act on a part of the list
            if inside is not None:
                codes[inside] = _run_inside(session, commands[inside])
    finally:
        for index, process in processes.items():
            codes[index] = _wait_for(process)
    return [code for _, code in sorted(codes.items())]


def _channel(*, stored: bool) -> tuple[int, int]:
    """Return the descriptors for reading and writing a pipe, or a temporary file."""
    if not stored:
        return os.pipe()
    with tempfile.TemporaryFile() as file:
        return os.dup(file.fileno()), os.dup(file.fileno())


def _redirect(session: Session, command: _Command, files: ExitStack) -> None:
    for operator, target in command.stage.redirections:
        if operator == "2>&1":
            command.descriptors[2] = command.descriptors.get(1, 1)
            continue
        if None in target.pieces and "/" in str(session.last_id):
            raise BadInputError(f"{LAST} is '{session.last_id}', which would name another directory")
        number, flags = _OPEN_FLAGS[operator]
        path = target.expanded(session.last_id or "")
        path = os.path.expanduser(path) if target.pieces[:1] == ("~",) else path
        command.descriptors[number] = os.open(path, flags, 0o666)
        files.callback(os.close, command.descriptors[number])
        if os.path.isdir(path):  # only writing to one fails by itself
            raise BadInputError(f"{path} is a directory")


def _start(session: Session, command: _Command) -> "subprocess.Popen[bytes]":
    if command.builtin is not None:
        raise BadInputError(f"'{command.words[0]}' cannot be in the middle of a pipeline")
    if command.stage.script:
        arguments = [os.environ.get("SHELL") or "/bin/sh", "-c", command.stage.script]
        environment = session.external_environment()
    else:
        arguments = [sys.executable, "-m", "bkctl", *session.words, *command.words]
        environment = session.own_environment()
        if command.traits.changes and not command.stage.uses_last:
            session.last_id = None  # its result is not known here
    session.changes += 1
    sys.stdout.flush()
    descriptors = command.descriptors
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


def _run_inside(session: Session, command: _Command) -> int:
    traits = command.traits
    is_on_screen = session.is_interactive and not command.descriptors and sys.stdout.isatty()
    pager = pager_command() if is_on_screen and session.uses_pager else ""
    with ExitStack() as stack:
        stack.enter_context(redirected(command.descriptors))
        if pager and not traits.changes and not command.follows:
            stack.enter_context(paged(pager))
        if command.builtin is not None:
            with suppress(BrokenPipeError):
                command.builtin.run(session, command.words[1:])
            return ExitCode.DONE
        result = stack.enter_context(collected_ids())
        code = _run_command(session, command.words)
    session.changes += traits.changes
    if command.stage.uses_last:
        return code
    if len(result.ids) == 1:
        session.last_id, session.last_key = result.ids.pop(), result.key
    elif result.key == session.last_key or (code and (traits.changes or traits.watch)):
        session.last_id = None  # the next command would act on an earlier ledger instead
    return code


def _run_command(session: Session, words: list[str]) -> int:
    try:
        return run_command_line([*session.words, *words]) if words else ExitCode.DONE
    except SystemExit as end:
        return end.code if isinstance(end.code, int) else ExitCode.FAILED
    except Exception:
        if not session.is_interactive:
            raise
        import traceback

        traceback.print_exc()  # a defect of one command must not end the session
        return ExitCode.FAILED

"""Runs one `bkctl` command line, and turns errors into a one-line message and an exit code."""

import errno
import os
import re
import sys
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING

import click

from bkctl.cli.app import root_command
from bkctl.cli.exit_codes import ExitCode, error_name, exit_code_of, java_shell_code
from bkctl.cli.next_steps import next_step
from bkctl.cli.options import READ_ONLY_VARIABLE, GlobalOptions, addressee_of
from bkctl.cli.standard_streams import discard_output
from bkctl.cli.traits import traits_of
from bkctl.errors import BkctlError
from bkctl.runtime.advice import addressing
from bkctl.runtime.text import escape_lines, one_line

if TYPE_CHECKING:
    from bkctl.config.contexts import Selection


def run_command_line(arguments: Sequence[str], inherited: "Selection | None" = None) -> int:
    """Run a command line, given without the program name, and return its exit code."""
    options = GlobalOptions(arguments=tuple(arguments), inherited=inherited)
    options.read_only = os.environ.get(READ_ONLY_VARIABLE) == "1"
    with addressing(partial(addressee_of, options)):
        code = _run(arguments, options)
    return java_shell_code(code, options.java_failure) if options.java_exit else code


def _run(arguments: Sequence[str], options: GlobalOptions) -> int:
    try:
        code = _invoke(arguments, options)
        sys.stdout.flush()
        return code
    except click.ClickException as error:
        from bkctl.cli.apache_script import hint_for

        message = hint_for(arguments) or _usage_message(error)
        return _report(message, ExitCode.USAGE, type(error).__name__, options)
    except BrokenPipeError:
        return _closed_pipe()
    except SystemExit as error:
        if isinstance(error.__context__, BrokenPipeError):  # rich exits like this
            return _closed_pipe()
        raise
    except KeyboardInterrupt, click.Abort:
        return ExitCode.INTERRUPTED
    except TimeoutError:
        from bkctl.runtime.resolver import describe_stalled

        message = f"timed out after {options.timeout_s:g} s (--timeout)" if options.timeout_s else "timed out"
        if lookup := describe_stalled():
            message += f"; {lookup}"
        return _report(message, ExitCode.TIMED_OUT, "TimeoutError", options)
    except BkctlError as error:
        return _report(f"{error}{next_step(error)}", exit_code_of(error), error_name(error), options)
    except OSError as error:
        return _report(_os_message(error), ExitCode.FAILED, type(error).__name__, options)


def _invoke(arguments: Sequence[str], options: GlobalOptions) -> int:
    root = root_command()
    try:
        with root.make_context("bkctl", list(arguments), obj=options) as ctx:
            result = root.invoke(ctx)
    except click.exceptions.Exit as exit_request:
        return exit_request.exit_code
    except click.exceptions.NoArgsIsHelpError as error:
        click.echo(error.format_message())
        return ExitCode.USAGE
    return int(result) if isinstance(result, int) else ExitCode.DONE


def _closed_pipe() -> int:
    """Redirect stdout after its reader has exited, because the interpreter flushes it again at exit."""
    discard_output()
    return ExitCode.CLOSED_PIPE


def _report(message: str, code: int, kind: str, options: GlobalOptions) -> int:
    """Print the error in one line to stderr; with JSON output also as JSON, with -v also the traceback."""
    import logging

    from bkctl.runtime.log_format import message_line

    message = re.sub(
        r"(?i)(socks5h?://)(?!\[USER)\S{0,1000}@", r"\1(hidden)@", message
    )  # a misplaced argument
    message = re.sub(r"(\w://)(?!\[USER)[^/\s@':]++:[^/\s@']*+@", r"\1(hidden)@", message)
    if options.verbose:
        import traceback

        sys.stderr.write(escape_lines(traceback.format_exc()))
    sys.stderr.write(message_line(sys.stderr, logging.ERROR, f"bkctl: {one_line(' '.join(message.split()))}"))
    if options.machine_readable_errors:
        import json

        document = {
            "apiVersion": "bkctl/v1",
            "kind": "Error",
            "error": kind,
            "exit_code": int(code),
            "message": message,
        }
        sys.stderr.write(json.dumps(document) + "\n")
    return int(code)


def _usage_message(error: click.ClickException) -> str:
    context = getattr(error, "ctx", None)
    if isinstance(error, click.NoSuchOption):
        message = f"no such option '{error.option_name}'{_nearest_option(error)}"
    else:
        message = error.format_message().rstrip(".")
        message = message[:1].lower() + message[1:] + _nearest_choice(error)
    path = context.command_path if context is not None else "bkctl"
    see = " See" if message.endswith("?") else "; see"
    return f"{message}{see} '{path} --help'"


def _nearest_option(error: click.NoSuchOption) -> str:
    from bkctl.cli.option_hints import hint_for_option

    if error.ctx is None:
        return ""
    if advice := traits_of(error.ctx.command).advice.get(error.option_name):
        return f"; {advice}"
    is_group = isinstance(error.ctx.command, click.Group)  # it hides the global options, but accepts them
    options = [p for p in error.ctx.command.get_params(error.ctx) if isinstance(p, click.Option)]
    names = [name for option in options if is_group or not option.hidden for name in option.opts]
    return hint_for_option(error.option_name, names)


def _nearest_choice(error: click.ClickException) -> str:
    from bkctl.cli.option_hints import hint_for_choice

    if not isinstance(error, click.BadParameter) or error.param is None:
        return ""
    wrong = re.match("'(.*)' is not one of ", error.message, re.DOTALL)
    choices = error.param.type.choices if isinstance(error.param.type, click.Choice) else ()
    return hint_for_choice(wrong[1], [str(choice) for choice in choices]) if wrong else ""


def _os_message(error: OSError) -> str:
    where = error.filename or ("while writing the output" if error.errno == errno.ENOSPC else "")
    return f"{error.strerror or error}{where and ', '}{where}"

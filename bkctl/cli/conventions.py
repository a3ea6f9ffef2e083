"""Applies the command-line convention to a command when it is loaded."""

import functools
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click
from typer.core import TyperOption

from bkctl.cli.audit import audited_command
from bkctl.cli.confirm import name_changed_cluster
from bkctl.cli.event_loop import command_loop, run
from bkctl.cli.exit_codes import ExitCode
from bkctl.cli.name_lists import accept_name_lists
from bkctl.cli.next_steps import explain_deleted, explain_unreachable
from bkctl.cli.option_checks import check_options
from bkctl.cli.options import (
    NO_HEADERS,
    QUERY,
    WATCH,
    add_shared_options,
    command_line,
    dry_run_option,
    global_options,
    is_dry_run,
)
from bkctl.cli.quantities import WholeNumber
from bkctl.cli.traits import traits_of
from bkctl.errors import BadInputError

_RELEASED_SPELLINGS = {
    "--dry-run": "--plan",
    "--max-bytes": "--limit",
    "--max-ledgers": "--limit",
    "--baseline": "--since",
    "--observe": "--watch",
    "--write-quorum": "-w",
}
_LAST = ("--dry-run", "--confirm")


def apply_conventions(command: click.Command, path: tuple[str, ...]) -> click.Command:
    """Complete the options of `command`, whose words after `bkctl` are `path`."""
    for each in command.commands.values() if isinstance(command, click.Group) else [command]:
        if each.callback and traits_of(each).is_operation:  # only `shell` has loaded its commands by now
            each.callback = _in_change_scope(each.callback)
    if path[0] == "shell":  # its parser cannot distinguish --conf from its own -conf
        assert isinstance(command, click.Group)
        for name, each in command.commands.items():
            _add_checks(each, f"shell {name}")
        return add_shared_options(command, omit=("-c", "--conf"))
    if isinstance(command, click.Group):
        return add_shared_options(command)
    traits = traits_of(command)
    if command.callback and traits.is_operation:
        command.callback = _naming_cluster(command.callback)
    for parameter in command.params:
        _name_value(parameter)
    if command.callback and any(parameter.name == "conf" for parameter in command.params):
        command.callback = _with_shared_conf(command.callback)
    if traits.is_operation:
        command.params.append(dry_run_option(traits.dry_run))
    command.params.sort(key=lambda each: _LAST.index(each.opts[0]) if each.opts[0] in _LAST else -1)
    _add_released_spellings(command)
    add_shared_options(command, traits.applies)
    if traits.rows:
        command.params.append(NO_HEADERS)
        if not traits.endless:
            command.params.append(QUERY)
        if traits.watch:
            command.params.extend(WATCH)
            assert command.callback is not None
            command.callback = _with_watch(command.callback)
    accept_name_lists(command)  # outside --watch, which must read stdin only once
    _add_checks(command, " ".join(path))
    return command


def _in_change_scope(callback: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(callback)
    def invoke(**arguments: Any) -> Any:
        dry_run = is_dry_run() or arguments.get("dry_run")  # `shell` commands have flags of their own
        if dry_run:
            from bkctl.cli.dry_run import dry_run_scope

            with dry_run_scope():
                callback(**arguments)
            return None
        from bkctl.runtime.change_scope import change_scope

        with change_scope(command_line()), audited_command(run):
            return callback(**arguments)

    return invoke


def _naming_cluster(callback: Callable[..., Any]) -> Callable[..., Any]:
    """Report the cluster after a change that has succeeded, even if only in part."""

    @functools.wraps(callback)
    def invoke(**arguments: Any) -> Any:
        try:
            result = callback(**arguments)
        except click.exceptions.Exit as ending:
            if ending.exit_code in (ExitCode.DONE, ExitCode.PARTIAL):
                name_changed_cluster()
            raise
        name_changed_cluster()
        return result

    return invoke


def _with_shared_conf(callback: Callable[..., Any]) -> Callable[..., Any]:
    """Give a command's own -c and the global -c the same value."""

    @functools.wraps(callback)
    def invoke(**arguments: Any) -> Any:
        options = global_options()
        if arguments["conf"] is not None:
            options.bookie_conf = Path(arguments["conf"])
        return callback(**arguments | {"conf": options.bookie_conf})

    return invoke


def _add_checks(command: click.Command, name: str) -> None:
    """Make the command check its options before anything else, and close its sessions at its end."""
    callback = command.callback
    assert callback is not None

    @functools.wraps(callback)
    def invoke(**arguments: Any) -> Any:
        options = global_options()
        if options.query is not None:
            from bkctl.cli.query import prepare_query

            for endless in ("follow", "watch"):  # the command's own options, which never end the document
                if arguments.get(endless) is True:
                    raise BadInputError(f"--query needs the complete result; leave out --{endless}")
            prepare_query(options)
        check_options(name, arguments)
        with command_loop(), explain_unreachable(traits_of(command)), explain_deleted():
            return callback(**arguments)

    command.callback = invoke


def _with_watch(callback: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(callback)
    def invoke(**arguments: Any) -> Any:
        options = global_options()
        if not options.watch:
            return callback(**arguments)
        from bkctl.cli.watch import watch

        return watch(functools.partial(callback, **arguments), options)

    return invoke


def _name_value(parameter: click.Parameter) -> None:
    """Keep Click's names for integer types out of the help and the error messages."""
    if isinstance(parameter.type, click.types.IntParamType):
        bounds = getattr(parameter.type, "min", None), getattr(parameter.type, "max", None)
        parameter.type = WholeNumber(*bounds)
        parameter.metavar = parameter.metavar or "N"


def _add_released_spellings(command: click.Command) -> None:
    """Add the former names of renamed options as hidden aliases."""
    for option in list(command.params):
        if released := _RELEASED_SPELLINGS.get(option.opts[-1]):
            # Click stores values by parameter name, so the alias sets the value of the declared option.
            alias = TyperOption(
                param_decls=[released, str(option.name)],
                is_flag=getattr(option, "is_flag", False) or None,
                hidden=True,
                expose_value=False,
            )
            command.params.append(alias)

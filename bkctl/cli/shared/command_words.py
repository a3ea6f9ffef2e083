"""Finds out which command a line would run, without running any of its callbacks."""

from collections.abc import Sequence
from typing import NamedTuple

import click

from bkctl.cli.app import root_command


class ParsedCommand(NamedTuple):
    """A command with its path and the words after it. `options` has all spellings of the line's options."""

    path: tuple[str, ...]
    command: click.Command
    arguments: list[str]
    options: set[str]


def parse_command(words: Sequence[str]) -> ParsedCommand:
    """Parse a line that is given without `bkctl`. Raises click.UsageError."""
    command: click.Command = root_command()
    path: tuple[str, ...] = ()
    context, arguments, options = None, list(words), set[str]()
    while True:
        context = click.Context(command, parent=context, **command.context_settings)
        _, rest, parameters = command.make_parser(context).parse_args(list(arguments))
        options |= {spelling for parameter in parameters for spelling in parameter.opts}
        if not isinstance(command, click.Group) or not rest:
            return ParsedCommand(path, command, arguments, options)
        if (found := command.get_command(context, rest[0])) is None:
            raise click.UsageError(f"no such command {rest[0]}")
        command, path, arguments = found, (*path, found.name or rest[0]), rest[1:]

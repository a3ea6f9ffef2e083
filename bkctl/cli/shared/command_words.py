"""Finds out which command a line would run, without running any of its callbacks."""

from collections.abc import Sequence
from typing import NamedTuple

import click

from bkctl.cli.app import root_command

_CLUSTER_OPTIONS = ("--context", "--metadata-uri", "--conf", "-conf", "-localbookie")


class ParsedCommand(NamedTuple):
    """A command with its path and the words after it.

    `options` has all spellings of the line's options, and `values` the unconverted words of each parameter.
    """

    path: tuple[str, ...]
    command: click.Command
    arguments: list[str]
    options: set[str]
    values: dict[click.Parameter, list[str]]

    def value_of(self, name: str) -> str | None:
        """Return the last value of an option or an argument, or None if the line has none."""
        found = [word for parameter, words in self.values.items() if name in parameter.opts for word in words]
        return found[-1] if found else None

    @property
    def cluster_options(self) -> dict[str, str]:
        """The options with which the line selects a cluster of its own."""
        return {name: value for name in _CLUSTER_OPTIONS if (value := self.value_of(name)) is not None}


def parse_command(words: Sequence[str]) -> ParsedCommand:
    """Parse a line that is given without `bkctl`. Raises click.UsageError."""
    command: click.Command = root_command()
    path: tuple[str, ...] = ()
    context, arguments, options = None, list(words), set[str]()
    values: dict[click.Parameter, list[str]] = {}
    while True:
        context = click.Context(command, parent=context, **command.context_settings)
        normalize = getattr(command, "normalize", None)  # `shell` accepts further spellings of its flags
        normalized = list(arguments) if normalize is None else normalize(context, arguments)
        by_name, rest, parameters = command.make_parser(context).parse_args(normalized)
        for parameter in parameters:
            value = by_name.get(parameter.name or "")
            if isinstance(value, str | list | tuple):
                values[parameter] = [value] if isinstance(value, str) else list(value)
        options |= {spelling for parameter in parameters for spelling in parameter.opts}
        if not isinstance(command, click.Group) or not rest:
            return ParsedCommand(path, command, arguments, options, values)
        if (found := command.get_command(context, rest[0])) is None:
            raise click.UsageError(f"no such command {rest[0]}")
        command, path, arguments = found, (*path, found.name or rest[0]), rest[1:]

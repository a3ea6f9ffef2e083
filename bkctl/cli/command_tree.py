"""Exposes the command tree as data, from which man pages and completions are generated."""

from collections.abc import Iterator
from dataclasses import dataclass

import click

from bkctl.cli.app import root_command
from bkctl.cli.help_text import HelpText
from bkctl.cli.options import SHARED_OPTIONS
from bkctl.cli.verbs import aliases_in


@dataclass(frozen=True, slots=True)
class CommandNode:
    """A command or group. `path` holds its names after `bkctl`, and is empty for the root."""

    path: tuple[str, ...]
    command: click.Command
    context: click.Context

    @property
    def line(self) -> str:
        return " ".join(("bkctl", *self.path))

    @property
    def help(self) -> HelpText:
        return HelpText.parse(self.command.help or "")

    @property
    def verbs(self) -> list["CommandNode"]:
        """The visible commands of a group, in the order of its help."""
        if not isinstance(self.command, click.Group):
            return []
        commands = {
            name: self.command.get_command(self.context, name)
            for name in self.command.list_commands(self.context)
        }
        return [
            CommandNode(
                (*self.path, name),
                command,
                click.Context(command, info_name=name, parent=self.context, **command.context_settings),
            )
            for name, command in commands.items()
            if command is not None and not command.hidden
        ]

    @property
    def aliases(self) -> dict[str, str]:
        """The command that each alias of a group stands for."""
        if not isinstance(self.command, click.Group):
            return {}
        return aliases_in(" ".join(self.path), self.command.list_commands(self.context))

    @property
    def options(self) -> list[click.Option]:
        """The command's own visible options and --help, without the global options."""
        parameters = self.command.get_params(self.context)
        return [
            p for p in parameters if isinstance(p, click.Option) and not p.hidden and p not in SHARED_OPTIONS
        ]

    @property
    def global_options(self) -> list[click.Option]:
        """The global options that apply to the command. A group accepts all of them for its commands."""
        is_group = isinstance(self.command, click.Group)
        return [option for option in SHARED_OPTIONS if is_group or option in self.command.params]

    @property
    def arguments(self) -> list[click.Argument]:
        return [p for p in self.command.get_params(self.context) if isinstance(p, click.Argument)]


def root() -> CommandNode:
    command = root_command()
    return CommandNode((), command, click.Context(command, info_name="bkctl", **command.context_settings))


def nodes() -> Iterator[CommandNode]:
    """Yield all commands depth first, each group before its commands."""
    waiting = [root()]
    while waiting:
        node = waiting.pop()
        yield node
        waiting.extend(reversed(node.verbs))

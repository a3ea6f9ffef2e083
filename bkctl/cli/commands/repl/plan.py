"""Decides where each command of a pipeline runs, before any of them starts.

The last bkctl command of a pipeline runs in the shell's process, on its open connection. So does a list
command at the start, whose output is stored until the next command reads it. Every other command runs
concurrently in a process of its own.
"""

import enum
from collections.abc import Sequence
from dataclasses import dataclass, field

from bkctl.cli.commands.repl.builtins import Builtin
from bkctl.cli.commands.repl.syntax import Stage
from bkctl.cli.shared.command_words import ParsedCommand
from bkctl.cli.traits import Traits, traits_of
from bkctl.errors import BadInputError

_FOLLOWING = {"--follow", "--watch", "-F"}


class Place(enum.Enum):
    """Where and when a command runs."""

    STORED = enum.auto()  # in the shell's process, before the others start
    PROCESS = enum.auto()
    SHELL = enum.auto()  # in the shell's process, after the others have started


@dataclass(frozen=True, slots=True)
class Command:
    """A stage whose words are expanded. Only a valid command of bkctl is `parsed`."""

    stage: Stage
    words: list[str] = field(default_factory=list)
    builtin: Builtin | None = None
    parsed: ParsedCommand | None = None

    @property
    def traits(self) -> Traits:
        return Traits() if self.parsed is None else traits_of(self.parsed.command)

    @property
    def follows(self) -> bool:
        return self.parsed is not None and (self.traits.endless or bool(_FOLLOWING & self.parsed.options))

    @property
    def needs_process(self) -> bool:
        if self.parsed is None:
            return bool(self.stage.script)
        # A server changes the signals, the logging and the event loop of its process.
        return self.traits.own_loop or (self.traits.changes and not self.traits.is_operation)


def plan_pipeline(commands: Sequence[Command]) -> list[Place]:
    """Return the place of each command. Raises BadInputError if a builtin would need a process."""
    places = [Place.PROCESS] * len(commands)
    candidates = [index for index, command in enumerate(commands) if not command.needs_process]
    first = commands[0]
    if first.builtin is not None or (first.traits.watch and not first.follows):
        places[0] = Place.STORED
    if candidates:
        places[candidates[-1]] = Place.SHELL
    for command, place in zip(commands, places, strict=True):
        if command.builtin is not None and place is Place.PROCESS:
            raise BadInputError(f"'{command.words[0]}' cannot be in the middle of a pipeline")
        if command.words[:1] == ["use"] and len(commands) > 1:
            raise BadInputError("'use' cannot be part of a pipeline")
    return places

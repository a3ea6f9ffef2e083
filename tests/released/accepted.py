"""Lists every command and option that a version's parser accepts: python -m tests.released.accepted

`offered` follows the help, which omits hidden commands and options. A script can use those too. This module
needs only the root of the command tree, so the same code lists every release.
"""

import json
import sys
from collections.abc import Iterator

import click

from bkctl.cli.app import root_command


def accepted() -> dict[str, set[str]]:
    """Return the spellings of each command's options. Those that take a value end with `=`."""
    return dict(_walk(root_command(), "bkctl", None))


def _walk(command: click.Command, name: str, parent: click.Context | None) -> Iterator[tuple[str, set[str]]]:
    context = click.Context(command, info_name=name, parent=parent, **command.context_settings)
    options = [each for each in command.get_params(context) if isinstance(each, click.Option)]
    spellings = {
        spelling if option.is_flag or option.count else f"{spelling}="
        for option in options
        for spelling in (*option.opts, *option.secondary_opts)
    }
    yield f"{parent.command_path} {name}" if parent else name, spellings
    if isinstance(command, click.Group):
        for verb in command.list_commands(context):
            child = command.get_command(context, verb)
            assert child is not None, verb
            yield from _walk(child, verb, context)


if __name__ == "__main__":
    lines = {command: " ".join(sorted(spellings)) for command, spellings in accepted().items()}
    json.dump(lines, sys.stdout, indent=0, sort_keys=True)
    print()

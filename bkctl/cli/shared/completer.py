"""Computes the completions of `bkctl repl` and of the command line in `bkctl top` from the command tree."""

from collections.abc import Callable, Sequence
from functools import cache

import click

from bkctl.cli.command_tree import CommandNode, root
from bkctl.cli.dynamic_completion import Value
from bkctl.cli.options import SHARED_OPTIONS
from bkctl.cli.parameters import help_of, spellings, takes_value
from bkctl.cli.shared.completion_values import positional_values, values_of
from bkctl.cli.traits import traits_of

PATH_KINDS = ("files", "directories")

_COLUMN_OPTIONS = {"--columns", "--sort", "--filter"}

_root = cache(root)


def candidates(words: Sequence[str], begun: str, lookup: Callable[[str], list[str]]) -> list[str]:
    """Return the values of `described_candidates`."""
    found = described_candidates(words, begun, lambda kind: [(value, "") for value in lookup(kind)])
    return sorted(value for value, _ in found)


def described_candidates(
    words: Sequence[str], begun: str, lookup: Callable[[str], list[Value]]
) -> list[Value]:
    """Return the completions of the partial word `begun`, which follows the complete `words`.

    `lookup` returns the values of a kind, such as `ledgers`.
    """
    node, arguments, option = _root(), 0, None
    for word in words:
        if option is not None:
            option = None
        elif word.startswith("-"):
            option = next((o for o in _options(node) if word in spellings(o) and takes_value(o)), None)
        elif (verb := _verb(node, word)) is not None:
            node = verb
        else:
            arguments += 1
    if option is not None and _COLUMN_OPTIONS.intersection(option.opts):
        head = begun[: begun.rfind(",") + 1] or "-" * begun.startswith("-")
        found = [(head + column.key, "") for column in traits_of(node.command).columns()]
    elif option is not None:
        found = _looked_up(values_of(node, option), lookup)
    elif begun.startswith("-"):
        shown = (*node.options, *node.global_options)
        found = [(name, help_of(each)) for each in shown for name in spellings(each)]
    elif isinstance(node.command, click.Group):
        names = [name for name in node.command.list_commands(node.context) if name.startswith(begun)]
        verbs = (_verb(node, name) for name in names)  # only these are loaded
        found = [(verb.path[-1], verb.help.summary) for verb in verbs if verb and not verb.command.hidden]
    else:
        places = positional_values(node)
        if arguments >= len(places) and not (places and places[-1][1]):
            return []
        found = _looked_up(places[min(arguments, len(places) - 1)][0], lookup)
    return [each for each in found if each[0].startswith(begun)]


def _options(node: CommandNode) -> list[click.Option]:
    return [*node.options, *SHARED_OPTIONS]


def _verb(node: CommandNode, word: str) -> CommandNode | None:
    """Return the command of the group `node` that `word` names, also by an alias."""
    command = node.command.get_command(node.context, word) if isinstance(node.command, click.Group) else None
    if command is None:
        return None
    name = command.name or word
    context = click.Context(command, info_name=name, parent=node.context, **command.context_settings)
    return CommandNode((*node.path, name), command, context)


def _looked_up(values: str, lookup: Callable[[str], list[Value]]) -> list[Value]:
    if values.startswith("@"):
        return lookup(values[1:])
    return [(value, "") for value in values.split("|") if value]

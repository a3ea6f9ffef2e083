"""Computes the Tab completions of `bkctl repl` and of the command line in `bkctl top`."""

from collections.abc import Callable, Sequence

from bkctl.cli.command_tree import CommandNode, root
from bkctl.cli.options import SHARED_OPTIONS
from bkctl.cli.parameters import spellings, takes_value
from bkctl.cli.shared.completion_values import positional_values, values_of
from bkctl.cli.verbs import resolve_alias

Lookup = Callable[[str], list[str]]
"""Returns the values of a kind, such as `ledgers`."""


def candidates(words: Sequence[str], begun: str, lookup: Lookup) -> list[str]:
    """Return the completions of the partial word `begun`, which follows the complete `words`."""
    node, arguments, valued = root(), 0, ""
    for word in words:
        if valued:
            valued = ""
        elif word.startswith("-"):
            valued = _value_of(node, word)
        elif verb := _verb(node, word):
            node = verb
        else:
            arguments += 1
    if valued:
        found = _looked_up(valued, lookup)
    elif begun.startswith("-"):
        found = [name for option in (*node.options, *SHARED_OPTIONS) for name in spellings(option)]
    elif verbs := node.verbs:
        found = [verb.path[-1] for verb in verbs]
    else:
        places = positional_values(node)
        if arguments >= len(places) and not (places and places[-1][1]):
            return []
        found = _looked_up(places[min(arguments, len(places) - 1)][0], lookup)
    return sorted(value for value in found if value.startswith(begun))


def _verb(node: CommandNode, word: str) -> CommandNode | None:
    """Return the command of the group `node` that `word` names, also by an alias."""
    verbs = {verb.path[-1]: verb for verb in node.verbs}
    return verbs.get(resolve_alias(" ".join(node.path), word, verbs)) if verbs else None


def _value_of(node: CommandNode, word: str) -> str:
    """Return the values that the option `word` accepts: "" for none, and " " for any."""
    for option in (*node.options, *SHARED_OPTIONS):
        if word in spellings(option) and takes_value(option):
            return values_of(node, option) or " "
    return ""


def _looked_up(values: str, lookup: Lookup) -> list[str]:
    return lookup(values[1:]) if values.startswith("@") else values.strip().split("|")

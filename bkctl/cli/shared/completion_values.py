"""Describes the values that a shell can offer for each option and argument.

`a|b|c` lists fixed words, `@KIND` is looked up, and "" allows any value. The kinds are those of
`bkctl.cli.dynamic_completion`, plus files and directories, which shells complete on their own. Entry logs and
journals may also be specified by path.
"""

import click

from bkctl.cli.command_tree import CommandNode
from bkctl.cli.parameters import choices, metavar

FILES = "@files"
DIRECTORIES = "@directories"
CONTEXTS = "@contexts"
ALSO_FILES = ("@journals", "@entry_logs")

_BY_METAVAR = {
    "BOOKIE": "@bookies",
    "LEDGER": "@ledgers",
    "LEDGER[:ENTRIES]": "@ledgers",
    "STREAM": "@streams",
    "FILE": FILES,
    "FILE|DIR": FILES,
    "JOURNAL": FILES,
    "DIR": DIRECTORIES,
    "FILE|ID": "@journals",
    "LOG": "@entry_logs",
}


def values_of(node: CommandNode, parameter: click.Parameter) -> str:
    name = metavar(parameter, node.context).removesuffix("...")
    if name == "NAME" and ("--context" in parameter.opts or node.path[:1] == ("context",)):
        return CONTEXTS
    return "|".join(choices(parameter)) or _BY_METAVAR.get(name, "")


def positional_values(node: CommandNode) -> list[tuple[str, bool]]:
    """Return the values of each argument, and whether it may be repeated."""
    return [(values_of(node, argument), argument.nargs != 1) for argument in node.arguments]

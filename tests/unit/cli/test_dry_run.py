"""Every command that has a dry run accepts `--dry-run` and `--plan`, and its help shows only the first."""

import click
import pytest

from bkctl.cli.command_tree import CommandNode
from bkctl.cli.options import GlobalOptions
from tests.unit.cli.declared_traits import NODES

_SPELLINGS = ("--dry-run", "--plan")
_COMMANDS = [
    node for node in NODES if any(name in p.opts for p in node.command.params for name in _SPELLINGS)
]


def _parsed(node: CommandNode, *words: str) -> dict[str, object]:
    """Returns the arguments that the command's function would receive; required ones may be missing."""
    options = GlobalOptions()
    parent = click.Context(click.Group("bkctl"), obj=options)
    context = node.command.make_context(node.path[-1], list(words), parent, resilient_parsing=True)
    return context.params | {"dry_run": options.dry_run}


def test_commands_with_a_dry_run_are_found() -> None:
    assert {"bkctl bookie decommission", "bkctl index compact"} <= {node.line for node in _COMMANDS}


@pytest.mark.system
@pytest.mark.parametrize("node", _COMMANDS, ids=lambda node: node.line)
def test_both_spellings_start_a_dry_run_and_the_help_shows_one(node: CommandNode) -> None:
    (shown,) = [option for option in node.options if set(option.opts) & set(_SPELLINGS)]
    assert shown.opts == ["--dry-run"]
    without = _parsed(node)
    assert not without[str(shown.name)]
    for words in (["--dry-run"], ["--plan"], ["--plan", "--dry-run"]):
        assert _parsed(node, *words) == without | {shown.name: True}

"""Help that leads with examples: how docstrings say it, and that every command does."""

import re

import click
import pytest

from bkctl.cli.command_tree import CommandNode
from bkctl.cli.help_page import FIRST_STEPS
from bkctl.cli.help_text import HelpText
from tests.support.command_syntax import commands_in, parse
from tests.unit.cli.declared_traits import NODES

LEAVES = [node for node in NODES if not isinstance(node.command, click.Group)]


@pytest.mark.parametrize(
    ("docstring", "parsed"),
    [
        ("Do it.", HelpText("Do it.")),
        ("Do it. Then rest.\n\nMore\nof it.", HelpText("Do it.", (), ("Then rest.", "More of it."))),
        ("Do it: `bkctl do it`.", HelpText("Do it.", ("bkctl do it",))),
        (
            "Do it: `bkctl do it`, or `bkctl do --all`; until it ends.",
            HelpText("Do it.", ("bkctl do it", "bkctl do --all"), ("Until it ends.",)),
        ),
        (
            "Do it.\n\n`bkctl do it`\n`bkctl do --all`\n\nAs `bkctl did` before.",
            HelpText("Do it.", ("bkctl do it", "bkctl do --all"), ("As `bkctl did` before.",)),
        ),
    ],
)
def test_examples_of_a_docstring_come_behind_its_summary(docstring: str, parsed: HelpText) -> None:
    assert HelpText.parse(docstring) == parsed


@pytest.mark.system
@pytest.mark.parametrize("node", LEAVES, ids=lambda node: node.line)
def test_every_command_has_examples_of_itself(node: CommandNode) -> None:
    """`parse` also fails the test if bkctl rejects any of the examples."""
    assert node.path in [parse(words) for line in node.help.examples for words in commands_in(line)]
    assert all(line.startswith("bkctl ") for line in node.help.examples)
    assert [line for line in node.help.examples if len(line) > 77] == []


@pytest.mark.parametrize("group", ["bookie", "ledger", "metadata"])
def test_a_large_group_has_every_command_in_a_panel_and_the_rare_ones_last(bkctl, group):
    titles = re.findall(r"(?m)^(\w[^:\n]*):$", bkctl(group, "--help").out)
    assert "Commands" not in titles
    assert titles[-2:] == ["Rarely needed", "Options"]


def test_the_help_begins_with_the_first_steps(bkctl):
    assert bkctl("--help").out.split("\n\n")[1].startswith("Get started:\n  bkctl cluster up")
    for line, _ in FIRST_STEPS:
        (words,) = commands_in(line)
        parse(words)
    assert not re.search("create|fence", bkctl("ledger", "--help").out.partition("Rarely needed")[2])


def test_a_help_page_has_examples_first_and_fits_80_columns(bkctl, monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    page = bkctl("ledger", "create", "--help").out
    assert re.findall(r"(?m)^(\w[^:\n]*):$", page) == ["Examples", "Options", "Output", "Global options"]
    assert max(map(len, page.splitlines())) <= 80
    assert not re.search("--sort|--filter|--limit", page)

"""Checks help texts and messages. They must not refer to the repository, which users do not have."""

import ast
import re
from pathlib import Path

from bkctl.__main__ import main
from tests.unit.cli.declared_traits import NODES

PACKAGE = Path(__file__).parents[2] / "bkctl"
_URL = re.compile(r"https://\S+")
_REPOSITORY = re.compile(r"(?<![\w/])(?:docs|examples|tests)/\S*|\S+\.md\b|\bREADME\b|[`']make \w+")


def references(text):
    return _REPOSITORY.findall(_URL.sub("", text))


def strings_of(source):
    """Return the string literals, including the parts of f-strings, but no docstrings."""
    parts = list(ast.walk(ast.parse(source)))
    docstrings = {part.value for part in parts if isinstance(part, ast.Expr)}
    return [str(part.value) for part in parts if isinstance(part, ast.Constant) and part not in docstrings]


def test_no_message_refers_to_the_repository():
    found = [
        (str(path.relative_to(PACKAGE)), reference)
        for path in PACKAGE.rglob("*.py")
        if references(source := path.read_text())
        for text in strings_of(source)
        for reference in references(text)
    ]
    assert found == [("cli/commands/man/pages.py", "`make man")]  # a roff comment, which man does not show


def test_no_help_refers_to_the_repository():
    assert [node.line for node in NODES if references(node.command.help or "")] == []


def test_no_description_of_a_setting_refers_to_the_repository(capsys):
    main(["bookie", "config", "get", "-o", "json"])
    descriptions = capsys.readouterr().out
    assert "never get two replicas of an entry." in descriptions
    assert references(descriptions) == []


def test_every_help_begins_with_one_short_sentence():
    for node in NODES:
        assert node.help.summary.endswith("."), node.line
        assert len(node.help.summary) < 80, node.line

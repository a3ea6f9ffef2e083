"""Help texts and messages do not refer to the repository, which an installed user does not have."""

import ast
import re
from pathlib import Path

from bkctl.cli.command_tree import nodes

PACKAGE = Path(__file__).parents[3] / "bkctl"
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
    assert [node.line for node in nodes() if references(node.command.help or "")] == []


def test_no_description_of_a_setting_refers_to_the_repository(bkctl):
    descriptions = bkctl("bookie", "config", "get", "-o", "json").out
    assert "never get two replicas of an entry." in descriptions
    assert references(descriptions) == []

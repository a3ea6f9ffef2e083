"""A command that a message suggests can be pasted into a shell, whatever its paths contain."""

import ast
import re
from itertools import pairwise

from tests.support.manual import ROOT

_COMMAND = re.compile(r"(^|[:;] |['`]|  |run |with )(bkctl|chmod)( [\w=-]+)+ $")
_PATH = re.compile(r"(path|dir|directory|file|home)\b")


def unquoted_paths(source):
    return [
        value.lineno
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.JoinedStr)
        for text, value in pairwise(node.values)
        if isinstance(text, ast.Constant) and _COMMAND.search(text.value)
        if _PATH.search(expression := ast.unparse(value)) and "shlex." not in expression
    ]


def test_paths_in_suggested_commands_are_quoted():
    assert unquoted_paths('f"stop it with: bkctl cluster down --dir {directory}"') == [1]
    modules = (ROOT / "bkctl").rglob("*.py")
    assert [f"{path}:{line}" for path in modules for line in unquoted_paths(path.read_text())] == []

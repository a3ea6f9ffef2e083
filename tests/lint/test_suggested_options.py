"""The commands and options that messages suggest exist."""

import ast

from bkctl.cli import command_tree
from bkctl.monitoring.health_codes import EXPLANATIONS
from tests.support.manual import ROOT


def suggestions():
    """Yield the constant words of each command that the product suggests, with their place."""
    for path in sorted((ROOT / "bkctl").rglob("*.py")):
        for node in ast.walk(ast.parse(path.read_text())):
            match node:
                case ast.Call(func=ast.Name("Command"), args=[ast.Constant(str() as words), *others]) if (
                    words
                ):
                    constants = [each.value for each in others if isinstance(each, ast.Constant)]
                    yield f"{path}:{node.lineno}", [*words.split(), *map(str, constants)]
    yield from ((code, each.next_words.split()) for code, each in EXPLANATIONS.items() if each.next_words)


def test_every_suggestion_names_a_command_and_only_its_options():
    nodes, wrong = {node.path: node for node in command_tree.nodes()}, []
    for place, words in suggestions():
        node = next(nodes[path] for count in (3, 2, 1, 0) if (path := tuple(words[:count])) in nodes)
        known = {name for parameter in node.command.get_params(node.context) for name in parameter.opts}
        unknown = [word for word in words if word.startswith("-") and word not in {*known, "-"}]
        is_incomplete = node.verbs and len(words) > len(node.path) and "--help" not in words
        if is_incomplete or (unknown and node.path[0] != "shell"):  # the shell has a parser of its own
            wrong.append(f"{place}: {' '.join(words)}")
    assert wrong == []

"""A command that a message suggests is an `advice.Command`, so that it is quoted and names its cluster."""

import ast
import re
from functools import cache

import pytest

from bkctl.cli import command_tree
from tests.support.manual import ROOT

# These consist of help texts and examples, which apply to any cluster.
_HELP = (
    "cli/commands/completion/",
    "cli/commands/explain/return_codes.py",
    "cli/commands/generate/",
    "cli/commands/man/",
    "cli/exit_codes.py",
    "cli/help_page.py",
    "cli/summaries.py",
    "monitoring/health_codes.py",
)
# The functions that may join a command line: the renderer, and those whose result is no advice.
_JOINING = {
    "runtime/advice.py": ("__str__", "unaddressed"),
    "cli/command_tree.py": ("line",),  # names a command in its documentation
    "cli/options.py": ("command_line",),  # labels undo records
}
_SPELLED = re.compile(r"(?<![\w/.=-])bkctl (?:\{\}|%s|-\w|([a-z][a-z-]*)(?: ([a-z{][a-z-]*))?)")
_CHMOD = re.compile(r"chmod( [\w=-]+)+ $")
# An option that a message advises, or that is a string of its own. Otherwise a message repeats its input.
_ADVISED_OPTION = re.compile(
    r"(?:\b(?:add|give|or|pass|set|specify|try|use|with|write) |^)--?[a-zA-Z][\w-]* $"
)
_QUOTED = re.compile(r"\b(?:quote|join_quoted|len)\(|(?:size|count)}$")  # or a number


@cache
def _verbs():
    return {node.path[0]: {verb.path[1] for verb in node.verbs} for node in command_tree.root().verbs}


def _is_command(found):
    """Return False for prose, such as "a bkctl bookie has"."""
    noun, verb = found.groups()
    if noun is None:
        return True
    return noun in _verbs() and (not _verbs()[noun] or verb in ("{", *_verbs()[noun]))


def _strings(node, *, at_import=True):
    """Yield each string that is neither documentation nor help, and whether an import evaluates it."""
    if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
        return
    if isinstance(node, ast.keyword) and node.arg == "help":
        return
    if isinstance(node, ast.JoinedStr) or (isinstance(node, ast.Constant) and isinstance(node.value, str)):
        yield node, at_import
        if isinstance(node, ast.Constant):
            return
    for field, value in ast.iter_fields(node):
        is_deferred = field == "body" and isinstance(
            node, ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda
        )
        for child in value if isinstance(value, list) else [value]:
            is_part = isinstance(node, ast.JoinedStr) and isinstance(child, ast.Constant)
            if isinstance(child, ast.AST) and not is_part:
                yield from _strings(child, at_import=at_import and not is_deferred)


def _begins_with_program(node):
    """Return whether a node is a list of words, or a sum of such lists, whose first one is the program."""
    if isinstance(node, ast.BinOp):
        return _begins_with_program(node.left)
    first = ast.unparse(node.elts[0]) if isinstance(node, ast.List | ast.Tuple) and node.elts else ""
    return first in ("'bkctl'", "PROGRAM", "advice.PROGRAM")


def _joined_commands(tree, exempt):
    """Yield the lines that join the program's name with further words, outside the functions `exempt`."""
    for node in ast.iter_child_nodes(tree):
        if isinstance(node, ast.FunctionDef) and node.name in exempt:
            continue
        is_join = isinstance(node, ast.Call) and ast.unparse(node.func) in ("shlex.join", "' '.join")
        if is_join and any(map(_begins_with_program, node.args)):
            yield node.lineno
        yield from _joined_commands(node, exempt)


def _has_unquoted_value(parts):
    """Return whether a value that a reader would paste after an option or after `chmod` is not quoted."""
    for before, value, after in zip(parts, parts[1:], [*parts[2:], None], strict=False):
        if isinstance(before, ast.Constant) and isinstance(value, ast.FormattedValue):
            is_subject = before.value.startswith("-") and re.match(" [a-z]", ast.unparse(after or before)[1:])
            is_advised = _CHMOD.search(before.value) or _ADVISED_OPTION.search(before.value)
            if is_advised and not (is_subject or value.format_spec or _QUOTED.search(ast.unparse(value))):
                return True
    return False


def violations(source, exempt=()):
    tree = ast.parse(source)
    for line in _joined_commands(tree, exempt):
        yield line, "use a Command instead of joining its words"
    for node, at_import in _strings(tree):
        parts = node.values if isinstance(node, ast.JoinedStr) else [node]
        text = "".join(part.value if isinstance(part, ast.Constant) else "{}" for part in parts)
        values = " ".join(ast.unparse(part) for part in parts if not isinstance(part, ast.Constant))
        if "version" in values:
            text = text.replace("bkctl {}", "")
        if any(map(_is_command, _SPELLED.finditer(text))):
            yield node.lineno, "embed a Command instead of spelling it"
        elif at_import and re.search(r"\bCommand\(", values) and ".unaddressed" not in values:
            yield node.lineno, "a constant renders its Command before a cluster is selected"
        elif _has_unquoted_value(parts):
            yield node.lineno, "pass the value through `quote`, or give a number a format such as :d"


def test_every_suggested_command_is_rendered():
    modules = {str(path.relative_to(ROOT / "bkctl")): path for path in (ROOT / "bkctl").rglob("*.py")}
    found = [
        f"bkctl/{name}:{line}: {problem}"
        for name, path in sorted(modules.items())
        if not name.startswith(_HELP)
        for line, problem in violations(path.read_text(), _JOINING.get(name, ()))
    ]
    assert not found, "\n".join(found)


@pytest.mark.parametrize(
    ("source", "count"),
    [
        ("note('for more time: bkctl gc pause --deletions')", 1),
        ('note(f"see bkctl ledger show {ledger_id}")', 1),
        ('note(f"see bkctl {words}")', 1),
        ('note(f"see bkctl gc {verb}")', 1),
        ("log.info('run bkctl -C prod health')", 1),
        ("shlex.join(['bkctl', *words])", 1),
        ("shlex.join([PROGRAM] + words)", 1),
        ("note(f\"$ {' '.join(('bkctl', *words))}\")", 1),
        ("os.execvp('bkctl', ['bkctl', *words])", 0),
        ("HINT = f\"see {Command('health')}\"", 1),
        ('def f():\n    note(f"run chmod 600 {path}")', 1),
        ('def f():\n    note(f"add --confirm {name}")', 1),
        ('def f():\n    note(f"add --confirm {quote(name)}, or use --limit {count:d}")', 0),
        ('def f():\n    note(f"--from {offset} is beyond the end")', 0),
        ("def f():\n    note(f\"see {Command('health')}\")", 0),
        ("def f():\n    'For example: bkctl health'", 0),
        ("Option(help='As in bkctl bookie list.')", 0),
        ("note('a bkctl bookie has that, and bkctl accepts it')", 0),
    ],
)
def test_only_messages_are_rejected(source, count):
    assert len(list(violations(source))) == count

"""Text reaches stdout and stderr only through functions that escape what users have chosen."""

import ast

import pytest

from tests.support.manual import ROOT

_WRITERS = {"print", "click.echo", "typer.echo", "getpass"} | {
    f"sys.{stream}.{method}" for stream in ("stdout", "stderr") for method in ("write", "writelines")
}
_ESCAPING = {"one_line", "escape_lines", "fit_terminal", "message_line", "dumps"}

# The modules that write something else, and why that is safe.
_OTHERS = {
    "__main__.py": "the name of a missing module",
    "cli/app.py": "help",
    "cli/command_line.py": "help",
    "cli/commands/cluster/status.py": "`screen` escapes each line",
    "cli/commands/completion/app.py": "a script",
    "cli/commands/explain/app.py": "constant texts",
    "cli/commands/generate/files.py": "a file, whose values are validated",
    "cli/commands/health/app.py": "it escapes the metrics on a terminal",
    "cli/commands/health/incidents.py": "`_wrapped` escapes each line",
    "cli/commands/ledger/replicas.py": "`heat_map.lines` escapes the names",
    "cli/commands/log/write.py": "a position",
    "cli/commands/man/app.py": "help",
    "cli/commands/repl/builtins.py": "help and options",
    "cli/commands/shell/text.py": "`print_lines` escapes on a terminal",
    "cli/description.py": "`_lines` escapes each line",
    "cli/dynamic_completion.py": "values that need no quotes, and escaped descriptions",
    "cli/launcher/scripts.py": "help",
    "cli/launcher/zookeeper_shell.py": "it escapes on a terminal",
    "cli/watch.py": "the escaped output of a command",
    "runtime/log_format.py": "`print_ready` escapes its text",
}


def _is_escaped(node):
    match node:
        case ast.Constant() | ast.FormattedValue(format_spec=ast.JoinedStr()):  # a number or a known word
            return True
        case ast.JoinedStr(values=parts):
            return all(map(_is_escaped, parts))
        case ast.FormattedValue(value=inner) | ast.GeneratorExp(elt=inner):
            return _is_escaped(inner)
        case ast.BinOp(left=left, right=right):
            return _is_escaped(left) and _is_escaped(right)
        case ast.Call(func=ast.Name(name) | ast.Attribute(attr=name)):
            return name in _ESCAPING
    return False


def raw_writes(source):
    calls = (node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Call))
    writes = (call for call in calls if ast.unparse(call.func) in _WRITERS)
    return [call.lineno for call in writes if not all(map(_is_escaped, call.args))]


def test_all_output_is_escaped():
    modules = {str(path.relative_to(ROOT / "bkctl")): path for path in (ROOT / "bkctl").rglob("*.py")}
    found = {name: lines for name, path in modules.items() if (lines := raw_writes(path.read_text()))}
    raw = {name: lines for name, lines in found.items() if name not in _OTHERS}
    assert not raw, f"use `note`, `print_line` or `one_line`: {raw}"
    assert not _OTHERS.keys() - found.keys(), "these modules need no exemption"


@pytest.mark.parametrize(
    ("source", "is_raw"),
    [
        ("print(name)", True),
        ('sys.stderr.write(f"warning: {path}")', True),
        ('sys.stdout.writelines(f"{one_line(a)} {b}" for a, b in pairs)', True),
        ('sys.stderr.write(one_line(name) + f" took {seconds:.1f} s")', False),
        ("print()", False),
    ],
)
def test_only_raw_text_is_found(source, is_raw):
    assert bool(raw_writes(source)) == is_raw

"""Holds two counts that may only fall: patches of private names, and imports inside functions.

`python -m tests.lint.test_falling_counts` lists the places.
"""

import ast
import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]

# Lower a number when its test asks for that, and never raise it.
PRIVATE_PATCHES = 222
IMPORTS_IN_FUNCTIONS = 363

_PRIVATE = re.compile(r"(?:^|\.)_(?!_\w+__\b)\w")
_PATCHER = re.compile(r"(?:^|\.)(?:setattr|delattr|setitem|delitem|patch(?:\.object|\.dict|\.multiple)?)$")


def private_patches(tree: ast.AST) -> set[int]:
    """Return the lines that replace a private name of another object, by a call or by an assignment."""
    nodes = (node for node in ast.walk(tree) if isinstance(node, (ast.Attribute, ast.Subscript, ast.Call)))
    return {node.lineno for node in nodes if any(map(_is_private, _patched_names(node)))}


def _patched_names(node: ast.AST) -> Iterator[str]:
    match node:
        case ast.Attribute(ctx=context) | ast.Subscript(ctx=context) if not isinstance(context, ast.Load):
            yield _path_of(node)
        case ast.Call(args=[ast.Constant(str() as path), *_]) if _is_patcher(node):
            yield path
        case ast.Call(args=[target, ast.Constant(str() as name), *_]) if _is_patcher(node):
            yield f"{_path_of(target)}.{name}"
        case ast.Call(args=[target, *_]) if _is_patcher(node):
            yield ".".join([_path_of(target), *(keyword.arg or "" for keyword in node.keywords)])


def _path_of(node: ast.AST) -> str:
    """Return the dotted names of an expression, without arguments and subscripts, which are only read."""
    match node:
        case ast.Attribute(value=owner, attr=name):
            return f"{_path_of(owner)}.{name}"
        case ast.Call(func=inner) | ast.Subscript(value=inner):
            return _path_of(inner)
        case ast.JoinedStr():
            return ast.unparse(node)
    return getattr(node, "id", "")


def _is_patcher(call: ast.Call) -> bool:
    name = getattr(call.func, "attr", None) or getattr(call.func, "id", "")
    return bool(_PATCHER.search(ast.unparse(call.func) if name in ("object", "dict", "multiple") else name))


def _is_private(path: str) -> bool:
    """Return whether a dotted path has a private part, apart from the test's own variable at its start."""
    return bool(_PRIVATE.search(re.sub(r"^(?:(?:self|cls)\.)?\w+", "", path)))


def imports_in_functions(tree: ast.AST) -> set[int]:
    """Return the lines of the import statements inside functions."""
    return {
        node.lineno
        for function in ast.walk(tree)
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef)
        for node in ast.walk(function)
        if isinstance(node, ast.Import | ast.ImportFrom)
    }


def _places(paths: list[Path], find: Callable[[ast.AST], set[int]]) -> list[str]:
    return [
        f"{path.relative_to(ROOT)}:{line}"
        for path in sorted(paths)
        for line in sorted(find(ast.parse(path.read_bytes())))
    ]


def _patches_of_tests() -> list[str]:
    # A mutant must replace the product's code, and each new invariant needs one.
    paths = [path for path in ROOT.glob("tests/**/*.py") if not path.name.endswith("mutants.py")]
    return _places(paths, private_patches)


def _imports_of_libraries() -> list[str]:
    paths = [path for path in ROOT.glob("bkctl/**/*.py") if not path.is_relative_to(ROOT / "bkctl/cli")]
    return _places(paths, imports_in_functions)


def _check(count: int, limit: int, advice: str) -> None:
    assert count <= limit, f"{advice}; `python -m {__name__}` lists the places"
    assert count == limit, f"the count has fallen; replace {limit} with {count} in {Path(__file__).name}"


def test_tests_patch_no_further_private_names() -> None:
    advice = "use virtual time, a setting or an argument instead of a patch"
    _check(len(_patches_of_tests()), PRIVATE_PATCHES, advice)


def test_libraries_have_no_further_imports_inside_functions() -> None:
    advice = "import at the top, and let the command import the whole module lazily"
    _check(len(_imports_of_libraries()), IMPORTS_IN_FUNCTIONS, advice)


@pytest.mark.parametrize(
    ("source", "count"),
    [
        ("monkeypatch.setattr(module, '_LIMIT', 1)", 1),
        ("monkeypatch.setattr(\n    'bkctl.module._LIMIT',\n    1,\n)", 1),
        ("monkeypatch.setattr(module._Class, 'method', 1)", 1),
        ("monkeypatch.setitem(module._TABLE, key, 1)", 1),
        ("mock.patch.object(bookie, '_store')", 1),
        ("patch('bkctl.module._store')", 1),
        ("patch.multiple(module, _LIMIT=1)", 1),
        ("bookie._limit = 1", 1),
        ("self._bookie._limit += 1", 1),
        ("monkeypatch.setattr(module, 'LIMIT', '_text')", 0),
        ("monkeypatch.setattr(Class, '__init__', _replacement)", 0),
        ("self._own = bookie._limit", 0),
        ("find(store._path(7)).data = 1", 0),
        ("bookies[0]._guard().limit = 1", 1),
        ("monkeypatch.setattr(f'{MODULE}._LIMIT', 1)", 1),
        ("module._TABLE[key] = 1", 1),
        ("_own.limit = 1", 0),
    ],
)
def test_every_form_of_patch_is_counted(source: str, count: int) -> None:
    assert len(private_patches(ast.parse(source))) == count


def test_only_imports_inside_functions_are_counted() -> None:
    source = """
import a
if TYPE_CHECKING:
    import b
class C:
    async def f(self):
        import c
        def g():
            from d import e
"""
    assert imports_in_functions(ast.parse(source)) == {7, 9}


if __name__ == "__main__":
    print(*_patches_of_tests(), *_imports_of_libraries(), sep="\n")

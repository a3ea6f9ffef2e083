"""Prints the tests that a change since a commit can affect most directly, for `make test-changed`.

A test is selected if it, or a helper that it imports, imports a changed module or a module that imports one.
Following the imports further would select nearly every test, because most modules are part of the bookie or
of the command line. Commands are loaded by name, so the unit tests of a changed package count too.
"""

import ast
import re
import subprocess
import sys
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from tests.support.tiers import SEPARATE_SUITES

_NATIVE = Path("bkctl/native")
_IMPORT = re.compile(r"(?m)^ *((?:from|import) (?:benchmarks|bkctl|tests|tools)\b[^(\n]*(?:\([^)]*\))?)")
_C_DEFINITION = re.compile(r"(?m)^(?!static)\w[\w \*]*?\b(\w+)(?:\(.*[^;]$| = \{)")
_C_TYPE_NAME = re.compile(r'"[\w.]*_loops\.(\w+)"')


def changed_files(root: Path, base: str) -> list[Path]:
    """Return the files that have changed since the branch left `base`, including uncommitted ones."""
    commands = (
        ["git", "diff", "-z", "--name-only", "--no-renames", "--merge-base", base, "--"],
        ["git", "ls-files", "-z", "--others", "--exclude-standard"],
    )
    output = "".join(subprocess.check_output(command, cwd=root, text=True) for command in commands)
    return [Path(name) for name in output.split("\0") if name]


def select_tests(root: Path, changed: Iterable[Path]) -> list[str]:
    """Return the test files for the changed files."""
    project = _Project(root)
    affected = {module for path in changed for module in project.modules_of(path)}
    for path in [each for each in affected if not _is_development_code(each)]:
        affected |= project.importers[path]
    affected = _closure(affected, lambda path: filter(_is_development_code, project.importers[path]))
    tests = filter(_is_test, affected & project.sources.keys())
    return sorted(str(path) for path in tests if path.parts[1] not in SEPARATE_SUITES)


def _is_development_code(path: Path) -> bool:
    return path.parts[0] in ("benchmarks", "tests", "tools")


def _is_in_tests(path: Path) -> bool:
    return path.parts[0] == "tests"


def _is_test(path: Path) -> bool:
    return _is_in_tests(path) and path.match("test_*.py")


def _closure(start: Iterable[Path], neighbours: Callable[[Path], Iterable[Path]]) -> set[Path]:
    found = set(start)
    pending = list(found)
    while pending:
        new = set(neighbours(pending.pop())) - found
        found |= new
        pending += new
    return found


class _Project:
    """The sources of a checkout. `importers` has the files that import each module, also lazily."""

    def __init__(self, root: Path) -> None:
        def texts(*patterns: str) -> dict[Path, str]:
            return {path.relative_to(root): path.read_text() for each in patterns for path in root.glob(each)}

        self.sources = texts("bkctl/**/*.py", "benchmarks/**/*.py", "tests/**/*.py", "tools/**/*.py")
        self._c_sources = texts(f"{_NATIVE}/*.[ch]")
        self.importers = defaultdict[Path, set[Path]](set)
        for path, text in self.sources.items():
            for name in _imported_names(text):
                module = Path(*name.split("."))
                self.importers[module.with_suffix(".py")].add(path)
                self.importers[module / "__init__.py"].add(path)

    def modules_of(self, path: Path) -> Iterator[Path]:
        """Yield the Python files that count as changed if `path` has changed."""
        yield path
        if path.parts[0] == "bkctl":
            yield from self._tests_in(Path("tests/unit", path.parts[1]))
        elif path.parts[0] == "tools":  # tests run some of them without importing them
            yield from self._tests_in(Path("tests/tools"))
        if path in self._c_sources:
            yield from self._users_of_c(path)
        elif path.name == "conftest.py" or (_is_in_tests(path) and path.suffix != ".py"):
            yield from next(filter(None, map(self._tests_in, path.parents)), ())
        elif path.suffix != ".py":  # a page or a template, which its readers name
            name = "docs" if path.parts[0] == "docs" else path.name
            yield from self._mentioning(rf"[\"/]{re.escape(name)}[\"/]")

    def _tests_in(self, directory: Path) -> list[Path]:
        return [each for each in self.sources if each.is_relative_to(directory) and _is_test(each)]

    def _mentioning(self, pattern: str) -> list[Path]:
        return [path for path, text in self.sources.items() if re.search(pattern, text)]

    def _users_of_c(self, path: Path) -> list[Path]:
        """Return the Python files that use a name of this C file, or of a C file that calls it."""
        sources = {each: text for each, text in self._c_sources.items() if each.stem != "module"}

        def callers(callee: Path) -> list[Path]:
            names = _C_DEFINITION.findall(sources[callee])
            calls = re.compile("|".join([f'"{callee.name}"', *(rf"\b{name}\b" for name in names)]))
            found = (each for each, text in sources.items() if calls.search(text))
            return [each for each in found if each.suffix == ".c" or callee.suffix == ".h"]

        text = "\n".join(
            sources[each] for each in (_closure([path], callers) if path in sources else sources)
        )
        exported = re.findall(r'\{"(\w+)",', self._c_sources.get(_NATIVE / "module.c", ""))
        names = [*set(_C_DEFINITION.findall(text)).intersection(exported), *_C_TYPE_NAME.findall(text)]
        users = self._mentioning(rf"\b({'|'.join(names)})\b") if names else []
        return [each for each in users if each != _NATIVE / "extension.py"]  # it only passes all names on


def _imported_names(text: str) -> Iterator[str]:
    for statement in _IMPORT.findall(text):
        try:
            (node,) = ast.parse(statement).body
        except SyntaxError:  # prose or a program inside a string
            continue
        if isinstance(node, ast.ImportFrom):
            yield from (str(node.module), *(f"{node.module}.{each.name}" for each in node.names))
        elif isinstance(node, ast.Import):
            yield from (each.name for each in node.names)


if __name__ == "__main__":
    try:
        print(*select_tests(Path.cwd(), changed_files(Path.cwd(), sys.argv[1])))
    except subprocess.CalledProcessError:
        sys.exit(f"cannot compare with {sys.argv[1]}; name a commit or branch with BASE=")

"""Prints the tests of the packages and test files that differ from a commit, for `make test-changed`."""

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

# These have their own targets.
_SEPARATE_SUITES = ("tests/interop", "tests/upstream", "tests/distribution", "tests/real_oxia")


def changed_files(root: Path, base: str) -> list[Path]:
    """Return the files that have changed since the branch left `base`, including uncommitted ones."""
    commands = (
        ["git", "diff", "-z", "--name-only", "--no-renames", "--merge-base", base, "--"],
        ["git", "ls-files", "-z", "--others", "--exclude-standard"],
    )
    output = "".join(subprocess.check_output(command, cwd=root, text=True) for command in commands)
    return [Path(name) for name in output.split("\0") if name]


def select_tests(root: Path, changed: list[Path]) -> list[str]:
    """Return the test files for the changed files. Changes of helpers select the tests that import them."""
    sources = {path.relative_to(root): path.read_text() for path in (root / "tests").rglob("*.py")}
    affected, pending = set(changed), list(changed)
    while pending:
        new = set(_dependents(pending.pop(), sources)) - affected
        affected |= new
        pending += new
    tests = (str(path) for path in affected & sources.keys() if _is_test(path))
    return sorted(path for path in tests if not path.startswith(_SEPARATE_SUITES))


def _is_test(path: Path) -> bool:
    return path.match("test_*.py")


def _dependents(path: Path, sources: dict[Path, str]) -> Iterator[Path]:
    def tests_in(directory: Path) -> list[Path]:
        return [each for each in sources if each.is_relative_to(directory) and _is_test(each)]

    if path.parts[0] not in ("bkctl", "tests") or _is_test(path):
        return
    if path.parts[0] == "bkctl":  # a top-level module has no test directory, and concerns all packages
        yield from tests_in(Path("tests/unit", path.parts[1])) or tests_in(Path("tests/unit"))
    elif path.suffix != ".py" or path.name == "conftest.py":
        yield from next(filter(None, map(tests_in, path.parents)), ())
    else:
        package, name = map(re.escape, (".".join(path.parent.parts), path.stem))
        imports = re.compile(rf"{package}(\.| import (\([^)]*|.*)\b){name}\b")
        yield from (each for each, text in sources.items() if imports.search(text))


if __name__ == "__main__":
    try:
        print(*select_tests(Path.cwd(), changed_files(Path.cwd(), sys.argv[1])))
    except subprocess.CalledProcessError:
        sys.exit(f"cannot compare with {sys.argv[1]}; name a commit or branch with BASE=")

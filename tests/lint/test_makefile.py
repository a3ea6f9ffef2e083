"""Checks that `make help` and `make test-all` omit nothing."""

import re
import subprocess
import tomllib
from pathlib import Path

from tools.prerequisites import NEEDS
from tools.suites import ALL_SUITES, CI_STAGES

ROOT = Path(__file__).parents[2]
MAKEFILE = (ROOT / "Makefile").read_text()
RULES = {rule[1]: rule[0] for rule in re.finditer(r"(?m)^([a-z][a-z0-9-]*):.*\n(?:\t.*\n)*", MAKEFILE)}

NOT_SUITES = {
    "repeat tests": "check ci core coverage demo lowest-short test-all test-changed test-selection",
    "measure": "bench bench-curves bench-full-volume bench-volumes coverage-missing measure-storage",
    "write pages": "bench-table changes-page faults-page health-codes interop-table settings upstream-table",
    "write other files": "completions default-tier dist docs-lock lock man native screens",
    "prepare the work": "clean help oxia-executable setup",
}
# The directories without a target of their own, each with a module that uses it.
USED_BY = {
    "tests/commands": "tests/unit/cli/test_command_records.py",
    "tests/pods": "tests/integration/test_pods.py",
    "tests/support": "tests/conftest.py",
}


def test_help_describes_every_target_that_a_page_names() -> None:
    printed = subprocess.check_output(["make", "--no-print-directory", "help"], cwd=ROOT, text=True)
    described = dict(line.split(maxsplit=1) for line in printed.splitlines())
    assert described["help"] == "list the targets and their variables"
    pages = [ROOT / "README.md", ROOT / "CONTRIBUTING.md", ROOT / "DESIGN.md", *ROOT.glob("docs/**/*.md")]
    named = {name for page in pages for name in re.findall(r"`make ([a-z][a-z0-9-]*)", page.read_text())}
    assert named - described.keys() == set()


def test_every_target_is_in_test_all_or_is_known_not_to_be_a_suite() -> None:
    others = " ".join(NOT_SUITES.values()).split()
    assert sorted(RULES) == sorted([*ALL_SUITES, *others]), "update tools/suites.py, or NOT_SUITES"
    assert {target for stage in CI_STAGES for target in stage} <= RULES.keys()


def test_test_all_reaches_every_test_module_and_directory() -> None:
    commands = "".join(RULES[target].partition("\n")[2] for target in ALL_SUITES)
    options = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["pytest"]["ini_options"]
    collected = [ROOT / path for path in (*options["testpaths"], *re.findall(r"tests/[\w/.]+", commands))]
    assert [path for path in collected if not path.exists()] == []
    modules = ROOT.glob("tests/**/test_*.py")
    assert [path for path in modules if not any(map(path.is_relative_to, collected))] == []

    reached = {*options["testpaths"], *(f"tests/{name}" for name in re.findall(r"tests[./](\w+)", commands))}
    assert {f"tests/{path.parent.name}" for path in ROOT.glob("tests/*/*.py")} - reached == USED_BY.keys()
    for directory, user in USED_BY.items():
        assert directory.replace("/", ".") in (ROOT / user).read_text()


def test_every_target_installs_the_tools_that_are_listed_for_it() -> None:
    installers = re.search(r"TOOL_TARGETS := (.*)", MAKEFILE)[1].split()
    users = [target for target, rule in RULES.items() if f"needs-{target}" in rule]
    assert sorted(NEEDS) == sorted([*installers, *users]), "update tools/prerequisites.py"

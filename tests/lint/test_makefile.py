"""Checks that `make help-all` and `make test-all` omit nothing."""

import re
import subprocess
import tomllib
from pathlib import Path

from tools.prerequisites import NEEDS
from tools.suites import ALL_SUITES, CI_STAGES

ROOT = Path(__file__).parents[2]
MAKEFILE = "".join(path.read_text() for path in (ROOT / "Makefile", *ROOT.glob("tools/make/*.mk")))
SUITES_FILE = (ROOT / "tools/make/suites.mk").read_text()
RULES = {rule[1]: rule[0] for rule in re.finditer(r"(?m)^([a-z][a-z0-9-]*):.*\n(?:\t.*\n)*", MAKEFILE)}

# The targets of tools/make/suites.mk that `make test-all` omits, because they add no test to it.
NOT_SUITES = {
    "core", "coverage", "coverage-missing", "default-tier", "lowest-short", "oxia-executable", "test-all",
    "test-races", "test-selection",
}  # fmt: skip
# The directories without a target of their own, each with a module that uses it.
USED_BY = {
    "tests/commands": "tests/unit/cli/test_command_records.py",
    "tests/pods": "tests/integration/test_pods.py",
    "tests/support": "tests/conftest.py",
}


def described_by(target: str) -> set[str]:
    printed = subprocess.check_output(["make", "--no-print-directory", target], cwd=ROOT, text=True)
    assert max(map(len, printed.splitlines())) <= 80
    return set(re.findall(r"(?m)^  ([a-z][a-z0-9-]*) ", printed))


def test_help_is_short() -> None:
    everyday = described_by("help")
    assert {"demo", "test", "generate"} <= everyday
    assert len(everyday) <= 12, "move the target to a file in tools/make"


def test_help_all_describes_every_target_that_a_page_names() -> None:
    pages = [ROOT / "README.md", ROOT / "CONTRIBUTING.md", ROOT / "DESIGN.md", *ROOT.glob("docs/**/*.md")]
    named = {name for page in pages for name in re.findall(r"`make ([a-z][a-z0-9-]*)", page.read_text())}
    assert named - described_by("help-all") <= {"help-all"}  # which the help of `help` names


def test_every_suite_is_in_test_all() -> None:
    suites = {target for target, rule in RULES.items() if rule in SUITES_FILE}
    assert suites - set(ALL_SUITES) == NOT_SUITES, "update ALL_SUITES in tools/suites.py, or NOT_SUITES"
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

"""`completions/` and `man/` are what the command tree makes them; `make completions man` makes them anew."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from bkctl.cli.commands.completion.app import Shell, script
from bkctl.cli.commands.man import pages as man_pages
from bkctl.cli.exit_codes import BOOKIE_START_MEANINGS, MEANINGS, ExitCode
from bkctl.errors import BookieExitCode
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.declared_traits import NODES

ROOT = Path(__file__).parents[3]
SCRIPTS = {Shell.BASH: "bkctl.bash", Shell.ZSH: "_bkctl", Shell.FISH: "bkctl.fish"}


def texts_in(directory: Path) -> dict[str, str]:
    return {path.name: path.read_text() for path in directory.iterdir()}


@pytest.mark.system
@pytest.mark.parametrize("shell", Shell)
def test_completions_are_those_of_the_command_tree(shell: Shell) -> None:
    stored = (ROOT / "completions" / SCRIPTS[shell]).read_text()
    assert stored == script(shell), "stale; run: make completions"


@pytest.mark.system
def test_man_pages_are_those_of_the_command_tree() -> None:
    stored = texts_in(ROOT / "man")
    made = dict(man_pages.pages())
    assert sorted(stored) == sorted(made), "stale; run: make man"
    assert [name for name in made if stored[name] != made[name]] == [], "stale; run: make man"


def test_no_option_of_a_man_page_has_two_defaults_or_an_empty_one() -> None:
    for name, page in texts_in(ROOT / "man").items():
        for item in re.split(r"\.TP|\.SH", page)[1:]:
            assert item.count("Default:") <= 1, name
            assert not re.search(r"Default:\s\.\s", item), name


@pytest.mark.system
def test_each_page_names_each_option_of_its_command() -> None:
    for node in NODES:
        text = man_pages.page(node).replace("\\-", "-")
        names = [name for option in node.options for name in (*option.opts, *option.secondary_opts)]
        assert [name for name in names if f"\\fB{name}\\fR" not in text] == [], node.line
        for title in ("NAME", "SYNOPSIS", "DESCRIPTION", "OPTIONS", "ENVIRONMENT", "SEE ALSO"):
            assert f"\n.SH {title}\n" in text, node.line
        assert (".SH FILES" in text) == (node.line == "bkctl")
        assert (".SH EXIT STATUS" in text) == (node.line in ("bkctl", "bkctl bookie start"))


def test_every_exit_code_has_its_meaning() -> None:
    assert list(MEANINGS) == list(ExitCode)
    assert set(BookieExitCode) <= BOOKIE_START_MEANINGS.keys()


@pytest.mark.system
def test_pages_are_the_same_in_another_process_and_another_zone(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "bkctl", "man", "--to", str(tmp_path)]
    subprocess.run(
        command, env={"TZ": "Asia/Tokyo", "LANG": "C", "PYTHONHASHSEED": "7"}, check=True, cwd=ROOT
    )
    assert texts_in(tmp_path) == texts_in(ROOT / "man")


def test_man_shows_a_page_and_knows_no_others(bkctl: Bkctl) -> None:
    shown = bkctl("man", "ledger", "write")
    assert (shown.code, shown.err) == (0, "")
    assert "\nbkctl\\-ledger\\-write \\- " in shown.out
    wrong = bkctl("man", "ledger", "burn")
    assert (wrong.code, wrong.out) == (ExitCode.NOT_FOUND, "")
    assert "no command 'bkctl ledger burn'" in wrong.err


@pytest.mark.system
def test_mandoc_finds_nothing_wrong() -> None:
    assert shutil.which("mandoc"), "install it: make shells"
    paths = sorted(map(str, (ROOT / "man").iterdir()))
    lint = subprocess.run(["mandoc", "-T", "lint", *paths], capture_output=True, text=True, check=False)
    assert (lint.stdout + lint.stderr, lint.returncode) == ("", 0)

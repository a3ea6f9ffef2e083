"""What a command may import before it does its work: most of its start is that.

`python -m tests.measurements.start_up` measures the time.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from bkctl import cli
from bkctl.cli.app import root_command
from bkctl.cli.help_text import HelpText
from bkctl.cli.summaries import SUMMARIES

LIGHT = {"bkctl", "click", "typer", "annotated_doc", "shellingham", "typing_extensions"}
HEAVY_OF_PYTHON = {"multiprocessing", "http", "email", "urllib.request", "xml", "unittest", "tempfile"}


def imported_by(arguments: list[str], config: Path) -> set[str]:
    """The names that the command adds to sys.modules."""
    code = (
        "import sys; before = {*sys.modules}; from bkctl.__main__ import main; code = main(sys.argv[1:]); "
        "sys.stderr.write(' '.join({*sys.modules} - before)); sys.exit(code)"
    )
    result = subprocess.run(
        [sys.executable, "-c", code, *arguments],
        capture_output=True,
        text=True,
        env={**os.environ, "XDG_CONFIG_HOME": str(config)},
        check=True,
    )
    return set(result.stderr.split())


@pytest.mark.parametrize(
    "words",
    [
        "--version",
        "bookie list -o json",
        "bookie list",
        "ledger list -o jsonl",
        "metadata ls",
    ],
)
def test_metadata_commands_import_nothing_heavy(uri: str, tmp_path: Path, words: str) -> None:
    arguments = words.split() + (["-u", uri] if words.startswith(("bookie", "ledger", "metadata")) else [])
    imported = imported_by(arguments, tmp_path)
    assert {name.partition(".")[0] for name in imported} - sys.stdlib_module_names <= LIGHT
    assert imported.isdisjoint({*HEAVY_OF_PYTHON, "bkctl.operations.metadata.undo_log"})


@pytest.mark.parametrize("noun", ["bookie", "ledger"])
def test_a_verb_does_not_load_what_only_others_need(uri: str, tmp_path: Path, noun: str) -> None:
    imported = imported_by([noun, "list", "-u", uri], tmp_path)
    others = {Path(file).stem for file in Path(cli.__path__[0], "commands", noun).glob("*.py")}
    others -= {"__init__", "app", "listing"}
    assert len(others) >= 5
    assert imported.isdisjoint({f"bkctl.cli.commands.{noun}.{other}" for other in others})
    assert imported.isdisjoint(f"bkctl.formats.{name}" for name in ("cookie", "log_binding", "log_segment"))
    assert "bkctl.quorum.gaps" not in imported


def test_the_root_help_imports_no_command(tmp_path: Path) -> None:
    assert "bkctl.cli.commands" not in imported_by(["--help"], tmp_path)


def test_the_root_help_has_the_summary_of_each_command() -> None:
    root = root_command()
    commands = {name: root.load(name) for name, _, _ in root.list_help()}
    assert {name: HelpText.parse(each.help).summary for name, each in commands.items()} == SUMMARIES


def test_what_a_shell_asks_loads_no_command_tree(tmp_path: Path) -> None:
    imported = imported_by(["__values", "contexts", "bkctl"], tmp_path)
    assert imported.isdisjoint({"typer", "click", "asyncio", "sqlite3"})


@pytest.mark.parametrize("words", ["--version", "context list -o json"])
def test_commands_without_a_cluster_do_not_import_asyncio(tmp_path: Path, words: str) -> None:
    assert "asyncio" not in imported_by(words.split(), tmp_path)

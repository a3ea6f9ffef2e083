"""Long listings report their progress, and the default table of ledgers matches the complete rows."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager, redirect_stdout
from pathlib import Path

import pytest

from benchmarks.measurements.many_ledgers import shapes, write_ledgers
from bkctl.__main__ import main
from bkctl.cli import operation_events, progress
from bkctl.cli.shared.ledger_rows import LEDGER_COLUMNS, brief_ledger_row, ledger_row, with_stream
from bkctl.streams.owners import StreamOwner
from bkctl.types import LedgerId
from tests.support.module_time import step_clock


@pytest.fixture(scope="module")
def filled(tmp_path_factory: pytest.TempPathFactory) -> str:
    uri = f"sqlite://{tmp_path_factory.mktemp('filled')}/metadata.db"
    asyncio.run(write_ledgers(uri, 200))
    return uri


@pytest.fixture
def drawn(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """The counts that progress bars have shown."""
    counts: list[float] = []

    @contextmanager
    def progress(title: str, total: float | None) -> Iterator[Callable[[float, str], None]]:
        yield lambda done, words: counts.append(done)

    monkeypatch.setattr(operation_events, "progress", progress)
    return counts


@pytest.mark.parametrize("words", ["ledger list", "ledger list -o name", "shell listledgers -meta"])
def test_a_listing_shows_progress_only_if_it_goes_to_a_file(
    filled: str,
    words: str,
    drawn: list[float],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setenv("BKCTL_METADATA_URI", filled)
    assert (main(words.split()), drawn) == (0, [])
    with (tmp_path / "out").open("w") as file, redirect_stdout(file):
        assert main(words.split()) == 0
    assert drawn[-1] == 200
    assert (tmp_path / "out").read_text() == capsys.readouterr().out


def test_one_snapshot_reports_its_scan_without_a_terminal(
    filled: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    step_clock(monkeypatch, progress, 10)
    assert main(["top", "--once", "-u", filled]) == 0
    assert "scanning: 200 ledgers" in capsys.readouterr().err


def test_the_checks_before_a_restore_report_progress(filled: str, drawn: list[float], tmp_path: Path) -> None:
    backup = str(tmp_path / "backup.gz")
    assert main(["metadata", "backup", backup, "-u", filled]) == 0
    nodes = drawn[-1]
    drawn.clear()
    assert main(["metadata", "restore", backup, "--dry-run", "-u", f"sqlite://{tmp_path}/new.db"]) == 0
    assert drawn[-1] == nodes > 200


@pytest.mark.parametrize("stream", [None, StreamOwner("/logs", "orders", 3)])
def test_a_brief_row_has_the_default_columns_of_the_complete_row(stream: StreamOwner | None) -> None:
    for metadata in shapes(3)[:2]:
        row = with_stream(ledger_row(LedgerId(7), metadata), stream)
        expected = {column.key: row[column.key] for column in LEDGER_COLUMNS if not column.wide}
        assert brief_ledger_row(LedgerId(7), metadata, stream) == expected

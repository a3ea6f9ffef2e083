"""`bkctl shell`: the old commands that convert, rebuild, check and format the disks of a bookie."""

import io
import shutil
from pathlib import Path

import pytest

from bkctl.types import MetadataState
from tests.support.golden_data import fixture_path
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.metadata_fixtures import create_ledgers
from tests.unit.offline.bookie_disks import flip, untouched

pytestmark = pytest.mark.system  # the new spellings of these commands are in `make test`


@pytest.fixture
def home(tmp_path: Path) -> Path:
    """A bookie of Apache BookKeeper with 19 ledgers and 715 entries in RocksDB, and its configuration."""
    shutil.copytree(fixture_path("bookies-clean", "b1"), tmp_path / "b1")
    home = tmp_path / "b1"
    (home / "conf").write_text(
        f"journalDirectories={home}/journal\nledgerDirectories={home}/ledgers\nbookieId=b1\n"
    )
    return home


def said(bkctl: Bkctl, home: Path, *words: str, code: int = 0) -> list[str]:
    """The lines of stdout."""
    result = bkctl("shell", "-conf", str(home / "conf"), "--java-exit", *words)
    assert result.code == code, result.err
    return result.out.split("\n")[:-1]


def test_storages_are_converted_both_ways_without_a_prompt(bkctl: Bkctl, home: Path) -> None:
    assert said(bkctl, home, "convert-to-interleaved-storage") == [
        "=== Converting DbLedgerStorage ===",
        "---- Done Converting 19 ledgers ----",
    ]
    assert (home / "ledgers/current/0/3/3.idx").exists()
    (home / "ledgers/current/0/3/3.idx").unlink()
    lost = ("regenerate-interleaved-storage-index-file", "-l", "3,9")
    said(bkctl, home, *lost, code=255)  # no key
    with untouched(home):
        said(bkctl, home, *lost, "-dryRun")
    head, *scans, one, other, _, end = said(bkctl, home, *lost, "-password", "golden-pw")
    assert (head, end) == (
        "=== Rebuilding index file for [3, 9] ===",
        "-- Done rebuilding index file for [3, 9] --",
    )
    assert scans[:2] + scans[-2:] == [
        "Starting index rebuilding", "Scanning 2 entry logs", "Completed scanning of log 1.log -- 2 / 2",
        "Rebuilding indices done",
    ]  # fmt: skip
    assert (one, other) == (" 3 - Found 10 entries, from 0 to 9", " 9 - Found 7 entries, from 0 to 6")
    assert said(bkctl, home, "localconsistencycheck")[-1] == "=== Check passed ==="
    assert said(bkctl, home, "convert-to-db-storage") == [
        "=== Converting to DbLedgerStorage ===",
        "---- Done Converting ----",
    ]
    assert said(bkctl, home, "check-db-ledgers-index", "-v")[2].startswith(
        "Scanned: 2, ledger: 1, exists: true"
    )


def test_indexes_are_rebuilt_and_checked(bkctl: Bkctl, home: Path) -> None:
    assert said(bkctl, home, "rebuild-db-ledger-locations-index") == [
        "=== Rebuilding DBStorage locations index ===",
        "-- Done rebuilding DBStorage locations index --",
    ]
    head, *found, end = said(bkctl, home, "rebuild-db-ledgers-index", "-v")
    assert (head, found[0], len(found), end) == (
        "=== Rebuilding DBStorage ledgers index ===",
        "Found ledger 0",
        19,
        "-- Done rebuilding DBStorage ledgers index --",
    )
    with untouched(home):
        lines = said(bkctl, home, "check-db-ledgers-index")
        assert lines[1:] == ["-- Done checking DBStorage ledgers index --"]
        passed = said(bkctl, home, "localconsistencycheck")
    assert passed == ["=== Performing local consistency check ===", "=== Check passed ==="]


def test_corruption_is_reported_with_the_exit_codes_of_java(bkctl: Bkctl, home: Path) -> None:
    flip(home / "ledgers/current/0.log", 1024 + 10)  # the ledger id of the first entry
    lines = said(bkctl, home, "localconsistencycheck", code=1)
    assert lines[1] == "=== Check returned errors: ==="
    assert lines[2].startswith("Ledger ")
    for path in (home / "ledgers/current/ledgers").glob("*.sst"):
        path.write_bytes(b"")
    assert said(bkctl, home, "check-db-ledgers-index", code=255)[-1] == (
        "-- Aborted checking DBStorage ledgers index --"
    )


def test_active_ledgers_are_those_of_the_metadata_store(bkctl: Bkctl, home: Path, uri: str) -> None:
    assert create_ledgers(uri, [MetadataState.CLOSED] * 3) == [0, 1, 2]
    assert said(bkctl, home, "activeledgers", "-l", "0", "-u", uri) == [
        "Active ledgers on entry log 0 as follow:", "0 ", "1 ", "2 ",
    ]  # fmt: skip
    assert said(bkctl, home, "activeledgers", "-logId", "1", "-u", uri) == ["No active ledgers on log file 1"]
    result = bkctl("entrylog", "live", "0", "-c", str(home / "conf"), "-u", uri, "-o", "name")
    assert result.out.split() == ["0", "1", "2"]


def test_a_bookie_is_formatted_after_confirmation(
    bkctl: Bkctl, home: Path, uri: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with untouched(home):
        said(bkctl, home, "initbookie", "-u", uri, code=1)
        said(bkctl, home, "bookieformat", "-n", "-u", uri, code=1)
        monkeypatch.setattr("sys.stdin", io.StringIO("what\nno\n"))
        assert said(bkctl, home, "bookieformat", "-u", uri, code=1)[0].endswith("Invalid input: what")
    monkeypatch.setattr("sys.stdin", io.StringIO("Y\n"))
    result = bkctl("shell", "-conf", str(home / "conf"), "bookieformat", "-u", uri)
    assert (result.code, result.out) == (0, "Are you sure to format Bookie data..? (Y or N) ")
    assert not list((home / "ledgers").iterdir())
    assert said(bkctl, home, "initbookie", "-u", uri) == []

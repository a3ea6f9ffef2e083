"""`bkctl index convert`: rows, exit codes, refusals; what doctor and a bookie say of other storages."""

import json
import shutil
from pathlib import Path

import pytest

from bkctl.formats import index_file as idx_format
from bkctl.formats.cookie import encode, make_cookie
from bkctl.formats.entry_log import pack_location
from bkctl.types import BookieId
from tests.support.golden_data import fixture_path
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.json_output import items
from tests.unit.offline.bookie_disks import untouched

pytestmark = pytest.mark.slow


@pytest.fixture
def conf(tmp_path: Path) -> str:
    """Of a bookie with SortedLedgerStorage."""
    home = tmp_path / "b1"
    for name in ("journal", "ledgers"):
        shutil.copytree(fixture_path("bookie-sorted", name), home / name)
    path = tmp_path / "bk_server.conf"
    path.write_text(f"journalDirectories={home}/journal\nledgerDirectories={home}/ledgers\n")
    return str(path)


def test_a_sorted_storage_is_taken_over_and_given_back(bkctl: Bkctl, conf: str, tmp_path: Path) -> None:
    current = tmp_path / "b1" / "ledgers" / "current"
    found = bkctl("doctor", "disk", "-c", conf, "-o", "json", "--filter", "check=storage")
    [check] = json.loads(found.out)["items"]
    assert (found.code, check["fix"]) == (10, "run 'bkctl index convert --to db' first")
    line = ("index", "convert", "-c", conf, "-o", "json")
    for flags, code, words in (
        (("--to", "db", "--dry-run"), 0, ""),
        (
            ("--to", "db"),
            4,
            "converts the index of 9 ledgers with 2,181 entries for DbLedgerStorage; add --yes",
        ),
        (("--to", "db", "--yes", "--read-only"), 4, "--read-only: nothing was changed"),
        (("--to", "rocksdb", "--yes"), 2, "write db, interleaved or sorted"),
        (("--to", "interleaved", "--yes"), 0, "has this format already"),
    ):
        with untouched(tmp_path):
            result = bkctl(*line, *flags)
        assert (result.code, words in result.err) == (code, True), (flags, result.err)
    done = bkctl(*line, "--to", "db", "--yes")
    [row] = json.loads(done.out)["items"]
    assert Path(row.pop("backup")).is_dir()
    assert row == {
        "directory": str(current), "state": "converted", "from": "idx", "to": "db", "ledgers": 9, "fenced": 1,
        "entries": 2181, "copied_bytes": 0,
    }  # fmt: skip
    assert bkctl("index", "verify", "-c", conf).code == 0
    found = bkctl("doctor", "disk", "-c", conf, "-o", "json", "--filter", "check=storage")
    assert json.loads(found.out)["items"] == []
    assert bkctl(*line, "--to", "sorted", "--yes").code == 0
    assert bkctl("index", "verify", "-c", conf).code == 0


def test_index_files_in_one_of_four_directories_are_distributed(
    bkctl: Bkctl, conf: str, tmp_path: Path
) -> None:
    """The layout of an Apache bookie after it has added index directories, as migration.md describes."""
    [before] = items(bkctl, "index", "convert", "--to", "db", "-c", conf, "--dry-run")
    home = tmp_path / "b1"
    journal, first = home / "journal", home / "ledgers"
    ledgers = [first, *(home / f"ledgers{n}" for n in range(1, 4))]
    indexes = [home / f"index{n}" for n in range(4)]
    cookie = make_cookie(
        BookieId("b1:3181"), [str(journal)], [*map(str, ledgers)], None, [*map(str, indexes)]
    )
    for directory in (journal, *ledgers, *indexes):
        (directory / "current").mkdir(parents=True, exist_ok=True)
        (directory / "current" / "VERSION").write_bytes(encode(cookie))
    for directory in [path for path in (first / "current").iterdir() if path.is_dir()]:
        shutil.move(directory, indexes[0] / "current")
    head = f"journalDirectories={journal}\nledgerDirectories={','.join(map(str, ledgers))}\n"

    Path(conf).write_text(f"{head}indexDirectories={indexes[0]}\n")
    rejected = bkctl("index", "convert", "--to", "db", "-c", conf, "--yes")
    assert (rejected.code, "Fewer index directories" in rejected.err) == (2, True)

    Path(conf).write_text(f"{head}indexDirectories={','.join(map(str, indexes))}\n")
    rows = items(bkctl, "index", "convert", "--to", "db", "-c", conf, "--yes")
    assert [row["state"] for row in rows] == ["converted"] * 4
    assert sum(row["entries"] for row in rows) == before["entries"] > 0


def test_a_page_size_is_heeded(bkctl: Bkctl, conf: str, tmp_path: Path) -> None:
    """Apache's bookie looks for the last entry in the last page only."""
    with open(conf, "a") as file:
        file.write("pageSize=64\n")
    for to in ("db", "sorted"):
        assert bkctl("index", "convert", "-c", conf, "--to", to, "--yes").code == 0
    for path in (tmp_path / "b1" / "ledgers" / "current").glob("?/?/*.idx"):
        slots = path.read_bytes()[1024:]
        assert len(slots) % 64 == 0
        assert any(slots[-64:]) or not slots
    Path(conf).write_text(Path(conf).read_text().replace("=64", "=12"))
    result = bkctl("index", "convert", "-c", conf, "--to", "db", "--yes")
    assert (result.code, "pageSize 12: want a multiple of 8" in result.err) == (2, True)


def test_a_lost_index_file_is_rebuilt(bkctl: Bkctl, conf: str, tmp_path: Path) -> None:
    current = tmp_path / "b1" / "ledgers" / "current"
    before = bkctl("index", "show", "1", "-c", conf, "--entries", "0-", "-o", "json").out
    line = ("index", "rebuild", "files", "1", "99", "-c", conf, "-o", "json")
    with untouched(tmp_path):
        [planned, none] = json.loads(bkctl(*line, "--dry-run").out)["items"]
        assert bkctl(*line).code == 4
    assert (planned["entries"], planned["state"], none["state"]) == (
        planned["last_entry_id"] + 1,
        "not changed",
        "no entries found",
    )
    [done, _] = json.loads(bkctl(*line, "--yes").out)["items"]
    assert (done["state"], done["path"]) == ("rebuilt", str(current / "0/1/1.idx"))
    assert Path(done["backup"]).parent == current / "0/1"
    assert bkctl("index", "show", "1", "-c", conf, "--entries", "0-", "-o", "json").out == before
    (current / "0/1/1.idx").write_bytes(b"BKLE")
    result = bkctl(*line, "--yes")
    assert (result.code, "the password of ledger 1 is needed" in result.err) == (2, True)
    assert (current / "0/1/1.idx").read_bytes() == b"BKLE"


def test_entries_of_a_missing_log_are_not_forgotten(bkctl: Bkctl, conf: str, tmp_path: Path) -> None:
    old = tmp_path / "b1" / "ledgers" / "current" / "0/1/1.idx"
    line = ("index", "rebuild", "files", "1", "-c", conf, "--yes")
    with old.open("r+b") as file:
        file.seek(idx_format.slot_offset(900))
        file.write(pack_location(77, 1024).to_bytes(8, "big"))
    with untouched(tmp_path):
        refused = bkctl(*line)
    assert (refused.code, "has entry 900 of ledger 1, which is in no entry log" in refused.err) == (7, True)
    old.rename(old.with_suffix(".away"))
    assert bkctl(*line).code == 2, "the key was in that file"

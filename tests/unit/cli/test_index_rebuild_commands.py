"""`bkctl index rebuild` and `bkctl journal replay`: rows, exit codes, rejections and dry runs."""

import fcntl
import os
import shutil
import signal
from pathlib import Path

import pytest

from bkctl.formats import cookie as cookie_format
from bkctl.formats.index import entry_key
from bkctl.formats.journal import GUARD_NAME
from bkctl.storage.fs import OsFs
from tests.support.golden_data import fixture_path
from tests.support.sweeps import sweep
from tests.unit.cli.conftest import Bkctl
from tests.unit.cli.results import items
from tests.unit.offline.bookie_disks import changed_ledgers, changed_locations, flip, untouched

pytestmark = pytest.mark.slow

REBUILDS = (("index", "rebuild", "locations"), ("index", "rebuild", "ledgers"), ("journal", "replay"))


@pytest.fixture
def home(tmp_path: Path) -> Path:
    """A bookie of Apache BookKeeper that was killed: 715 entries in the index, 125 more in the journal."""
    shutil.copytree(fixture_path("bookie1-sigkill", "b1"), tmp_path / "b1")
    return tmp_path / "b1"


def contents(home: Path) -> dict[str, bytes | None]:
    return {str(path): path.read_bytes() if path.is_file() else None for path in home.rglob("*")}


def conf(home: Path) -> str:
    path = home / "bk_server.conf"
    path.write_text(f"journalDirectories={home}/journal\nledgerDirectories={home}/ledgers\n")
    return str(path)


def blocks_apache(home: Path) -> bool:
    return (home / "journal" / "current" / GUARD_NAME).exists()


@pytest.mark.parametrize("command", REBUILDS)
def test_a_repair_without_limbo_lets_apache_start(bkctl: Bkctl, home: Path, command: tuple[str, ...]) -> None:
    assert bkctl(*command, "-c", conf(home), "-y", "--skip-damaged").code == 0
    assert not blocks_apache(home)


def test_limbo_needs_the_journal_directories(bkctl: Bkctl, home: Path) -> None:
    current = home / "ledgers" / "current"
    shutil.rmtree(current / "locations")
    result = bkctl("index", "rebuild", "locations", "-l", str(current), "-y")
    assert (result.code, "add -j DIR" in result.err) == (2, True)
    assert not list(current.glob("locations*"))


def test_rebuilt_locations_are_reported_and_correct(bkctl: Bkctl, home: Path) -> None:
    current = home / "ledgers" / "current"
    [row] = items(bkctl("index", "rebuild", "locations", "-c", conf(home), "-y", "-o", "json"))
    backup = row.pop("backup")
    assert row == {
        "directory": str(current), "state": "rebuilt", "entries": 715, "ledgers": 19, "entry_logs": 2,
        "log_bytes": row["log_bytes"], "damaged_logs": 0, "lost_entries": 0, "limbo_ledgers": 0,
        "unknown_entries": 0, "not_compared": None, "damages": [], "error": None,
    }  # fmt: skip
    assert Path(backup).is_dir()
    assert Path(backup).name.startswith("locations.BACKUP-20")
    assert bkctl("index", "verify", "-l", str(current)).code == 0


def test_a_compacted_index_has_no_space_for_deleted_entries(bkctl: Bkctl, home: Path) -> None:
    current = home / "ledgers" / "current"
    with changed_locations(current) as locations:
        for ledger_id in range(100, 150):
            locations.put([entry_key(ledger_id, i) for i in range(1000)], range(1000))
        locations.delete_ledgers(range(100, 150))
        locations.sync()
    line = ("index", "compact", "-c", conf(home), "-o", "json")
    with untouched(home):
        [planned] = items(bkctl(*line, "--dry-run"))
    [done] = items(bkctl(*line))
    assert (done["state"], done["size_before_bytes"]) == ("compacted", planned["size_bytes"])
    assert done["size_bytes"] < done["size_before_bytes"]
    assert items(bkctl("index", "stats", "-c", conf(home), "-o", "json"))[0]["entries"] == 715


def test_without_an_old_index_all_ledgers_are_in_limbo(bkctl: Bkctl, home: Path) -> None:
    (home / "ledgers" / "current" / "locations").rename(home / "gone")
    result = bkctl("index", "rebuild", "locations", "-c", conf(home), "-y", "-o", "json")
    [row] = items(result)
    assert (row["state"], row["lost_entries"], row["not_compared"]) == ("rebuilt", None, "there is none")
    assert row["limbo_ledgers"] == 19
    assert blocks_apache(home)


def test_entries_of_unknown_ledgers_are_reported(bkctl: Bkctl, home: Path) -> None:
    with changed_ledgers(home / "ledgers" / "current") as ledgers:
        ledgers.write({}, [3, 0])
    result = bkctl("index", "rebuild", "locations", "-c", conf(home), "-y", "-o", "json")
    [row] = items(result)
    assert (row["entries"], row["unknown_entries"], row["lost_entries"]) == (695, 20, 0)
    assert "20 entries belong to ledgers that the bookie does not have" in result.err


def test_rebuilt_ledgers_are_reported_and_correct(bkctl: Bkctl, home: Path) -> None:
    current = home / "ledgers" / "current"
    result = bkctl("index", "rebuild", "ledgers", "-c", conf(home), "-y", "-o", "json")
    [row] = items(result)
    backup = row.pop("backup")
    assert row == {
        "directory": str(current), "state": "rebuilt", "ledgers": 22, "added": 3, "with_key": 19,
        "limbo_ledgers": 0, "files": 5, "file_bytes": row["file_bytes"], "damaged_files": 0, "damages": [],
        "error": None,
    }  # fmt: skip
    assert f"the old index is {backup}; delete it once the bookie runs well" in result.err
    [stats] = items(bkctl("index", "stats", "-l", str(current), "-o", "json"))
    assert (stats["ledgers"], stats["fenced"]) == (22, 22)
    assert bkctl("index", "verify", "-l", str(current)).code == 0


def test_a_replay_is_reported_before_and_after(bkctl: Bkctl, home: Path) -> None:
    line = ("journal", "replay", "-c", conf(home), "-o", "json")
    with untouched(home):
        [planned] = items(bkctl(*line, "--dry-run"))
    assert planned == {
        "journal": 0, "state": "not replayed", "mark_journal_id": planned["mark_journal_id"],
        "mark_position": 516, "end_journal_id": planned["mark_journal_id"] + 1, "end_position": 40448,
        "files": 2, "records": 129, "entries": 125, "ledger_keys": 3, "fences": 1, "explicit_lacs": 0,
        "unknown_records": 0, "ledgers": 3, "entry_bytes": 24685, "in_index": 0, "skipped": 0, "torn": None,
        "error": None, "directory": str(home / "journal" / "current"),
    }  # fmt: skip
    [done] = items(bkctl(*line, "--yes"))
    assert done == planned | {"state": "replayed"}
    [again] = items(bkctl(*line, "--dry-run"))
    assert (again["records"], again["mark_position"], again["files"]) == (0, 40448, 1)
    [old] = (home / "ledgers" / "current").glob("lastMark.BACKUP-*")
    assert (
        old.read_bytes()
        == fixture_path("bookie1-sigkill", "b1", "ledgers", "current", "lastMark").read_bytes()
    )
    [stats] = items(bkctl("index", "stats", "-l", str(home / "ledgers"), "-o", "json"))
    assert (stats["ledgers"], stats["fenced"], stats["entries"]) == (22, 3, 839)
    (home / "ledgers" / "current" / "lastMark").write_bytes(old.read_bytes())
    [known] = items(bkctl(*line, "--dry-run"))
    assert (known["entries"], known["in_index"]) == (125, 125)


@pytest.mark.parametrize("command", REBUILDS)
def test_dry_runs_and_rejections_change_nothing(bkctl: Bkctl, home: Path, command: tuple[str, ...]) -> None:
    line = (*command, "-c", conf(home))
    before = contents(home)
    for flags, code, words in (
        (("--dry-run",), 0, ""),
        ((), 4, "add --yes to do it"),
        (("--yes", "--read-only"), 4, "--read-only: nothing was changed"),
        (("--yes", "--timeout", "0.000001"), 124, ""),
    ):
        result = bkctl(*line, *flags)
        assert result.code == code, (flags, result.err)
        assert words in result.err
        assert contents(home) == before, flags


@pytest.mark.parametrize("command", REBUILDS)
@sweep("held", ["ledgers/current", "journal/current", "ledgers/current/locations/LOCK"])
def test_a_bookie_that_runs_is_left_alone(
    bkctl: Bkctl, home: Path, command: tuple[str, ...], held: str
) -> None:
    """Those of bkctl lock directories, those of Apache BookKeeper their databases."""
    path = home / held
    flags = os.O_RDONLY if path.is_dir() else os.O_RDWR
    pipe, other = os.pipe()
    child = os.fork()
    if not child:
        fd = os.open(path, flags)
        (fcntl.flock if path.is_dir() else fcntl.lockf)(fd, fcntl.LOCK_EX)
        os.write(other, b"x")
        os.close(other)
        signal.pause()
        os._exit(0)
    try:
        assert os.read(pipe, 1) == b"x"
        line = (*command, "-c", conf(home))
        before = contents(home)
        result = bkctl(*line, "--yes")
        assert (result.code, result.out, result.err.count("\n")) == (4, "", 1)
        assert "in use by" in result.err
        assert "stop the bookie first" in result.err
        previewed = bkctl(*line, "--dry-run")
        assert (previewed.code, "STATE" in previewed.out) == (4, True)
        assert contents(home) == before
    finally:
        os.kill(child, 9)
        os.waitpid(child, 0)
        os.close(pipe)
        os.close(other)


def test_corruption_is_code_7_and_names_the_way_on(bkctl: Bkctl, home: Path) -> None:
    current = home / "ledgers" / "current"
    flip(current / "0.log", 1100)
    line = ("index", "rebuild", "locations", "-c", conf(home))
    before = contents(home)
    for flag in ("--dry-run", "--yes"):
        result = bkctl(*line, flag, "-o", "json")
        [row] = items(result, 7)
        assert "0.log at byte 1100" in row["error"]
        assert contents(home) == before
    assert "add --skip-damaged" in result.err
    result = bkctl(*line, "--yes", "--skip-damaged", "-o", "json")
    [row] = items(result)
    assert (row["state"], row["damaged_logs"], row["limbo_ledgers"]) == ("rebuilt", 1, 1)
    assert "1 ledger is in limbo" in result.err
    assert blocks_apache(home)


def test_a_corrupt_journal_is_code_7_and_skipping_it_doubts_everything(bkctl: Bkctl, home: Path) -> None:
    [*_, last] = sorted((home / "journal" / "current").glob("*.txn"))
    flip(last, 512, 7)
    line = ("journal", "replay", "-c", conf(home))
    before = contents(home)
    for flag in ("--dry-run", "--yes"):
        result = bkctl(*line, flag)
        assert result.code == 7
        assert "is corrupt at byte 512" in result.err
        assert contents(home) == before
    [row] = items(bkctl(*line, "--yes", "--skip-damaged", "-o", "json"))
    assert (row["state"], row["end_position"]) == ("replayed", last.stat().st_size)
    with changed_ledgers(home / "ledgers" / "current") as ledgers:
        assert ledgers.flags() == 1
        assert {(data.fenced, data.limbo) for data in ledgers.load().values()} == {(True, True)}
    assert blocks_apache(home)
    assert items(bkctl(*line, "--dry-run", "-o", "json"))[0]["records"] == 0


def test_a_journal_that_is_missing_cannot_be_skipped(bkctl: Bkctl, home: Path) -> None:
    [row] = items(bkctl("journal", "mark", "-c", conf(home), "-o", "json"))
    first = home / "journal" / "current" / row["name"]
    first.unlink()
    written = conf(home)
    before = contents(home)
    for flags in (["--dry-run"], ["-y"], ["-y", "--skip-damaged"]):
        result = bkctl("journal", "replay", "-c", written, *flags)
        assert result.code == 7
        assert f"{first.name} is missing, and lastMark refers to it" in result.err
    assert contents(home) == before


def test_without_space_it_is_refused(bkctl: Bkctl, home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(OsFs, "usable_bytes", lambda self, path: 1 << 20)
    written = conf(home)
    before = contents(home)
    for name in ("locations", "ledgers"):
        result = bkctl("index", "rebuild", name, "-c", written, "-y")
        assert result.code == 4
        assert "1 MiB free, and a new index needs about" in result.err
    assert contents(home) == before


def test_directories_must_be_all_of_the_bookies(bkctl: Bkctl, home: Path, tmp_path: Path) -> None:
    """Their number and order decide where a ledger is."""
    shutil.copytree(home / "ledgers", tmp_path / "more")
    current = home / "ledgers" / "current"
    names = [str(home / "ledgers"), str(tmp_path / "more")]
    written = cookie_format.decode((current / "VERSION").read_bytes())
    cookie = cookie_format.make_cookie(written.bookie_id, [str(home / "journal")], names, written.instance_id)
    for name in names:
        Path(name, "current", "VERSION").write_bytes(cookie_format.encode(cookie))
    locations = ("index", "rebuild", "locations", "--dry-run", "-o", "json")
    for wrong in (names[:1], names[::-1], [*names, str(home / "journal")]):
        result = bkctl(*locations, *(word for name in wrong for word in ("-l", name)))
        assert (result.code, result.out) == (2, "")
        assert f"directories are {', '.join(names)}: specify all of them in this order" in result.err
    right = [word for name in names for word in ("-l", name)]
    assert [row["entries"] for row in items(bkctl(*locations, *right))] == [715, 715]
    [row] = items(bkctl(*locations, *right, "--directory", names[1]))
    assert row["directory"] == f"{names[1]}/current"
    assert bkctl(*locations, *right, "--directory", str(tmp_path)).code == 2
    ledgers = ("index", "rebuild", "ledgers", "--dry-run", *right)
    assert "journals have ledgers, too" in bkctl(*ledgers).err
    assert bkctl(*ledgers, "-j", str(home / "journal"), "-j", names[0]).code == 2
    assert bkctl(*ledgers, "-j", str(home / "journal")).code == 0


def test_an_index_elsewhere_must_be_named(bkctl: Bkctl, home: Path) -> None:
    current = home / "ledgers" / "current"
    written = cookie_format.decode((current / "VERSION").read_bytes())
    cookie = cookie_format.make_cookie(
        written.bookie_id, ["/j"], ["/gone/ledgers"], written.instance_id, ["/gone/index"]
    )
    (current / "VERSION").write_bytes(cookie_format.encode(cookie))
    result = bkctl("index", "rebuild", "locations", "--dry-run", "-l", str(home / "ledgers"))
    assert (result.code, "specify them with -i" in result.err) == (2, True)


def test_idx_files_are_not_rebuilt(bkctl: Bkctl, tmp_path: Path) -> None:
    shutil.copytree(fixture_path("bookie-sorted"), tmp_path / "sorted")
    result = bkctl("index", "rebuild", "locations", "--dry-run", "-l", str(tmp_path / "sorted" / "ledgers"))
    assert (result.code, "SortedLedgerStorage" in result.err) == (4, True)


@pytest.mark.parametrize("command", REBUILDS)
def test_bad_input_is_one_line(bkctl: Bkctl, home: Path, tmp_path: Path, command: tuple[str, ...]) -> None:
    (tmp_path / "empty").mkdir()
    for flags, code in (
        ((), 2),
        (("-l", str(tmp_path / "absent"), "-j", str(home / "journal")), 3),
        (("-l", str(tmp_path / "empty"), "-j", str(home / "journal")), 2),
        (("-c", str(tmp_path / "absent")), 2),
    ):
        if command[-1] == "locations":
            flags = tuple(flag for flag in flags if flag not in ("-j", str(home / "journal")))
        result = bkctl(*command, *flags)
        assert (result.code, result.out, result.err.count("\n")) == (code, "", 1), (flags, result.err)

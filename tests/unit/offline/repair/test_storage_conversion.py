"""An index changes its format whole: every ledger, key, fence, explicit LAC and entry; or nothing changes."""

import shutil
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from bkctl.errors import CorruptDataError, RefusedError
from bkctl.formats.index import LedgerData, entry_key
from bkctl.formats.journal import GUARD_NAME
from bkctl.offline.directories import BookieDirectories
from bkctl.offline.indexes import entry_of, find_indexes
from bkctl.offline.repair.storage_conversion import convert_storage, finish_interrupted, plan
from bkctl.storage.fs import OsFs
from tests.support.golden_data import fixture_path
from tests.unit.offline.bookie_disks import changed_ledgers, changed_locations, untouched
from tests.unit.offline.interrupted_fs import KilledError, MortalFs

pytestmark = pytest.mark.slow

SORTED = ("bookie-sorted",)
DB = ("bookies-clean", "b1")


def disk(tmp_path: Path, which: tuple[str, ...]) -> BookieDirectories:
    home = tmp_path / "bookie"
    for name in ("journal", "ledgers"):
        shutil.copytree(fixture_path(*which, name), home / name)
    return BookieDirectories.of([f"{home}/journal"], [f"{home}/ledgers"])


def content(directories: BookieDirectories) -> tuple[str, dict[int, Any], dict[tuple[int, int], int]]:
    """The kind of the index, its ledgers, and its locations by ledger and entry."""
    [index] = find_indexes(directories)
    with index.locations() as locations:
        records = [entry_of(record) for batch in locations.records() for record in batch]
    places = {(ledger_id, entry_id): location for ledger_id, entry_id, location in records}
    return index.kind, {ledger_id or 0: data for ledger_id, data in index.ledgers()}, places


def converted(directories: BookieDirectories, fs: OsFs, stamp: str = "T") -> list[Path]:
    return convert_storage(directories, plan(directories, fs, ignored), stamp, fs, ignored)


def ignored(_count: int) -> None:
    pass


@pytest.mark.parametrize(("which", "kinds"), [(SORTED, ("idx", "db")), (DB, ("db", "idx"))])
def test_an_index_keeps_everything_there_and_back(
    tmp_path: Path, which: tuple[str, ...], kinds: tuple[str, str]
) -> None:
    directories = disk(tmp_path, which)
    kind, ledgers, places = content(directories)
    assert kind == kinds[0]
    assert (any(data.explicit_lac for data in ledgers.values()), len(places) > 700) == (True, True)
    [backup] = converted(directories, OsFs(), "T1")
    assert content(directories) == (kinds[1], ledgers, places)
    assert backup == directories.ledgers[0] / "index.BACKUP-T1"
    converted(directories, OsFs(), "T2")
    assert content(directories) == (kinds[0], ledgers, places)


def test_an_interrupted_conversion_is_finished(tmp_path: Path) -> None:
    directories = disk(tmp_path, SORTED)
    _, ledgers, places = content(directories)
    with pytest.raises(KilledError):
        converted(directories, MortalFs(4))
    assert not (directories.ledgers[0] / "VERSION").exists()  # so no bookie starts
    assert finish_interrupted(directories, OsFs()) == [directories.ledgers[0] / "index.BACKUP-T"]
    assert content(directories) == ("db", ledgers, places)


def test_ledgers_in_limbo_do_not_become_index_files(tmp_path: Path) -> None:
    directories = disk(tmp_path, DB)
    with changed_ledgers(directories.ledgers[0]) as ledgers:
        ledgers.write({3: LedgerData(False, b"", limbo=True)}, [])
    with untouched(tmp_path), pytest.raises(RefusedError, match="in limbo, which"):
        plan(directories, OsFs(), ignored)


@pytest.mark.parametrize("truncated", [False, True])
def test_a_conversion_that_puts_a_ledger_in_limbo_blocks_apache(tmp_path: Path, truncated: bool) -> None:
    directories = disk(tmp_path, SORTED)
    if truncated:
        min(directories.indexes[0].rglob("*.idx")).write_bytes(b"")
    converted(directories, OsFs())
    assert (directories.journals[0] / GUARD_NAME).exists() == truncated


def test_a_missing_journal_stops_it(tmp_path: Path) -> None:
    directories = disk(tmp_path, SORTED)
    for path in directories.journals[0].glob("*.txn"):
        path.unlink()
    with untouched(tmp_path), pytest.raises(CorruptDataError, match="is missing, and lastMark refers to it"):
        plan(directories, OsFs(), ignored)


def test_entries_without_any_index_must_be_in_the_journal(tmp_path: Path) -> None:
    """Apache's bookie makes .idx files late. Without the journal, the index directory is lost."""
    directories = disk(tmp_path, SORTED)
    shutil.rmtree(directories.ledgers[0] / "0")
    with pytest.raises(CorruptDataError, match=r"0\.log has entry 0 of ledger 0, but there is no index"):
        plan(directories, OsFs(), ignored)
    (directories.ledgers[0] / "lastMark").unlink()
    assert plan(directories, OsFs(), ignored).journaled > 2000
    converted(directories, OsFs())
    assert content(directories) == ("db", {}, {})


def test_a_file_that_was_being_moved_counts_if_it_is_the_last_one(tmp_path: Path) -> None:
    directories = disk(tmp_path, SORTED)
    _, ledgers, places = content(directories)
    current = directories.ledgers[0]
    (current / "0/1/1.idx").rename(current / "0/1/1.idx.rloc")
    (current / "0/2/2.idx.rloc").write_bytes(b"half a copy")
    converted(directories, OsFs())
    assert content(directories) == ("db", ledgers, places)


def test_two_indexes_are_joined(tmp_path: Path) -> None:
    """An interrupted conversion by Apache's tool leaves them, or a storage that was changed without one."""
    directories = disk(tmp_path, SORTED)
    current = directories.ledgers[0]
    _, ledgers, places = content(directories)
    files = tmp_path / "files"
    shutil.copytree(current / "0", files)
    converted(directories, OsFs())
    with changed_ledgers(current) as index:
        index.write({1: replace(ledgers[1], explicit_lac=None, fenced=True)}, [0])
    with changed_locations(current) as locations:
        locations.put([entry_key(1, 0), entry_key(1, 1)], [places[1, 0] - 1, places[1, 1] + (1 << 32)])
        locations.delete_ledgers([0])
    for number in (0, 1):
        shutil.copytree(files / str(number), current / "0" / str(number))
    assert plan(directories, OsFs(), ignored).kind == "both"
    converted(directories, OsFs(), "T2")
    assert content(directories) == (
        "db",
        ledgers | {1: replace(ledgers[1], fenced=True)},
        places | {(1, 1): places[1, 1] + (1 << 32)},
    )

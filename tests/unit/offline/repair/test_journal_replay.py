"""An offline replay matches that of a start and its own plan. Log marks advance last, or not at all."""

import errno
from collections.abc import Sequence
from pathlib import Path

import pytest

from bkctl.errors import CorruptDataError
from bkctl.formats import index as fmt
from bkctl.formats import journal, small_files
from bkctl.formats.index import LedgerData
from bkctl.formats.journal import RecordKind
from bkctl.formats.small_files import LogMark
from bkctl.offline.directories import BookieDirectories
from bkctl.offline.indexes import find_indexes
from bkctl.offline.journals import last_marks
from bkctl.offline.repair.journal_replay import JournalPlan, plan, replay
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.fs import OsFs
from bkctl.storage.ledger_storage import StorageSettings
from tests.unit.offline.bookie_disks import changed_ledgers, untouched
from tests.unit.offline.sample_files import entries_of, flipped, framed, journal_bytes, usual_journal

pytestmark = pytest.mark.slow

KEY = b"k" * 20


def bookie(tmp_path: Path, journals: Sequence[Sequence[bytes]], ledger_count: int = 1) -> BookieDirectories:
    """Journal files 1, 2, … of each journal; empty ledger directories."""
    for number, files in enumerate(journals):
        current = tmp_path / f"journal-{number}" / "current"
        current.mkdir(parents=True)
        for journal_id, data in enumerate(files, 1):
            (current / f"{journal_id:x}.txn").write_bytes(data)
    for number in range(ledger_count):
        (tmp_path / f"ledgers-{number}" / "current").mkdir(parents=True)
    return BookieDirectories.of(
        [str(tmp_path / f"journal-{number}") for number in range(len(journals))],
        [str(tmp_path / f"ledgers-{number}") for number in range(ledger_count)],
    )


def planned(directories: BookieDirectories) -> list[JournalPlan]:
    return plan(directories, OsFs(), lambda *_: None)


def replayed(directories: BookieDirectories, *, skip_damaged: bool = False) -> list[Path]:
    ledgers = [directory.parent for directory in directories.ledgers]
    settings = StorageSettings(ledgers, ledgers, write_cache_bytes=1 << 20, read_cache_bytes=1 << 20)
    return replay(
        directories, planned(directories), settings, OsFs(), "T",
        skip_damaged=skip_damaged, progress=lambda *_: None,
    )  # fmt: skip


def stored(directories: BookieDirectories) -> dict[int, tuple[bool, int]]:
    """Ledger -> (fenced, entries), as the indexes tell."""
    found = {}
    for index in find_indexes(directories):
        with index.locations() as locations:
            for ledger_id, data in index.ledgers():
                assert ledger_id is not None
                assert isinstance(data, LedgerData)
                found[ledger_id] = data.fenced, sum(map(len, locations.records(ledger_id)))
    return found


def keyed(ledger_id: int, count: int) -> list[bytes]:
    return [journal.ledger_key_record(ledger_id, KEY), *framed(entries_of(ledger_id, count))]


def test_a_plan_reports_what_a_replay_does(tmp_path: Path) -> None:
    directories = bookie(tmp_path, [[usual_journal(), journal_bytes([keyed(6, 2)])]])
    with untouched(tmp_path):
        [found] = planned(directories)
    assert found.kinds == {
        RecordKind.ENTRY: 10, RecordKind.LEDGER_KEY: 2, RecordKind.FENCE: 1, RecordKind.EXPLICIT_LAC: 1,
    }  # fmt: skip
    assert (found.files, found.ledgers, found.in_index) == (2, {5, 6}, 0)
    assert found.skipped == 3  # of ledger 6, whose key comes only later
    assert (found.mark, found.end, found.torn, found.damage) == (LogMark(0, 0), LogMark(2, 1024), "", "")
    assert replayed(directories) == []
    assert stored(directories) == {5: (True, 5), 6: (False, 2)}
    assert last_marks(directories) == [found.end]
    [again] = planned(directories)
    assert (again.records, again.mark, again.end) == (0, found.end, found.end)


def test_entries_that_the_index_has_are_counted(tmp_path: Path) -> None:
    directories = bookie(tmp_path, [[journal_bytes([keyed(5, 3)])]])
    replayed(directories)
    (directories.ledgers[0] / "lastMark").write_bytes(small_files.encode_last_mark(LogMark(0, 0)))
    (directories.journals[0] / "2.txn").write_bytes(journal_bytes([keyed(5, 4)]))
    [found] = planned(directories)
    assert (found.kinds[RecordKind.ENTRY], found.in_index) == (7, 6)


def test_every_ledger_goes_to_its_directory_and_every_mark_to_each(tmp_path: Path) -> None:
    directories = bookie(
        tmp_path, [[journal_bytes([keyed(4, 2), keyed(5, 3)])], [journal_bytes([keyed(6, 1)])] * 2], 2
    )
    old = small_files.encode_last_mark(LogMark(1, 512))
    (directories.ledgers[1] / "lastMark.1").write_bytes(old)
    [backup] = replayed(directories)
    assert (backup.name, backup.read_bytes()) == ("lastMark.1.BACKUP-T", old)
    kept = [sorted(i for i, _ in index.ledgers() if i is not None) for index in find_indexes(directories)]
    assert kept == [[4, 6], [5]]
    marks = [LogMark(1, 1536), LogMark(2, 1024)]
    for directory in directories.ledgers:
        for number, mark in enumerate(marks):
            assert small_files.decode_last_mark((directory / f"lastMark.{number}").read_bytes()) == mark


@pytest.mark.parametrize("cut", [1, 60])
def test_a_torn_tail_is_reported_and_not_replayed(tmp_path: Path, cut: int) -> None:
    whole = journal_bytes([keyed(5, 3)], version=4, zeros=0)
    directories = bookie(tmp_path, [[whole[:-cut]]])
    [found] = planned(directories)
    size = 4 + len(entries_of(5, 1)[0])
    assert (
        f"1.txn ends in an incomplete record, which was never acknowledged, at byte {len(whole) - size}"
        == found.torn
    )
    assert found.end == LogMark(1, len(whole) - size)
    replayed(directories)
    assert stored(directories) == {5: (False, 2)}
    assert planned(directories)[0].records == 0


def test_corruption_ends_it_and_is_passed_over_only_with_every_ledger_in_doubt(tmp_path: Path) -> None:
    damaged = journal_bytes([keyed(5, 3), keyed(6, 2)])
    directories = bookie(tmp_path, [[flipped(damaged, 1024, 7), journal_bytes([keyed(7, 2)])]])
    [found] = planned(directories)
    assert "1.txn is corrupt at byte 1024" in found.damage
    assert (found.ledgers, found.files, found.end) == ({5, 7}, 2, LogMark(2, 1024))
    with pytest.raises(CorruptDataError, match="nothing was changed"):
        replayed(directories)
    assert [path for directory in directories.ledgers for path in directory.iterdir()] == []
    replayed(directories, skip_damaged=True)
    assert stored(directories) == {5: (True, 3), 7: (True, 2)}
    with changed_ledgers(directories.ledgers[0]) as ledgers:
        assert ledgers.flags() == fmt.FLAG_NEEDS_INTEGRITY_CHECK
        assert {data.limbo for data in ledgers.load().values()} == {True}
    assert planned(directories)[0].records == 0


def test_corruption_at_the_end_does_not_come_back(tmp_path: Path) -> None:
    damaged = flipped(journal_bytes([keyed(5, 3), keyed(6, 2)]), 1024, 7)
    directories = bookie(tmp_path, [[damaged]])
    replayed(directories, skip_damaged=True)
    assert last_marks(directories) == [LogMark(1, len(damaged))]
    [found] = planned(directories)
    assert (found.records, found.damage, found.obstacle) == (0, "", "")


@pytest.mark.parametrize("obstacle", ["missing", "beyond", "version", "ledger"])
def test_what_no_start_can_pass_over_ends_it(tmp_path: Path, obstacle: str) -> None:
    data = journal_bytes([keyed(5, 3)])
    if obstacle == "version":
        data = flipped(data, 7, 6)
    elif obstacle == "ledger":
        data = journal_bytes([[journal.fence_record(5)[:4] + b"\xff" + journal.fence_record(5)[5:]]])
    directories = bookie(tmp_path, [[data]])
    mark = {"missing": LogMark(7, 0), "beyond": LogMark(1, 1 << 20)}.get(obstacle)
    if mark is not None:
        (directories.ledgers[0] / "lastMark").write_bytes(small_files.encode_last_mark(mark))
    [found] = planned(directories)
    assert found.obstacle
    for skip_damaged in (False, True):
        with pytest.raises(CorruptDataError, match="nothing was changed"):
            replayed(directories, skip_damaged=skip_damaged)
    assert not list(directories.ledgers[0].glob("*.log"))


def test_a_flush_that_fails_moves_no_mark(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    directories = bookie(tmp_path, [[journal_bytes([keyed(5, 3)])]])

    def flush(self: DirectoryStorage) -> None:
        raise OSError(errno.EIO, "Input/output error")

    with monkeypatch.context() as failing:
        failing.setattr(DirectoryStorage, "flush", flush)
        with pytest.raises(OSError, match="Input/output error"):
            replayed(directories)
    assert last_marks(directories) == [LogMark(0, 0)]
    replayed(directories)
    assert stored(directories) == {5: (False, 3)}


def test_more_than_the_cache_holds_is_flushed_on_the_way(tmp_path: Path) -> None:
    entries = [
        journal.ledger_key_record(5, KEY),
        *framed([entry for i in range(40) for entry in entries_of(5, 1, first=i, size=60_000)]),
    ]
    directories = bookie(tmp_path, [[journal_bytes([entries])]])
    replayed(directories)
    assert stored(directories) == {5: (False, 40)}


def test_a_full_disk_advances_no_mark(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def flush(_directory: DirectoryStorage) -> None:
        raise OSError(errno.ENOSPC, "full")

    directories = bookie(tmp_path, [[journal_bytes([keyed(5, 3)])]])
    monkeypatch.setattr(DirectoryStorage, "flush", flush)
    with pytest.raises(OSError, match="full"):
        replayed(directories)
    assert last_marks(directories) == [LogMark(0, 0)]

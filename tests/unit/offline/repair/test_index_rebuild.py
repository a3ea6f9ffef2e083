"""A rebuilt index has every entry and ledger, or reports that it may not. Corruption is always reported."""

import errno
from dataclasses import replace
from pathlib import Path

import pytest

from bkctl.errors import CorruptDataError
from bkctl.formats import entry_log, journal
from bkctl.formats import index as fmt
from bkctl.formats.index import FLAG_NEEDS_INTEGRITY_CHECK, LedgerData
from bkctl.offline.entry_logs import log_files
from bkctl.offline.indexes import DbIndex
from bkctl.offline.journals import journal_files
from bkctl.offline.repair import index_swap, locations_rebuild
from bkctl.offline.repair.ledgers_rebuild import LedgersRebuild, LedgersRebuilder
from bkctl.offline.repair.locations_rebuild import LocationsRebuild, LocationsRebuilder
from bkctl.storage.fs import OsFs
from bkctl.storage.gc.log_usage import EntryLogUsage
from bkctl.storage.index import EntryLogMetadataIndex, LocationsIndex
from bkctl.storage.superseded import SupersededBytes
from bkctl.types import DigestType
from tests.support.collection import run_to_end
from tests.unit.offline.bookie_disks import changed_ledgers, untouched
from tests.unit.offline.index_helpers import KEY, bookie_of, disk, known, places
from tests.unit.offline.sample_files import entries_of, flipped, journal_bytes, log_bytes, usual_journal

pytestmark = pytest.mark.slow

FIRST = entry_log.FIRST_POSITION + entry_log.SIZE_BYTES


def rebuilder(current: Path, first: Path | None = None) -> LocationsRebuilder:
    index = DbIndex(current, current)
    directories = bookie_of(first, current) if first else bookie_of(current)
    return LocationsRebuilder(index, log_files([current]), OsFs(), lambda *_: None, directories)


def rebuild(current: Path, first: Path | None = None, *, skip_damaged: bool = False) -> LocationsRebuild:
    return rebuilder(current, first).rebuild("T", skip_damaged=skip_damaged)


def limbo(current: Path) -> set[int]:
    with changed_ledgers(current) as index:
        flagged = bool(index.flags() & FLAG_NEEDS_INTEGRITY_CHECK)
    found = {ledger_id for ledger_id, data in known(current).items() if data.limbo}
    assert flagged == bool(found)
    return found


# -- locations --------------------------------------------------------------------------------------


def test_of_two_copies_the_one_in_the_later_log_counts(tmp_path: Path) -> None:
    """By number, not by name: 10.log is older than 9.log only for those who sort text."""
    current = disk(tmp_path, [log_bytes(entries_of(5, 3))])
    for log_id in (9, 0x10):
        (current / f"{log_id:x}.log").write_bytes(log_bytes([*entries_of(6, 1), *entries_of(5, 2)]))
    rebuild(current)
    second = FIRST + 4 + len(entries_of(6, 1)[0])
    step = 4 + len(entries_of(5, 1)[0])
    assert places(current) == {
        (5, 0): entry_log.pack_location(0x10, second),
        (5, 1): entry_log.pack_location(0x10, second + step),
        (5, 2): entry_log.pack_location(0, FIRST + 2 * step),
        (6, 0): entry_log.pack_location(0x10, FIRST),
    }


def test_of_two_copies_in_a_log_the_later_one_counts(tmp_path: Path) -> None:
    current = disk(tmp_path, [log_bytes([*entries_of(5, 1), *entries_of(5, 1)])])
    rebuild(current)
    assert places(current) == {(5, 0): FIRST + 4 + len(entries_of(5, 1)[0])}


def test_entries_of_deleted_ledgers_are_left_out(tmp_path: Path) -> None:
    current = disk(tmp_path, [log_bytes([*entries_of(5, 2), *entries_of(7, 3)])], ledgers=[5])
    report = rebuild(current)
    assert {ledger_id for ledger_id, _ in places(current)} == {5}
    assert (report.entries, report.unknown_entries, report.lost) == (2, 3, 0)


def test_batches_hold_every_entry(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(locations_rebuild, "_BATCH_ENTRIES", 2)
    current = disk(tmp_path, [log_bytes([*entries_of(5, 3), *entries_of(6, 4)]), log_bytes(entries_of(5, 9))])
    before = places(current)
    told: list[tuple[int, int]] = []
    index = DbIndex(current, current)
    LocationsRebuilder(
        index, log_files([current]), OsFs(), lambda *n: told.append(n), bookie_of(current)
    ).rebuild("T", skip_damaged=False)
    assert places(current) == before
    assert len(before) == 13
    assert told[-1][1] == 16
    assert sorted(told) == told


@pytest.mark.parametrize("cut", [1, 50, 100])
def test_a_torn_tail_of_an_open_log_is_not_corruption(tmp_path: Path, cut: int) -> None:
    data = log_bytes(entries_of(5, 3), sealed=False)
    current = disk(tmp_path, [data[:-cut], b""])
    report = rebuild(current)
    assert set(places(current)) == {(5, 0), (5, 1)}
    assert report.damage() == ""
    assert limbo(current) == set()


SEALED = log_bytes([*entries_of(5, 3), *entries_of(6, 3), *entries_of(8, 3, DigestType.CRC32)])
OPEN = log_bytes([*entries_of(5, 3), *entries_of(6, 3), *entries_of(8, 3, DigestType.CRC32)], sealed=False)
STEP = 4 + len(entries_of(5, 1)[0])
LEDGER_6 = FIRST + 3 * STEP


@pytest.mark.parametrize(
    ("data", "concerned"),
    [
        (flipped(SEALED, LEDGER_6 + 60), {6}),  # a payload
        (flipped(SEALED, LEDGER_6 + STEP + 15, 3), {6}),  # an entry id: the entry is where nobody looks
        (flipped(SEALED, LEDGER_6 + STEP + 7, 6), {6}),  # a ledger id
        (flipped(SEALED, LEDGER_6 + STEP - 2, 5), {6}),  # a size
        (SEALED[: LEDGER_6 - 4] + bytes(STEP) + SEALED[LEDGER_6 - 4 + STEP :], {6}),
        (flipped(SEALED, 0), {5, 6, 8}),  # the magic
        (flipped(SEALED, 4), {5, 6, 8}),  # the version
        (SEALED[:-8], {5, 6, 8}),  # no ledgers map that tells
        (SEALED[: LEDGER_6 + 9], {5, 6, 8}),
        (flipped(OPEN, LEDGER_6 + 60), {5, 6, 8}),
        (OPEN[: LEDGER_6 - 4] + bytes(STEP) + OPEN[LEDGER_6 - 4 + STEP :], {5, 6, 8}),
        (SEALED[:500], {5, 6, 8}),
    ],
    ids=range(12),
)
def test_corruption_ends_a_rebuild_unless_its_ledgers_go_to_limbo(
    tmp_path: Path, data: bytes, concerned: set[int]
) -> None:
    current = disk(tmp_path, [], ledgers=[5, 6, 8])
    (current / "0.log").write_bytes(log_bytes(entries_of(5, 1)))
    (current / "1.log").write_bytes(data)
    with untouched(current / "ledgers"), untouched(current / "locations"):
        with pytest.raises(
            CorruptDataError, match=r"1 corrupt entry logs, first .*1\.log.*nothing was changed"
        ):
            rebuild(current)
        assert sorted(path.name for path in current.iterdir()) == ["0.log", "1.log", "ledgers", "locations"]
    report = rebuild(current, skip_damaged=True)
    assert limbo(current) >= concerned
    if concerned != {5, 6, 8}:
        assert limbo(current) <= concerned
    assert report.limbo_ledgers == len(limbo(current))
    assert not any(known(current)[ledger_id].fenced for ledger_id in concerned)  # fences are not lost
    assert (5, 0) in places(current)


def test_ledgers_are_in_limbo_before_the_index_lacks_their_entries(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    current = disk(tmp_path, [log_bytes(entries_of(5, 3)), log_bytes(entries_of(6, 3))])
    before = places(current)
    (current / "1.log").unlink()

    def killed(_one: Path, _other: Path) -> None:
        assert places(current) == before
        raise KeyboardInterrupt

    monkeypatch.setattr(index_swap, "exchange", killed)
    with pytest.raises(KeyboardInterrupt):
        rebuild(current, skip_damaged=True)
    assert limbo(current) == {6}
    assert places(current) == before


def test_whole_entries_behind_corruption_are_found(tmp_path: Path) -> None:
    current = disk(tmp_path, [], ledgers=[5, 6, 8])
    (current / "0.log").write_bytes(SEALED[: LEDGER_6 - 4] + bytes(STEP) + SEALED[LEDGER_6 - 4 + STEP :])
    rebuild(current, skip_damaged=True)
    assert places(current).keys() == {
        *((5, i) for i in range(3)), (6, 1), (6, 2), *((8, i) for i in range(3))
    }  # fmt: skip


def test_an_entry_that_only_the_old_index_names_is_not_lost_in_silence(tmp_path: Path) -> None:
    current = disk(tmp_path, [log_bytes(entries_of(5, 3)), log_bytes(entries_of(6, 3))])
    before = places(current)
    (current / "1.log").unlink()
    with pytest.raises(CorruptDataError, match=r"3 entries of the old index .* entry 0 of ledger 6"):
        rebuild(current)
    assert places(current) == before
    assert limbo(current) == set()
    report = rebuild(current, skip_damaged=True)
    assert limbo(current) == {6}
    assert (report.lost, report.limbo_ledgers) == (3, 1)
    assert {ledger_id for ledger_id, _ in places(current)} == {5}


def test_an_old_index_that_cannot_be_read_puts_all_ledgers_in_limbo(tmp_path: Path) -> None:
    current = disk(tmp_path, [log_bytes(entries_of(5, 3))])
    before = places(current)
    for table in (current / "locations").glob("*.sst"):
        table.unlink()
    report = rebuild(current)
    assert "locations" in report.not_compared
    assert limbo(current) == {5, 6}
    assert places(current) == before


@pytest.mark.parametrize("damage", ["gone", "value"])
def test_without_the_index_of_ledgers_nothing_is_rebuilt(tmp_path: Path, damage: str) -> None:
    """It would leave out every entry."""
    current = disk(tmp_path, [log_bytes(entries_of(5, 3))])
    if damage == "gone":
        (current / "ledgers").rename(tmp_path / "gone")
    else:
        with changed_ledgers(current) as index:
            index._database.put(fmt.ledger_key(6), b"\xff")
    with pytest.raises(CorruptDataError, match="run 'bkctl index rebuild ledgers' first"):
        rebuilder(current)


def test_a_full_disk_is_reported_and_leaves_the_old_index(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It must not be taken for an entry log that cannot be read."""
    current = disk(tmp_path, [log_bytes(entries_of(5, 3))])

    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(LocationsIndex, "put", full)
    with untouched(current / "locations"):
        with pytest.raises(OSError, match="No space left"):
            rebuild(current, skip_damaged=True)
        assert not list(current.glob("*TEMP*"))


def test_an_entry_log_that_cannot_be_read_is_corruption(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    current = disk(tmp_path, [log_bytes(entries_of(5, 3)), log_bytes(entries_of(6, 3))])
    read = OsFs.read

    def failing(self: OsFs, fd: int, size_bytes: int, offset: int) -> bytes:
        if offset == FIRST - 4 and (Path(f"/proc/self/fd/{fd}").readlink().name == "1.log"):
            raise OSError(errno.EIO, "Input/output error")
        return read(self, fd, size_bytes, offset)

    monkeypatch.setattr(OsFs, "read", failing)
    with pytest.raises(CorruptDataError, match=r"1\.log: Input/output error"):
        rebuild(current)
    rebuild(current, skip_damaged=True)
    assert limbo(current) == {5, 6}


def test_a_timeout_leaves_everything(tmp_path: Path) -> None:
    current = disk(tmp_path, [log_bytes(entries_of(5, 3))])

    def late(*_: int) -> None:
        raise TimeoutError

    with untouched(current / "locations"):
        with pytest.raises(TimeoutError):
            LocationsRebuilder(
                DbIndex(current, current), log_files([current]), OsFs(), late, bookie_of(current)
            ).rebuild("T", skip_damaged=True)
        assert not list(current.glob("*TEMP*"))


# -- ledgers ----------------------------------------------------------------------------------------


def rebuild_ledgers(
    current: Path,
    journals: Path | None = None,
    *,
    number: int = 0,
    count: int = 1,
    first: Path | None = None,
    skip_damaged: bool = False,
) -> LedgersRebuild:
    files = [] if journals is None else journal_files([journals])
    directories = bookie_of(first or current, *[current] * (count - 1))
    return LedgersRebuilder(
        current, log_files([current]), files, OsFs(), lambda *_: None, number, directories
    ).rebuild("T", skip_damaged=skip_damaged)


def journals_of(tmp_path: Path, *files: bytes) -> Path:
    directory = tmp_path / "journal" / "current"
    for number, data in enumerate(files, 1):
        (directory / f"{number:x}.txn").write_bytes(data)
    return directory


@pytest.mark.parametrize("sealed", [True, False])
def test_every_ledger_with_a_trace_is_there_and_fenced(tmp_path: Path, sealed: bool) -> None:
    current = disk(tmp_path, [log_bytes([*entries_of(5, 1), *entries_of(7, 1)], sealed=sealed)], [5, 9])
    journals = journals_of(tmp_path, usual_journal(), journal_bytes([[journal.fence_record(11)]]), b"")
    report = rebuild_ledgers(current, journals)
    nothing = LedgerData(True, b"")
    assert known(current) == {
        5: LedgerData(True, KEY), 6: nothing, 7: nothing, 9: LedgerData(True, KEY), 11: nothing,
    }  # fmt: skip
    assert (report.ledgers, report.added, report.with_key, report.limbo_ledgers) == (5, 3, 2, 0)
    assert limbo(current) == set()


def test_what_the_old_index_knew_is_kept(tmp_path: Path) -> None:
    current = disk(tmp_path, [log_bytes(entries_of(5, 1))], [5, 6, 8])
    lac = fmt.entry_key(6, 3) + b"dig."
    with changed_ledgers(current) as index:
        index.write({6: LedgerData(False, KEY, lac, True)}, [8], new_tombstones=[8])
        index.set_flags(FLAG_NEEDS_INTEGRITY_CHECK)
        index._database.put(fmt.rebuilt_ledger_key(5), fmt.pack_ledger_data(LedgerData(True, b"j" * 20)))
    rebuild_ledgers(current)
    assert known(current) == {5: LedgerData(True, b"j" * 20), 6: LedgerData(True, KEY, lac, True)}
    with changed_ledgers(current) as index:
        assert index.tombstones() == [8]
        assert index.flags() == FLAG_NEEDS_INTEGRITY_CHECK
        assert {len(key) for batch in index.records() for key, _ in batch} == {8, 16}  # 16: the tombstone


def test_a_log_of_a_ledger_that_came_back_is_not_taken_for_dead(tmp_path: Path) -> None:
    """A collection under the index that had lost ledger 7 has noted that the log holds nothing of it."""
    current = disk(tmp_path, [log_bytes([*entries_of(5, 1), *entries_of(7, 1)])], [5])

    def live_bytes(stored: set[int]) -> int:
        store = EntryLogMetadataIndex.open(current / "metadata-cache")
        usage = EntryLogUsage(current, OsFs(), store, SupersededBytes(OsFs(), current), lambda *_: {})
        run_to_end(usage.refresh([0], stored.__contains__, 0))
        store.close()
        return usage.logs[0].live_bytes

    assert live_bytes({5}) > 0
    rebuild_ledgers(current)
    assert 7 in known(current)
    assert live_bytes({7}) > 0


def test_ledgers_of_other_directories_stay_out(tmp_path: Path) -> None:
    current = disk(tmp_path, [log_bytes(entries_of(5, 1))], [5])
    rebuild_ledgers(current, journals_of(tmp_path, usual_journal()), number=1, count=2)
    assert known(current).keys() == {5}
    rebuild_ledgers_again = LedgersRebuilder(
        current,
        [],
        journal_files([tmp_path / "journal" / "current"]),
        OsFs(),
        lambda *_: None,
        0,
        bookie_of(current, current),
    ).scan()
    assert rebuild_ledgers_again.ledgers == 2  # 6 of the journal, 5 of the old index


def test_an_old_index_that_cannot_be_read_whole_puts_all_in_limbo(tmp_path: Path) -> None:
    """It may have known one of them to be there: that is lost, as fences are."""
    current = disk(tmp_path, [log_bytes([*entries_of(5, 1), *entries_of(7, 1)])])
    with changed_ledgers(current) as index:
        index._database.put(fmt.ledger_key(1), b"\xff")
    report = rebuild_ledgers(current)
    assert "LedgerData" in report.old_problem
    assert limbo(current) == {5, 6, 7}
    assert known(current)[5] == LedgerData(True, KEY, limbo=True)


@pytest.mark.parametrize("where", ["log", "journal"])
def test_corruption_that_may_hide_a_ledger_ends_the_rebuild(tmp_path: Path, where: str) -> None:
    open_log = log_bytes([*entries_of(5, 3), *entries_of(7, 3)], sealed=False)
    whole = usual_journal()
    current = disk(tmp_path, [])
    (current / "0.log").write_bytes(flipped(open_log, FIRST + STEP + 5, 7) if where == "log" else open_log)
    journals = journals_of(tmp_path, flipped(whole, 512, 7) if where == "journal" else whole)
    with untouched(current / "ledgers"):
        with pytest.raises(CorruptDataError, match=r"1 corrupt entry logs and journals.*nothing was changed"):
            rebuild_ledgers(current, journals)
        assert not list(current.glob("*TEMP*"))
    rebuild_ledgers(current, journals, skip_damaged=True)
    assert limbo(current) == known(current).keys() >= {5, 6, 7}


def test_a_sealed_log_needs_no_reading(tmp_path: Path) -> None:
    """Its ledgers map names every ledger, whatever is wrong with an entry."""
    current = disk(tmp_path, [], [])
    (current / "0.log").write_bytes(flipped(SEALED, LEDGER_6 + 60))
    rebuild_ledgers(current)
    assert known(current).keys() == {5, 6, 8}
    assert all(data == replace(data, fenced=True, limbo=None) for data in known(current).values())


@pytest.mark.parametrize("what", ["locations", "ledgers"])
def test_doubt_about_any_directory_is_noted_in_the_first(tmp_path: Path, what: str) -> None:
    """A bookie looks there, and nowhere else, whether its data must be compared with that of others."""
    first = disk(tmp_path / "0", [log_bytes(entries_of(6, 1))], [6])
    second = disk(tmp_path / "1", [log_bytes(entries_of(5, 1))], [5])
    if what == "locations":
        (second / "0.log").unlink()
        rebuild(second, first, skip_damaged=True)
    else:
        (second / "ledgers").rename(tmp_path / "gone")
        rebuild_ledgers(second, number=1, count=2, first=first)
    assert [data.limbo for data in (known(first)[6], known(second)[5])] == [None, True]
    flags = []
    for current in (first, second):
        with changed_ledgers(current) as index:
            flags.append(index.flags())
    assert flags == [FLAG_NEEDS_INTEGRITY_CHECK, 0]

"""Usage of entry logs, and what a compaction may and may not do to them."""

import errno
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from unittest.mock import patch

import pytest

from bkctl.formats import entry_log as fmt
from bkctl.formats.entry import Digester
from bkctl.formats.entry_log_metadata import EntryLogMetadata
from bkctl.formats.index import entry_key
from bkctl.storage.fs import OsFs
from bkctl.storage.gc import log_usage
from bkctl.storage.gc.directory import CompactionStoppedError
from bkctl.storage.gc.log_usage import read_metadata
from bkctl.storage.index import EntryLogMetadataIndex, LocationsIndex
from bkctl.types import DigestType
from tests.support.collection import run_to_end
from tests.support.ledger_directory import KEY, KIB, Disk, entry_of
from tests.support.packing import pack_entries

pytestmark = pytest.mark.slow


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Disk]:
    disk = Disk(tmp_path)
    yield disk
    disk.close()


@pytest.fixture
def mixed(disk: Disk) -> Disk:
    """Logs 0 to 3 closed, 4 open; ledger 1 has every second entry of 0 to 3, ledger 2 the others."""
    for entry_id in range(14):
        disk.add(1, entry_id)
        disk.add(2, entry_id)
        disk.flush()
    disk.add(3, *range(6))
    disk.flush()
    assert disk.directory.closed_log_ids() == [0, 1, 2, 3]
    return disk


RECORD = fmt.SIZE_BYTES + len(entry_of(0, 0))


def test_the_live_bytes_of_a_log_decrease_as_its_ledgers_are_deleted(mixed: Disk) -> None:
    mixed.refresh()
    assert mixed.usage(0) == (7 * RECORD, 7 * RECORD)
    mixed.delete(2)
    mixed.refresh()
    assert mixed.usage(0) == (7 * RECORD, 4 * RECORD)
    mixed.delete(1)
    mixed.refresh()
    assert mixed.usage(0) == (7 * RECORD, 0)


def test_the_open_log_is_kept_even_if_all_its_ledgers_are_deleted(mixed: Disk) -> None:
    mixed.delete(1, 2, 3)
    mixed.compact()
    assert mixed.logs() == [4]  # dead too, but it is written to
    mixed.add(5, 0)
    mixed.flush()
    assert mixed.read(5, 0) == entry_of(5, 0)


def test_a_deletion_that_is_not_durable_frees_nothing(mixed: Disk) -> None:
    for ledger_id in (1, 2):
        mixed.directory.delete_ledger(ledger_id)
    mixed.compact()
    assert mixed.logs() == [0, 1, 2, 3, 4]
    assert mixed.directory.rotate()
    mixed.compact()
    assert mixed.logs() == [0, 1, 2, 3, 4]


def test_no_log_counts_as_closed_while_a_flush_that_wrote_it_has_failed(
    disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its entries are in the log and not in the index: a compaction would take them for dead."""
    disk.add(1, *range(12))
    assert disk.directory.rotate()
    with monkeypatch.context() as patch:
        patch.setattr(LocationsIndex, "put", refuse)
        with pytest.raises(OSError, match="no"):
            disk.directory.flush()
    assert disk.directory.closed_log_ids() is None
    disk.directory.flush()
    assert disk.directory.closed_log_ids() == [0]


def refuse(*_arguments: object) -> None:
    raise OSError("no")


def test_a_restart_scans_nothing_again(mixed: Disk, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    mixed.refresh()
    mixed.delete(2)
    mixed.refresh()
    mixed.close()
    again = Disk(tmp_path)
    monkeypatch.setattr("bkctl.storage.gc.log_usage.scan_metadata", refuse)
    closed = [0, 1, 2, 3]
    run_to_end(again.collector.refresh(closed))
    assert again.usage(0) == (7 * RECORD, 4 * RECORD)
    assert again.damaged() == []
    again.close()


def test_a_log_with_very_many_ledgers_has_no_record_and_is_scanned_only_once(
    mixed: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """To store such a record holds up the event loop."""
    monkeypatch.setattr(log_usage, "_RECORDED_LEDGERS_MAX", 1)
    flip_header(mixed)  # of log 0
    mixed.refresh()
    assert [mixed.usage(log_id) for log_id in (0, 1)] == [(7 * RECORD, 7 * RECORD)] * 2
    assert mixed.collector._metadata is not None
    assert mixed.collector._metadata.log_ids() == []
    monkeypatch.setattr(log_usage, "scan_log", refuse)
    mixed.delete(2)
    mixed.refresh()
    assert [mixed.usage(log_id) for log_id in (0, 1)] == [(7 * RECORD, 4 * RECORD), (7 * RECORD, 3 * RECORD)]


def test_a_cached_record_of_another_file_with_the_same_log_id_is_ignored(mixed: Disk) -> None:
    """It tells of a larger log, in which no ledger is alive: believed, the log would be deleted."""
    store = EntryLogMetadataIndex.open(mixed.current / "metadata-cache")
    store.put(EntryLogMetadata(0, 100 * KIB, 0, {}))
    store.put(EntryLogMetadata(77, 1, 0, {}))
    store.close()
    mixed.refresh()
    assert mixed.usage(0) == (7 * RECORD, 7 * RECORD)
    assert mixed.collector._metadata is not None
    assert mixed.collector._metadata.log_ids() == [0, 1, 2, 3]


def flip_header(disk: Disk) -> None:
    disk.overwrite(0, 0, b"XXXX")


def flip_map_offset(disk: Disk) -> None:
    disk.overwrite(0, 8, (fmt.FIRST_POSITION + 1).to_bytes(8, "big"))


def earlier_map_offset(disk: Disk) -> None:
    disk.overwrite(0, 8, (fmt.FIRST_POSITION + RECORD).to_bytes(8, "big"))


def flip_map_ledger(disk: Disk) -> None:
    """The map names a ledger that is not there in place of one that is: the sum is right."""
    position = fmt.FIRST_POSITION + 7 * RECORD + 24
    disk.overwrite(0, position, (99).to_bytes(8, "big"))


def shrink_map(disk: Disk) -> None:
    """The bytes of the ledger that lives are nearly nothing in the map."""
    mapped = read_metadata(disk.fs, disk.current / "0.log", 0).ledger_bytes
    position = fmt.FIRST_POSITION + 7 * RECORD + 24 + 16 * list(mapped).index(1) + 8
    disk.overwrite(0, position, (20).to_bytes(8, "big"))


def break_map(disk: Disk) -> None:
    disk.overwrite(0, fmt.FIRST_POSITION + 7 * RECORD, b"\xee" * 24)


@pytest.mark.parametrize(
    "damage", [flip_header, flip_map_offset, earlier_map_offset, flip_map_ledger, shrink_map, break_map]
)
def test_a_bad_header_or_map_does_not_cost_a_live_ledger(mixed: Disk, damage: Callable[[Disk], None]) -> None:
    """F21, upstream issue 4607: scanned instead, or left alone; never deleted while a ledger lives in it."""
    damage(mixed)
    mixed.delete(2)
    mixed.compact(ratio=0.1)
    assert 0 in mixed.logs()
    if damage is not earlier_map_offset:  # there the end of the entries is in doubt
        assert mixed.damaged() == []
        assert mixed.usage(0) == (7 * RECORD, 4 * RECORD)
    mixed.compact()
    assert [mixed.read(1, entry_id) for entry_id in range(14)] == [entry_of(1, n) for n in range(14)]


def test_scanning_a_log_without_a_map_gives_the_same_metadata_as_the_map(mixed: Disk) -> None:
    path = mixed.current / "0.log"
    by_map = read_metadata(mixed.fs, path, 0)
    mixed.overwrite(0, 8, bytes(12))
    assert read_metadata(mixed.fs, path, 0) == by_map


@pytest.mark.parametrize("size_bytes", [0, 10, fmt.HEADER_BYTES])
def test_a_log_without_entries_is_deleted(disk: Disk, size_bytes: int) -> None:
    (disk.current / "7.log").write_bytes(bytes(size_bytes))
    disk.compact()
    assert disk.logs() == []


def test_a_compaction_moves_live_entries_unchanged_and_deletes_the_old_logs(mixed: Disk) -> None:
    mixed.delete(2)
    before = sum((mixed.current / fmt.file_name(i)).stat().st_size for i in mixed.logs())
    done = mixed.compact()
    assert sum(c.copied_entries for c in done) == 14
    after = sum((mixed.current / fmt.file_name(i)).stat().st_size for i in mixed.logs())
    assert before - after >= 12 * RECORD
    assert [mixed.read(1, n) for n in range(14)] == [entry_of(1, n) for n in range(14)]
    assert mixed.logs() == [4, 5, 6]  # four half-empty logs in two
    assert not list(mixed.current.glob("*compact*"))


def test_a_copy_is_a_sealed_log_that_compacts_like_any_other(mixed: Disk) -> None:
    mixed.delete(2)
    mixed.compact()
    metadata = read_metadata(mixed.fs, mixed.current / "5.log", 5)
    assert metadata.ledger_bytes == {1: 6 * RECORD}
    mixed.delete(1)
    mixed.compact()
    assert mixed.logs() == [4]


def test_a_compaction_does_not_undo_a_concurrent_add_or_deletion(mixed: Disk) -> None:
    """T10: both happen between the copy and the change of the index."""
    compactor_move = mixed.directory.move_entries
    once = threading.Event()

    def move(*arguments: object) -> int:
        if not once.is_set():
            once.set()
            mixed.add(1, 0, mark=7)
            mixed.delete(2)
        return compactor_move(*arguments)  # type: ignore[arg-type]

    mixed.directory.move_entries = move  # type: ignore[method-assign]
    mixed.refresh()
    run_to_end(mixed.collector.compact([0, 1]))
    assert once.is_set()
    assert mixed.read(1, 0) == entry_of(1, 0, mark=7)
    assert mixed.directory.loader.locations([entry_key(2, n) for n in range(14)]) == [None] * 14
    mixed.compact()
    assert [mixed.read(1, n) for n in range(14)] == [entry_of(1, n, 0 if n else 7) for n in range(14)]


@pytest.mark.fault("F21")
def test_a_corrupt_log_is_left_alone_and_keeps_no_other_from_being_compacted(mixed: Disk) -> None:
    mixed.overwrite(1, fmt.FIRST_POSITION + 2 * RECORD, bytes(RECORD))  # one entry is zeros now
    mixed.delete(2)
    mixed.compact()
    assert mixed.damaged() == [1]
    assert {0, 2, 3} & set(mixed.logs()) == set()
    assert 1 in mixed.logs()
    results = [mixed.read(1, n) for n in range(14)]
    assert sum(isinstance(result, Exception) for result in results) <= 1
    assert None not in results
    mixed.delete(1)
    mixed.compact()
    assert mixed.logs() == [4], "all its ledgers are gone: nothing is lost with it"


@pytest.mark.fault("F21")
def test_a_log_that_cannot_be_scanned_is_kept_and_reported(mixed: Disk) -> None:
    mixed.overwrite(0, 8, bytes(12))
    mixed.overwrite(0, fmt.FIRST_POSITION + RECORD, b"\xee" * 20)
    mixed.delete(1, 2)
    mixed.compact()
    assert mixed.damaged() == [0]
    assert mixed.logs() == [0, 4]


@pytest.mark.fault("F22")
def test_a_compaction_that_was_cut_off_is_finished_by_the_index(mixed: Disk) -> None:
    """As a crash of this or of Apache's bookie leaves it: the finished copy under its marker alone."""
    mixed.delete(2)
    original = mixed.directory.move_entries

    def stop(*_arguments: object) -> int:
        raise CompactionStoppedError

    mixed.directory.move_entries = stop  # type: ignore[method-assign]
    mixed.refresh()
    with pytest.raises(CompactionStoppedError):
        mixed.compact_only(0.9)
    markers = sorted(path.name for path in mixed.current.glob("*.compacted"))
    assert len(markers) == 2
    assert markers[0].startswith("5.log.")
    (mixed.current / "5.log").unlink()
    (mixed.current / "9.log.compacting").write_bytes(b"rest of another")
    mixed.directory.move_entries = original  # type: ignore[method-assign]
    mixed.refresh()
    assert not list(mixed.current.glob("*compact*"))
    assert 5 in mixed.logs()
    mixed.compact()
    assert [mixed.read(1, n) for n in range(14)] == [entry_of(1, n) for n in range(14)]
    assert {0, 1, 2, 3} & set(mixed.logs()) == set()


def test_a_read_succeeds_if_a_compaction_deletes_its_log_after_the_lookup(mixed: Disk) -> None:
    mixed.delete(2)
    windows = mixed.directory._reader.read_windows
    first = threading.Event()

    def late(*parts: object) -> object:
        if not first.is_set():
            first.set()
            mixed.compact()
            mixed.directory._reader.close()
        return windows(*parts)  # type: ignore[arg-type]

    mixed.directory._reader.read_windows = late  # type: ignore[method-assign, assignment]
    assert mixed.directory.loader.load_entries([(1, 0)]) == [entry_of(1, 0)]


def test_small_logs_are_merged_on_request_and_only_once(disk: Disk, tmp_path: Path) -> None:
    for life in range(4):  # each start leaves a small log
        disk.add(1, life)
        disk.add(2, life)
        disk.flush()
        disk.close()
        disk = Disk(tmp_path)
    disk.delete(2)
    assert sum(len(c.deleted_ids) for c in disk.compact(0.9, merges_small_logs=True)) == 4
    assert len(disk.logs()) == 1
    assert disk.compact(0.9, merges_small_logs=True) == []
    assert [disk.read(1, n) for n in range(4)] == [entry_of(1, n) for n in range(4)]
    disk.close()


def test_a_source_that_is_deleted_as_dead_before_the_first_step_is_skipped(mixed: Disk) -> None:
    mixed.delete(2)
    mixed.refresh()
    steps = mixed.collector.compact([0, 1])
    mixed.delete(1)
    assert mixed.compact() == []
    assert (run_to_end(steps).deleted_ids, mixed.damaged()) == ([], [])


def test_a_disk_without_space_for_the_copy_is_not_filled(
    mixed: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    mixed.delete(2)
    monkeypatch.setattr(mixed.fs, "usable_bytes", lambda _path: 1 << 20)
    assert mixed.compact() == []
    assert mixed.logs() == [0, 1, 2, 3, 4]


def test_a_stopped_compaction_leaves_everything_as_it_was(mixed: Disk) -> None:
    mixed.delete(2)
    mixed.refresh()
    mixed.collector.stopped.set()
    with pytest.raises(CompactionStoppedError):
        mixed.compact_only(0.9)
    mixed.collector.stopped.clear()
    mixed.refresh()
    assert mixed.logs() == [0, 1, 2, 3, 4]
    assert not list(mixed.current.glob("*compact*"))


def test_tombstones_are_bounded_and_survive_a_restart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("bkctl.storage.tombstones.TOMBSTONES_MAX", 20)
    disk = Disk(tmp_path)
    for ledger_id in range(30):
        disk.directory.set_fenced(disk.directory.create_ledger(ledger_id, KEY))
    disk.directory.create_ledger(100, KEY)  # not fenced: leaves nothing
    disk.flush()
    disk.delete(*range(30), 100)
    assert disk.directory.tombstones.ledger_ids == set(range(12, 30))
    assert disk.directory.tombstones.forgotten_to == 11
    disk.close()
    disk = Disk(tmp_path)
    assert disk.directory.tombstones.ledger_ids == set(range(12, 30))
    assert disk.directory.ledgers == {}
    disk.close()


def with_digest(digest: DigestType, entry_id: int, count: int = 1) -> list[bytes]:
    payloads = [bytes([entry_id + n]) * 900 for n in range(count)]
    return pack_entries(Digester(digest, b""), 1, entry_id, -1, 0, payloads)[0]


@pytest.fixture(params=[DigestType.CRC32C, DigestType.CRC32, DigestType.MAC, DigestType.DUMMY])
def digested(request: pytest.FixtureRequest, disk: Disk) -> Disk:
    """As `mixed`, with real entries of ledger 1; ledger 2 is garbage."""
    disk.entries = with_digest(request.param, 0, 14)  # type: ignore[attr-defined]
    disk.directory.create_ledger(1, KEY)
    for entry_id, entry in enumerate(disk.entries):  # type: ignore[attr-defined]
        assert disk.directory.active.put(1, entry_id, entry)
        disk.add(2, entry_id)
        disk.flush()
    disk.add(3, *range(6))
    disk.flush()
    return disk


def place_of(disk: Disk, entry_id: int) -> tuple[int, int]:
    (location,) = disk.directory.loader.locations([entry_key(1, entry_id)])
    assert location is not None
    return fmt.unpack_location(location)


def swallow_the_next_entry(disk: Disk, log_id: int, position: int) -> None:
    """The size field of an entry covers the one behind it as well."""
    data = (disk.current / fmt.file_name(log_id)).read_bytes()
    size = int.from_bytes(data[position - 4 : position], "big")
    behind = int.from_bytes(data[position + size : position + size + 4], "big")
    disk.overwrite(log_id, position - 4, (size + 4 + behind).to_bytes(4, "big"))


@pytest.mark.fault("F21")
@pytest.mark.parametrize(
    "damage",
    [
        lambda disk, log_id, position: disk.overwrite(log_id, position + 7, b"\x63"),  # the ledger id
        lambda disk, log_id, position: disk.overwrite(log_id, position + 7, b"\x02"),  # a deleted ledger's
        lambda disk, log_id, position: disk.overwrite(log_id, position + 8, b"\x01"),  # the entry id
        lambda disk, log_id, position: disk.overwrite(log_id, position + 15, b"\x05"),  # another entry's
        lambda disk, log_id, position: swallow_the_next_entry(disk, log_id, position - RECORD),
    ],
)
@pytest.mark.parametrize("mapped", [True, False])
def test_nothing_that_the_index_points_into_is_deleted(
    digested: Disk, damage: Callable[[Disk, int, int], None], mapped: bool
) -> None:
    """The damaged entry looks as dead as those of the ledger that was deleted."""
    log_id, position = place_of(digested, 4)
    if not mapped:
        digested.overwrite(log_id, 8, bytes(20))
    damage(digested, log_id, position)
    digested.delete(2)
    digested.compact()
    assert digested.damaged() == [log_id]
    assert log_id in digested.logs()
    whole = [n for n in range(14) if digested.read(1, n) == digested.entries[n]]  # type: ignore[attr-defined]
    assert set(range(14)) - set(whole) <= {3, 4}
    assert len(digested.logs()) < 5, "the others were compacted"


@pytest.mark.fault("F21")
@pytest.mark.parametrize("digest", [DigestType.CRC32C, DigestType.CRC32])
def test_an_entry_that_does_not_fit_the_digest_of_its_ledger_is_corruption(
    disk: Disk, digest: DigestType
) -> None:
    """Also when it is the only one of its ledger in the log."""
    disk.directory.create_ledger(1, KEY)
    for entry_id in (0, 8):
        (entry,) = with_digest(digest, entry_id)
        assert disk.directory.active.put(1, entry_id, entry)
        disk.add(2, *range(entry_id, entry_id + 8))
        disk.flush()
    disk.add(3, *range(8))
    disk.flush()
    log_id, position = place_of(disk, 0)
    disk.overwrite(log_id, position + 500, b"\xff")
    disk.delete(2)
    disk.compact()
    assert disk.damaged() == [log_id]
    assert disk.collector.usage is not None
    assert "does not match its CRC32" in disk.collector.usage.damaged[log_id]


@pytest.mark.fault("F21")
def test_a_log_whose_map_lost_a_ledger_far_behind_its_start_is_kept(tmp_path: Path) -> None:
    """One flipped bit names another ledger, and all sums are right."""
    disk = Disk(tmp_path, log_bytes=200 * KIB)
    disk.add(2, *range(150))
    disk.add(5, *range(50))
    disk.flush()
    disk.add(3, *range(220))
    disk.flush()
    assert disk.directory.closed_log_ids()[:1] == [0]  # type: ignore[index]
    header = fmt.unpack_header((disk.current / "0.log").read_bytes())
    at = (
        header.ledgers_map_offset
        + 24
        + 16 * list(read_metadata(disk.fs, disk.current / "0.log", 0).ledger_bytes).index(5)
    )
    disk.overwrite(0, at + 7, b"\x07")
    disk.delete(2)
    disk.compact()
    assert [disk.read(5, n) for n in range(50)] == [entry_of(5, n) for n in range(50)]
    disk.close()


def test_a_seemingly_dead_log_without_a_map_is_kept_if_its_scan_finds_corruption(disk: Disk) -> None:
    """As a crash leaves it. Its only entry of a stored ledger shows the id of a deleted one."""
    disk.add(1, 0)
    disk.add(2, *range(7))
    disk.flush()
    disk.overwrite(0, 8, bytes(20))
    log_id, position = place_of(disk, 0)
    disk.overwrite(log_id, position + 7, b"\x02")
    disk.delete(2)
    disk.compact()
    assert (disk.damaged(), 0 in disk.logs()) == ([0], True)


class BadSectors(OsFs):
    """Every read of the files with these names fails."""

    def __init__(self) -> None:
        self.names: set[str] = set()
        self._opened: dict[int, str] = {}

    def open(self, path: Path, flags: int) -> int:
        self._opened[fd := super().open(path, flags)] = path.name
        return fd

    def read(self, fd: int, size_bytes: int, offset: int) -> bytes:
        if self._opened[fd] in self.names:
            raise OSError(errno.EIO, "Input/output error")
        return super().read(fd, size_bytes, offset)


@pytest.fixture
def unreliable(tmp_path: Path) -> Iterator[Disk]:
    """Ledgers 1 and 2 alternate in the closed logs 0 to 2."""
    disk = Disk(tmp_path, BadSectors())
    for entry_id in range(14):
        disk.add(1, entry_id)
        disk.add(2, entry_id)
        disk.flush()
    disk.refresh()
    yield disk
    disk.close()


def test_an_unreadable_dead_log_does_not_stop_the_collection_of_the_others(unreliable: Disk) -> None:
    unreliable.fs.names.add("0.log")
    unreliable.delete(1, 2)
    unreliable.compact()
    assert unreliable.damaged() == [0]
    assert {0, 1, 2} & set(unreliable.logs()) == {0}


def test_an_unreadable_compaction_output_does_not_stop_later_collections(unreliable: Disk) -> None:
    unreliable.delete(2)
    unreliable.refresh()
    stopped = patch.object(unreliable.directory, "move_entries", side_effect=CompactionStoppedError)
    with stopped, pytest.raises(CompactionStoppedError):
        unreliable.compact_only(0.9)
    output = next(unreliable.current.glob("*.compacted")).name.split(".")[0]
    unreliable.fs.names.add(f"{output}.log")
    unreliable.compact()
    assert unreliable.damaged() == [int(output, 16)]
    assert not {0, 1, 2} & set(unreliable.logs())
    assert [unreliable.read(1, n) for n in range(14)] == [entry_of(1, n) for n in range(14)]


class NoLinks(OsFs):
    def link(self, old: Path, new: Path) -> None:
        raise PermissionError(errno.EPERM, "Operation not permitted", old, None, new)


def test_a_compaction_frees_space_on_a_file_system_without_hard_links(tmp_path: Path) -> None:
    disk = Disk(tmp_path, NoLinks())
    for entry_id in range(14):
        disk.add(1, entry_id)
        disk.add(2, entry_id)
        disk.flush()
    disk.delete(2)
    disk.compact()
    assert not {0, 1, 2} & set(disk.logs())
    assert [disk.read(1, n) for n in range(14)] == [entry_of(1, n) for n in range(14)]
    disk.close()


def test_a_compaction_in_several_slices_and_syncs_keeps_every_entry(mixed, monkeypatch):
    monkeypatch.setattr(fmt, "_SCAN_WINDOW_BYTES", RECORD)
    mixed.collector.limits.step_bytes_max = RECORD
    for name, value in (("_CACHED_BYTES", RECORD), ("_MOVED_ENTRIES_MIN", 2)):
        monkeypatch.setattr(f"bkctl.storage.gc.output_log.{name}", value)
    mixed.delete(2)
    mixed.compact()
    assert min(mixed.logs()) == 4
    assert [mixed.read(1, n) for n in range(14)] == [entry_of(1, n) for n in range(14)]


@pytest.mark.parametrize("sizes", [{-5: 2 * RECORD}, {1: RECORD}], ids=["negative", "incomplete"])
def test_an_implausible_map_with_a_valid_checksum_is_not_trusted(tmp_path, sizes):
    path, fs = tmp_path / "0.log", OsFs()
    records = b"".join((RECORD - fmt.SIZE_BYTES).to_bytes(4) + entry_of(n, 0) for n in (1, 2))
    path.write_bytes(fmt.pack_header() + records + (packed := fmt.pack_ledgers_map(sizes)))
    with path.open("r+b") as file:
        fs.write(file.fileno(), *fmt.pack_seal(fmt.FIRST_POSITION + len(records), len(sizes), packed))
    assert dict(read_metadata(fs, path, 0).ledger_bytes) == {1: RECORD, 2: RECORD}


def test_the_logs_of_a_vanished_directory_are_not_reported_as_corrupt(mixed, caplog):
    mixed.delete(2)
    mixed.refresh()
    elsewhere, open_file = mixed.current.with_name("unmounted"), mixed.fs.open

    def open_and_vanish(path, flags):
        fd = open_file(path, flags)
        if path.suffix == ".compacting":
            mixed.current.rename(elsewhere)
        return fd

    with patch.object(mixed.fs, "open", open_and_vanish), pytest.raises(FileNotFoundError):
        mixed.compact_only(0.9)
    elsewhere.rename(mixed.current)
    assert mixed.damaged() == []
    assert "corrupt" not in caplog.text

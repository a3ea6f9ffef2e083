"""Journal files that become entry logs: entries are written once, and readers see no difference."""

import errno
import os
from pathlib import Path

import pytest

from bkctl.formats import entry_log as fmt
from bkctl.formats import journal as journal_format
from bkctl.formats.index import entry_key
from bkctl.offline.check.entry_log import LogState, verify
from bkctl.offline.digests import KnownDigests
from bkctl.storage.device.flush_io import FlushIo
from bkctl.storage.fs import OsFs
from bkctl.storage.gc.log_usage import open_log, read_metadata, scan_log
from tests.unit.storage.faulty_fs import FaultyFs
from tests.unit.storage.small_bookie import KIB, Bookie, entry_of, opened
from tests.unit.storage.watched_cache import WatchedCache


@pytest.fixture(autouse=True)
def _entries_stay(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Bookie, "entries_stay", True)
    monkeypatch.setattr(Bookie, "journal_bytes_max", 64 * KIB)


@pytest.fixture
def fs() -> OsFs:
    return OsFs()


async def fill(bookie: Bookie, entry_ids: range) -> None:
    """Entries of ledger 1, with other records between them, flushed."""
    for entry_id in entry_ids:
        bookie.add(entry_of(1, entry_id))
    bookie.fence(1)
    bookie.set_explicit_lac(1, entry_key(1, 0) + b"digest")
    await bookie.acknowledged()
    await bookie.checkpointer.checkpoint()


def scanned(path: Path) -> list[tuple[int, int]]:
    with open_log(OsFs(), path) as (read, file_bytes):
        return [(entry.ledger_id, entry.entry_id) for each in scan_log(read, file_bytes) for entry in each]


def check(bookie: Bookie, entry_ids: range) -> None:
    assert bookie.storage.directories[0].flushing is None, "flushed"
    for entry_id in entry_ids:
        assert bookie.read(1, entry_id) == entry_of(1, entry_id)


async def test_entries_are_written_once(tmp_path: Path, fs: OsFs) -> None:
    with opened(tmp_path, fs) as bookie:
        await fill(bookie, range(3))
        (log,) = bookie.currents[0].glob("*.log")
        (journal,) = bookie.journal_directory.glob("*.txn")
        assert log.samefile(journal)
        check(bookie, range(3))


async def test_a_journal_file_becomes_an_ordinary_entry_log_once_the_mark_has_passed_it(
    tmp_path: Path, fs: OsFs
) -> None:
    with opened(tmp_path, fs) as bookie:
        await fill(bookie, range(3))
        (log,) = bookie.currents[0].glob("*.log")
        assert log.stat().st_nlink == 2
        await bookie.checkpointer.end_journal_logs()
        check(bookie, range(3))
        assert log.stat().st_nlink == 1
        data = log.read_bytes()
        header = fmt.unpack_header(data)
        entry_bytes = 3 * (fmt.SIZE_BYTES + len(entry_of(1, 0)))
        assert fmt.unpack_ledgers_map(data[header.ledgers_map_offset :], header) == {1: entry_bytes}
        assert data[: len(fmt.pack_header())][28:] == bytes(996)  # behind the checksum of the ledgers map
        metadata = read_metadata(fs, log, 0)
        assert metadata.ledger_bytes == {1: entry_bytes}
        assert metadata.total_bytes == header.ledgers_map_offset - fmt.FIRST_POSITION
        # As Apache's compaction sees it: every record is an entry, or of ledger -1.
        assert scanned(log) == [(1, 0), (1, 1), (1, 2)]
        at = fmt.FIRST_POSITION
        while at < header.ledgers_map_offset:
            size, ledger_id, entry_id = fmt.ENTRY_HEAD.unpack_from(data, at)
            assert (ledger_id, entry_id >= 0) in ((1, True), (-1, False))
            at += fmt.SIZE_BYTES + size
        assert at == header.ledgers_map_offset


async def test_a_log_that_a_killed_bookie_left_is_read_by_a_scan(tmp_path: Path, fs: OsFs) -> None:
    with opened(tmp_path, fs) as bookie:
        await fill(bookie, range(3))
    with opened(tmp_path, fs) as bookie:
        (log,) = bookie.currents[0].glob("*.log")
        assert scanned(log) == [(1, 0), (1, 1), (1, 2)]
        assert bookie.storage.directories[0].closed_log_ids() == [0]
        check(bookie, range(3))


async def test_a_log_that_is_still_a_journal_file_is_not_offered_for_garbage_collection(
    tmp_path: Path, fs: OsFs
) -> None:
    with opened(tmp_path, fs) as bookie:
        await fill(bookie, range(3))
        (directory,) = bookie.storage.directories
        logs = directory.journal_logs
        assert logs is not None
        assert directory.closed_log_ids() == []
        assert [*logs.open_ledger_bytes()[0]] == [1]
        directory.delete_ledger(1)
        await bookie.checkpointer.end_journal_logs()
        assert directory.closed_log_ids() == [0]


async def test_the_offline_check_verifies_a_former_journal_file_before_and_after_sealing(
    tmp_path: Path, fs: OsFs
) -> None:
    with opened(tmp_path, fs) as bookie:
        await fill(bookie, range(3))
        (log,) = bookie.currents[0].glob("*.log")
        copy, data = tmp_path / "0.log", log.read_bytes()
        copy.write_bytes(data)
        await bookie.checkpointer.end_journal_logs()
        for path in (copy, log):
            report = verify(path, KnownDigests())
            assert (report.state, report.entries, report.damages) == (LogState.OK, 3, [])
    for at in (4, 7, 20, 512, 600):  # its version, zeros, the filler up to the first entry
        copy.write_bytes(data[:at] + bytes([data[at] ^ 0x41]) + data[at + 1 :])
        report = verify(copy, KnownDigests())
        assert report.state is LogState.DAMAGED, at
        assert report.entries == 3


async def test_the_check_reads_each_byte_about_once(
    tmp_path: Path, fs: OsFs, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Fillers stand between the groups of a slow writer's entries."""
    with opened(tmp_path, fs) as bookie:
        for entry_id in range(12):
            await fill(bookie, range(entry_id, entry_id + 1))
        (log,) = bookie.currents[0].glob("*.log")
        sizes: list[int] = []
        read = OsFs.read

        def counted(self: OsFs, fd: int, size_bytes: int, offset: int) -> bytes:
            data = read(self, fd, size_bytes, offset)
            sizes.append(len(data))
            return data

        monkeypatch.setattr(OsFs, "read", counted)
        assert verify(log, KnownDigests()).entries == 12
        monkeypatch.undo()
        assert sum(sizes) < 3 * log.stat().st_size


async def test_entries_in_short_pieces_of_the_journal_are_copied(tmp_path: Path, fs: OsFs) -> None:
    """Many ledgers in turn, or groups of few bytes."""
    with opened(tmp_path, fs, piece_bytes_min=2 * len(entry_of(1, 0))) as bookie:
        await fill(bookie, range(3))  # each behind the record of its ledger's key
        (log,) = bookie.currents[0].glob("*.log")
        assert log.stat().st_nlink == 1
        assert fmt.unpack_header(log.read_bytes()) == fmt.Header()
        check(bookie, range(3))


async def test_short_pieces_stay_while_the_copy_limits_the_adds(tmp_path, fs, monkeypatch):
    monkeypatch.setattr(FlushIo, "piece_bytes_min", lambda _: len(entry_of(1, 0)))
    with opened(tmp_path, fs, piece_bytes_min=1 << 20) as bookie:
        await fill(bookie, range(3))
        (log,) = bookie.currents[0].glob("*.log")
        assert log.stat().st_nlink == 2
        check(bookie, range(3))


async def test_a_former_journal_file_ends_before_the_entries_that_were_copied(tmp_path, fs, monkeypatch):
    with opened(tmp_path, fs, piece_bytes_min=1 << 20) as bookie:
        with monkeypatch.context() as limited:
            limited.setattr(FlushIo, "piece_bytes_min", lambda _: 1)
            await fill(bookie, range(3))
        await fill(bookie, range(3, 6))
        await bookie.checkpointer.end_journal_logs()
        log = bookie.currents[0] / "0.log"
        assert scanned(log) == [(1, 0), (1, 1), (1, 2)]
        assert verify(log, KnownDigests()).state is LogState.OK
        check(bookie, range(6))


async def test_entries_are_copied_if_one_of_them_is_in_no_journal(tmp_path: Path, fs: OsFs) -> None:
    with opened(tmp_path, fs) as bookie:
        bookie.add(entry_of(1, 0))
        assert bookie.storage.directories[0].active.put(1, 1, entry_of(1, 1))
        await bookie.acknowledged()
        await bookie.checkpointer.checkpoint()
        (log,) = bookie.currents[0].glob("*.log")
        assert log.stat().st_nlink == 1
        check(bookie, range(2))


async def test_the_page_cache_keeps_the_newest_entries_that_stay_in_journals(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("bkctl.storage.page_cache._KEPT_BYTES", 3000)
    monkeypatch.setattr("bkctl.storage.page_cache.DROPPED_BYTES", 1000)
    fs = WatchedCache()
    with opened(tmp_path, fs) as bookie:
        for entry_id in range(5):
            bookie.add(entry_of(1, entry_id, 300))
            await bookie.acknowledged()
            await bookie.checkpointer.checkpoint()
        (log,) = bookie.currents[0].glob("*.log")
        ((name, offset, size_bytes),) = fs.dropped
        assert name == log.name
        assert log.read_bytes()[offset + 4 : offset + size_bytes] == entry_of(1, 0, 300)


async def test_the_page_cache_keeps_no_journal_whose_entries_were_copied(tmp_path: Path) -> None:
    fs = WatchedCache()
    with opened(tmp_path, fs, piece_bytes_min=1 << 20) as bookie:
        for entry_id in range(3):
            bookie.add(entry_of(1, entry_id))
        await bookie.acknowledged()
        await bookie.checkpointer.checkpoint()
        (journal,) = bookie.journal_directory.glob("*.txn")
        ((name, offset, size_bytes),) = fs.dropped
        assert name == journal.name
        dropped = journal.read_bytes()[offset : offset + size_bytes]
        assert dropped[4:].startswith(entry_of(1, 0))
        assert dropped.endswith(entry_of(1, 2))


class TwoDisks(OsFs):
    attempts = 0

    def link(self, old: Path, new: Path) -> None:
        self.attempts += 1
        raise OSError(errno.EXDEV, os.strerror(errno.EXDEV), str(old), None, str(new))


async def test_entries_are_copied_where_a_file_cannot_have_two_names(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    fs = TwoDisks()
    caplog.set_level("INFO")
    with opened(tmp_path, fs) as bookie:
        await fill(bookie, range(3))
        bookie.add(entry_of(1, 3))
        await bookie.acknowledged()
        await bookie.checkpointer.checkpoint()
        check(bookie, range(4))
    assert fs.attempts == 1
    assert caplog.text.count("hard links between them are not possible") == 1


class FailingOnce(OsFs):
    """The sync of names fails when the first journal gets its second one."""

    linked = failed = False

    def link(self, old: Path, new: Path) -> None:
        super().link(old, new)
        self.linked = True

    def fsync_dir(self, path: Path) -> None:
        if self.linked and not self.failed:
            self.failed = True
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        super().fsync_dir(path)


async def test_a_name_that_may_not_be_durable_is_not_used(tmp_path: Path) -> None:
    with opened(tmp_path, FailingOnce()) as bookie:
        bookie.add(entry_of(1, 0))
        await bookie.acknowledged()
        with pytest.raises(OSError, match="Input/output"):
            await bookie.checkpointer.checkpoint()
        await bookie.checkpointer.checkpoint()
        assert [path.name for path in bookie.currents[0].glob("*.log")] == ["1.log"]
        check(bookie, range(1))


async def test_a_flush_syncs_a_journal_file_before_the_index_points_into_it(tmp_path: Path) -> None:
    """The journal's thread has written a group, and not synced it yet: the flush syncs it."""
    fs = FaultyFs()
    with opened(tmp_path / "bookie", fs) as bookie:
        bookie.add(entry_of(1, 0))
        await bookie.acknowledged()
        (journal,) = bookie.journal_directory.glob("*.txn")
        fs._forced[journal] = b""  # as if it had not been
        (directory,) = bookie.storage.directories
        assert directory.rotate()
        directory.flush()
        (log,) = bookie.currents[0].glob("*.log")
        assert entry_of(1, 0) in fs._forced[log]


def test_a_filler_is_not_a_record_even_when_it_is_torn() -> None:
    head = _entry() * 10
    filler = journal_format.filler_record(len(head), 512)
    for torn_bytes in range(len(filler) + 1):
        data = head + filler[:torn_bytes].ljust(1024 - len(head), b"\0")
        scan = journal_format.scan_records(data, 0, 6, at_end_of_file=True)
        assert len(scan.records) == 10
        assert scan.end is not None
        assert scan.end.stop is not journal_format.Stop.BAD_RECORD


def test_a_filler_ends_a_block_and_every_reader_passes_over_it() -> None:
    for position in range(1, 513):
        filler = journal_format.filler_record(position, 512)
        assert (position + len(filler)) % 512 == 0
        assert len(filler) < 512 + 20
        for scan in (_journal_scan, _log_scan):
            assert scan(filler) == [(1, 7)]


def _entry() -> bytes:
    lac = (6).to_bytes(8)
    return (40).to_bytes(4) + entry_key(1, 7) + lac + b"\1" * 16


def _journal_scan(filler: bytes) -> list[tuple[int, int]]:
    data = filler + _entry()
    records = journal_format.scan_records(data, 1024, 6, at_end_of_file=True).records
    return [(record.ledger_id, record.entry_id) for record in records]


def _log_scan(filler: bytes) -> list[tuple[int, int]]:
    data = fmt.pack_header() + filler + _entry()
    found = fmt.scan(lambda position, size: data[position : position + size], len(data))
    return [(entry.ledger_id, entry.entry_id) for entry in found]


def test_later_groups_are_found_after_corruption_even_if_they_end_in_fillers() -> None:
    group = _entry() + journal_format.filler_record(len(_entry()), 512)
    assert journal_format.find_groups(bytes(512) + group + group, 6) == 512

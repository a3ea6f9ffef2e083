"""Which records get holes, and what the readers of entry logs make of them."""

import errno
import os
from unittest.mock import patch

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from bkctl.formats import entry_log as fmt
from bkctl.formats.entry import Digester
from bkctl.formats.index import entry_key
from bkctl.offline import entry_logs, gc_report
from bkctl.offline.check import entry_log as log_check
from bkctl.offline.check.entry_log import LogState
from bkctl.offline.digests import KnownDigests
from bkctl.offline.repair.log_moves import misplaced_bytes
from bkctl.storage.device.model import DeviceModel
from bkctl.storage.fs import OsFs
from bkctl.storage.gc import holes, pieces
from bkctl.storage.gc.records import Records
from bkctl.storage.gc.steps import Next
from bkctl.storage.scrub.index_search import RangeFilter, pages_of
from bkctl.storage.scrub.log_scan import LogScan
from bkctl.types import DigestType
from tests.sim.mutant import edited
from tests.support.collection import delete_dead, punch_all, run_to_end
from tests.support.ledger_directory import KEY, KIB, Disk
from tests.support.packing import pack_entries

pytestmark = pytest.mark.slow

PIECE_ENTRIES, FLUSHES, LEDGERS = 6, 2, (1, 2, 3, 4)
ENTRY_IDS = range(PIECE_ENTRIES * FLUSHES)
FREED_BYTES = FLUSHES * 48 * KIB  # at least, of each ledger


class Log(Disk):
    """A directory whose sealed log 0 has two pieces of 59 KiB from each ledger."""

    def __init__(self, path, digest=DigestType.CRC32C):
        super().__init__(path, log_bytes=1 << 20)
        self.path, self._digester = self.current / "0.log", Digester(digest, b"")
        for flush in range(FLUSHES):
            for ledger_id in LEDGERS:
                self.put(ledger_id, ENTRY_IDS[flush * PIECE_ENTRIES :][:PIECE_ENTRIES])
            self.flush()
        self.directory.closed_log_ids(ending=[0])
        self.refresh()

    def entry(self, ledger_id, entry_id):
        return pack_entries(self._digester, ledger_id, entry_id, -1, 0, [b"x" * 10_000])[0][0]

    def put(self, ledger_id, entry_ids):
        if ledger_id not in self.directory.ledgers:
            self.directory.create_ledger(ledger_id, KEY)
        for entry_id in entry_ids:
            assert self.directory.active.put(ledger_id, entry_id, self.entry(ledger_id, entry_id))

    def punch(self):
        self.refresh()
        size_bytes = punch_all(self.collector)
        self.refresh()
        return size_bytes

    def start_of(self, ledger_id, entry_id):
        (location,) = self.directory.loader.locations([entry_key(ledger_id, entry_id)])
        return fmt.unpack_location(location)[1] - fmt.SIZE_BYTES

    def verify(self):
        return log_check.verify(self.path, KnownDigests()).state

    def scrub(self):
        """Return the keys that a scrub would verify."""
        scan = LogScan(self.directory, self.fs, 0)
        while (window := scan.read(64 * KIB)) is not None:
            scan.compare(window)
        summary = scan.finish()
        assert not summary.corruption
        chosen = RangeFilter({0: summary.ranges})
        return [
            k
            for page in pages_of(self.directory, summary.ledger_ids)
            for k in page.select(chosen(page.locations))
        ]

    def assert_intact(self, *ledger_ids):
        for ledger_id in ledger_ids:
            assert [self.read(ledger_id, n) for n in ENTRY_IDS] == [
                self.entry(ledger_id, n) for n in ENTRY_IDS
            ]


@pytest.fixture(params=["pieces of the flush", "pieces of a scan"])
def is_scanned(request):
    return "scan" in request.param


@pytest.fixture
def log(tmp_path, request, is_scanned):
    with patch.object(DeviceModel, "note_sync"):  # the device stays a fast one, however slow this machine is
        log = Log(tmp_path, getattr(request, "param", DigestType.CRC32C))
        if is_scanned:
            log.collector.pieces.drop(0)
        yield log
        log.close()


both_digests = pytest.mark.parametrize("log", [DigestType.CRC32C, DigestType.MAC], indirect=True)


@both_digests
@pytest.mark.parametrize("deleted", [(1,), (2, 3), (4,)], ids=["first", "middle", "last"])
def test_every_reader_accepts_a_log_with_holes(log, deleted):
    kept, (total_bytes, _) = sorted({*LEDGERS} - {*deleted}), log.usage(0)
    log.delete(*deleted)
    freed_bytes = log.punch()
    assert freed_bytes >= FREED_BYTES * len(deleted)
    assert 512 * log.path.stat().st_blocks == log.path.stat().st_size - freed_bytes
    assert log.usage(0) == (total_bytes - freed_bytes, total_bytes * len(kept) // len(LEDGERS))
    log.assert_intact(*kept)
    assert (log.verify(), log.scrub(), log.punch()) == (LogState.OK, [], 0)
    with patch(
        "bkctl.storage.gc.unindexed.UnindexedRecords.ledgers_in_corrupt_log", side_effect=AssertionError
    ):
        done = run_to_end(log.collector.compact([0]))
    assert (done.deleted_ids, done.damaged) == ([0], {})
    assert done.reclaimed_bytes < 32 * KIB
    log.assert_intact(*kept)


def test_a_further_deletion_needs_no_scan_and_its_holes_absorb_their_neighbours(log):
    log.delete(2)
    log.punch()
    log.delete(3)
    with patch.object(holes, "batches_of", side_effect=AssertionError):
        assert log.punch() >= FREED_BYTES
    assert log.path.read_bytes().count(fmt.pack_hole_head(0, 24)[4:20]) == FLUSHES
    log.assert_intact(1, 4)
    log.delete(1, 4)
    log.refresh()
    assert delete_dead(log.collector) == [pytest.approx(4 * 59 * KIB, abs=20 * KIB)]
    log.refresh()
    assert not log.collector.pieces.knows(0, trusts_flushes=True)


def test_only_a_log_whose_pieces_are_unknown_is_read(log, is_scanned):
    log.delete(2)
    with patch.object(holes, "batches_of", side_effect=holes.batches_of) as scans:
        assert log.punch() >= FREED_BYTES
    assert scans.call_count == is_scanned


@pytest.mark.parametrize("deleted", [(1,), (2, 3), (2, 4)])
@patch.object(DeviceModel, "note_sync", lambda *_, **__: None)
def test_a_log_gets_the_same_holes_with_and_without_a_scan(tmp_path, deleted):
    """The interop tests show Apache BookKeeper only the holes of a scan."""
    noted, scanned = Log(tmp_path / "noted"), Log(tmp_path / "scanned")
    scanned.collector.pieces.drop(0)
    for each in (noted, scanned):
        each.delete(*deleted)
        assert each.punch() >= FREED_BYTES
        each.close()
    assert noted.path.read_bytes() == scanned.path.read_bytes()


@patch.object(DeviceModel, "note_sync", lambda *_, **__: None)
def test_a_flush_of_more_than_a_filler_from_one_ledger_gets_holes(tmp_path):
    large = Disk(tmp_path, log_bytes=16 << 20, cache_bytes=16 << 20)
    large.add(1, 0)
    large.add(2, *range(6000))
    large.flush()
    large.directory.closed_log_ids(ending=[0])
    large.delete(2)
    large.refresh()
    total_bytes, _ = large.usage(0)
    with patch.object(holes, "batches_of", side_effect=AssertionError):
        assert punch_all(large.collector) > 0.99 * total_bytes > fmt.HOLE_FILLER_BYTES_MAX
    large.close()


def test_a_log_of_small_pieces_is_scanned_only_once(log):
    with patch.object(pieces, "HOLE_BYTES_MIN", 100 * KIB):
        log.delete(2)
        assert log.punch() == 0
        log.delete(3, 4)
        log.refresh()
        assert not log.collector.may_punch(0, log.collector.usage.logs[0])


def test_nothing_is_punched_before_a_deletion_is_durable_and_cleared(log):
    before, log.cleared = log.path.read_bytes(), set()
    log.delete(3)
    log.directory.delete_ledger(2)
    assert (log.punch(), log.path.read_bytes()) == (0, before)
    log.cleared = {2, 3}
    assert FREED_BYTES <= log.punch() < 2 * FREED_BYTES
    assert 2 in entry_logs.scan_ledger_bytes(log.path)
    log.flush()
    log.cleared = {3}  # as after a hand-off
    assert (log.punch(), log.collector.unindexed.ledger_ids().tolist()) == (0, [2])


@pytest.mark.parametrize("steps_before", [0, 3])
def test_a_file_with_a_second_name_is_compacted_instead(log, tmp_path, steps_before):
    log.delete(2)
    log.refresh()
    steps = log.collector.punch(0)
    for _ in range(steps_before):
        next(steps)
    os.link(log.path, backup := tmp_path / "backup")
    before = backup.read_bytes()
    assert run_to_end(steps) == 0
    assert log.compact()[0].deleted_ids == [0]
    assert backup.read_bytes() == before


def punch_beside_a_separate_index(log):
    collector = log.collector
    collector.close()
    collector.separate_index = True
    log.delete(2)
    log.refresh()
    before = log.path.read_bytes()
    waits = [
        each for each in collector.punch(0) if isinstance(each, Next) and log.path.read_bytes() == before
    ]
    assert waits == [Next.STORAGE_CALL, Next.NEEDS_LABELS, Next.AWAITS_READS], "a change before a wait"
    assert log.path.read_bytes() != before


def test_a_log_changes_only_after_the_labels_of_a_separate_index_and_the_running_reads(log):
    punch_beside_a_separate_index(log)


@pytest.mark.mutants
def test_a_hole_before_the_labels_is_found(log):
    mutant = edited(holes.HolePuncher, "_settle_index", ("yield Next.NEEDS_LABELS", "pass"))
    with mutant, pytest.raises(AssertionError, match="before a wait"):
        punch_beside_a_separate_index(log)


def test_a_file_system_without_holes_keeps_its_logs_unchanged(log):
    log.delete(2)
    before = log.path.read_bytes()
    with patch.object(OsFs, "punch_hole", return_value=False) as punch_hole:
        assert (log.punch(), log.punch(), punch_hole.call_count) == (0, 0, 1)
    assert log.path.read_bytes() == before


@pytest.mark.parametrize(
    ("operation_s", "deleted", "has_holes"),
    [(0.002, (1, 2, 3), False), (0.002, (1, 2, 3, 4), True), (0.008, (1, 2, 3, 4), False)],
    ids=["small runs on a cloud volume", "large runs on a cloud volume", "hard disk"],
)
def test_a_slow_device_gets_no_holes_that_would_fragment_it(log, operation_s, deleted, has_holes):
    model = log.directory.io.model
    log.delete(*deleted)

    def note_probe(*_arguments, **_options):
        model.is_fast, model.operation_s = False, operation_s

    with patch.object(model, "note_sync", note_probe):
        assert (log.punch() > 0) == has_holes


def test_compression_hides_no_garbage(log):
    log.delete(2)
    with patch.object(OsFs, "allocated_bytes", return_value=4096):
        log.refresh()
    assert log.collector.usage.logs[0].ratio == 0.75


def test_holes_that_a_copy_has_filled_are_punched_again(log, tmp_path):
    log.delete(2)
    freed_bytes = log.punch()
    log.close()
    log.path.write_bytes(log.path.read_bytes())
    again = Disk(tmp_path)
    again.refresh()
    assert punch_all(again.collector) == freed_bytes
    again.close()


def test_superseded_records_get_holes_and_their_ledger_stays_readable(log):
    log.put(2, ENTRY_IDS)
    log.flush()
    assert log.punch() >= FREED_BYTES
    assert (log.verify(), log.scrub()) == (LogState.OK, [])
    assert run_to_end(log.collector.compact([0])).deleted_ids == [0]
    log.assert_intact(*LEDGERS)


def test_a_ledger_that_returns_keeps_its_new_entries(log):
    log.delete(2)
    log.punch()
    log.put(2, ENTRY_IDS)
    log.delete(3)
    assert log.punch() >= FREED_BYTES
    assert (log.verify(), log.scrub()) == (LogState.OK, [])
    assert run_to_end(log.collector.compact([0])).deleted_ids == [0]
    log.assert_intact(1, 2, 4)


def test_the_holes_of_a_ledger_that_returns_are_not_live_after_the_records_are_lost(log, tmp_path):
    _, live_bytes = log.usage(0)
    log.delete(2)
    log.punch()
    log.put(2, ENTRY_IDS)
    log.flush()
    log.collector.usage.drop_records([0])
    log.close()
    again = Disk(tmp_path)
    again.refresh()
    assert again.usage(0)[1] == live_bytes * 3 // 4
    again.close()


def test_the_space_of_many_extents_is_not_taken_for_missing_holes(log):
    log.delete(1)
    log.punch()
    log.delete(3)
    allocated_bytes, punch_hole = OsFs.allocated_bytes, OsFs.punch_hole
    with (
        patch.object(OsFs, "allocated_bytes", lambda *given: allocated_bytes(*given) + 32 * KIB),
        patch.object(OsFs, "punch_hole", autospec=True, side_effect=punch_hole) as punches,
    ):
        log.punch()
    assert punches.call_count == FLUSHES


def test_a_log_whose_punch_fails_is_compacted_instead(log):
    log.delete(2)
    with patch.object(OsFs, "punch_hole", side_effect=OSError(errno.EBUSY, "busy")):
        with pytest.raises(OSError, match="busy"):
            log.punch()
        assert log.punch() == 0
    assert log.compact()[0].deleted_ids == [0]


@both_digests
@pytest.mark.parametrize("field", ["ledger id", "size"])
def test_a_live_record_that_looks_dead_gets_no_hole(log, field, is_scanned):
    if field == "ledger id":
        log.overwrite(0, log.start_of(3, 0) + 11, b"\2")
    else:
        log.overwrite(0, log.start_of(2, 5), (log.start_of(3, 1) - log.start_of(2, 5) - 4).to_bytes(4))
    before, live = log.path.read_bytes(), slice(log.start_of(3, 0), log.start_of(2, PIECE_ENTRIES))
    log.delete(2)
    if is_scanned:
        assert (log.punch(), log.damaged(), log.path.read_bytes()) == (0, [0], before)
    else:
        assert log.punch() >= FREED_BYTES
        assert log.path.read_bytes()[live] == before[live]


@pytest.mark.parametrize("damage", ["zeros", "filler", "lost head", "longer filler"])
def test_corruption_beside_holes_is_found_and_keeps_the_log(log, damage):
    hole, start, end = log.start_of(2, 0), log.start_of(3, 0), log.start_of(3, 1)
    log.delete(2)
    log.punch()
    position, data = {
        "zeros": (start, bytes(end - start)),
        "filler": (start, fmt.pack_hole_head(start, end)),
        "lost head": (hole, bytes(fmt.HOLE_HEAD.size)),
        "longer filler": (hole, (end - hole - fmt.SIZE_BYTES).to_bytes(4)),
    }[damage]
    log.overwrite(0, position, data)
    assert log.verify() is LogState.DAMAGED
    assert damage == "lost head" or entry_key(3, 0) in log.scrub()
    assert [*run_to_end(log.collector.compact([0])).damaged] == [0]
    if damage in ("lost head", "longer filler"):
        assert run_to_end(log.collector.rewrite(0)).deleted_ids == [0]
        log.assert_intact(1, 3, 4)


@pytest.mark.parametrize("is_wrong", [False, True])
def test_a_map_without_a_checksum_gets_one_if_the_scan_confirms_it(log, is_wrong):
    log.overwrite(0, fmt.FIELDS_END, bytes(8))
    if is_wrong:  # it names ledger 9 instead of 4
        log.overwrite(0, log.path.stat().st_size - 9, b"\x09")
    log.delete(2)
    assert (log.punch() > 0) != is_wrong
    assert (entry_logs.log_file(log.path).header.map_checksum is None) == is_wrong
    log.assert_intact(1, 3, 4)


def test_the_offline_tools_count_no_holes(log, tmp_path):
    log.delete(2)
    log.punch()
    file, stored = entry_logs.log_file(log.path), {log.current: {1, 3, 4}}
    (report,) = gc_report.explain([file], stored, gc_report.GcThresholds(0.2, 0.8, 1 << 20), in_use=False)
    assert file.space_bytes == 512 * log.path.stat().st_blocks
    assert (report.usage.total_bytes, report.usage.live_bytes) == log.usage(0)
    assert sum(report.ledger_bytes.values()) == report.usage.total_bytes
    (tmp_path / "other").mkdir()
    assert misplaced_bytes([tmp_path / "other", log.current]) == [report.ledger_bytes[4], 0]


def test_a_verification_beside_a_running_bookie_reports_no_new_hole_as_corrupt(log):
    middle, before = log.start_of(2, 3), log.path.read_bytes()
    log.delete(2)
    read, overtaken = OsFs.read, []

    def read_beside_holes(fs, fd, size_bytes, offset):
        if overtaken or not offset < middle < offset + size_bytes:
            return read(fs, fd, size_bytes, offset)
        overtaken.append(offset)
        log.punch()
        return before[offset:middle] + read(fs, fd, offset + size_bytes - middle, middle)

    with patch.object(OsFs, "read", read_beside_holes):
        assert log_check.verify_in_use(log.path, KnownDigests(), lambda *_: None).state is LogState.OK
    assert overtaken


_RUNS = st.tuples(
    st.integers(1, 4), st.sampled_from([40, 508, 3000, 70_000, 3 << 20, 5 << 20]), st.integers(1, 20)
)


@settings(max_examples=100, deadline=None)
@given(st.lists(_RUNS, min_size=1, max_size=12), st.integers(0, 511))
def test_fillers_cover_only_whole_dead_records_within_their_limits(runs, first_size):
    owners = np.array([9, *(owner for owner, _, count in runs for _ in range(count))])
    sizes = np.array([40 + first_size, *(size for _, size, count in runs for _ in range(count))])
    ends = fmt.FIRST_POSITION + (sizes + fmt.SIZE_BYTES).cumsum()
    starts, finder = ends - sizes - fmt.SIZE_BYTES, pieces.PieceFinder(lambda *_: b"", int(ends[-1]))
    records = Records(b"", sizes, sizes, owners, owners, ends - sizes)
    for batch in np.unique(ends >> 20):
        chosen = ends >> 20 == batch
        finder.add(records.select(chosen), owners[chosen] != 1)
    table = finder.finish()
    for deleted in (1, 2, 3):
        table["owner"][table["owner"] == deleted] = pieces.DEAD
        fillers = pieces.plan_fillers(table, 0)
        for start, end, _ in fillers:
            assert start in starts
            assert end in ends
            assert end - start <= fmt.HOLE_FILLER_BYTES_MAX
            assert start // 512 == (start + fmt.HOLE_HEAD.size - 1) // 512
            assert owners[(start <= starts) & (starts < end)].max() <= deleted
        table = pieces.with_fillers(table, fillers)
        assert (table["start"][1:] >= table["end"][:-1]).all()

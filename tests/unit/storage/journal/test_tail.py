"""Any sectors of the last group commit may be lost, while corruption of synced records causes no denial."""

import itertools
import random
import struct
import zlib
from pathlib import Path

import pytest

from bkctl.errors import CorruptDataError
from bkctl.formats import journal as fmt
from bkctl.formats import journal_commit
from bkctl.formats.small_files import ZERO_MARK
from bkctl.offline.check import entry_log as log_check
from bkctl.offline.check import journal as journal_check
from bkctl.offline.digests import KnownDigests
from bkctl.storage.fs import OsFs
from bkctl.storage.journal.channel import JournalChannel
from bkctl.storage.journal.files import replay, torn_tail_start
from bkctl.storage.journal.settings import JournalSettings
from bkctl.storage.ledger_storage import LedgerStorage, StorageSettings

SECTOR = fmt.SECTOR_BYTES
KEY = fmt.ledger_key_record(7, b"k" * 20)
both_layouts = pytest.mark.parametrize("entry_log", [False, True])


class UnsyncedFs(OsFs):
    def fsync(self, fd):
        pass

    fdatasync = fsync_dir = fsync


def entry(entry_id, payload, *, crc=False, lac=-1):
    """Return a record. Without a CRC, it stands for MAC and DUMMY, which a bookie cannot verify."""
    header = struct.pack(">qqqq", 7, entry_id, lac, 1000 + entry_id)
    body = header + (zlib.crc32(header + payload).to_bytes(8) if crc else b"") + payload
    return len(body).to_bytes(4) + body


def write(directory, groups, journal_id=1, previous_end=0, synced=None, **settings):
    """Write a file, of which `synced` groups are synced. Return its bytes and the bounds of its groups."""
    path = directory / fmt.file_name(journal_id)
    path.unlink(missing_ok=True)
    channel = JournalChannel(
        JournalSettings(directory, preallocate_bytes=8192, **settings), UnsyncedFs(), journal_id, previous_end
    )
    bounds = [channel.position]
    for number, group in enumerate(groups):
        channel.write([*group], sum(map(len, group)), sync=synced is None or number < synced)
        bounds.append(channel.position)
    channel.close()
    return path.read_bytes(), bounds


def write_as_upstream(groups, version=6):
    data = fmt.header(version)
    bounds = [len(data)]
    for group in groups:
        data += b"".join(group)
        data += fmt.filled(len(data), SECTOR, *fmt.filler(version, entry_log=False))
        bounds.append(len(data))
    return data + bytes(4096), bounds


def records_of(directory, data, **options):
    path = directory / fmt.file_name(1)
    with path.open("r+b" if path.exists() else "wb") as file:  # cheaper than allocating its blocks again
        file.write(data)
        file.truncate()
    return [record for batch in replay(directory, OsFs(), ZERO_MARK, **options) for record in batch]


def replayed(directory, data, **options):
    return [len(record.body).to_bytes(4) + record.body for record in records_of(directory, data, **options)]


def zeroed(data, *sectors):
    changed = bytearray(data)
    for at in sectors:
        changed[at : at + SECTOR] = bytes(SECTOR)
    return bytes(changed)


def tears(data, start, end):
    """Yield each image that the loss of sectors can leave. The loss of a sector of zeros changes nothing."""
    sectors = [at for at in range(start, end, SECTOR) if data[at : at + SECTOR] != bytes(SECTOR)]
    for lost in itertools.product((False, True), repeat=len(sectors)):
        yield zeroed(data, *itertools.compress(sectors, lost))


def assert_only_intact_records(directory, data, start, end, synced, unsynced, **options):
    for torn in tears(data, start, end):
        found = replayed(directory, torn, **options)
        assert found == (synced + unsynced)[: max(len(found), len(synced))]
        assert torn != data or found == synced + unsynced


@pytest.mark.fault("F05", "F17")
@both_layouts
@pytest.mark.system
def test_no_torn_record_is_replayed_wherever_a_sector_ends(tmp_path, entry_log):
    synced = [KEY, entry(0, bytes(1200))]
    write(tmp_path, [], journal_id=2)  # a second crash has left a newer file
    for size in range(380, 480):  # moves each byte of the next three headers across a sector boundary
        last = [entry(1, b"a" * size), KEY, fmt.fence_record(7), entry(2, b"b" * 1000)]
        data, bounds = write(tmp_path, [synced, last], entry_log=entry_log)
        assert_only_intact_records(tmp_path, data, *bounds[-2:], synced, last)


@pytest.mark.fault("F17")
@both_layouts
@pytest.mark.parametrize("alignment_bytes", [512, 4096])
def test_written_zeros_are_distinguished_from_lost_sectors(tmp_path, entry_log, alignment_bytes):
    last = [entry(0, bytes(1100) + b"a" * 1100), entry(1, bytes(700))]
    data, bounds = write(tmp_path, [last], entry_log=entry_log, alignment_bytes=alignment_bytes)
    assert_only_intact_records(tmp_path, data, *bounds, [], last)


def test_a_payload_that_contains_a_journal_is_not_taken_for_later_groups(tmp_path):
    inner, bounds = write(tmp_path, [[entry(n, b"a")] for n in range(3)])
    last = [entry(0, b"b" * (SECTOR - 36) + inner[: bounds[-1]])]
    data, bounds = write(tmp_path, [[KEY], last])
    assert_only_intact_records(tmp_path, data, *bounds[-2:], [KEY], last)


@pytest.mark.slow
def test_all_unsynced_groups_may_be_torn_without_sync_data(tmp_path):
    records = [entry(n, b"a" * 1000) for n in range(4)]
    data, bounds = write(tmp_path, [[record] for record in records], synced=1, sync_data=False)
    assert_only_intact_records(tmp_path, data, bounds[1], bounds[-1], records[:1], records[1:])


def test_an_index_rebuild_receives_no_torn_entry_from_a_former_journal(tmp_path):
    records, path = [entry(0, b"a"), entry(1, bytes(1100) + b"b" * 1100), entry(2, b"c")], tmp_path / "0.log"
    data, bounds = write(tmp_path, [records[:1], records[1:]], entry_log=True)
    half_sealed, found = data[: bounds[1] + len(records[1] + records[2])], []
    for image in (*tears(data, *bounds[1:]), half_sealed):
        path.write_bytes(image)
        found.clear()
        report = log_check.verify(path, KnownDigests(), lambda _, entries: found.extend(entries))
        assert report.state in ("ok", "torn tail")
        assert found == [record[4:] for record in records[: 3 if image in (data, half_sealed) else 1]]


@pytest.mark.slow
@both_layouts
def test_verify_agrees_with_the_replay(tmp_path, entry_log):
    data, bounds = write(tmp_path, [[entry(n, b"a" * (1300 + n))] for n in range(520)], entry_log=entry_log)
    path, at = tmp_path / fmt.file_name(1), bounds[-2]
    other_id = data[: at + 18] + b"\3" + data[at + 19 :]
    for image, state in (data, "ok"), (zeroed(data, at + SECTOR), "torn tail"), (other_id, "damaged"):
        path.write_bytes(image)
        assert journal_check.verify(path, KnownDigests(), is_last=True).state == state


@both_layouts
@pytest.mark.parametrize("sync_data", [True, False])
def test_a_file_without_records_is_not_reported_as_torn(tmp_path, caplog, entry_log, sync_data):
    data, _ = write(tmp_path, [], entry_log=entry_log, sync_data=sync_data)
    path = tmp_path / fmt.file_name(1)
    with caplog.at_level("INFO"):
        assert replayed(tmp_path, data) == []
    assert caplog.messages == []
    assert journal_check.verify(path, KnownDigests(), is_last=True).state == "ok"
    assert torn_tail_start(OsFs(), path) is None


@both_layouts
def test_a_torn_first_group_is_reported_whichever_sectors_it_lost(tmp_path, entry_log):
    data, (start, end) = write(tmp_path, [[entry(0, b"a" * 1300)]], entry_log=entry_log)
    path = tmp_path / fmt.file_name(1)
    for torn in set(tears(data, start, end)) - {data, zeroed(data, *range(start, end, SECTOR))}:
        assert replayed(tmp_path, torn) == []
        assert journal_check.verify(path, KnownDigests(), is_last=True).state == "torn tail"


def test_a_file_that_a_running_bookie_discards_is_not_reported_as_corrupt(tmp_path):
    path = tmp_path / fmt.file_name(1)

    class DiscardingFs(OsFs):
        def read(self, fd, size_bytes, offset):
            if offset and path.exists():
                path.write_bytes(b"")
                path.unlink()
            return super().read(fd, size_bytes, offset)

    _, bounds = write(tmp_path, [[KEY]])
    write(tmp_path, [], journal_id=2, previous_end=bounds[-1])
    with pytest.raises(FileNotFoundError, match="deleted while"):
        list(replay(tmp_path, DiscardingFs(), ZERO_MARK))


def assert_no_denial(directory, data, written):
    try:
        found = replayed(directory, data)
    except CorruptDataError:
        return
    assert [record[4:20] for record in found][: len(written)] == [record[4:20] for record in written]


@pytest.mark.fault("F14")
@both_layouts
@pytest.mark.system
def test_a_flipped_bit_or_a_garbled_sector_causes_no_denial_even_in_the_last_group(tmp_path, entry_log):
    records = [KEY, entry(0, bytes(1000)), entry(1, b"a"), fmt.fence_record(7)]
    data, bounds = write(tmp_path, [records[:1], records[1:]], entry_log=entry_log)
    rng = random.Random(0)
    for at in range(8, bounds[-1]):
        flipped = bytearray(data)
        flipped[at] ^= 1 << rng.randrange(8)
        assert_no_denial(tmp_path, flipped, records)
    for at in [*range(bounds[0], bounds[-1], SECTOR)] * 100:
        assert_no_denial(tmp_path, data[:at] + rng.randbytes(SECTOR) + data[at + SECTOR :], records)


@pytest.mark.fault("F14")
@both_layouts
def test_zeroed_sectors_cause_no_denial_if_a_later_group_or_file_proves_the_sync(tmp_path, entry_log):
    records = [KEY, entry(0, b"a" * 1500), entry(1, b"b" * 100)]
    data, bounds = write(tmp_path, [records, [entry(2, b"c")]], entry_log=entry_log)
    for rotted in tears(data, *bounds[:2]):
        assert_no_denial(tmp_path, rotted, records)
    data, bounds = write(tmp_path, [records], entry_log=entry_log)
    write(tmp_path, [], journal_id=2, previous_end=bounds[-1])
    for rotted in tears(data, *bounds):
        assert_no_denial(tmp_path, rotted, records)


@pytest.mark.fault("F17")
@pytest.mark.parametrize("crc", [True, False], ids=["by an earlier entry", "by the metadata"])
@pytest.mark.system
def test_without_commit_records_the_digest_reveals_a_torn_entry(tmp_path, crc):
    synced = [KEY, entry(0, bytes(1200), crc=crc)]
    for size in range(380, 480):
        last = [
            entry(1, b"a" * size, crc=crc),
            fmt.ledger_key_record(8, b"k" * 20),
            entry(2, b"b" * 1200, crc=crc),
        ]
        bodies = {record[4:] for record in synced + last}
        options = {} if crc else {"check_digest": lambda record, bodies=bodies: record.body in bodies}
        data, bounds = write_as_upstream([synced, last])
        assert_only_intact_records(tmp_path, data, *bounds[-2:], synced, last, **options)


@pytest.mark.parametrize("version", [4, 6])
def test_without_commit_records_only_zeros_in_the_last_group_count_as_torn(tmp_path, version):
    records = [entry(n, b"a" * 1990, crc=True) for n in range(3)]
    data, _ = write_as_upstream([[record] for record in records], version)
    assert replayed(tmp_path, zeroed(data, 10 * SECTOR)) == records[:2]
    assert len(replayed(tmp_path, zeroed(data, 6 * SECTOR))) == 3
    assert len(replayed(tmp_path, data[: 10 * SECTOR] + b"b" + data[10 * SECTOR + 1 :])) == 3


@pytest.mark.fault("F17")
@pytest.mark.parametrize("flushed", [True, False])
@pytest.mark.parametrize("crc", [True, False])
def test_a_recovery_add_that_remains_in_doubt_replaces_no_entry(tmp_path: Path, crc, flushed):
    original, rewritten = entry(5, b"a" * 2000, crc=crc), entry(5, b"a" * 2000, crc=crc, lac=4)
    storage = LedgerStorage(StorageSettings([tmp_path], [tmp_path], 1 << 20, 1 << 20), OsFs())
    storage.open()

    def stored_after(record, *lost):
        storage.replay(records_of(tmp_path, zeroed(write_as_upstream([[KEY, record]])[0], *lost)))
        if flushed:
            storage.flush_all()
        directory = storage.directory_for(7)
        return directory.cached_entry(7, 5) or directory.loader.load_entries([(7, 5)])[0]

    try:
        assert stored_after(original) == original[4:]
        assert stored_after(rewritten, 2 * SECTOR) == original[4:]
        assert stored_after(rewritten) == rewritten[4:]
    finally:
        storage.close()


@pytest.mark.usefixtures("loops")
def test_a_summary_does_not_depend_on_how_the_group_is_split():
    rng = random.Random(0)
    for _ in range(300):
        data = b"".join(
            entry(rng.getrandbits(62), rng.choice((bytes, rng.randbytes))(rng.randrange(1500)))
            for _ in range(3)
        )
        cuts = sorted(rng.choices(range(rng.choice((30, len(data)))), k=20))
        parts = [memoryview(data)[a:b] for a, b in itertools.pairwise([0, *cuts, len(data)])]
        padded = data + bytes(700)
        zeros = sum(padded[at : at + SECTOR] == bytes(SECTOR) for at in range(0, len(padded), SECTOR))
        ids = journal_commit.sum_ids(fmt.scan_records(data, 0, 4, at_end_of_file=True).records)
        assert journal_commit.summarize_group(parts, bytes(700)) == (zeros, ids)
        noise = bytes(rng.choices(b"\0\0\0\0\1\xff", k=200))
        assert journal_commit.summarize_group([noise[:7], noise[7:]], b"") == journal_commit.summarize_group(
            [noise], b""
        )

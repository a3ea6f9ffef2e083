"""An intact record that the index lacks keeps its log, even if a sequential scan does not reach it."""

import errno
from contextlib import closing
from unittest.mock import patch

import pytest

from bkctl.formats import entry_log as fmt
from bkctl.formats.entry import HEADER, Digester
from bkctl.formats.index import entry_key
from bkctl.formats.record_scan import RECORD_BYTES_MAX
from bkctl.storage.gc.hidden_records import HiddenRecordSearch
from bkctl.storage.gc.output_log import OutputLog
from bkctl.storage.gc.records import Records
from bkctl.storage.scrub.log_scan import LogScan
from bkctl.types import DigestType
from tests.support.ledger_directory import KEY, Disk
from tests.support.packing import pack_entries
from tests.unit.server.scrub.cluster import BadSectorFs

pytestmark = pytest.mark.slow

LIVE, DELETED, UNKNOWN = 1, 2, 3
LOG_ID = 0
DIGESTS = pytest.mark.parametrize("digest", [DigestType.CRC32C, DigestType.MAC])


def entry(ledger_id, entry_id, digest=DigestType.CRC32C, payload=b"x" * 10_000):
    return pack_entries(Digester(digest, b""), ledger_id, entry_id, entry_id - 1, 0, [payload])[0][0]


class Log:
    """A closed log with given records, in a directory in which only the ledger DELETED is cleared."""

    def __init__(self, disk):
        self.disk, self.path = disk, disk.current / fmt.file_name(LOG_ID)
        disk.add(DELETED, *range(12))
        disk.flush()
        disk.delete(DELETED)
        disk.directory.create_ledger(LIVE, KEY)
        disk.cleared = {DELETED}

    def write(self, *entries, sealed=True):
        self.path.unlink()
        output = OutputLog(self.disk.fs, self.path)
        self.entries, self.positions = entries, []
        for each in entries:
            self.positions.append(output.position + fmt.SIZE_BYTES)
            output.append(Records.of_entries([fmt.ScannedEntry(*HEADER.unpack_from(each)[:2], 0, each)]))
        if sealed:
            output.finish()
        output.close()

    def index(self, number):
        key = entry_key(*HEADER.unpack_from(self.entries[number])[:2])
        self.disk.directory._locations.put([key], [fmt.pack_location(LOG_ID, self.positions[number])])

    def enlarge(self, number, by_bytes):
        size = len(self.entries[number]) + by_bytes
        self.disk.overwrite(LOG_ID, self.positions[number] - fmt.SIZE_BYTES, size.to_bytes(fmt.SIZE_BYTES))

    def kept_for(self, rewrite=True):
        """Try to replace the log, and return the ledgers for which it is kept."""
        self.disk.refresh()
        compactor = self.disk.collector._compactor
        list(compactor.rewrite(LOG_ID) if rewrite else compactor.compact([LOG_ID]))
        ledger_ids = self.disk.collector.unindexed.ledger_ids().tolist()
        assert self.path.exists() == bool(ledger_ids)
        return ledger_ids

    def assert_kept_until_stored_again(self, hidden, rewrite=True):
        assert self.kept_for(rewrite) == [LIVE]
        ids = HEADER.unpack_from(hidden)[:2]
        assert self.disk.directory.active.put(*ids, hidden)
        self.disk.flush()
        assert self.kept_for(rewrite) == []
        assert self.disk.read(*ids) == hidden


@pytest.fixture
def log(tmp_path):
    with closing(Disk(tmp_path, BadSectorFs())) as disk:
        yield Log(disk)


@pytest.mark.slow
@DIGESTS
@pytest.mark.parametrize("sealed", [True, False])
@pytest.mark.parametrize("rewrite", [True, False])
def test_a_record_behind_a_corrupt_size_field_keeps_its_log(log, digest, sealed, rewrite):
    hidden = entry(LIVE, 1, digest)
    log.write(entry(LIVE, 0, digest), entry(DELETED, 0), hidden, entry(DELETED, 1), sealed=sealed)
    log.index(0)
    log.enlarge(1, fmt.SIZE_BYTES + len(hidden))
    log.assert_kept_until_stored_again(hidden, rewrite)


def test_a_record_behind_a_size_field_that_looks_like_a_torn_write_keeps_its_log(log):
    log.write(entry(DELETED, 0), entry(DELETED, 1), entry(LIVE, 0), sealed=False)
    log.enlarge(1, 1 << 20)
    log.assert_kept_until_stored_again(entry(LIVE, 0), rewrite=False)


@DIGESTS
def test_a_record_inside_a_superseded_record_of_the_same_ledger_keeps_its_log(log, digest):
    first, hidden = entry(LIVE, 0, digest), entry(LIVE, 1, digest)
    log.write(first, hidden, first)
    log.index(2)
    log.enlarge(0, fmt.SIZE_BYTES + len(hidden))
    assert log.kept_for(rewrite=False) == [LIVE]


@DIGESTS
def test_a_record_beside_a_bad_sector_keeps_its_log(log, digest):
    hidden = entry(LIVE, 0, digest)
    log.write(*(entry(DELETED, n) for n in range(20)), hidden)
    log.disk.refresh()
    log.disk.fs.bad.add((log.path.stat().st_ino, log.positions[19] + 1000))
    log.assert_kept_until_stored_again(hidden)


@pytest.mark.system
def test_a_record_that_is_too_large_for_the_scan_keeps_its_log_until_it_is_indexed(log):
    log.write(entry(LIVE, 0), entry(LIVE, 1, payload=b"x" * RECORD_BYTES_MAX))
    log.index(0)
    assert log.kept_for() == [LIVE]
    log.index(1)
    assert log.kept_for() == []


def test_a_record_of_a_ledger_that_neither_the_index_nor_a_map_knows_keeps_its_log(log):
    log.write(entry(DELETED, 0), entry(UNKNOWN, 0), sealed=False)
    log.enlarge(0, 100)
    assert log.kept_for() == [UNKNOWN]


def test_a_hidden_record_that_is_corrupt_itself_does_not_keep_the_log(log):
    log.write(entry(LIVE, 0), entry(DELETED, 0), entry(LIVE, 1)[:-1] + b"y")
    log.index(0)
    log.enlarge(1, 100)
    assert log.kept_for() == []


def test_a_record_in_the_payload_of_an_intact_entry_does_not_keep_the_log(log):
    nested = entry(LIVE, 9)
    log.write(entry(LIVE, 0, payload=len(nested).to_bytes(4) + nested), entry(DELETED, 0)[:-1] + b"y")
    log.index(0)
    assert log.kept_for() == []


def test_a_ledgers_map_is_not_mistaken_for_records(log):
    ledger_ids = range(10, 50)
    log.write(*(entry(ledger_id, 0, DigestType.MAC, b"") for ledger_id in ledger_ids))
    for number, ledger_id in enumerate(ledger_ids):
        log.disk.directory.create_ledger(ledger_id, KEY)
        log.index(number)
    assert log.kept_for() == []


def test_a_payload_full_of_headers_costs_bounded_reads_and_keeps_the_log(log):
    headers = ((500_000).to_bytes(4) + HEADER.pack(LIVE, 5, 4, 0)) * 30_000
    log.write(entry(LIVE, 0), entry(DELETED, 0, DigestType.MAC, headers))
    log.index(0)
    with patch.object(log.disk.fs, "read_uncached", wraps=log.disk.fs.read_uncached) as read:
        assert log.kept_for() == [LIVE]
    assert sum(len(call.args[1]) for call in read.call_args_list) < 20 * len(headers)


def test_an_error_other_than_bad_data_ends_the_search(log):
    log.write(entry(LIVE, 0, DigestType.MAC))
    window = LogScan(log.disk.directory, log.disk.fs, LOG_ID).read(1 << 20)
    search = HiddenRecordSearch(log.disk.directory, log.disk.fs, log.path, None)
    with (
        patch.object(log.disk.fs, "read_uncached", side_effect=OSError(errno.ENOMEM, "no memory")),
        pytest.raises(OSError, match="no memory"),
    ):
        list(search.candidates(window))

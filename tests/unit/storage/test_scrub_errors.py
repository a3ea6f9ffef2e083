"""Errors that prove nothing about the stored data are not reported as corruption."""

import errno
from contextlib import closing
from unittest.mock import Mock, patch

import pytest

from bkctl.formats.index import entry_key
from bkctl.storage.gc.log_usage import read_metadata
from bkctl.storage.scrub.index_search import is_readable
from bkctl.storage.scrub.log_scan import LogScan
from bkctl.storage.scrub.uncached import UncachedEntryReader
from tests.support.ledger_directory import Disk

NO_MEMORY = OSError(errno.ENOMEM, "no memory")


@pytest.fixture
def disk(tmp_path):
    with closing(Disk(tmp_path)) as disk:
        disk.add(1, *range(12))
        disk.flush()
        disk.directory.corruption.notify = Mock()
        yield disk


def test_a_lack_of_memory_is_no_corruption_of_a_log(disk):
    scan, key = LogScan(disk.directory, disk.fs, 0), entry_key(1, 0)
    (location,) = disk.directory.loader.locations([key])
    failing = Mock(side_effect=NO_MEMORY)
    with patch.multiple(disk.fs, read=failing, read_uncached=failing):
        for read in (
            lambda: scan.read(4096),
            scan.finish,
            lambda: UncachedEntryReader(disk.current, disk.fs).read(key, location),
            lambda: read_metadata(disk.fs, disk.current / "0.log", 0),
        ):
            with pytest.raises(OSError, match="no memory"):
                read()


def test_a_log_that_is_deleted_during_its_scan_is_not_corrupt(disk):
    scan = LogScan(disk.directory, disk.fs, 0)
    (disk.current / "0.log").unlink()
    assert scan.read(4096) is None
    assert scan.finish() == ([], (), True, "")


def test_only_corruption_of_the_index_makes_a_ledger_unreadable(disk):
    directory = disk.directory
    assert is_readable(directory, 1)
    with patch.object(directory.loader, "packed_locations", side_effect=[NO_MEMORY, b"malformed"]):
        with pytest.raises(OSError, match="no memory"):
            is_readable(directory, 1)
        assert not directory.corruption.unreadable_ledgers
        assert not is_readable(directory, 1)
    assert directory.corruption.unreadable_ledgers == {1}

"""An index resumes after an exceeded quota, which RocksDB reports until it is reopened."""

import errno
import os

import pytest

from bkctl.errors import CorruptDataError
from bkctl.formats.index import entry_key
from bkctl.storage.index import LocationsIndex
from bkctl.storage.index.database import new_block_cache

KEYS = [entry_key(1, 0), entry_key(1, 1)]


class OverQuota:
    def __init__(self, handle):
        self.handle = handle

    def __getattr__(self, name):
        return getattr(self.handle, name)

    @staticmethod
    def write(_batch):
        raise Exception(f"IO error: While appending to file: {os.strerror(errno.EDQUOT)}")


@pytest.fixture
def index(tmp_path):
    index = LocationsIndex.open(tmp_path / "locations", new_block_cache(8 << 20))
    index.put(KEYS[:1], [77])
    index._database._handle = OverQuota(index._database._handle)
    with pytest.raises(OSError, match="quota") as _stored_error:
        index.put(KEYS[1:], [78])
    yield index
    index.close()


@pytest.mark.fault("F25")
def test_writes_resume_after_the_reads_in_flight(index):
    reading = index._database._handle.iter()
    with pytest.raises(OSError, match="reads in flight") as caught:
        index.put(KEYS[1:], [78])
    assert caught.value.errno == errno.EDQUOT
    assert index.get(KEYS) == [77, None]
    del reading
    index.put(KEYS[1:], [78])
    index.sync()
    assert index.get(KEYS) == [77, 78]


def test_no_sync_succeeds_if_an_earlier_write_was_lost(index, tmp_path):
    for log in (tmp_path / "locations").glob("*.log"):
        os.truncate(log, 0)
    with pytest.raises(CorruptDataError, match="changes were lost"):
        index.sync()
    assert index.get(KEYS) == [77, None]

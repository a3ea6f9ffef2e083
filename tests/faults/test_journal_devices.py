"""A journal on real file systems loses nothing when they are shut down, and readers never see stale zeros."""

import os
import queue
import random
import shutil
import threading
from contextlib import closing, contextmanager

import pytest

from bkctl.formats.journal import file_name
from bkctl.formats.small_files import ZERO_MARK
from bkctl.storage.fs import NativeFs, OsFs
from bkctl.storage.journal.direct import find_sector_bytes
from bkctl.storage.journal.files import replay
from bkctl.storage.journal.settings import JournalSettings
from bkctl.storage.journal.writer import Journal
from tests.support.journal_devices import record
from tests.torture.disks import Disk
from tests.torture.features import missing

WAIT_S = 60
_MISSING = missing().get("disks") or ("" if shutil.which("mkfs.xfs") else "install the package xfsprogs")
pytestmark = [pytest.mark.long, pytest.mark.fault("F05"), pytest.mark.skipif(bool(_MISSING), reason=_MISSING)]


@pytest.fixture(params=["ext4 512", "ext4 4096", "xfs 512", "xfs 4096"])
def disk(request, tmp_path):
    file_system, sector_bytes = request.param.split()
    with closing(Disk(tmp_path, "disk", file_system, int(sector_bytes))) as mounted:
        assert find_sector_bytes(mounted.mount) == int(sector_bytes)
        yield mounted


class Writer:
    """Appends mostly small entries, with some deferred and large ones, which go through the page cache."""

    def __init__(self, directory, fs, seed, **settings):
        self.random, self.done = random.Random(seed), queue.Queue()
        self.sent, self.places, self.durable = [], [], 0
        settings = JournalSettings(directory, sector_bytes=find_sector_bytes(directory), **settings)
        self.journal = Journal(settings, fs, completed=self._completed, failed=self.done.put)

    def _completed(self, counts):
        for count, is_deferred in counts:
            self.durable = self.durable if is_deferred else count
            self.done.put(None)

    def append(self):
        (size,) = self.random.choices([100, 1000, 9000, 600_000], [100, 100, 20, 1])
        self.sent.append(record(len(self.sent), size))
        deferred = self.random.random() < 0.03
        token = len(self.sent), deferred
        self.journal.append(
            self.sent[-1:], token, deferred=deferred, placed=lambda *at: self.places.append(at)
        )

    def add(self, count, outstanding):
        """Wait for `count` appends. The others are still in flight afterwards."""
        for _ in range(outstanding - 1):
            self.append()
        for _ in range(count):
            self.append()
            assert self.done.get(timeout=WAIT_S) is None


@contextmanager
def writing(*arguments, **settings):
    writer = Writer(*arguments, **settings)
    writer.journal.start(1)
    try:
        yield writer
    finally:
        writer.journal.stop()


def test_a_power_loss_loses_no_completed_append(disk):
    for seed in range(8):
        (directory := disk.mount / str(seed)).mkdir()
        OsFs().fsync_dir(disk.mount)
        fs = NativeFs() if seed % 4 else OsFs()
        with writing(directory, fs, seed, size_bytes_max=2 << 20, entry_log=seed % 2 == 1) as writer:
            writer.add(writer.random.randrange(20, 800), outstanding=8)
            disk.lose_power()
        disk.return_power()
        found = [each.body for batch in replay(directory, OsFs(), ZERO_MARK) for each in batch]
        assert found == [each[4:] for each in writer.sent[: max(writer.durable, len(found))]], seed


def test_a_reader_of_the_page_cache_sees_each_record_once_it_is_placed(disk):
    """Another reader keeps loading the end of the data and the zeros after it, as read-ahead does."""
    stopped = threading.Event()

    def read_ahead():
        while not stopped.is_set():
            at = writer.places[-1][1]
            OsFs().prefetch(fd, at, 128 << 10)
            os.pread(fd, 32 << 10, at)

    with writing(disk.mount, NativeFs(), 0, entry_log=True) as writer:
        writer.add(1, outstanding=1)
        with (disk.mount / file_name(writer.journal.mark().journal_id)).open("rb") as file:
            fd, reader = file.fileno(), threading.Thread(target=read_ahead)
            reader.start()
            try:
                for number in range(1, 1000):
                    writer.add(1, outstanding=1)
                    writer.journal.settle()
                    expected = writer.sent[number]
                    assert os.pread(fd, len(expected), writer.places[number][1]) == expected, number
            finally:
                stopped.set()
                reader.join()

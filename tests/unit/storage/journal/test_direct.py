"""Which groups are written directly, which of them carry zeros, and what happens if that fails."""

import errno
import os
import time
from contextlib import closing
from pathlib import Path

import pytest

from bkctl.formats.small_files import ZERO_MARK
from bkctl.storage.journal.channel import JournalChannel
from bkctl.storage.journal.direct import SHORT_STEP_BYTES, STEP_BYTES, find_sector_bytes
from bkctl.storage.journal.files import replay
from bkctl.storage.journal.settings import JournalSettings
from tests.sim.disk import Disk, SimFs
from tests.support.journal_devices import record

pytestmark = pytest.mark.skipif(not hasattr(os, "O_DIRECT"), reason="only Linux has O_DIRECT")


class WatchedFs(SimFs):
    """Records the groups as (is direct, offset, size). The next direct calls fail with `errors`."""

    def __init__(self, *errors):
        super().__init__(Disk())
        self.writes, self.errors, self.open_error = [], [*errors], None

    def open(self, path, flags):
        if flags & os.O_DIRECT and self.open_error:
            raise OSError(self.open_error, "cannot open")
        return super().open(path, flags)

    def write_all(self, fd, buffers, offset):
        if fd in self._direct and self.errors:
            raise OSError(self.errors.pop(0), "cannot write")
        self.began_ns = time.monotonic_ns()
        self.writes.append((fd in self._direct, offset, sum(map(len, buffers))))
        super().write_all(fd, buffers, offset)

    def fdatasync(self, fd):
        pass  # the simulated one copies the file


def write(fs, sizes, *, deferred=(), **settings):
    """Write a group with one entry of each size, check the replay, and return the writes."""
    settings = JournalSettings(Path("/"), **{"sector_bytes": 512, "preallocate_bytes": 1 << 20} | settings)
    records = [record(number + 1, size) for number, size in enumerate(sizes)]
    with closing(JournalChannel(settings, fs, 1, 0)) as channel:
        for number, each in enumerate(records):
            channel.write([each], len(each), sync=number not in deferred)
    found = [each.body for batch in replay(Path("/"), fs, ZERO_MARK) for each in batch]
    assert found == [each[4:] for each in records]
    assert not fs._open
    return fs.writes


def kinds(writes):
    return [is_direct for is_direct, _, _ in writes]


@pytest.mark.parametrize(
    ("sizes", "ends"),
    [
        ([1000] * 345, [STEP_BYTES, 2 * STEP_BYTES]),
        ([6000] * 88, [STEP_BYTES, STEP_BYTES + SHORT_STEP_BYTES]),
        ([40_000] * 16, [SHORT_STEP_BYTES, STEP_BYTES, 2 * STEP_BYTES]),
    ],
    ids=["one small add", "a few", "larger groups"],
)
def test_only_the_group_that_passes_the_prepared_space_carries_zeros(sizes, ends):
    writes = write(WatchedFs(), sizes)
    group_bytes = writes[1][2]
    assert all(kinds(writes))
    assert [at + size for _, at, size in writes if size != group_bytes] == ends


def test_zeros_stay_within_the_reserved_space():
    fs = WatchedFs()
    assert write(fs, [100, 100], preallocate_bytes=3000) == [(True, 512, 2560), (True, 1024, 512)]


@pytest.mark.slow
def test_large_groups_go_through_the_page_cache_until_the_load_is_light_again():
    writes = write(WatchedFs(), [400_000, 100] * 8 + [100] * 30)
    assert not any(kinds(writes[6:20])), "not even the small groups between the large ones"
    assert all(kinds(writes[-10:]))


def test_a_group_that_exceeds_the_buffer_goes_through_the_page_cache():
    assert kinds(write(WatchedFs(), [100, STEP_BYTES, 100])) == [True, False, True]


def test_a_deferred_group_does_not_wait_for_the_device():
    assert kinds(write(WatchedFs(), [100] * 3, deferred=[1])) == [True, False, True]


@pytest.mark.parametrize(("alignment_bytes", "padded_bytes"), [(512, 4096), (4608, 8192), (8192, 8192)])
def test_groups_are_padded_to_the_sectors(alignment_bytes, padded_bytes):
    first, *writes = write(WatchedFs(), [100] * 4, sector_bytes=4096, alignment_bytes=alignment_bytes)
    assert first == (False, 512, padded_bytes - 512), "it shares a sector with the header"
    assert [each[:2] for each in writes] == [(True, number * padded_bytes) for number in (1, 2, 3)]


@pytest.mark.parametrize("settings", [{"sector_bytes": 0}, {"write_format": 4}, {"sync_data": False}])
def test_other_journals_write_neither_directly_nor_zeros(settings):
    assert all(
        not is_direct and size <= 512 for is_direct, _, size in write(WatchedFs(), [100] * 2, **settings)
    )


def test_a_file_system_may_reject_the_descriptor():
    fs = WatchedFs()
    fs.open_error = errno.EINVAL
    assert write(fs, [100] * 2, sector_bytes=4096) == [(False, 512, 512), (False, 1024, 512)]


def test_no_file_remains_after_another_failure_to_open_it():
    fs = WatchedFs()
    fs.open_error = errno.EMFILE
    with pytest.raises(OSError, match="cannot open"):
        write(fs, [])
    assert not fs.disk.names
    assert not fs._open


def test_a_file_system_may_reject_the_writes():
    assert kinds(write(WatchedFs(errno.EINVAL), [100] * 3)) == [False] * 3


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EDQUOT])
def test_a_group_is_written_although_its_zeros_do_not_fit(number):
    assert write(WatchedFs(number), [100] * 2) == [(False, 512, 512), (True, 1024, 512)]


def test_any_other_failure_is_final():
    fs = WatchedFs(errno.EIO)
    with pytest.raises(OSError, match="cannot write"):
        write(fs, [100])
    assert not fs.writes


def test_a_direct_write_counts_as_a_part_of_the_sync():
    """The watchdog and the metrics recognize a slow disk by its syncs."""
    fs = WatchedFs()
    channel = JournalChannel(JournalSettings(Path("/"), sector_bytes=512), fs, 1, 0)
    assert channel.write([record(1)], len(record(1)), sync=True) <= fs.began_ns


@pytest.mark.parametrize("is_partition", [False, True])
@pytest.mark.parametrize(
    ("logical", "physical", "expected"),
    [(512, 512, 512), (512, 4096, 4096), (4096, 4096, 4096), (512, 65536, 4096), (16384, 16384, 16384)],
)
def test_the_sector_is_the_physical_one(tmp_path, is_partition, logical, physical, expected):
    (queue := tmp_path / "sda/queue").mkdir(parents=True)
    (queue / "logical_block_size").write_text(f"{logical}\n")
    (queue / "physical_block_size").write_text(f"{physical}\n")
    (tmp_path / "sda/sda1").mkdir()
    (tmp_path / "sda/sda1/partition").touch()
    assert find_sector_bytes(tmp_path, tmp_path) == 0
    number = tmp_path.stat().st_dev
    (tmp_path / f"{os.major(number)}:{os.minor(number)}").symlink_to("sda/sda1" if is_partition else "sda")
    assert find_sector_bytes(tmp_path, tmp_path) == expected

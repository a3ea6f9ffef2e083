"""The bytes written are those of the block devices that hold a bookie's files."""

import os

from bkctl.bench.devices import find_bookie_devices, read_written_bytes, written_between


def test_the_written_sectors_of_each_device_are_read(tmp_path):
    assert read_written_bytes(tmp_path) == {}
    (tmp_path / "diskstats").write_text(" 259  1 nvme0n1p1 1 2 3 4 5 6 70 8 9 10 11\n")
    assert read_written_bytes(tmp_path) == {os.makedev(259, 1): 70 * 512}


def test_only_the_files_of_the_storage_identify_a_device(tmp_path):
    names = ["current/1a.txn", "current/0.log", "current/locations/LOCK", "current/bookie.log", "a.log"]
    (tmp_path / "current/locations").mkdir(parents=True)
    for pid, name in enumerate(names):
        (tmp_path / name).touch()
        (tmp_path / f"{pid}/fd").mkdir(parents=True)
        (tmp_path / f"{pid}/fd/3").symlink_to(tmp_path / name)
    found = [find_bookie_devices([pid], tmp_path) for pid in range(len(names) + 1)]
    assert found == [{tmp_path.stat().st_dev}] * 3 + [set()] * 3


def test_the_growth_is_unknown_unless_every_device_is_counted():
    before, after = {1: 10, 2: 20, 3: 30}, {1: 11, 2: 24, 3: 90}
    assert written_between({1, 2}, before, after) == 5
    assert written_between({1, 4}, before, after) is None
    assert written_between(set(), before, after) is None

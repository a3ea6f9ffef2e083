"""No access reaches the directory that replaces a pinned one, whenever the replacement happens."""

import os
import sys
from itertools import count

import pytest

from bkctl.storage.fs import OsFs, read_file, write_atomically, write_file

CHANGES = {
    "create": lambda fs, current: write_file(fs, current / "new", b"changed", sync=False),
    "overwrite": lambda fs, current: write_file(fs, current / "old", b"changed", sync=False),
    "replace": lambda fs, current: write_atomically(fs, current / "old", b"changed"),
    "truncate": lambda fs, current: fs.close(fs.open(current / "old", os.O_RDWR | os.O_TRUNC)),
    "rename": lambda fs, current: fs.rename(current / "old", current / "new"),
    "link": lambda fs, current: fs.link(current.parent / "journal", current / "new"),
    "unlink": lambda fs, current: fs.unlink(current / "old"),
    "discard": lambda fs, current: fs.discard(current / "old"),
}
UNCHANGED = {"old": b"stored"}


class Disk:
    """A pinned directory, and another one with the same file beneath its mount point."""

    def __init__(self, root):
        self.current, self._beneath = root / "current", root / "beneath"
        for directory in (self.current, self._beneath):
            directory.mkdir(parents=True)
            (directory / "old").write_bytes(b"stored")
        (root / "journal").touch()
        self.fs = OsFs()
        self.fs.pin(self.current)
        self.is_mounted = True

    def unmount(self):
        self.current.rename(self.current.with_name("detached"))
        self._beneath.rename(self.current)
        self.is_mounted = False

    def visible_files(self):
        return {path.name: path.read_bytes() for path in self.current.iterdir()}

    def pinned_files(self):
        return {name: read_file(self.fs, self.current / name, 100) for name in self.fs.listdir(self.current)}

    def change_with_unmount(self, change, step):
        """Make a change, and unmount the disk before its system call with this number."""
        calls, profiler = count(), sys.getprofile()

        def on_call(_frame, event, function):
            if event == "c_call" and function.__module__ == "posix" and next(calls) == step:
                self.unmount()

        sys.setprofile(on_call)
        try:
            change(self.fs, self.current)
        finally:
            sys.setprofile(profiler)


@pytest.mark.parametrize("name", CHANGES)
def test_an_unmount_before_any_system_call_leaves_the_other_directory_unchanged(tmp_path, name):
    for step in count():
        disk = Disk(tmp_path / str(step))
        disk.change_with_unmount(CHANGES[name], step)
        if disk.is_mounted:
            break
        assert disk.visible_files() == UNCHANGED, step
        assert disk.pinned_files() != UNCHANGED, step
    assert step > 0
    assert disk.visible_files() != UNCHANGED


@pytest.mark.parametrize("accept", [OsFs.pin, OsFs.unpin])
def test_a_replacement_is_invisible_until_it_is_accepted(tmp_path, accept):
    disk = Disk(tmp_path)
    disk.unmount()
    (disk.current / "old").write_bytes(b"other")
    (disk.current / "index").mkdir()
    (disk.current / "index/CURRENT").touch()
    assert disk.pinned_files() == UNCHANGED
    assert not disk.fs.exists(disk.current / "index/CURRENT")
    accept(disk.fs, disk.current)
    assert read_file(disk.fs, disk.current / "old", 100) == b"other"
    assert disk.fs.exists(disk.current / "index/CURRENT")


def test_an_unpinned_directory_stays_open_only_for_the_calls_in_progress(tmp_path):
    disk = Disk(tmp_path)
    with disk.fs.locate(disk.current) as located:
        disk.fs.unpin(disk.current)
        assert located.samefile(disk.current)
    assert not os.path.lexists(located)


def test_an_error_has_the_complete_paths(tmp_path):
    disk = Disk(tmp_path)
    old, new = disk.current / "missing", disk.current / "new"
    with pytest.raises(FileNotFoundError) as raised:
        disk.fs.rename(old, new)
    assert (raised.value.filename, raised.value.filename2) == (str(old), str(new))

"""Holes and write-back, with and without the calls of Linux."""

import errno
import os
import sys

import pytest

from bkctl.storage import linux_calls
from bkctl.storage.fs import OsFs, open_file

MIB = 1 << 20
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="needs the calls of Linux")


@pytest.fixture
def fd(tmp_path):
    (tmp_path / "file").write_bytes(b"x" * 3 * MIB)
    with open_file(OsFs(), tmp_path / "file", os.O_RDWR) as descriptor:
        yield descriptor


def lacks_the_call(*_arguments):
    raise OSError(errno.ENOSYS, "no such call")


@on_linux
def test_a_hole_reads_as_zeros_and_occupies_no_space(fd):
    fs = OsFs()
    assert fs.punch_hole(fd, MIB, MIB)
    assert fs.read(fd, 4 * MIB, 0) == b"x" * MIB + bytes(MIB) + b"x" * MIB
    assert fs.allocated_bytes(fd) < 2.5 * MIB


def test_a_file_system_without_holes_keeps_the_data(fd, monkeypatch):
    monkeypatch.setattr(linux_calls, "punch_hole", lacks_the_call)
    assert not OsFs().punch_hole(fd, MIB, MIB)


def test_a_system_without_write_back_syncs_instead(fd, monkeypatch):
    monkeypatch.setattr(linux_calls, "write_dirty_pages", lacks_the_call)
    fs, synced = OsFs(), []
    monkeypatch.setattr(fs, "fdatasync", synced.append)
    fs.write_back(fd)
    assert synced == [fd]


@on_linux
def test_other_errors_are_raised(fd):
    fs = OsFs()
    fs.write_back(fd)
    with pytest.raises(OSError, match="Bad file descriptor"):
        fs.write_back(-1)
    with pytest.raises(OSError, match="Bad file descriptor"):
        fs.punch_hole(-1, 0, MIB)

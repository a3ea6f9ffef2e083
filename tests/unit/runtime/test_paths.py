"""A path that cannot be examined does not count as missing."""

import errno
import os
from pathlib import Path

import pytest

from bkctl.operations.bookies.stopped import erase_directories
from bkctl.runtime.paths import is_directory, is_regular_file, path_exists

_TESTS = path_exists, is_directory, is_regular_file


def fail_stat(monkeypatch, broken, number):
    real = os.stat

    def stat(path, **options):
        if str(path) == str(broken):
            raise OSError(number, os.strerror(number), str(path))
        return real(path, **options)

    monkeypatch.setattr(os, "stat", stat)


@pytest.mark.parametrize("name", [".", "file", "link", "fifo", "missing", "file/below", "loop", "nul\0"])
def test_without_an_error_the_results_are_those_of_pathlib(tmp_path, name):
    (tmp_path / "file").touch()
    (tmp_path / "link").symlink_to("file")
    (tmp_path / "loop").symlink_to("loop")
    os.mkfifo(tmp_path / "fifo")
    path = tmp_path / name
    assert [test(path) for test in _TESTS] == [path.exists(), path.is_dir(), path.is_file()]


@pytest.mark.parametrize("test", _TESTS)
@pytest.mark.parametrize("number", [errno.EIO, errno.EACCES, errno.ESTALE])
def test_an_error_is_raised(monkeypatch, test, number):
    fail_stat(monkeypatch, "/data", number)
    with pytest.raises(OSError, match=os.strerror(number)):
        test(Path("/data"))


def test_a_format_does_not_skip_a_directory_that_it_cannot_examine(tmp_path, monkeypatch):
    directories = [tmp_path / "journal", tmp_path / "ledgers"]
    for directory in directories:
        (directory / "current").mkdir(parents=True)
    fail_stat(monkeypatch, directories[1], errno.EIO)
    with pytest.raises(OSError, match="ledgers"):
        erase_directories([*map(str, directories)], lambda _: None)
    assert (directories[0] / "current").exists()

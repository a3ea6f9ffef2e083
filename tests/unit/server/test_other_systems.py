"""A bookie on a system that lacks what Linux has, such as macOS: each place asks for the feature."""

import errno
import fcntl
import mmap
import os
import resource
from pathlib import Path
from typing import NoReturn

import pytest

from bkctl import __main__ as program
from bkctl.doctor.disk import sync_times
from bkctl.formats.bookie_history import GENERATION_NAME
from bkctl.formats.directory_label import LABEL_NAME
from bkctl.metadata.drivers.memory import MemoryStore
from bkctl.storage import fs as fs_module
from bkctl.storage.fs import OsFs
from bkctl.storage.write_cache import WriteCache
from tests.support.embedded_bookie import Wire, add, read, running_bookie

_FULL_SYNC = 51  # F_FULLFSYNC of macOS
_MIB = 1 << 20
_LINUX_ALONE = ("posix_fallocate", "posix_fadvise", "fdatasync", "O_TMPFILE")


@pytest.fixture
def synced(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The paths that were synced with F_FULLFSYNC; a plain fsync is an error, since it is no sync there."""
    calls: list[str] = []
    real = fcntl.fcntl

    def control(fd: int, command: int, argument: int = 0) -> int:
        if command != _FULL_SYNC:
            return real(fd, command, argument)
        calls.append(os.readlink(f"/proc/self/fd/{fd}"))
        return 0

    def no_sync(fd: int) -> NoReturn:
        raise AssertionError("fsync leaves the data in the cache of the drive")

    for name in _LINUX_ALONE:
        monkeypatch.delattr(os, name, raising=False)  # a Python for old systems lacks some, too
    monkeypatch.delattr(mmap, "MADV_HUGEPAGE", raising=False)
    monkeypatch.setattr(os, "fsync", no_sync)
    monkeypatch.setattr(fcntl, "fcntl", control)
    monkeypatch.setattr(fs_module, "_FULL_SYNC", _FULL_SYNC)
    return calls


async def test_journals_and_indexes_get_a_full_sync_where_the_system_needs_one(
    tmp_path: Path, synced: list[str]
) -> None:
    large = bytes(_MIB)
    metadata = MemoryStore()
    async with running_bookie(tmp_path, metadata=metadata) as server:
        wire = await Wire.to(server)
        synced.clear()
        assert (await wire.ask(add(1, 0))).rc == 0
        # A new ledger also raises the generation, which is saved in the background.
        assert {
            Path(each).suffix for each in synced if Path(each).name not in (GENERATION_NAME, LABEL_NAME)
        } == {".txn"}
        assert (await wire.ask(add(1, 1, large))).rc == 0
        await wire.close()
    assert {f"{tmp_path}/ledgers/current/{index}" for index in ("locations", "ledgers")} <= set(synced)
    async with running_bookie(tmp_path, metadata=metadata) as server:
        wire = await Wire.to(server)
        assert (await wire.ask(read(1, 1))).entry.endswith(large)
        await wire.close()


def test_a_file_system_without_that_sync_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Network file systems of macOS. Nothing that was promised is left in a cache."""

    def control(fd: int, command: int) -> NoReturn:
        raise OSError(errno.ENOTSUP, os.strerror(errno.ENOTSUP))

    monkeypatch.setattr(fs_module, "_FULL_SYNC", _FULL_SYNC)
    monkeypatch.setattr(fcntl, "fcntl", control)
    with pytest.raises(OSError, match="use a local disk"):
        OsFs().fsync_dir(tmp_path)


@pytest.mark.parametrize("number", [errno.EOPNOTSUPP, errno.ENOSYS])
def test_space_is_reserved_by_writing_where_the_system_has_no_other_way(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: int
) -> None:
    """As with musl on NFS; glibc does so by itself."""

    def refuse(fd: int, offset: int, size_bytes: int) -> NoReturn:
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(os, "posix_fallocate", refuse)
    (tmp_path / "f").write_bytes(b"data")
    fs = OsFs()
    fd = fs.open(tmp_path / "f", os.O_RDWR)
    fs.allocate(fd, 4, 3 * _MIB)
    fs.close(fd)
    assert (tmp_path / "f").read_bytes() == b"data" + bytes(3 * _MIB)
    assert (tmp_path / "f").stat().st_blocks * 512 >= 3 * _MIB


def test_the_doctor_measures_full_syncs_and_leaves_no_file(tmp_path: Path, synced: list[str]) -> None:
    assert sync_times(tmp_path).error == ""
    assert synced
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(("soft", "allowed"), [(256, 10_240), (20_000, 20_000)])
def test_the_limit_of_open_files_is_raised_as_far_as_the_system_allows(
    monkeypatch: pytest.MonkeyPatch, soft: int, allowed: int
) -> None:
    """macOS says that there is no limit, and refuses more than 10,240."""
    limits = [soft]

    def setrlimit(_: int, wanted: tuple[int, int]) -> None:
        if not 0 <= wanted[0] <= 10_240:
            raise ValueError("current limit exceeds maximum limit")
        limits[0] = wanted[0]

    monkeypatch.setattr(resource, "getrlimit", lambda _: (limits[0], resource.RLIM_INFINITY))
    monkeypatch.setattr(resource, "setrlimit", setrlimit)
    program._allow_open_files()
    assert limits == [allowed]


def test_a_write_cache_works_on_a_kernel_without_huge_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    """It answers EINVAL, as every kernel does to advice that it does not know."""
    monkeypatch.setattr(mmap, "MADV_HUGEPAGE", 1_000, raising=False)
    assert WriteCache(_MIB).put(1, 0, bytes(32))

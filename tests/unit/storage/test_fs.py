"""The operating system's files: whole writes, small files that survive a crash."""

import errno
import os
import random
import resource
import time
from collections.abc import Sequence
from pathlib import Path
from types import SimpleNamespace

import pytest

from bkctl.storage import fs as fs_module
from bkctl.storage.fs import NativeFs, OsFs, SyncFailedError, open_file, read_file, write_file
from bkctl.storage.scrub.uncached import new_buffer, read_range
from tests.support.open_files import open_files
from tests.support.polling import eventually


def written(path: Path, buffers: Sequence[bytes | memoryview], offset: int) -> bytes:
    fs = OsFs()
    fd = fs.open(path, os.O_RDWR | os.O_CREAT)
    fs.write_all(fd, buffers, offset)
    fs.close(fd)
    return path.read_bytes()


def test_more_buffers_than_one_call_takes_are_written(tmp_path: Path) -> None:
    buffers = [b"%05d" % i for i in range(3000)]
    assert written(tmp_path / "f", buffers, 3) == bytes(3) + b"".join(buffers)


@pytest.mark.parametrize("step", [1, 4, 7])
def test_short_writes_are_finished(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: int) -> None:
    pwrite = os.pwrite
    monkeypatch.setattr(os, "pwrite", lambda fd, data, at: pwrite(fd, memoryview(data)[:step], at))
    monkeypatch.setattr(os, "pwritev", lambda fd, parts, at: pwrite(fd, b"".join(parts)[:step], at))
    assert written(tmp_path / "f", [b"abc", memoryview(b"defg"), b"", b"hijklm"], 0) == b"abcdefghijklm"


def test_short_reads_are_finished(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "f").write_bytes(b"0123456789")
    pread = os.pread
    monkeypatch.setattr(os, "pread", lambda fd, size, at: pread(fd, min(size, 3), at))
    assert read_file(OsFs(), tmp_path / "f", 8) == b"01234567"
    assert read_file(OsFs(), tmp_path / "f", 80) == b"0123456789"


@pytest.mark.parametrize("kind", [OsFs, NativeFs])
def test_parts_of_files_are_read_together_and_each_may_fail(tmp_path: Path, kind: type[OsFs]) -> None:
    (tmp_path / "f").write_bytes(b"0123456789")
    fs = kind()
    fd = fs.open(tmp_path / "f", os.O_RDONLY)
    folder = fs.open(tmp_path, os.O_RDONLY)
    try:
        first, failed, cut, behind = fs.read_parts([(fd, 4, 3), (folder, 4, 0), (fd, 4, 8), (fd, 4, 10)])
        assert (first, cut, behind) == (b"3456", b"89", b"")
        assert isinstance(failed, OSError)
        assert failed.errno == errno.EISDIR
        assert fs.read_parts([(fd, 2, 1)]) == [b"12"]
        assert fs.read_parts([]) == []
    finally:
        fs.close(folder)
        fs.close(fd)


def test_a_small_file_is_rewritten_in_place_and_never_empty(tmp_path: Path) -> None:
    path = tmp_path / "lastId"
    seen: list[bytes] = []

    class Watching(OsFs):
        def truncate(self, fd: int, size_bytes: int) -> None:
            seen.append(path.read_bytes())
            super().truncate(fd, size_bytes)

    write_file(Watching(), path, b"long content\n", sync=True)
    write_file(Watching(), path, b"short\n", sync=True)
    assert path.read_bytes() == b"short\n"
    assert seen == [b"short\nontent\n"]


def test_the_name_of_a_new_small_file_is_durable(tmp_path: Path) -> None:
    calls: list[str] = []

    class Recording(OsFs):
        def fsync(self, fd: int) -> None:
            calls.append("fsync")

        def fsync_dir(self, path: Path) -> None:
            calls.append(f"fsync_dir {path.name}")

    for _ in range(2):
        write_file(Recording(), tmp_path / "lastMark", b"x", sync=True)
    write_file(Recording(), tmp_path / "other", b"x", sync=False)
    assert calls == ["fsync", f"fsync_dir {tmp_path.name}", "fsync"]


def test_allocated_space_reads_as_zeros(tmp_path: Path) -> None:
    fs = OsFs()
    fd = fs.open(tmp_path / "f", os.O_RDWR | os.O_CREAT)
    fs.allocate(fd, 10, 100)
    assert fs.size(fd) == 110
    assert fs.read(fd, 200, 0) == bytes(110)
    fs.close(fd)


def test_directory_operations_take_effect_and_the_usable_space_is_within_the_total(tmp_path: Path) -> None:
    fs = OsFs()
    fs.mkdir(tmp_path / "a" / "b")
    fs.mkdir(tmp_path / "a" / "b")
    (tmp_path / "z").touch()
    fs.rename(tmp_path / "z", tmp_path / "c")
    assert fs.listdir(tmp_path) == ["a", "c"]
    fs.unlink(tmp_path / "c")
    assert (fs.exists(tmp_path / "a"), fs.exists(tmp_path / "c")) == (True, False)
    assert 0 < fs.usable_bytes(tmp_path) <= fs.total_bytes(tmp_path)


def test_a_discarded_large_file_disappears_at_once_and_its_space_is_freed_later(tmp_path: Path) -> None:
    """Nobody waits for that, but it must come: the descriptor that holds the file is closed."""
    large = tmp_path / "large"
    large.touch()
    os.truncate(large, 65 << 20)
    OsFs().discard(large)
    assert not large.exists()
    eventually(lambda: f"{large} (deleted)" not in open_files())
    with pytest.raises(FileNotFoundError):
        OsFs().discard(large)


def test_a_disk_frees_space_for_a_tenth_of_the_time(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Syncs wait meanwhile."""
    now, frees, cuts = 0.0, 0.0, []

    def ftruncate(_fd: int, size_bytes: int) -> None:
        nonlocal now, frees
        cuts.append(size_bytes)
        now, frees = now + 0.1, frees + 0.1

    def sleep(seconds: float) -> None:
        nonlocal now
        now += seconds

    large = tmp_path / "large"
    large.touch()
    os.truncate(large, 22 << 20)
    monkeypatch.setattr(os, "ftruncate", ftruncate)
    monkeypatch.setattr(fs_module, "time", SimpleNamespace(monotonic=lambda: now, sleep=sleep))
    fd = os.open(large, os.O_RDWR)
    large.unlink()
    fs_module._free_gradually(fd)
    assert cuts == [size << 20 for size in (18, 14, 10, 6, 2)]
    assert frees == pytest.approx(now / 10)


def test_a_file_that_has_another_name_stays_whole(tmp_path: Path) -> None:
    large, copy = tmp_path / "large", tmp_path / "copy"
    large.touch()
    os.truncate(large, 200 << 20)
    os.link(large, copy)
    OsFs().discard(large)
    eventually(lambda: open_files().isdisjoint([str(copy), f"{large} (deleted)"]))
    assert copy.stat().st_size == 200 << 20


def test_a_file_of_another_user_is_deleted_all_the_same(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The directory decides about names; whoever may not write the file cannot free its space in slices."""

    def refuse(*_: object, **_options: object) -> int:
        raise PermissionError

    old = tmp_path / "old"
    old.touch()
    monkeypatch.setattr(os, "open", refuse)
    OsFs().discard(old)
    assert not old.exists()


@pytest.mark.parametrize("kind", [OsFs, NativeFs])
def test_a_group_is_written_and_synced_in_one_step(kind: type[OsFs], tmp_path: Path) -> None:
    fs = kind()
    fd = fs.open(tmp_path / "file", os.O_RDWR | os.O_CREAT)
    began_ns = time.monotonic_ns()
    buffers = [b"one", memoryview(b"two"), b"", bytearray(b"three")]
    written_ns = fs.write_synced(fd, buffers, 2)
    assert began_ns <= written_ns <= time.monotonic_ns()
    assert fs.read(fd, 100, 0) == b"\0\0onetwothree"
    fs.close(fd)


@pytest.mark.slow
@pytest.mark.parametrize("method", ["write_sliced", "write_synced"])
@pytest.mark.parametrize(
    "sizes", [[], [0], [3 << 20], [1 << 19] * 5, [700] * 4000, [1 << 20, 0, 1], [0] * 2000 + [9, 2 << 20, 0]]
)
def test_a_write_in_slices_has_every_byte_in_its_place(method, sizes, tmp_path):
    fs, buffers = NativeFs(), [*map(random.Random(0).randbytes, sizes)]
    for offset in (0, 1, (1 << 19) - 1):
        with open_file(fs, path := tmp_path / str(offset), os.O_RDWR | os.O_CREAT) as fd:
            getattr(fs, method)(fd, buffers, offset)
        assert path.read_bytes()[offset:] == b"".join(buffers)


@pytest.mark.parametrize("method", ["write_sliced", "write_synced"])
def test_an_error_in_a_later_slice_fails_the_write(method, tmp_path):
    limits, offset = resource.getrlimit(resource.RLIMIT_FSIZE), 1 << 30  # beyond pytest's own files
    with (tmp_path / "file").open("w+b") as file:
        resource.setrlimit(resource.RLIMIT_FSIZE, (offset + (1 << 20), limits[1]))
        try:
            with pytest.raises(OSError, match="File too large"):
                getattr(NativeFs(), method)(file.fileno(), [b"x" * (3 << 20)], offset)
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, limits)
        assert os.pread(file.fileno(), 3 << 20, offset) == b"x" * (1 << 20)


@pytest.mark.parametrize("kind", [OsFs, NativeFs])
def test_a_write_that_fails_is_distinguished_from_a_sync_that_fails(kind: type[OsFs]) -> None:
    """Only the write may be repeated."""
    fs = kind()
    full, null = (fs.open(Path(name), os.O_RDWR) for name in ("/dev/full", "/dev/null"))
    with pytest.raises(OSError, match="No space left") as failure:
        fs.write_synced(full, [b"x"], 0)
    assert failure.value.errno == errno.ENOSPC
    with pytest.raises(SyncFailedError) as failed:
        fs.write_synced(null, [b"x"], 0)
    assert failed.value.error.errno == errno.EINVAL
    fs.close(full)
    fs.close(null)


@pytest.mark.parametrize("direct_io", [True, False])
def test_an_uncached_read_fills_its_buffer_up_to_the_end_of_the_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, direct_io: bool
) -> None:
    def unsupported(_fd: int, _command: int, wanted: int) -> None:
        if wanted:
            raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))

    if not direct_io:
        monkeypatch.setattr("fcntl.fcntl", unsupported)
    for size_bytes in (8192, 8192 + 512, 10_001):
        (tmp_path / "log").write_bytes(data := os.urandom(size_bytes))
        assert read_range(OsFs(), tmp_path / "log", 5000, 20_000, new_buffer(20_000)) == data[5000:]

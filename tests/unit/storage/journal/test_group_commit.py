"""Group commits written in C give the same files and results as the general path."""

import errno
import os
import queue
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from bkctl import native
from bkctl.formats.journal import FILLER_IDS
from bkctl.formats.small_files import ZERO_MARK
from bkctl.storage.fs import Fs, NativeFs, OsFs
from bkctl.storage.journal.files import journal_ids, replay
from bkctl.storage.journal.settings import JournalSettings
from bkctl.storage.journal.writer import Journal
from tests.support.journal_devices import Device, record

pytestmark = pytest.mark.skipif(
    not hasattr(native.compiled, "GroupQueue"), reason="bkctl/native is not compiled for Linux"
)
WAIT_S = 60


class Told:
    """What a journal has called."""

    def __init__(self) -> None:
        self.completed: queue.Queue[Any] = queue.Queue()
        self.stalled: queue.Queue[Any] = queue.Queue()
        self.failed: queue.Queue[BaseException] = queue.Queue()
        self.resumed: queue.Queue[None] = queue.Queue()


@contextmanager
def running(fs: Fs, directory: Path, **settings: Any) -> Iterator[tuple[Journal, Told]]:
    told = Told()
    directory.mkdir(exist_ok=True)
    journal = Journal(
        JournalSettings(directory, **settings),
        fs,
        completed=lambda tokens: [told.completed.put(token) for token in tokens] and None,
        stalled=lambda tokens: [told.stalled.put(token) for token in tokens] and None,
        failed=told.failed.put,
        resumed=lambda: told.resumed.put(None),
    )
    journal.start(1)
    try:
        yield journal, told
    finally:
        journal.stop()


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings",
    [
        {"write_format": 4},
        {"write_format": 5},
        {"write_format": 5, "alignment_bytes": 8192},
        {"entry_log": True},
        {"entry_log": True, "preallocate_bytes": 2048},
        {"size_bytes_max": 4096, "preallocate_bytes": 4096},
        {"sync_data": False},
        {"sector_bytes": 4096},
        {"sector_bytes": 4096, "entry_log": True, "preallocate_bytes": 20_000},
        {"sector_bytes": 512, "alignment_bytes": 1536, "size_bytes_max": 20_000},
    ],
)
def test_both_paths_write_the_same_files(tmp_path: Path, settings: dict[str, Any]) -> None:
    """Groups that end at any place of a sector, others than plain ones in between, full files."""
    short, long = (
        written(NativeFs(), tmp_path / "short", settings),
        written(OsFs(), tmp_path / "long", settings),
    )
    assert short == long
    assert FILLER_IDS in b"".join(short[0]) or not settings.get("entry_log")


def written(fs: Fs, directory: Path, settings: dict[str, Any]) -> tuple[list[bytes], list[tuple[int, int]]]:
    """The journal's files, and where it said that some records are."""
    places: list[tuple[int, int]] = []
    with running(fs, directory, **settings) as (journal, told):
        for number in range(60):
            parts = [record(number, 7 * number)] + [record(1000 + number)] * (number % 3)
            token = None if number % 11 == 10 else number
            placed = None if number % 4 else lambda journal_id, at: places.append((journal_id, at))
            journal.append(parts, token, deferred=number % 7 == 6, placed=placed)
            if token is None:
                journal.append((), number)
            assert told.completed.get(timeout=WAIT_S) == number
        assert journal.written == journal.appended
        assert (journal.queued_bytes, journal.statistics.size_bytes) == (0, journal._appended_bytes)
    return [(directory / f"{number:x}.txn").read_bytes() for number in journal_ids(fs, directory)], places


def test_appends_that_arrive_during_a_write_share_the_next_group_commit(tmp_path: Path) -> None:
    with running(NativeFs(), tmp_path) as (journal, told):
        for number in range(3000):
            journal.append([record(number, 10)], number)
        assert [told.completed.get(timeout=WAIT_S) for _ in range(3000)] == list(range(3000))
        assert journal.statistics.groups < 3000
    found = [r for batch in replay(tmp_path, OsFs(), ZERO_MARK) for r in batch]
    assert [r.entry_id for r in found] == list(range(3000))


def test_nothing_completes_after_a_sync_that_fails(tmp_path: Path) -> None:
    with running(Device("/dev/null"), tmp_path) as (journal, told):  # it takes writes, and refuses fdatasync
        journal.append([record(0)], 0)
        assert isinstance(told.failed.get(timeout=WAIT_S), OSError)
        journal.append([record(1)], 1)
    assert told.completed.empty()
    assert told.failed.empty()


class BrokenDirectFs(NativeFs):
    """The Python path writes through the page cache, so it still works if `direct_fd` is broken."""

    def open(self, path: Path, flags: int) -> int:
        fd = super().open(path, flags)
        if flags & os.O_DIRECT:
            self.direct_fd = fd
        else:
            self.cached_fd = fd
        return fd

    def write_synced(self, fd: int, buffers: list[Any], offset: int) -> int:
        return super().write_synced(self.cached_fd, buffers, offset)


def test_a_failed_direct_write_is_not_repeated(tmp_path: Path) -> None:
    """The write reports what a sync would otherwise report, and only once."""
    disk = BrokenDirectFs()
    with running(disk, tmp_path, sector_bytes=512) as (journal, told):
        journal.append([record(0)], 0)
        assert told.completed.get(timeout=WAIT_S) == 0
        with open(os.devnull, "rb") as unwritable:
            os.dup2(unwritable.fileno(), disk.direct_fd)
        journal.append([record(1)], 1)
        assert told.failed.get(timeout=WAIT_S).errno == errno.EBADF
    assert told.completed.empty()


def test_a_full_disk_is_awaited(tmp_path: Path) -> None:
    disk = Device("/dev/full")
    with running(disk, tmp_path) as (journal, told):
        journal.append([record(0)], 0)
        journal.append([record(1)], 1)
        assert {told.stalled.get(timeout=WAIT_S) for _ in range(2)} == {0, 1}
        with (tmp_path / "room").open("w+b") as room:
            os.dup2(room.fileno(), disk.fd)
        told.resumed.get(timeout=WAIT_S)
        journal.append([record(2)], 2)
        assert told.completed.get(timeout=WAIT_S) == 2
    data = (tmp_path / "room").read_bytes()
    assert data.index(record(0)) < data.index(record(1)) < data.index(record(2))


def test_the_compiled_queue_behaves_like_the_standard_librarys() -> None:
    appends: Any = native.compiled.GroupQueue()  # type: ignore[union-attr]
    with pytest.raises(queue.Empty):
        appends.get(timeout=0.001)
    some = [
        ((b"part", memoryview(b"other")), 9, None, False, None),
        ((), 0, 5, True, None),
        None,
    ]
    for append in some:
        appends.put(append)
    assert [appends.get(), appends.get(timeout=9), appends.get()] == some
    assert appends.empty()
    with pytest.raises(TypeError):
        appends.put(5)

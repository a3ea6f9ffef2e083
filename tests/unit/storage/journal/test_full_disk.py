"""A journal on a full disk acknowledges nothing, loses nothing, and resumes automatically."""

import errno
import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from bkctl.formats import journal as journal_format
from bkctl.formats.journal import RecordKind
from bkctl.formats.small_files import ZERO_MARK
from bkctl.storage.fs import OsFs
from bkctl.storage.journal.files import journal_ids, replay
from bkctl.storage.journal.settings import JournalSettings
from bkctl.storage.journal.writer import Journal
from tests.support.polling import eventually
from tests.unit.storage.journal_records import NOW_MS, WAIT_S, record


class SmallDisk(OsFs):
    """Without room when `full`; `calls`: only for these. A call that finds none may write half."""

    def __init__(self, *calls: str, half: bool = False, number: int = errno.ENOSPC) -> None:
        self.full = False
        self._calls = calls or ("write", "write_all", "allocate")
        self._half = half
        self._number = number

    def _check(self, name: str) -> None:
        if self.full and name in self._calls:
            raise OSError(self._number, os.strerror(self._number))

    def write(self, fd: int, data: Any, offset: int) -> None:
        self._check("write")
        super().write(fd, data, offset)

    def write_all(self, fd: int, buffers: Any, offset: int) -> None:
        if self.full and self._half:
            super().write(fd, b"".join(buffers)[:30], offset)
        self._check("write_all")
        super().write_all(fd, buffers, offset)

    def allocate(self, fd: int, offset: int, size_bytes: int) -> None:
        self._check("allocate")
        super().allocate(fd, offset, size_bytes)


class Watched:
    """A journal, and what it tells."""

    def __init__(self, directory: Path, disk: OsFs, **settings: Any) -> None:
        self.told: list[tuple[str, Any]] = []
        self._changed = threading.Condition()
        self.journal = Journal(
            JournalSettings(directory, **settings),
            disk,
            completed=self._note("completed"),
            failed=self._note("failed"),
            stalled=self._note("stalled"),
            resumed=lambda: self._note("resumed")(None),
        )

    def _note(self, what: str) -> Callable[[Any], None]:
        def note(value: Any) -> None:
            with self._changed:
                self.told.append((what, value))
                self._changed.notify_all()

        return note

    def tokens(self, what: str) -> list[Any]:
        return [token for told, value in self.told if told == what for token in value]

    def wait(self, condition: Callable[[], object]) -> None:
        with self._changed:
            assert self._changed.wait_for(condition, WAIT_S), self.told

    def wait_for(self, what: str) -> None:
        self.wait(lambda: any(told == what for told, _ in self.told))


@contextmanager
def running(directory: Path, disk: OsFs, **settings: Any) -> Iterator[Watched]:
    watched = Watched(directory, disk, **settings)
    watched.journal.start(NOW_MS)
    try:
        yield watched
    finally:
        watched.journal.stop()


def entries(directory: Path) -> list[int]:
    records = [r for batch in replay(directory, OsFs(), ZERO_MARK) for r in batch]
    return [r.entry_id for r in records if r.kind is RecordKind.ENTRY]


@pytest.mark.parametrize("payload_bytes", [10, 600_000], ids=["zeros ahead", "allocated"])
@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EDQUOT])
def test_without_space_tokens_are_returned_and_the_records_are_written_later(
    tmp_path: Path, payload_bytes: int, number: int
) -> None:
    disk = SmallDisk(number=number)
    big = bytes(2 << 20)  # beyond what the start reserved
    with running(tmp_path, disk, preallocate_bytes=4096) as watched:
        disk.full = True
        watched.journal.append([record(0, big)], "add 0")
        watched.wait(lambda: watched.tokens("stalled") == ["add 0"])
        watched.journal.append([record(1, bytes(payload_bytes))], "add 1")
        watched.wait(lambda: watched.tokens("stalled") == ["add 0", "add 1"])
        assert watched.tokens("completed") == []
        disk.full = False
        watched.wait_for("resumed")
        watched.journal.append([record(2)], "add 2")
        watched.wait(lambda: watched.tokens("completed"))
        assert watched.tokens("completed") == ["add 2"]  # nothing is both handed back and completed
    assert entries(tmp_path) == [0, 1, 2]


def test_a_token_without_records_waits_for_everything_before_it(tmp_path: Path) -> None:
    """So a fence whose token came back is waited for by asking again."""
    disk = SmallDisk()
    with running(tmp_path, disk, preallocate_bytes=4096) as watched:
        disk.full = True
        watched.journal.append([record(0, bytes(2 << 20)), journal_format.fence_record(7)], "fence")
        watched.wait(lambda: watched.tokens("stalled") == ["fence"])
        watched.journal.append((), "fence again")
        watched.journal.append([record(1)], "add")
        watched.wait(lambda: watched.tokens("stalled") == ["fence", "add"])
        assert watched.tokens("completed") == []
        disk.full = False
        watched.wait(lambda: watched.tokens("completed") == ["fence again"])
    assert entries(tmp_path) == [0, 1]


def test_a_journal_releases_the_callers_buffers_while_it_has_no_space(tmp_path: Path) -> None:
    """A checkpoint, which may make room, waits for nothing else than `written`."""
    disk = SmallDisk()
    with running(tmp_path, disk, preallocate_bytes=4096) as watched:
        disk.full = True
        arena = bytearray(record(0, b"x" * (2 << 20)))
        watched.journal.append([memoryview(arena)], "add")
        watched.wait(lambda: watched.journal.written == 1)
        arena[:] = bytes(len(arena))
        disk.full = False
        watched.wait_for("resumed")
        watched.journal.append((), "force")
        watched.wait(lambda: "force" in watched.tokens("completed"))
    (read,) = [r for batch in replay(tmp_path, OsFs(), ZERO_MARK) for r in batch]
    assert read.body.endswith(b"x" * 100)
    assert watched.journal.written == watched.journal.appended


def test_a_partly_written_group_is_written_again_at_the_same_offset(tmp_path: Path) -> None:
    disk = SmallDisk("write_all", half=True)
    with running(tmp_path, disk) as watched:
        disk.full = True
        watched.journal.append([record(0, b"whole")], "add")
        watched.wait_for("stalled")
        disk.full = False
        watched.wait_for("resumed")
    assert entries(tmp_path) == [0]


def test_a_journal_starts_without_space_for_its_file(tmp_path: Path) -> None:
    disk = SmallDisk()
    disk.full = True
    with running(tmp_path, disk) as watched:
        assert watched.journal.mark() == ZERO_MARK
        watched.journal.append([record(0)], "add")
        watched.wait(lambda: watched.tokens("stalled") == ["add"])
        assert len(journal_ids(OsFs(), tmp_path)) <= 1  # that of the attempt under way
        disk.full = False
        watched.wait_for("resumed")
        assert watched.journal.mark().journal_id == NOW_MS + 1
    assert entries(tmp_path) == [0]


def test_the_current_file_keeps_growing_while_there_is_no_space_for_the_next(tmp_path: Path) -> None:
    disk = SmallDisk("write")
    with running(tmp_path, disk, size_bytes_max=4096) as watched:
        disk.full = True
        for i in range(3):
            watched.journal.append([record(i, bytes(5000))], i)
            watched.wait(lambda i=i: i in watched.tokens("completed"))
        eventually(lambda: len(journal_ids(OsFs(), tmp_path)) == 1, "the file without room is gone again")
        disk.full = False
        watched.journal.append([record(3)], 3)
        watched.wait(lambda: 3 in watched.tokens("completed"))
    assert len(journal_ids(OsFs(), tmp_path)) == 2
    assert entries(tmp_path) == [0, 1, 2, 3]


def test_the_last_blocks_are_used_where_the_whole_reserve_does_not_fit(tmp_path: Path) -> None:
    class AlmostFull(OsFs):
        largest = 1 << 30

        def allocate(self, fd: int, offset: int, size_bytes: int) -> None:
            if size_bytes > self.largest:
                raise OSError(errno.ENOSPC, "no room")
            super().allocate(fd, offset, size_bytes)

    disk = AlmostFull()
    with running(tmp_path, disk, preallocate_bytes=16 << 20) as watched:
        disk.largest = 4 << 20
        watched.journal.append([record(0, bytes(3 << 20))], "add")
        watched.wait(lambda: watched.tokens("completed") == ["add"])
        assert watched.tokens("stalled") == []


def test_a_stalled_journal_stops_without_acknowledging_its_waiting_records(tmp_path: Path) -> None:
    disk = SmallDisk()
    with running(tmp_path, disk, preallocate_bytes=4096) as watched:
        watched.journal.append([record(0)], "first")
        watched.wait(lambda: watched.tokens("completed") == ["first"])
        disk.full = True
        watched.journal.append([record(1, bytes(2 << 20))], "second")
        watched.wait_for("stalled")
    assert watched.tokens("completed") == ["first"]
    assert entries(tmp_path) == [0]


@pytest.mark.parametrize("number", [errno.EIO, errno.EROFS])
def test_any_other_failure_is_final(tmp_path: Path, number: int) -> None:
    disk = SmallDisk(number=number)
    with running(tmp_path, disk) as watched:
        disk.full = True
        watched.journal.append([record(0)], "add")
        watched.wait_for("failed")
        disk.full = False
        watched.journal.append([record(1)], "next")
    assert [what for what, _ in watched.told] == ["failed"]

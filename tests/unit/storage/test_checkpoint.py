"""A checkpoint may be cut short or fail at any step: what was acknowledged is never lost."""

import asyncio
import errno
import shutil
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from bkctl.formats.index import entry_key
from bkctl.formats.small_files import LogMark
from bkctl.storage.checkpoint import Checkpointer
from bkctl.storage.entry_log_writer import EntryLogWriter
from bkctl.storage.index import LedgersIndex, LocationsIndex
from bkctl.storage.journal.files import journal_ids
from tests.support.polling import eventually_async
from tests.unit.storage.faulty_fs import FaultyFs
from tests.unit.storage.small_bookie import KEY, Bookie, entry_of, opened

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True, params=[False, True], ids=["copied", "left in journals"])
def _entries_stay(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Bookie, "entries_stay", request.param)


async def fill(bookie: Bookie) -> None:
    """Two rounds with a checkpoint in between, so that there is something to go back to."""
    for entry_id in range(8):
        for ledger_id in (1, 2, 3):
            bookie.add(entry_of(ledger_id, entry_id))
    await bookie.acknowledged()
    await bookie.checkpointer.checkpoint()
    for entry_id in range(8, 14):
        for ledger_id in (1, 2, 4):
            bookie.add(entry_of(ledger_id, entry_id))
    bookie.add(entry_of(1, 3, mark=7))  # again, with other bytes
    bookie.fence(2)
    bookie.fence(3)  # a ledger without new entries
    bookie.set_explicit_lac(1, entry_key(1, 13) + b"digest")
    await bookie.acknowledged()


def check(bookie: Bookie) -> None:
    for ledger_id, entry_ids in ((1, range(14)), (2, range(14)), (3, range(8)), (4, range(8, 14))):
        for entry_id in entry_ids:
            mark = 7 if (ledger_id, entry_id) == (1, 3) else 0
            assert bookie.read(ledger_id, entry_id) == entry_of(ledger_id, entry_id, mark=mark)
        directory = bookie.storage.directory_for(ledger_id)
        assert list(directory.loader.load_entry_ids(ledger_id)) == list(entry_ids)
        descriptor = bookie.storage.ledger(ledger_id)
        assert descriptor is not None
        assert descriptor.fenced is (ledger_id in (2, 3))
        assert descriptor.master_key == KEY
        assert descriptor.explicit_lac == (entry_key(1, 13) + b"digest" if ledger_id == 1 else None)


@pytest.fixture
def fs(monkeypatch: pytest.MonkeyPatch) -> FaultyFs:
    """A disk whose steps include the writes of RocksDB, which are not forced either."""
    disk = FaultyFs()

    def with_step(method: Callable[..., Any]) -> Callable[..., Any]:
        def stepped(*args: Any) -> Any:
            disk.step()
            return method(*args)

        return stepped

    for index, names in (
        (LocationsIndex, ("put", "delete_ledgers", "sync")),
        (LedgersIndex, ("write", "sync")),
    ):
        for name in names:
            method = getattr(index, name) if name != "sync" else lambda self: None
            monkeypatch.setattr(index, name, with_step(method))
    return disk


def fingerprint(root: Path) -> dict[str, bytes]:
    return {str(path.relative_to(root)): path.read_bytes() for path in root.rglob("*") if path.is_file()}


@pytest.mark.fault("F05", "F06")
@pytest.mark.system
async def test_a_crash_between_any_two_steps_loses_nothing(tmp_path: Path, fs: FaultyFs) -> None:
    """Come up on the disk as a kill and as a power loss before each step of a checkpoint leave it."""
    root = tmp_path / "bookie"
    images: list[Path] = []
    seen: list[dict[str, bytes]] = []
    steps = 0

    def take_images() -> None:
        nonlocal steps
        steps += 1
        killed, lost = tmp_path / f"killed-{steps}", tmp_path / f"lost-{steps}"
        shutil.copytree(root, killed)
        fs.power_loss_image(root, lost)
        for image in (killed, lost):
            found = fingerprint(image)
            if found not in seen:
                seen.append(found)
                images.append(image)

    with opened(root, fs) as bookie:
        await fill(bookie)
        fs.before_step = take_images
        await bookie.checkpointer.checkpoint()
        take_images()
        fs.before_step = lambda: None
    assert steps > 20, "the steps of a checkpoint were not seen"
    assert len(images) > 20
    for image in images:
        with opened(image, fs) as bookie:
            check(bookie)


async def test_a_checkpoint_that_fails_at_any_step_moves_no_mark_and_loses_nothing(
    tmp_path: Path, fs: FaultyFs
) -> None:
    """One bookie, one failure per checkpoint, each one step later; two directories, one of them fails."""
    expected = {}
    failures = 0
    with opened(tmp_path, fs, directory_count=2) as bookie:
        first, second = bookie.storage.directories
        second.thread = first.thread  # one step at a time
        for fail_at in range(1, 80):
            for ledger_id in (1, 2):
                entry = entry_of(ledger_id, fail_at)
                bookie.add(entry)
                expected[ledger_id, fail_at] = entry
            bookie.set_explicit_lac(1, entry_key(1, fail_at))
            await bookie.acknowledged()
            steps = 0

            def fail() -> None:
                nonlocal steps
                steps += 1
                if steps == fail_at:  # noqa: B023  # called within this turn only
                    raise OSError("injected")

            mark_before = bookie.mark_on_disk()
            fs.before_step = fail
            try:
                await bookie.checkpointer.checkpoint()
                failed = False
            except OSError:
                failed = True
            fs.before_step = lambda: None
            clean = all(directory.flushing is None for directory in bookie.storage.directories)
            assert clean or bookie.mark_on_disk() == mark_before, "the mark passed a failed flush"
            failures += failed
            if steps < fail_at:
                break
        else:
            raise AssertionError("a checkpoint has more steps than expected")
        assert failures > 15
        await bookie.checkpointer.checkpoint()
        assert all(directory.flushing is None for directory in bookie.storage.directories)
    with opened(tmp_path, fs, directory_count=2) as bookie:
        for (ledger_id, entry_id), entry in expected.items():
            assert bookie.read(ledger_id, entry_id) == entry
        descriptor = bookie.storage.ledger(1)
        assert descriptor is not None
        assert descriptor.explicit_lac == entry_key(1, fail_at)


async def test_t1_a_checkpoint_without_entries_still_stores_fence_key_and_explicit_lac(
    tmp_path: Path, fs: FaultyFs
) -> None:
    """1. Entries, checkpoint. 2. Fence and LAC alone, checkpoint. 3. A restart that replays nothing."""
    with opened(tmp_path, fs) as bookie:
        bookie.add(entry_of(5, 0))
        await bookie.acknowledged()
        await bookie.checkpointer.checkpoint()
        bookie.fence(5)
        bookie.set_explicit_lac(5, b"packet")
        bookie.storage.directory_for(6).create_ledger(6, KEY)
        await bookie.acknowledged()
        mark = bookie.journal.mark()
        await bookie.checkpointer.checkpoint()
        assert bookie.mark_on_disk() == mark
    with opened(tmp_path, fs) as bookie:
        descriptor, created = bookie.storage.ledger(5), bookie.storage.ledger(6)
        assert descriptor is not None
        assert created is not None
        assert (descriptor.fenced, descriptor.explicit_lac, created.master_key) == (True, b"packet", KEY)


async def test_t1_a_checkpoint_without_new_entries_first_repeats_a_failed_flush(
    tmp_path: Path, fs: FaultyFs
) -> None:
    with opened(tmp_path, fs) as bookie:
        bookie.add(entry_of(5, 0))
        await bookie.acknowledged()

        def fail() -> None:
            raise OSError("injected")

        fs.before_step = fail
        with pytest.raises(OSError, match="injected"):
            await bookie.checkpointer.checkpoint()
        fs.before_step = lambda: None
        assert bookie.read(5, 0) == entry_of(5, 0)  # from the cache that could not be flushed
        await bookie.checkpointer.checkpoint()
        assert bookie.mark_on_disk() == bookie.journal.mark()
        (location,) = bookie.storage.directories[0]._locations.get([entry_key(5, 0)])
        assert location is not None


async def test_journals_behind_the_mark_are_deleted_and_the_mark_names_one_that_exists(
    tmp_path: Path, fs: FaultyFs
) -> None:
    with opened(tmp_path, fs) as bookie:
        for _ in range(3):
            await fill(bookie)
            await bookie.checkpointer.checkpoint()
            mark = bookie.mark_on_disk()
            assert journal_ids(fs, bookie.journal_directory)[0] == mark.journal_id
            assert mark == bookie.journal.mark()


async def test_capacity_is_announced_before_the_flush_ends_and_adds_continue(
    tmp_path: Path, fs: FaultyFs
) -> None:
    with opened(tmp_path, fs) as bookie:
        directory = bookie.storage.directories[0]
        bookie.add(entry_of(1, 0))
        await bookie.acknowledged()

        def resume_writers() -> None:
            if directory.active.used == 0:
                assert directory.flushing is not None
                bookie.add(entry_of(1, 1))

        await bookie.checkpointer.checkpoint(resume_writers)
        assert directory.active.last_entry == {1: 1}
        assert [bookie.read(1, entry_id) for entry_id in (0, 1)] == [entry_of(1, 0), entry_of(1, 1)]


async def test_capacity_is_freed_gradually_during_a_flush(
    tmp_path: Path, fs: FaultyFs, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Adds that are faster than the disk wait for each step. A flush that hangs releases the rest."""
    with opened(tmp_path, fs) as bookie:
        (directory,) = bookie.storage.directories
        may_end, flush, loop = threading.Event(), directory.flush, asyncio.get_running_loop()
        entry_id = synced_bytes = 0

        def fill() -> None:
            nonlocal entry_id
            while directory.has_capacity(4000) and not may_end.is_set():
                bookie.add(entry_of(1, entry_id, size=1300))
                entry_id += 1

        def slow_flush() -> None:
            may_end.wait(60)
            flush()

        fill()
        await bookie.acknowledged()  # it takes time, and the clock is frozen below
        now_s, flushed_bytes = loop.time(), directory.active.load_bytes
        monkeypatch.setattr(directory, "flush", slow_flush)
        monkeypatch.setattr(type(directory), "synced_bytes", property(lambda _: synced_bytes))
        monkeypatch.setattr(loop, "time", lambda: now_s)
        checkpoint = asyncio.create_task(bookie.checkpointer.checkpoint(fill))
        while directory.flushing is None:  # a thread checks the directories first
            await asyncio.sleep(0)
        filled = []
        for took_s, progress in ((0, 0), (0.1, 0.2), (0.1, 0.6), (1, 0.6), (1, 0.6)):
            synced_bytes = int(progress * flushed_bytes)
            for _ in range(25):  # a jump of the clock would be a pause of the process
                now_s += took_s / 25
                for _ in range(20):  # turns of the loop: its timers are due by this clock
                    await asyncio.sleep(0)
            filled.append(directory.active.load_bytes / directory.active.capacity)
        monkeypatch.undo()
        may_end.set()
        assert filled == pytest.approx([0.25, 0.4, 0.7, 0.85, 1.0], abs=0.02)
        await checkpoint
        assert bookie.read(1, entry_id - 1) == entry_of(1, entry_id - 1, size=1300)


async def test_a_request_before_the_rotation_causes_no_second_flush(tmp_path: Path, fs: FaultyFs) -> None:
    with opened(tmp_path, fs) as bookie:
        wanted = asyncio.Event()
        await Checkpointer(bookie.storage, [bookie.journal], fs, wanted.set, wanted=wanted).flush_caches()
        assert not wanted.is_set()


class SlowJournal:
    """A journal that has not yet written what it was given."""

    appended = 3
    written = 2

    def mark(self) -> LogMark:
        return LogMark(7, 512)

    def delete_before(self, mark: LogMark) -> list[int]:
        return []


async def test_an_arena_is_not_used_again_before_the_journals_wrote_it(tmp_path: Path, fs: FaultyFs) -> None:
    with opened(tmp_path, fs) as bookie:
        directory = bookie.storage.directories[0]
        bookie.add(entry_of(1, 0))
        journal = SlowJournal()
        checkpointer = Checkpointer(bookie.storage, [journal], fs)
        checkpoint = asyncio.create_task(checkpointer.checkpoint())
        await eventually_async(lambda: directory.flushing is not None, "the rotation")
        await asyncio.sleep(0.05)  # a checkpoint that did not wait for the journal would finish now
        assert directory.flushing is not None
        assert not directory.rotate()
        journal.written = 3
        await checkpoint
        assert directory.flushing is None


async def test_a_cancelled_checkpoint_is_finished_by_the_next(tmp_path: Path, fs: FaultyFs) -> None:
    with opened(tmp_path, fs) as bookie:
        bookie.add(entry_of(1, 0))
        await bookie.acknowledged()
        checkpoint = asyncio.create_task(bookie.checkpointer.checkpoint())
        await asyncio.sleep(0)
        checkpoint.cancel()
        with pytest.raises(asyncio.CancelledError):
            await checkpoint
        await bookie.checkpointer.checkpoint()
        assert bookie.storage.directories[0].flushing is None
        assert bookie.mark_on_disk() == bookie.journal.mark()
        assert bookie.read(1, 0) == entry_of(1, 0)


@pytest.mark.parametrize("is_full", [False, True])
async def test_the_longest_journal_after_a_deferred_mark_is_replayed_even_on_a_full_disk(
    tmp_path: Path, fs: FaultyFs, monkeypatch: pytest.MonkeyPatch, is_full: bool
) -> None:
    monkeypatch.setattr(Bookie, "journal_bytes_max", 1 << 30)
    entries: list[bytes] = []

    async def fill_cache() -> None:
        while directory.has_capacity(4 + len(entry := entry_of(1, len(entries), size=10_000))):
            bookie.add(entry)
            entries.append(entry)
        await bookie.acknowledged()

    with opened(tmp_path / "bookie", fs) as bookie:
        (directory,) = bookie.storage.directories
        await bookie.checkpointer.checkpoint()
        mark = bookie.mark_on_disk()
        while bookie.checkpointer.can_defer_marks:
            await fill_cache()
            await bookie.checkpointer.flush_caches()
        assert entries
        await fill_cache()
        assert directory.rotate()
        await fill_cache()
        assert bookie.mark_on_disk() == mark
        fs.power_loss_image(tmp_path / "bookie", tmp_path / "image")
    if is_full:
        monkeypatch.setattr(EntryLogWriter, "append", Mock(side_effect=OSError(errno.ENOSPC, "full")))
    with opened(tmp_path / "image", fs) as bookie:
        assert [bookie.read(1, entry_id) for entry_id in range(len(entries))] == entries

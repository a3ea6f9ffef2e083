"""Indexes of locations are rewritten at the asked-for intervals, beside everything else, until a stop."""

import asyncio
import errno
import random
import threading
from collections.abc import Callable
from dataclasses import replace
from itertools import islice
from pathlib import Path
from typing import Any

import pytest

from bkctl.config.bookie import load_bookie_settings
from bkctl.config.fields import is_auto
from bkctl.errors import BadInputError
from bkctl.formats.index import entry_key
from bkctl.server.disk_monitor import DirectoryReport, DirectoryRole, DirectoryState
from bkctl.server.gc.index_compaction import IndexCompaction
from bkctl.storage.device.directory_io import DirectoryIo
from bkctl.storage.device.scheduler import Scheduler
from bkctl.storage.directory_files import DirectoryFiles, DirectorySettings
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.disk_executor import DiskExecutor
from bkctl.storage.fs import OsFs
from bkctl.storage.index import open_indexes
from bkctl.storage.index.database import new_block_cache
from tests.support.polling import eventually_async


class Directory:
    def __init__(self, work: Callable[[], bool | None] = lambda: None) -> None:
        self.io = DirectoryIo(Scheduler(), lambda: 0)
        self.count = 0
        self.offline = False
        self.thread = ""
        self._work = work

    def compact_indexes(self):
        self.count += 1
        self.thread = threading.current_thread().name
        while self._work():
            yield True


class Storage:
    def __init__(self, *directories: Directory) -> None:
        self.directories = directories
        self.new_pool, self.shared_pool = DiskExecutor, DiskExecutor(1, "shared")


def paths_of(storage: Any) -> list[Path]:
    return [Path(f"/index-{number}/current/locations") for number in range(len(storage.directories))]


async def compacting(storage: Any, interval_s: float, until: Callable[[], bool]) -> None:
    compaction = IndexCompaction(storage, paths_of(storage), interval_s, list)
    task = asyncio.get_running_loop().create_task(compaction.run())
    try:
        await eventually_async(until)
    finally:
        task.cancel()
        await compaction.close()


def test_every_directory_is_compacted_periodically_on_a_thread() -> None:
    one, other = Directory(), Directory()
    asyncio.run(compacting(Storage(one, other), 0.001, lambda: min(one.count, other.count) >= 3))
    assert one.thread.startswith("index-compaction")


def test_an_offline_directory_is_not_compacted() -> None:
    offline, online = Directory(), Directory()
    offline.offline = True
    asyncio.run(compacting(Storage(offline, online), 0.001, lambda: online.count >= 3))
    assert offline.count == 0


def test_a_failed_compaction_is_logged_and_repeated_after_the_interval(
    caplog: pytest.LogCaptureFixture,
) -> None:
    def fail() -> None:
        raise OSError(errno.EIO, "index /x/locations: no room")

    failing, other = Directory(fail), Directory()
    asyncio.run(compacting(Storage(failing, other), 0.001, lambda: min(failing.count, other.count) >= 2))
    assert "was not compacted" in caplog.text


def test_the_interval_is_randomly_extended_to_at_most_twice_its_length(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    slept = []

    async def wait_for(_changed: asyncio.Event, seconds: float) -> None:
        slept.append(seconds)
        if len(slept) == 200:
            raise asyncio.CancelledError

    async def run() -> None:
        compaction = IndexCompaction(Storage(), [], 100, list)  # type: ignore[arg-type]
        with pytest.raises(asyncio.CancelledError):
            await compaction.run()
        await compaction.close()

    monkeypatch.setattr("bkctl.server.gc.index_compaction.wait_for", wait_for)
    monkeypatch.setattr(random, "random", iter([i / 200 for i in range(200)]).__next__)
    asyncio.run(run())
    assert (min(slept), max(slept)) == (100, 100 * (1 + 199 / 200))


ROOMY = DirectoryReport("/index-0", DirectoryRole.INDEX, DirectoryState.WRITABLE, 1 << 30, 200 << 20, 0)
TIGHT = replace(ROOMY, usable_bytes=50 << 20)
FULL = replace(TIGHT, state=DirectoryState.FULL)


@pytest.mark.instant
@pytest.mark.parametrize(
    ("interval_s", "disk", "state", "expected_s"),
    [
        (None, ROOMY, "has garbage", [10, 312, 614]),
        (None, ROOMY, "is clean", []),
        (None, TIGHT, "has garbage", []),
        (None, FULL, "has garbage", [10, 33, 56]),
        (None, FULL, "fails", [10, 83, 156]),
        (None, replace(FULL, role=DirectoryRole.LEDGERS), "has garbage", []),
        (None, replace(FULL, usable_bytes=1 << 20), "has garbage", []),
        (0, ROOMY, "has garbage", []),
        (-1, ROOMY, "has garbage", []),
    ],
)
async def test_without_an_interval_garbage_is_purged_in_a_bounded_share_of_the_time_if_that_fits(
    monkeypatch, interval_s, disk, state, expected_s
):
    loop, started_s, directory = asyncio.get_running_loop(), [], Directory()
    zero_s = loop.time()
    directory.has_index_garbage, directory.rewritten_index_bytes_max = state != "is clean", lambda: 100 << 20

    async def run_in(_thread, call, *_arguments, **_options):
        if getattr(call, "func", None) is not next:
            return call()
        started_s.append(loop.time() - zero_s)
        await asyncio.sleep(2.95)
        if state == "fails":
            raise OSError(errno.ENOSPC, "full")
        return None

    monkeypatch.setattr("bkctl.server.gc.index_compaction.run_in", run_in)
    storage = Storage(directory)
    compaction = IndexCompaction(storage, paths_of(storage), interval_s, lambda: [disk])
    task = loop.create_task(compaction.run())
    await asyncio.sleep(700)
    task.cancel()
    await compaction.close()
    assert started_s[:3] == pytest.approx(expected_s, abs=2)


def test_an_operator_compacts_one_index_once() -> None:
    begun, go_on = threading.Event(), threading.Event()

    def work() -> None:
        begun.set()
        assert go_on.wait(60)

    async def run() -> None:
        one, other = Directory(), Directory(work)
        storage: Any = Storage(one, other)
        paths = paths_of(storage)
        compaction = IndexCompaction(storage, paths, -1, list)
        compaction.start(paths[1:])
        await asyncio.to_thread(begun.wait, 60)
        compaction.start(paths)  # one of them is under way
        assert compaction.in_progress == set(paths)
        go_on.set()
        await eventually_async(lambda: not compaction.in_progress, "the compactions end")
        await compaction.close()
        assert (one.count, other.count) == (1, 1)

    asyncio.run(run())


def test_a_stop_signals_the_running_compaction_to_end() -> None:
    begun = threading.Event()

    def work() -> bool:
        begun.set()
        return True  # another range follows

    asyncio.run(compacting(Storage(Directory(work)), 0.001, begun.is_set))


def stored(tmp_path: Path, ledger_count: int) -> tuple[DirectoryStorage, Path, Callable[[], None]]:
    ledgers, locations = open_indexes(tmp_path, new_block_cache(8 << 20))
    for ledger_id in range(ledger_count):
        locations.put([entry_key(ledger_id, i) for i in range(2000)], range(5000, 7000))
    settings = DirectorySettings(tmp_path, 1 << 20, 1 << 20, 0, 1 << 20)
    storage = DirectoryStorage(
        settings, DirectoryFiles.open(settings, OsFs(), ledgers, locations), DiskExecutor
    )

    def close() -> None:
        storage.close()
        ledgers.close()
        locations.close()

    return storage, tmp_path / "locations", close


@pytest.mark.slow
@pytest.mark.parametrize("known", [0, 1, 3, 200])
def test_deleted_entries_free_their_space_and_the_rest_stays(tmp_path: Path, known: int) -> None:
    def table_bytes() -> int:
        return sum(path.stat().st_size for path in database.glob("*.sst"))

    storage, database, close = stored(tmp_path, 50)
    for ledger_id in range(known):
        storage.create_ledger(ledger_id, b"")
    list(storage.compact_indexes())
    before = table_bytes()
    storage._locations.delete_ledgers(range(10, 40))
    list(storage.compact_indexes())
    assert table_bytes() < before * 0.6
    keys = [entry_key(i, 7) for i in range(50)]
    assert [storage._locations.get([key]) != [None] for key in keys] == [not 10 <= i < 40 for i in range(50)]
    close()


def test_a_stop_skips_the_remaining_slices(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    storage, _, close = stored(tmp_path, 0)
    for ledger_id in range(1000):
        storage.create_ledger(ledger_id, b"")
    slices: list[tuple[bytes | None, bytes | None]] = []

    def compact(first: bytes | None, end: bytes | None) -> None:
        slices.append((first, end))

    monkeypatch.setattr(storage._locations, "compact", compact)
    storage._locations.estimated_count = 10**9
    list(storage.compact_indexes())
    assert (slices[0][0], slices[-1][1]) == (None, None)
    assert [end for _, end in slices[:-1]] == [first for first, _ in slices[1:]]
    assert 60 <= len(slices) <= 64
    slices.clear()
    list(islice(storage.compact_indexes(), 5))
    assert len(slices) == 5
    close()


def test_the_interval_is_not_below_that_of_collections() -> None:
    """As upstream; 0 and less switch it off."""
    assert is_auto(load_bookie_settings(None, {}).index_compaction_interval_s)
    settings = {"entryLocationCompactionInterval": "600"}
    assert load_bookie_settings(None, settings).index_compaction_interval_s == 600
    assert (
        load_bookie_settings(None, {"entryLocationCompactionInterval": "0"}).index_compaction_interval_s == 0
    )
    with pytest.raises(
        BadInputError, match=r"entryLocationCompactionInterval .* must not be below gcWaitTime"
    ):
        load_bookie_settings(None, {"entryLocationCompactionInterval": "599"})

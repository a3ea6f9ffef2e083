"""Indexes of locations are rewritten at the asked-for intervals, beside everything else, until a stop."""

import asyncio
import errno
import random
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from bkctl.config.bookie import load_bookie_settings
from bkctl.errors import BadInputError
from bkctl.formats.index import entry_key
from bkctl.server.gc.index_compaction import IndexCompaction
from bkctl.storage.directory_storage import DirectoryFiles, DirectorySettings, DirectoryStorage
from bkctl.storage.disk_executor import DiskExecutor
from bkctl.storage.fs import OsFs
from bkctl.storage.index import open_indexes
from bkctl.storage.index.database import new_block_cache


class Directory:
    def __init__(self, work: Callable[[threading.Event], None] = lambda stopped: None) -> None:
        self.count = 0
        self.offline = False
        self.thread = ""
        self._work = work

    def compact_locations(self, stopped: threading.Event) -> None:
        self.count += 1
        self.thread = threading.current_thread().name
        self._work(stopped)


class Storage:
    def __init__(self, *directories: Directory) -> None:
        self.directories = directories
        self.new_pool, self.shared_pool = DiskExecutor, DiskExecutor(1, "shared")


def paths_of(storage: Any) -> list[Path]:
    return [Path(f"/index-{number}/locations") for number in range(len(storage.directories))]


async def compacting(storage: Any, interval_s: float, until: Callable[[], bool]) -> None:
    compaction = IndexCompaction(storage, paths_of(storage), interval_s)
    task = asyncio.get_running_loop().create_task(compaction.run())
    try:
        async with asyncio.timeout(60):
            while not until():
                await asyncio.sleep(0.001)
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
    def fail(_stopped: threading.Event) -> None:
        raise OSError(errno.EIO, "index /x/locations: no room")

    failing, other = Directory(fail), Directory()
    asyncio.run(compacting(Storage(failing, other), 0.001, lambda: min(failing.count, other.count) >= 2))
    assert "was not compacted" in caplog.text


def test_the_interval_is_randomly_extended_to_at_most_twice_its_length(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    slept = []

    async def sleep(seconds: float) -> None:
        slept.append(seconds)
        if len(slept) == 200:
            raise asyncio.CancelledError

    async def run() -> None:
        compaction = IndexCompaction(Storage(), [], 100)  # type: ignore[arg-type]
        with pytest.raises(asyncio.CancelledError):
            await compaction.run()
        await compaction.close()

    monkeypatch.setattr(asyncio, "sleep", sleep)
    monkeypatch.setattr(random, "random", iter([i / 200 for i in range(200)]).__next__)
    asyncio.run(run())
    assert (min(slept), max(slept)) == (100, 100 * (1 + 199 / 200))


def test_an_operator_compacts_one_index_once() -> None:
    begun, go_on = threading.Event(), threading.Event()

    def work(_stopped: threading.Event) -> None:
        begun.set()
        assert go_on.wait(60)

    async def run() -> None:
        one, other = Directory(), Directory(work)
        storage: Any = Storage(one, other)
        paths = paths_of(storage)
        compaction = IndexCompaction(storage, paths, -1)
        compaction.start(paths[1:])
        await asyncio.to_thread(begun.wait, 60)
        compaction.start(paths)  # one of them is under way
        assert compaction.in_progress == set(paths)
        go_on.set()
        async with asyncio.timeout(60):
            while compaction.in_progress:
                await asyncio.sleep(0.001)
        await compaction.close()
        assert (one.count, other.count) == (1, 1)

    asyncio.run(run())


def test_a_stop_signals_the_running_compaction_to_end() -> None:
    begun = threading.Event()

    def work(stopped: threading.Event) -> None:
        begun.set()
        assert stopped.wait(60)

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


@pytest.mark.parametrize("known", [0, 1, 3, 200])
def test_deleted_entries_free_their_space_and_the_rest_stays(tmp_path: Path, known: int) -> None:
    def table_bytes() -> int:
        return sum(path.stat().st_size for path in database.glob("*.sst"))

    storage, database, close = stored(tmp_path, 50)
    for ledger_id in range(known):
        storage.create_ledger(ledger_id, b"")
    storage.compact_locations(threading.Event())
    before = table_bytes()
    storage._locations.delete_ledgers(range(10, 40))
    storage.compact_locations(threading.Event())
    assert table_bytes() < before * 0.6
    keys = [entry_key(i, 7) for i in range(50)]
    assert [storage._locations.get([key]) != [None] for key in keys] == [not 10 <= i < 40 for i in range(50)]
    close()


def test_a_stop_skips_the_remaining_slices(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    storage, _, close = stored(tmp_path, 0)
    for ledger_id in range(1000):
        storage.create_ledger(ledger_id, b"")
    stopped = threading.Event()
    slices: list[tuple[bytes | None, bytes | None]] = []

    def compact(first: bytes | None, end: bytes | None) -> None:
        slices.append((first, end))
        if len(slices) == 5 and stop:
            stopped.set()

    monkeypatch.setattr(storage._locations, "compact", compact)
    stop = False
    storage.compact_locations(stopped)
    assert (slices[0][0], slices[-1][1]) == (None, None)
    assert [end for _, end in slices[:-1]] == [first for first, _ in slices[1:]]
    assert 60 <= len(slices) <= 64
    slices.clear()
    stop = True
    storage.compact_locations(stopped)
    assert len(slices) == 5
    close()


def test_the_interval_is_not_below_that_of_collections() -> None:
    """As upstream; 0 and less switch it off."""
    assert load_bookie_settings(None, {}).index_compaction_interval_s == -1
    settings = {"entryLocationCompactionInterval": "600"}
    assert load_bookie_settings(None, settings).index_compaction_interval_s == 600
    assert (
        load_bookie_settings(None, {"entryLocationCompactionInterval": "0"}).index_compaction_interval_s == 0
    )
    with pytest.raises(
        BadInputError, match=r"entryLocationCompactionInterval .* must not be below gcWaitTime"
    ):
        load_bookie_settings(None, {"entryLocationCompactionInterval": "599"})

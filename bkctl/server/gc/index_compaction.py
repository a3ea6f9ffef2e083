"""Compacts the indexes, so that deleted ledgers cost neither space nor time.

RocksDB compacts automatically only where there are many writes. In an index that only shrinks, the deleted
entries remain indefinitely, and every read has to skip them. Unless the operator has set an interval, an
index is therefore compacted soon after deletions, for a bounded share of the time.

Source: upstream GarbageCollectorThread, EntryLocationIndex. Upstream suspends garbage collection meanwhile.
"""

import asyncio
import logging
import random
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from bkctl.errors import CorruptDataError
from bkctl.runtime.tasks import wait_for
from bkctl.server.disk_monitor import DirectoryReport, DirectoryRole
from bkctl.storage.device.scheduler import IoClass
from bkctl.storage.device.turns import take_turn
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.disk_executor import DiskExecutor
from bkctl.storage.ledger_storage import LedgerStorage
from bkctl.storage.pools import Cancel, run_in

log = logging.getLogger(__name__)

_CHECK_INTERVAL_S = 10.0
_IDLE_FACTOR = 100  # an index is compacted again after this many times the duration of its last compaction
_IDLE_FACTOR_WHEN_FULL = 5
_FAILURE_S = 10.0  # is added to the duration of a failed compaction, to back off
_MEMTABLE_BYTES = 16 << 20  # a flushed memtable, and the preallocated write-ahead log of the next one


class IndexCompaction:
    """Compacts each index on its own thread: by itself in `run`, or on request with `start`.

    Compacting 3,000,000 entries, half of them deleted, takes 0.8 s.
    """

    def __init__(
        self,
        storage: LedgerStorage,
        paths: Sequence[Path],
        interval_s: float | None,
        disk_reports: Callable[[], Sequence[DirectoryReport]],
    ) -> None:
        """`paths` holds each ledger directory's locations index. `interval_s` is None for `auto`."""
        self.paths = paths
        self.in_progress: set[Path] = set()  # includes queued indexes
        self.count = 0  # compactions since startup
        self.last_s: float | None = None  # time.time() at the end of the last compaction
        self._storage = storage
        self._interval_s = interval_s
        self._disk_reports = disk_reports
        self._is_closed = False
        self._changed = asyncio.Event()
        self._threads: dict[DirectoryStorage, DiskExecutor] = {}
        self._attempts: dict[Path, tuple[float, float]] = {}  # the last one's end and duration
        self._requested: asyncio.Task[None] | None = None

    async def run(self) -> None:
        """Compact the indexes whenever they are due. An interval of 0 or less leaves that to RocksDB."""
        await asyncio.gather(self._compact_periodically(), *map(self._compact_after_deletions, self.paths))

    def set_interval(self, interval_s: float | None) -> None:
        """Change the interval. A different one begins now."""
        if interval_s != self._interval_s:
            self._interval_s = interval_s
            self._changed.set()

    async def _compact_periodically(self) -> None:
        """Compact after each interval plus up to 100% jitter, so that bookies do not compact together."""
        while not self._is_closed:
            self._changed.clear()
            interval_s = self._interval_s or 0
            await wait_for(self._changed, interval_s * (1 + random.random()) if interval_s > 0 else None)
            if not self._changed.is_set():
                await self._compact([path for path in self.paths if path not in self.in_progress])

    async def _compact_after_deletions(self, path: Path) -> None:
        while True:
            await asyncio.sleep(_CHECK_INTERVAL_S)
            if self._is_closed:
                return
            with suppress(OSError, CorruptDataError):  # the directory's own checks report it
                if self._interval_s is None and await self._is_due(path) and path not in self.in_progress:
                    await self._compact([path], logging.DEBUG)

    async def _is_due(self, path: Path) -> bool:
        directory, reports = self._directory_of(path), self._disk_reports()
        disk = next((each for each in reports if Path(each.path) == path.parents[1]), None)
        if disk is None or not directory.has_index_garbage:
            return False
        ended_s, took_s = self._attempts.get(path, (0.0, 0.0))
        idle_s = took_s * (_IDLE_FACTOR if disk.accepts_adds else _IDLE_FACTOR_WHEN_FULL)
        if asyncio.get_running_loop().time() < ended_s + idle_s or disk.usable_bytes < _MEMTABLE_BYTES:
            return False
        has_logs = any(each.role is DirectoryRole.LEDGERS and each.device == disk.device for each in reports)
        if not (disk.accepts_adds or has_logs):
            return True  # nothing else can free this disk, and the new tables may be far smaller than the old
        size = directory.rewritten_index_bytes_max
        size_bytes = await run_in(self._thread_of(directory), size, on_cancel=Cancel.ABANDON)
        return disk.usable_bytes >= size_bytes + _MEMTABLE_BYTES

    def _directory_of(self, path: Path) -> DirectoryStorage:
        return self._storage.directories[self.paths.index(path)]

    def _thread_of(self, directory: DirectoryStorage) -> DiskExecutor:
        if directory not in self._threads:
            self._threads[directory] = self._storage.new_pool(1, "index-compaction")
        return self._threads[directory]

    def start(self, paths: Collection[Path]) -> None:
        """Start compacting these indexes, except those already in progress."""
        if new := [path for path in paths if path not in self.in_progress]:
            self.in_progress.update(new)
            self._requested = asyncio.get_running_loop().create_task(self._after(self._requested, new))

    async def _after(self, last: asyncio.Task[None] | None, paths: Sequence[Path]) -> None:
        if last is not None:
            await last
        await self._compact(paths)

    async def _compact(self, paths: Sequence[Path], level: int = logging.INFO) -> None:
        self.in_progress.update(paths)
        now_s = asyncio.get_running_loop().time
        for path in paths:
            started_s, directory = now_s(), self._directory_of(path)
            if directory.offline or self._is_closed:
                self.in_progress.discard(path)
                continue
            penalty_s = 0.0
            try:
                await self._compact_ranges(directory)
            except (OSError, CorruptDataError) as error:  # the old files stay in place
                log.error("the index %s was not compacted: %s", path, error)
                penalty_s = _FAILURE_S
            else:
                self.count, self.last_s = self.count + 1, time.time()
                log.log(level, "the index %s was compacted in %.1f s", path, now_s() - started_s)
            finally:
                self.in_progress.discard(path)
                self._attempts[path] = now_s(), now_s() - started_s + penalty_s

    async def _compact_ranges(self, directory: DirectoryStorage) -> None:
        """Compact each key range in one turn, because RocksDB offers no smaller step."""
        thread, step = self._thread_of(directory), partial(next, directory.compact_indexes(), False)
        while True:
            async with take_turn(directory.io, IoClass.COMPACTION):
                if self._is_closed or not await run_in(thread, step, on_cancel=Cancel.ABANDON):
                    return

    def directories_changed(self) -> None:
        """Stop waiting for the directories that have gone offline."""
        for directory in [each for each in self._threads if each.offline]:
            self._threads.pop(directory).abandon()

    async def close(self) -> None:
        """Stop compacting, and wait until the current key range is finished."""
        if self._requested is not None:
            self._requested.cancel()
        self._is_closed = True
        self._changed.set()
        for thread in [*self._threads.values()]:
            stop = partial(thread.shutdown, cancel_futures=True)
            await run_in(self._storage.shared_pool, stop, on_cancel=Cancel.ABANDON)

"""Periodically compacts the locations indexes, so that deleted ledgers cost neither space nor time.

RocksDB compacts automatically only where there are many writes. In an index that only shrinks, deletion
markers remain for a long time, and every read has to skip them.

Source: upstream GarbageCollectorThread, EntryLocationIndex. Upstream suspends garbage collection meanwhile.
"""

import asyncio
import logging
import random
import threading
import time
from collections.abc import Collection, Sequence
from functools import partial
from pathlib import Path

from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.disk_executor import DiskExecutor
from bkctl.storage.ledger_storage import LedgerStorage
from bkctl.storage.pools import Cancel, run_in

log = logging.getLogger(__name__)


class IndexCompaction:
    """Compacts each index on its own thread: periodically in `run`, or on request with `start`.

    Compacting 3,000,000 entries, half of them deleted, takes 0.8 s.
    """

    def __init__(self, storage: LedgerStorage, paths: Sequence[Path], interval_s: float) -> None:
        """`paths` holds the path of each ledger directory's locations index."""
        self.paths = paths
        self.in_progress: set[Path] = set()  # includes queued indexes
        self.count = 0  # compactions since startup
        self.last_s: float | None = None  # time.time() at the end of the last compaction
        self._storage = storage
        self._interval_s = interval_s
        self._stop = threading.Event()
        self._threads: dict[DirectoryStorage, DiskExecutor] = {}
        self._requested: asyncio.Task[None] | None = None

    async def run(self) -> None:
        """Compact every `interval_s` plus up to 100% jitter, so that bookies do not compact together."""
        while True:
            await asyncio.sleep(self._interval_s * (1 + random.random()))
            await self._compact([path for path in self.paths if path not in self.in_progress])

    def start(self, paths: Collection[Path]) -> None:
        """Start compacting these indexes, except those already in progress."""
        if new := [path for path in paths if path not in self.in_progress]:
            self.in_progress.update(new)
            self._requested = asyncio.get_running_loop().create_task(self._after(self._requested, new))

    async def _after(self, last: asyncio.Task[None] | None, paths: Sequence[Path]) -> None:
        if last is not None:
            await last
        await self._compact(paths)

    async def _compact(self, paths: Sequence[Path]) -> None:
        self.in_progress.update(paths)
        for path in paths:
            started_s = time.monotonic()
            directory = self._storage.directories[self.paths.index(path)]
            if directory.offline:
                self.in_progress.discard(path)
                continue
            thread = self._threads.setdefault(directory, self._storage.new_pool(1, "index-compaction"))
            try:
                await run_in(thread, directory.compact_locations, self._stop, on_cancel=Cancel.ABANDON)
            except OSError as error:  # the old files stay in place
                log.error("the index %s was not compacted: %s", path, error)
            else:
                self.count, self.last_s = self.count + 1, time.time()
                log.info("the index %s was compacted in %.1f s", path, time.monotonic() - started_s)
            finally:
                self.in_progress.discard(path)

    def directories_changed(self) -> None:
        """Stop waiting for the directories that have gone offline."""
        for directory in [each for each in self._threads if each.offline]:
            self._threads.pop(directory).abandon()

    async def close(self) -> None:
        """Stop compacting, and wait until the current key range is finished."""
        if self._requested is not None:
            self._requested.cancel()
        self._stop.set()
        for thread in [*self._threads.values()]:
            stop = partial(thread.shutdown, cancel_futures=True)
            await run_in(self._storage.shared_pool, stop, on_cancel=Cancel.ABANDON)

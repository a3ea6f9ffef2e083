"""Runs a bookie's periodic disk checks, and acts on their results."""

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

from bkctl.config.bookie import BookieSettings
from bkctl.runtime import running_time
from bkctl.server.directories.directory_set import DirectorySet
from bkctl.server.directories.isolation import FailureIsolation
from bkctl.server.disk_monitor import DirectoryReport, DirectoryState
from bkctl.server.gc.collector import GarbageCollector
from bkctl.server.integrity.unclean_shutdown import mark_dirty
from bkctl.server.mode import BookieMode
from bkctl.storage.journal.files import read_last_marks
from bkctl.storage.journal.writer import Journal
from bkctl.storage.pools import Cancel, run_in, start_in

log = logging.getLogger(__name__)

_SLOW_CHECK_S = 10.0


class DiskChecks:
    """Checks the disks of one bookie as often as `ReadOnlyPolicy` demands. `fail` stops the bookie."""

    def __init__(
        self,
        settings: BookieSettings,
        directories: DirectorySet,
        journals: Sequence[Journal],
        *,
        isolation: FailureIsolation,
        collector: GarbageCollector,
        mode: BookieMode,
        fail: Callable[[BaseException], None],
    ) -> None:
        self._settings = settings
        self._directories = directories
        self._journals = journals
        self._isolation = isolation
        self._collector = collector
        self._mode = mode
        self._fail = fail
        self._policy = mode.policy
        self._storage = directories.disks.storage
        self._threads = directories.disks.threads
        self._wanted = asyncio.Event()
        self._dirty_marked = False

    def request(self) -> None:
        """Check the disks now, and discard the result of a check in progress."""
        self._wanted.set()

    async def run(self) -> None:
        """Check the disks until cancelled."""
        while True:
            self._mode.publish_soon()
            self._collector.update_disk_usage(self._policy.usage)
            with suppress(TimeoutError):
                async with asyncio.timeout(self._policy.next_check_s):
                    await self._wanted.wait()
            self._wanted.clear()
            if (reports := await self._check()) is None:
                continue
            self.apply(reports)
            if self._policy.full_journals:
                await run_in(self._storage.mark_thread, self.drop_journal_backups, on_cancel=Cancel.ABANDON)
            if not self._dirty_marked:
                await self.mark_dirty()

    async def _check(self) -> Sequence[DirectoryReport] | None:
        """Return the reports, or None if the directories have changed meanwhile."""
        check = start_in(self._threads.control, self._directories.disks.monitor.check)
        while not self._wanted.is_set():
            await running_time.wait([check], _SLOW_CHECK_S)
            if not check.done() or any(each.state is DirectoryState.FAILED for each in check.result()):
                await self._isolation.isolate_failures()
            if check.done():  # tested last, because a fast thread may finish before the first wait
                break
        return None if self._wanted.is_set() else check.result()

    def apply(self, reports: Sequence[DirectoryReport]) -> None:
        """Reject the adds for which these reports show no usable disk."""
        self._directories.apply_reports(reports)
        fatal = self._policy.apply_reports(reports)
        self._mode.apply()
        if fatal is not None:
            self._fail(OSError(fatal))

    def drop_journal_backups(self) -> None:
        """Delete the backups of journalMaxBackups on full disks. Blocks, so it runs on `mark_thread`."""
        for number in self._policy.full_journals:
            currents = self._storage.online_directories
            mark = read_last_marks(self._threads.fs, currents, number, len(self._journals))
            with suppress(OSError):  # a failed disk is reported elsewhere
                if dropped := self._journals[number].delete_before(mark, backups=False):
                    log.warning("deleted %d old journal files because the disk is full", len(dropped))

    async def mark_dirty(self) -> None:
        """Create the DIRTY files. Until a later check succeeds with that, no entry may be added."""
        currents, synced = self._storage.online_directories, self._settings.journal_sync
        mark = partial(mark_dirty, currents, self._threads.fs, synced=synced)
        try:
            await run_in(self._threads.control, mark, on_cancel=Cancel.ABANDON)
        except OSError as error:
            self._policy.set_reason("dirty", f"cannot mark the bookie as running: {error}")
        else:
            self._dirty_marked = True
            self._policy.set_reason("dirty", None)

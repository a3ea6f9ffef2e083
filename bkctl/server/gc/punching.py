"""Frees the garbage of one ledger directory with holes, before any compaction copies its logs."""

from collections.abc import Callable

from bkctl.errors import BkctlError
from bkctl.server.gc.sweeper import Shared, Sweeper
from bkctl.server.gc.thread import GcThread
from bkctl.storage.gc import ranking
from bkctl.storage.gc.directory import CompactionStoppedError, DirectoryCollector
from bkctl.storage.gc.ranking import Candidate
from bkctl.storage.gc.steps import Copied, Steps


class Punching:
    """Runs the steps of `storage.gc.holes` on the event loop. It must not overlap a compaction's step.

    Args:
        ratio: Returns the live share below which a log gets holes now; see `planner.holes_ratio`.
    """

    def __init__(
        self,
        shared: Shared,
        collector: DirectoryCollector,
        thread: GcThread,
        sweeper: Sweeper,
        ratio: Callable[[], float],
    ) -> None:
        self.is_running = False
        self._shared = shared
        self._collector = collector
        self._thread = thread
        self._sweeper = sweeper
        self._ratio = ratio
        self._steps: list[Steps[int]] = []

    def due_logs(self) -> list[Candidate]:
        """Return the logs that should get holes now, the sparsest first."""
        survey = self._sweeper.survey
        if survey is None or not survey.punchable or self._sweeper.failure:
            return []
        sparse = ranking.below(survey.punchable, self._ratio())
        return [each for each in sparse if each.log_id not in self._collector.sources]

    def interrupt(self) -> None:
        """Abort the work on the current logs, which loses no data."""
        for steps in self._steps:
            self._thread.interrupt(steps)

    async def run(self, *, awaits_clearance: bool) -> bool:
        """Punch the logs that are due, and update the survey. Return whether there were any.

        Raises OSError, BkctlError, CompactionStoppedError.
        """
        if not (due := self.due_logs()):
            return False
        self.is_running = True
        try:
            for each in sorted(due, key=self._needs_scan):
                await self._punch(each, yields=self._needs_scan(each))
            await self._sweeper.run(awaits_clearance=awaits_clearance)
        except BkctlError, OSError, CompactionStoppedError:
            await self._sweeper.run(awaits_clearance=False)
            raise
        finally:
            self.is_running = False
        return True

    def _needs_scan(self, log: Candidate) -> bool:
        return self._collector.needs_scan(log.log_id, log.usage)

    async def _punch_unscanned(self) -> None:
        """Punch the due logs that need no scan, because one on a busy bookie can outlast the free space."""
        if due := [each for each in self.due_logs() if not self._needs_scan(each)]:
            for each in due:
                await self._punch(each, yields=False)
            await self._sweeper.run(awaits_clearance=False)

    async def _punch(self, log: Candidate, *, yields: bool) -> None:
        if log.ratio >= self._ratio():  # a pause or the freed space has lowered it
            return
        shared, steps = self._shared, self._collector.punch(log.log_id)
        self._steps.append(steps)
        try:
            while isinstance(reached := await self._thread.advance(steps), Copied):
                if yields:
                    await self._punch_unscanned()
        except BkctlError, OSError, CompactionStoppedError:
            await self._thread.abandon(steps)
            raise
        finally:
            self._steps.remove(steps)
        if reached:
            shared.labels.note_change()
            shared.counters.reclaimed_bytes += reached
            shared.on_freed()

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
        self._steps: Steps[int] | None = None

    def due_logs(self) -> list[Candidate]:
        """Return the logs that should get holes now, the sparsest first."""
        survey = self._sweeper.survey
        if survey is None or not survey.punchable or self._sweeper.failure:
            return []
        sparse = ranking.below(survey.punchable, self._ratio())
        return [each for each in sparse if each.log_id not in self._collector.sources]

    def interrupt(self) -> None:
        """Abort the work on the current log, which loses no data."""
        if self._steps is not None:
            self._thread.interrupt(self._steps)

    async def run(self, *, awaits_clearance: bool) -> bool:
        """Punch the logs that are due, and update the survey. Return whether there were any.

        Raises OSError, BkctlError, CompactionStoppedError.
        """
        if not (due := self.due_logs()):
            return False
        self.is_running = True
        try:
            for each in due:
                if each.ratio < self._ratio():  # a pause or the freed space may have lowered it
                    await self._punch(each.log_id)
            await self._sweeper.run(awaits_clearance=awaits_clearance)
        except BkctlError, OSError, CompactionStoppedError:
            await self._sweeper.run(awaits_clearance=False)
            raise
        finally:
            self.is_running = False
        return True

    async def _punch(self, log_id: int) -> None:
        shared = self._shared
        steps = self._steps = self._collector.punch(log_id)
        try:
            while isinstance(reached := await self._thread.advance(steps), Copied):
                pass
        except BkctlError, OSError, CompactionStoppedError:
            await self._thread.abandon(steps)
            raise
        finally:
            self._steps = None
        if reached:
            shared.labels.note_change()
            shared.counters.reclaimed_bytes += reached
            shared.on_freed()

"""Describes the state of the garbage collector's parts for its status."""

from dataclasses import replace

from bkctl.config.bookie import BookieSettings
from bkctl.formats.entry_log import file_name
from bkctl.formats.space_obstacles import DISK_FULL
from bkctl.server.gc import planner
from bkctl.server.gc.attempts import LEDGERS
from bkctl.server.gc.deleted_search import DeletedSearch
from bkctl.server.gc.directories import Directories
from bkctl.server.gc.outlook import Circumstances, Outlook, outlook_of
from bkctl.server.gc.planner import MAJOR, MINOR
from bkctl.server.gc.policy import CompactionType
from bkctl.server.gc.remedy import describe_remedy
from bkctl.server.gc.schedule import now_s
from bkctl.server.gc.space import DirectorySpace, disk_uses
from bkctl.server.gc.status import GcPhase, GcStatus
from bkctl.server.gc.survey import Survey
from bkctl.server.gc.sweeper import Shared
from bkctl.server.gc.worker import DirectoryWorker


class Reporter:
    """Builds the status from memory, on the event loop.

    Attributes:
        settings: Those to which a remedy refers.
        skipped: Why the last requested compaction was skipped, or None.
    """

    def __init__(
        self,
        shared: Shared,
        directories: Directories,
        deleted: DeletedSearch,
        settings: BookieSettings,
        bookie_id: str,
    ) -> None:
        self.settings = settings
        self.skipped: str | None = None
        self._shared = shared
        self._directories = directories
        self._deleted = deleted
        self._bookie_id = bookie_id
        self._last_run_s: float | None = None

    def count_run(self) -> None:
        self._shared.counters.runs += 1
        self._last_run_s = now_s()

    def status(self, phase: GcPhase, *, is_requested: bool) -> GcStatus:
        shared, directories, workers = self._shared, self._directories, self._directories.workers
        shared.counters.minor_compactions = max(each.counts[MINOR] for each in directories.schedules)
        shared.counters.major_compactions = max(each.counts[MAJOR] for each in directories.schedules)
        compacting = [worker for worker in workers if worker.compaction is not None]
        sources = [
            each.collector.directory / file_name(i) for each in compacting for i in each.collector.sources
        ]
        surveys = [worker.sweeper.survey or Survey() for worker in workers]
        spaces = [*map(self._space_of, workers, directories.paths, strict=False)]
        return GcStatus(
            phase=phase,
            compaction=next((worker.compaction.kind for worker in workers if worker.compaction), None),
            current_log=sources[0] if sources else None,
            counters=shared.counters,
            last_run_s=None if self._last_run_s is None else now_s() - self._last_run_s,
            last_minor_s=self._since_compaction_s(MINOR),
            last_major_s=self._since_compaction_s(MAJOR),
            paused={kind: reasons for kind in CompactionType if (reasons := self._pause_reasons(kind))},
            damaged={
                worker.collector.directory / file_name(log_id): reason
                for worker, survey in zip(workers, surveys, strict=True)
                for log_id, reason in survey.corrupt.items()
            },
            logs=[survey.closed for survey in surveys],
            error=next(iter(shared.attempts.errors.values()), None),
            skipped=self.skipped,
            kept_logs=tuple(filter(None, (worker.collector.unindexed.warning for worker in workers))),
            retained_ledgers=sum(len(each.retained) for each in shared.bookie.storage.directories),
            grace_ledgers=len(shared.bookie.removals.deleted),
            grace_s=shared.policy.grace_s,
            is_requested=is_requested,
            next_run_s=self._deleted.due_in_s,
            disks=disk_uses(directories.reports, directories.disks, spaces),
        )

    def _since_compaction_s(self, kind: CompactionType) -> float | None:
        ends_s = (each.ended_s[kind] for each in self._directories.schedules if kind in each.ended_s)
        return min((now_s() - ended_s for ended_s in ends_s), default=None)

    def _pause_reasons(self, kind: CompactionType) -> list[str]:
        states = filter(None, (worker.state for worker in self._directories.workers))
        is_suspended = any(planner.is_suspended(self._shared.policy, state, kind) for state in states)
        return sorted(self._shared.paused[kind] | ({DISK_FULL} if is_suspended else set()))

    def _space_of(self, worker: DirectoryWorker, paths: tuple[str, str]) -> DirectorySpace:
        shared, directory, state, outlook = self._shared, worker.collector.directory, worker.state, Outlook()
        if state is not None:
            removals = shared.bookie.removals
            known = Circumstances(
                directory,
                worker.sweeper.survey or Survey(),
                error=shared.attempts.error_of(LEDGERS) or shared.attempts.error_of(str(directory)),
                kept_logs=worker.collector.unindexed.warning,
                moved_obstacle=shared.garbage.moved_obstacle,
                has_deletions=self._deleted.has_deletions,
                has_paused_deletions=shared.garbage.is_paused and bool(removals.deleted or removals.moved),
                added_bytes_per_s=shared.load.added_bytes_per_s / len(self._directories.workers),
                entry_bytes=worker.entry_bytes,
                next_collection_s=self._deleted.due_in_s,
            )
            outlook = outlook_of(shared.policy, state, known)
            if (obstacle := outlook.obstacle) and obstacle.settings:
                remedy = describe_remedy(self.settings, self._bookie_id, obstacle.settings)
                outlook = replace(outlook, obstacle=replace(obstacle, text=f"{obstacle.text}; {remedy}"))
        return DirectorySpace(*paths, worker.files, worker.sweeper.survey, outlook)

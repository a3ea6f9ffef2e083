"""The bookie's garbage collector, which connects its kinds of work and serves the operator's requests.

They run concurrently, so that nothing urgent waits behind throttled work:

- A *collection* searches for the ledgers that the metadata store no longer has (`deleted_search`), and then
  has every directory delete its dead entry logs (`sweeper`).
- The deletion of these ledgers at the end of their grace period (`grace_keeper`).
- The search for moved replicas, which verifies their entries on other bookies, and the poll for interrupted
  copies, whose parts count as moved replicas (`moved_search`).
- The holes and the compactions of each directory (`worker`).

A failed step is logged and retried; it never stops the bookie. A directory is skipped as soon as it goes
offline, even if its threads are blocked.

Source: upstream GarbageCollectorThread, GarbageCollectionStatus. Unlike upstream, one listing of the metadata
store serves all directories.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from pathlib import Path

from bkctl.config.bookie import BookieSettings
from bkctl.server.bookie import Bookie
from bkctl.server.disk_monitor import DirectoryReport
from bkctl.server.gc import planner
from bkctl.server.gc.attempts import Attempts
from bkctl.server.gc.deleted_search import DeletedSearch
from bkctl.server.gc.directories import Directories
from bkctl.server.gc.grace_keeper import GraceKeeper
from bkctl.server.gc.ledger_deletion import LedgerDeletion
from bkctl.server.gc.ledgers import GarbageLedgerFinder, GcRateLimits
from bkctl.server.gc.load import ClientLoad
from bkctl.server.gc.moved_search import MovedSearch
from bkctl.server.gc.planner import MAJOR, MINOR
from bkctl.server.gc.policy import CompactionType, GcPolicy
from bkctl.server.gc.reclaimable import Reclaimable, predict_reclaimable
from bkctl.server.gc.report import Reporter
from bkctl.server.gc.searches import Scope
from bkctl.server.gc.status import GcCounters, GcPhase, GcStatus
from bkctl.server.gc.sweeper import Shared
from bkctl.server.gc.worker import DirectoryWorker
from bkctl.server.tasks import Spawn
from bkctl.storage.checkpoint import Checkpointer, VolumeLabels
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.fs import Fs
from bkctl.storage.gc.log_usage import EntryLogMetadataStore

log = logging.getLogger(__name__)


class GarbageCollector:
    """Runs garbage collection for one bookie. Call its methods on the event loop.

    `run` is its background task, and `close` stops its threads. Each function in `on_freed` is called after
    space was freed.
    """

    def __init__(
        self,
        settings: BookieSettings,
        bookie: Bookie,
        garbage: GarbageLedgerFinder,
        checkpointer: Checkpointer,
        fs: Fs,
        *,
        open_metadata: Callable[[Path, Path], EntryLogMetadataStore],
        shared_fs: Fs,
        labels: VolumeLabels,
        spawn: Spawn,
        memory_bytes: int,
        bookie_id: str,
    ) -> None:
        """`open_metadata` opens an entry log metadata cache, given a ledger directory and its index.

        `shared_fs` is for work that spans directories, and does not wait for one that is offline.
        `memory_bytes` is what each directory may use to sort entries and to remember pieces for holes.
        """
        policy, counters = GcPolicy.of(settings), GcCounters()
        self.on_freed: list[Callable[[], None]] = []
        self._shared = shared = Shared(
            policy,
            bookie,
            garbage,
            LedgerDeletion(policy, bookie, garbage, checkpointer, counters, self._note_deleted),
            checkpointer,
            labels,
            Attempts(settings, bookie.storage, shared_fs, self._retry_soon),
            counters,
            ClientLoad(bookie.statistics, bookie.backpressure.waits),
            paused={kind: set() for kind in CompactionType},
            spawn=spawn,
            on_freed=self._note_freed,
        )
        self._request = asyncio.Lock()
        self._reclaimable: Sequence[Reclaimable] | None = None
        self._directories = directories = Directories(shared, settings, fs, open_metadata, memory_bytes)
        self._grace = GraceKeeper(shared, directories.workers, self._delete_expired, self._hand_off_expired)
        self._deleted = DeletedSearch(shared, directories, self._grace, self._forget_reclaimable)
        self._moved = MovedSearch(shared, directories, self._grace, self._request.locked)
        self._reporter = Reporter(shared, directories, self._deleted, settings, bookie_id)

    def _note_deleted(self, ledger_id: int) -> None:
        self._directories.note_deleted(ledger_id)

    def _retry_soon(self) -> None:
        self._deleted.retry_soon()

    async def _delete_expired(self) -> None:
        await self._deleted.delete_expired()

    async def _hand_off_expired(self) -> None:
        await self._moved.hand_off_expired()

    def _note_freed(self) -> None:
        for observer in self.on_freed:
            observer()

    def _forget_reclaimable(self) -> None:
        self._reclaimable = None

    @property
    def policy(self) -> GcPolicy:
        return self._shared.policy

    def reconfigure(self, settings: BookieSettings) -> None:
        """Adopt reloaded settings, also for the work and the intervals in progress."""
        shared, self._reporter.settings = self._shared, settings
        shared.garbage.set_rate(GcRateLimits.of(settings))
        if (policy := GcPolicy.of(settings)) == shared.policy:
            return
        shared.policy = shared.ledgers.policy = policy
        self._directories.follow_policy()
        self.update_disks(self._directories.reports)
        self._deleted.follow_policy()

    # -- directories and disks ---------------------------------------------------------------------

    def update_disks(self, reports: Sequence[DirectoryReport]) -> None:
        """Adapt to the result of a disk check."""
        self._forget_reclaimable()
        self._shared.load.sample()
        self._directories.update_disks(reports)
        self._grace.check_disks()
        self._deleted.reschedule()

    @property
    def imminent_bytes(self) -> float:
        return self._shared.load.imminent_bytes

    def free_for_repairs(self, awaited_bytes: Sequence[int]) -> None:
        """End grace periods if repairs cannot otherwise send these bytes to the disk of each directory."""
        self._grace.check_disks(awaited_bytes)
        self._forget_reclaimable()

    def expect_copies(self) -> None:
        """Note that a client has read the space for copies, which can make a search for deletions due."""
        self._deleted.expect_copies()

    def reclaimable(self) -> Sequence[Reclaimable]:
        """Return the garbage that each directory frees by itself. It is summed once for each disk check."""
        if self._reclaimable is None:
            known = ((worker.state, worker.sweeper.survey) for worker in self._directories.workers)
            self._reclaimable = [
                predict_reclaimable(self.policy, state, survey, self._grace.writer_bytes(state.disk))
                if state and survey
                else Reclaimable()
                for state, survey in known
            ]
        return self._reclaimable

    def add_bytes_max(self) -> dict[DirectoryStorage, float]:
        """Return what each directory may receive until the next disk check, if space may return to it."""
        sizes, expects_deletions = {}, self._deleted.expects_deletions
        for worker in self._directories.online:
            if (state := worker.state) and (expects_deletions or worker.is_freeing):
                storage, count = worker.collector.storage, state.disk.ledger_directories
                imminent_bytes = count * self.imminent_bytes / len(self._directories.workers)
                sizes[storage] = (
                    planner.add_bytes_max(state.disk, imminent_bytes, count * storage.unflushed_bytes) / count
                )
        return sizes

    def directories_changed(self) -> None:
        """Follow directories that went offline or online. Their compaction stops, without losing data."""
        self._directories.replace_changed()

    async def close_replaced(self, number: int) -> None:
        """Wait for the GC thread of the directory that has gone offline here, and close its files."""
        await self._directories.close_replaced(number)

    async def close(self) -> None:
        """Stop the GC threads at their next batch, and close the entry log metadata caches."""
        await self._directories.close()

    # -- periodic collections ----------------------------------------------------------------------

    async def _continue_schedule(self, worker: DirectoryWorker) -> None:
        await worker.resume_grace_periods()
        await worker.continue_schedule()
        has_periods = self._moved.resume() or bool(self._shared.bookie.removals.deleted)
        self._deleted.reschedule(is_due=has_periods)  # no period ends without a search

    async def run(self) -> None:
        """Collect whenever the planner finds it due, until cancelled."""
        for worker in self._directories.online:  # without waiting, because a disk may hang
            self._shared.spawn(self._continue_schedule(worker))
        self._shared.spawn(self._grace.run())
        await self._shared.attempts.replenish_reserve()
        while True:
            await self._deleted.wait_until_due()
            await self.collect()

    async def collect(self) -> None:
        """Search for deleted ledgers, and start the work that follows from that. Grace periods apply."""
        await self._deleted.job.run()
        self._directories.start_sweeps()
        self._moved.start_if_due()
        self._moved.poll_copies_if_due()
        self._reporter.count_run()

    # -- requests ----------------------------------------------------------------------------------

    async def run_now(
        self, *, minor: bool = False, major: bool = False, force: bool = False, keeps_deleted: bool = False
    ) -> bool:
        """Run a collection as `run_next` does, or return False if another request is in progress."""
        if self._request.locked():
            return False
        await self.run_next(force=force, minor=minor, major=major, keeps_deleted=keeps_deleted)
        return True

    async def run_next(
        self,
        *,
        minor: bool = False,
        major: bool = False,
        force: bool = False,
        keeps_deleted: bool = False,
        keeps_moved: bool = False,
    ) -> None:
        """Run a collection that includes the moved replicas, after the request in progress, if any.

        It ends all grace periods, or with `keeps_deleted` only those of the moved replicas. With
        `keeps_moved`, the moved replicas stay on their schedule.

        `force` requests both kinds of compaction, of which major is preferred. A requested compaction also
        runs on a full disk, as far as its output fits, but not after `pause`.
        """
        async with self._request:
            kinds = _chosen(minor or force, major or force)
            if kinds:
                self._reporter.skipped = None
            self._deleted.searches.requested = Scope.EXPIRED if keeps_deleted else Scope.ALL
            await self._deleted.job.run()
            if not self._deleted.has_failed:
                if keeps_moved:
                    self._moved.start_if_due()
                else:
                    await self._moved.run_on_request()
            self._shared.attempts.has_garbage |= force
            requests = (worker.collect_on_request(kinds, force=force) for worker in self._directories.online)
            obstacles = await asyncio.gather(*requests)
            refusals = [
                planner.request_obstacle(self.policy, each, self._shared.paused_kinds) for each in kinds
            ]
            if kinds and (reason := refusals[-1] if all(refusals) else next(filter(None, obstacles), "")):
                self._reporter.skipped = reason
                log.warning("a requested compaction is skipped: %s", reason)
            self._reporter.count_run()

    def pause(self, *, minor: bool = True, major: bool = True, reason: str = "asked to") -> None:
        """Suspend these kinds of compaction until `resume`. A running one stops soon, without losing data."""
        for kind in _chosen(minor, major):
            self._shared.paused[kind].add(reason)
        for worker in self._directories.workers:
            worker.follow_pauses()

    def resume(self, *, minor: bool = True, major: bool = True, reason: str = "asked to") -> None:
        """Cancel a `pause` that had the same reason."""
        for kind in _chosen(minor, major):
            self._shared.paused[kind].discard(reason)

    # -- status ------------------------------------------------------------------------------------

    def status(self) -> GcStatus:
        """Return a snapshot of the collector's state."""
        return self._reporter.status(self.phase, is_requested=self._request.locked())

    @property
    def phase(self) -> GcPhase:
        phases = [worker.phase for worker in self._directories.workers]
        if self._deleted.job.is_running or self._moved.job.is_running or self._grace.is_deleting:
            phases.append(GcPhase.DELETING_LEDGERS)
        elif self._request.locked():  # clients wait for "idle"
            phases.append(GcPhase.READING_LOGS)
        return max(phases, key=[*GcPhase].index)


def _chosen(minor: bool, major: bool) -> Sequence[CompactionType]:
    return [*[MINOR] * minor, *[MAJOR] * major]

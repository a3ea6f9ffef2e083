"""The bookie's garbage collector, which starts the work that `planner` chooses and reports on it.

These kinds of work run concurrently, so that nothing urgent waits behind throttled work:

- A *collection* searches for the ledgers that the metadata store no longer has, and then has every directory
  delete its dead entry logs (`ledger_deletion`, `sweeper`).
- The deletion of these ledgers at the end of their grace period (`grace_keeper`).
- The search for moved replicas, which verifies their entries on other bookies.
- The poll for interrupted copies, whose parts count as moved replicas (`copy_watch`).
- The compactions of each directory (`worker`).

A failed step is logged and retried; it never stops the bookie. A directory is skipped as soon as it goes
offline, even if its threads are blocked.

Source: upstream GarbageCollectorThread, GarbageCollectionStatus. Unlike upstream, one listing of the metadata
store serves all directories.
"""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from bkctl.config.bookie import BookieSettings
from bkctl.errors import BkctlError
from bkctl.formats.entry_log import file_name
from bkctl.formats.space_obstacles import DISK_FULL
from bkctl.runtime.backoff import Backoff
from bkctl.runtime.tasks import wait_for
from bkctl.server.bookie import Bookie
from bkctl.server.disk_monitor import DirectoryReport
from bkctl.server.gc import planner
from bkctl.server.gc.attempts import Attempts
from bkctl.server.gc.clearance import ClearedLedgers
from bkctl.server.gc.grace_keeper import GraceKeeper
from bkctl.server.gc.job import Job
from bkctl.server.gc.ledger_deletion import LedgerDeletion
from bkctl.server.gc.ledgers import GarbageLedgerFinder, GcRateLimits
from bkctl.server.gc.load import ClientLoad
from bkctl.server.gc.outlook import Circumstances, Outlook, outlook_of
from bkctl.server.gc.planner import MAJOR, MINOR
from bkctl.server.gc.policy import CompactionType, GcPolicy
from bkctl.server.gc.pressure import Disk, disks_by_path
from bkctl.server.gc.reclaimable import Reclaimable, predict_reclaimable
from bkctl.server.gc.remedy import describe_remedy
from bkctl.server.gc.schedule import JobDuration, Schedule, now_s
from bkctl.server.gc.searches import Scope, SearchBackoff, Searches
from bkctl.server.gc.space import DirectorySpace, disk_uses
from bkctl.server.gc.status import GcCounters, GcPhase, GcStatus
from bkctl.server.gc.survey import Survey
from bkctl.server.gc.sweeper import Shared
from bkctl.server.gc.worker import DirectoryWorker
from bkctl.server.tasks import Spawn
from bkctl.storage.checkpoint import Checkpointer, VolumeLabels
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.fs import Fs
from bkctl.storage.gc.compaction import Limits
from bkctl.storage.gc.directory import DirectoryCollector
from bkctl.storage.gc.log_usage import EntryLogMetadataStore

log = logging.getLogger(__name__)

_RETRY_S = 5.0  # first retry delay after a metadata store failure or a full disk; doubles each time
_SLOW_SEARCH_S = 1.0
_COPIES_POLL_S = 60.0  # at least, because collections can follow each other within a second
_OFFERED_BYTES = 256 << 20  # what copies may add after a report of the space, before they read the next one
_OFFER_INTERVAL_S = 10.0  # between the reports that count, because `top` reads the space every second
_LEDGERS = "ledgers"  # the subject of the errors that concern no single directory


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
        sort_bytes_max: int,
        bookie_id: str,
    ) -> None:
        """`open_metadata` opens an entry log metadata cache, given a ledger directory and its index.

        `shared_fs` is for work that spans directories, and does not wait for one that is offline.
        `sort_bytes_max` is the memory in which each directory's compaction may sort entries.
        """
        self.policy = GcPolicy.of(settings)
        self._settings, self._bookie_id = settings, bookie_id
        self.on_freed: list[Callable[[], None]] = []
        self._storage = bookie.storage
        self._fs = fs
        self._limits = Limits(planner.step_bytes_max(self.policy), sort_bytes_max)
        self._open_metadata = open_metadata
        indexes = settings.index_directories or settings.ledger_directories
        self._paths = [*zip(settings.ledger_directories, indexes, strict=True)]
        counters = GcCounters()
        self._shared = Shared(
            self.policy,
            bookie,
            garbage,
            LedgerDeletion(self.policy, bookie, garbage, checkpointer, counters, self._note_deleted),
            checkpointer,
            labels,
            Attempts(settings, bookie.storage, shared_fs, self._retry_soon),
            counters,
            ClientLoad(bookie.statistics, bookie.backpressure.waits),
            paused={kind: set() for kind in CompactionType},
            spawn=spawn,
            on_freed=self._note_freed,
        )
        self._schedules = [Schedule() for _ in self._paths]
        self._workers = [*map(self._new_worker, range(len(self._paths)))]
        self._replaced: list[DirectoryWorker] = []
        self._searches = Job(spawn, self._delete_missing)
        self._moved_searches = Job(spawn, self._search_moved)
        self._removals = bookie.removals
        self._grace = GraceKeeper(self._shared, self._workers, self._delete_expired, self._hand_off_expired)
        self._deleted, self._moved = Searches(), Searches()
        self._moved_backoff = SearchBackoff()
        self._copy_polls, self._poll_copies_at_s = Job(spawn, self._poll_copies), -math.inf
        self._reports: Sequence[DirectoryReport] = ()
        self._disks: Mapping[str, Disk] = {}
        self._reclaimable: Sequence[Reclaimable] | None = None
        self._changed = asyncio.Event()  # the next collection may be due earlier
        self._search_duration = JobDuration()
        self._added_bytes = self._copied_bytes = 0  # at the last search
        self._offered_bytes = 0  # since then
        self._next_offer_s = -math.inf
        self._has_deletions = False  # in the last search
        self._last_deletion_s = -math.inf
        self._retry_at_s, self._retries = math.inf, Backoff(_RETRY_S, self.policy.interval_s)
        self._last_run_s: float | None = None
        self._request = asyncio.Lock()
        self._skipped: str | None = None

    def reconfigure(self, settings: BookieSettings) -> None:
        """Adopt reloaded settings, also for the work and the intervals in progress."""
        shared, self._settings = self._shared, settings
        shared.garbage.set_rate(GcRateLimits.of(settings))
        if (policy := GcPolicy.of(settings)) == self.policy:
            return
        self.policy = shared.policy = shared.ledgers.policy = policy
        self._limits.step_bytes_max = planner.step_bytes_max(policy)
        self._retries = Backoff(_RETRY_S, policy.interval_s)
        for worker in self._workers:
            worker.follow_policy()
        self.update_disks(self._reports)
        if self._deleted.has_run:  # no period ends without a search
            self._grace.note_search()
        if any(disk.pressure for disk in self._pressed_disks()):
            self._retry_at_s = now_s()

    def _new_worker(self, number: int) -> DirectoryWorker:
        current = self._storage.current_directories[number]
        index_current, cleared = Path(self._paths[number][1], "current"), ClearedLedgers()
        collector = DirectoryCollector(
            current,
            self._fs,
            self._storage.directories[number],
            open_metadata=partial(self._open_metadata, current, index_current),
            is_cleared=cleared.__contains__,
            separate_index=index_current != current,
            limits=self._limits,
        )
        return DirectoryWorker(
            self._shared, collector, cleared, self._schedules[number], self._fs, index_current, number=number
        )

    @property
    def _online_workers(self) -> list[DirectoryWorker]:
        return [worker for worker in self._workers if not worker.thread.is_stopped]

    def _note_deleted(self, ledger_id: int) -> None:
        self._workers[ledger_id % len(self._workers)].cleared.add(ledger_id)

    def _note_freed(self) -> None:
        for observer in self.on_freed:
            observer()

    # -- directories and disks ---------------------------------------------------------------------

    def update_disks(self, reports: Sequence[DirectoryReport]) -> None:
        """Adapt to the result of a disk check."""
        self._reports, self._disks = reports, disks_by_path(self.policy, reports)
        self._reclaimable = None
        self._shared.load.sample()
        for worker, paths in zip(self._workers, self._paths, strict=True):
            worker.update_disks(*map(self._disks.get, paths))
        self._grace.check_disks()
        self._changed.set()

    @property
    def imminent_bytes(self) -> float:
        return self._shared.load.imminent_bytes

    def free_for_repairs(self, awaited_bytes: Sequence[int]) -> None:
        """End grace periods if repairs cannot otherwise send these bytes to the disk of each directory."""
        self._grace.check_disks(awaited_bytes)
        self._reclaimable = None

    def expect_copies(self) -> None:
        """Note that a client has read the space for copies, which can make a search for deletions due."""
        if now_s() >= self._next_offer_s:
            self._offered_bytes, self._next_offer_s = _OFFERED_BYTES, now_s() + _OFFER_INTERVAL_S
        self._changed.set()  # for the copies since its previous request

    def reclaimable(self) -> Sequence[Reclaimable]:
        """Return the garbage that each directory frees by itself. It is summed once for each disk check."""
        if self._reclaimable is None:
            known = ((worker.state, worker.sweeper.survey) for worker in self._workers)
            self._reclaimable = [
                predict_reclaimable(self.policy, state, survey, self._grace.writer_bytes(state.disk))
                if state and survey
                else Reclaimable()
                for state, survey in known
            ]
        return self._reclaimable

    def add_bytes_max(self) -> dict[DirectoryStorage, float]:
        """Return what each directory may receive until the next disk check, if space may return to it."""
        # The first search follows the start at once. Early searches are so frequent that many find nothing,
        # so deletions count for one regular interval.
        has_recent_deletions = now_s() - self._last_deletion_s < self.policy.interval_s
        expects_deletions = not self.policy.is_interval_fixed and (
            has_recent_deletions or self._searches.is_running or not self._deleted.has_run
        )
        expects_deletions |= bool(self._removals.deleted) or self._grace.is_deleting
        expects_deletions &= not self._shared.garbage.is_paused
        sizes = {}
        for worker in self._online_workers:
            if (state := worker.state) and (expects_deletions or worker.is_freeing):
                storage, count = worker.collector.storage, state.disk.ledger_directories
                load = count * self.imminent_bytes / len(self._workers), count * storage.unflushed_bytes
                sizes[storage] = planner.add_bytes_max(state.disk, *load) / count
        return sizes

    def directories_changed(self) -> None:
        """Follow directories that went offline or online. Their compaction stops, without losing data."""
        for number, old in enumerate(self._workers):
            if old.collector.storage is not self._storage.directories[number]:
                old.stop()
                self._replaced.append(old)
                self._shared.attempts.forget(str(old.collector.directory))
                self._workers[number] = self._new_worker(number)

    async def close_replaced(self, number: int) -> None:
        """Wait for the GC thread of the directory that has gone offline here, and close its files."""
        directory = self._workers[number].collector.directory
        for worker in [each for each in self._replaced if each.collector.directory == directory]:
            await worker.thread.close()
            self._replaced.remove(worker)

    async def close(self) -> None:
        """Stop the GC threads at their next batch, and close the entry log metadata caches."""
        for worker in self._workers:
            worker.stop()
        for worker in [*self._replaced, *self._workers]:
            await worker.thread.close()

    # -- periodic collections ----------------------------------------------------------------------

    async def _continue_schedule(self, worker: DirectoryWorker) -> None:
        await worker.resume_grace_periods()
        await worker.continue_schedule()
        has_moved = bool(self._removals.moved) and self.policy.moved_interval_s > 0
        self._moved.owed = Scope.EXPIRED if has_moved else Scope.NONE
        if self._removals.deleted or has_moved:  # no period ends without a search
            self._retry_at_s = now_s()
        self._changed.set()

    async def run(self) -> None:
        """Collect whenever the planner finds it due, until cancelled."""
        for worker in self._online_workers:  # without waiting, because a disk may hang
            self._shared.spawn(self._continue_schedule(worker))
        self._shared.spawn(self._grace.run())
        await self._shared.attempts.replenish_reserve()
        while True:
            self._changed.clear()
            if (wait_s := self._next_collection_s()) > 0:
                await wait_for(self._changed, wait_s)
            else:
                await self.collect()

    async def collect(self) -> None:
        """Search for deleted ledgers, and start the work that follows from that. Grace periods apply."""
        await self._searches.run()
        self._start_sweeps()
        self._start_due_moved_search()
        if (
            self.policy.moved_interval_s > 0
            and not self._copy_polls.is_running
            and now_s() >= self._poll_copies_at_s
        ):
            self._copy_polls.start()
        self._count_run()

    def _pressed_disks(self) -> list[Disk]:
        """Return the disks on which the deletion of ledgers frees space."""
        return [self._disks[path] for paths in self._paths for path in paths if path in self._disks]

    def _next_collection_s(self) -> float:
        added_bytes: float = self._shared.load.added_bytes - self._added_bytes
        disks = self._pressed_disks()
        if not self._deleted.has_run and any(disk.pressure for disk in disks):
            added_bytes = math.inf  # the adds before the start are unknown
        copied_bytes = self._shared.load.copied_bytes - self._copied_bytes + self._offered_bytes
        for disk in disks:
            writer_bytes = self._grace.required_bytes(disk, self.policy.grace_s)
            if planner.copies_need_search(disk, copied_bytes, writer_bytes):
                added_bytes = math.inf
        interval_s = planner.collection_interval_s(
            self.policy, disks, added_bytes, self._search_duration.seconds
        )
        last_s = min(schedule.collection_s for schedule in self._schedules)
        return max(0.0, min(last_s + interval_s, self._retry_at_s) - now_s())

    def _scheduled_moved_scope(self) -> Scope:
        took_s = self._shared.ledgers.moved_search.seconds
        since_s = now_s() - min(schedule.moved_replicas_s for schedule in self._schedules)
        backoff = self._moved_backoff.factor
        is_due = since_s >= planner.moved_interval_s(self.policy, self._pressed_disks(), took_s, backoff)
        return Scope.EXPIRED if is_due else Scope.NONE

    def _start_due_moved_search(self) -> None:
        if self._moved_searches.is_running:
            return
        has_pressure = any(disk.pressure for disk in self._pressed_disks())
        if self._moved.is_due(self._scheduled_moved_scope(), needs_report=has_pressure):
            self._moved_searches.start()

    def _retry_soon(self) -> None:
        if self._retry_at_s == math.inf:
            self._retry_at_s = now_s() + self._retries.take()
            self._changed.set()

    def _count_run(self) -> None:
        self._shared.counters.runs += 1
        self._last_run_s = now_s()

    def _start_sweeps(self) -> None:
        for worker in self._online_workers:
            worker.start_collection()

    async def _delete_missing(self) -> None:
        shared, began_s, scope = self._shared, now_s(), self._deleted.begin(Scope.EXPIRED)
        self._added_bytes, self._copied_bytes = shared.load.added_bytes, shared.load.copied_bytes
        self._offered_bytes = 0
        delete = partial(shared.ledgers.delete_missing, ends_grace=scope is Scope.ALL)
        if not shared.attempts.errors:
            self._retries.reset()
        self._retry_at_s = math.inf
        self._has_deletions = await self._attempt_deletion(delete) or bool(self._removals.deleted)
        self._deleted.end()
        self._reclaimable = None
        self._search_duration.note_run(began_s)
        for schedule in self._schedules:
            schedule.collection_s = now_s()
        self._grace.note_search()

    async def _attempt_deletion(self, work: Callable[[], Awaitable[None]]) -> bool:
        """Do `work`, and return whether ledgers were deleted."""
        shared = self._shared
        before, shared.attempts.has_garbage = shared.counters.deleted_ledgers, True
        await shared.attempts.run(_LEDGERS, "deleted", work)
        has_deleted = shared.attempts.has_garbage = shared.counters.deleted_ledgers > before
        if has_deleted:
            self._last_deletion_s = now_s()
        return has_deleted

    async def _delete_expired(self) -> None:
        if await self._attempt_deletion(self._shared.ledgers.delete_expired):
            self._start_sweeps()

    async def _hand_off_expired(self) -> None:
        shared = self._shared
        if await shared.attempts.run(_LEDGERS, "moved", shared.ledgers.hand_off_expired):
            self._moved.owed = Scope.EXPIRED
        if not shared.garbage.is_paused:
            self._start_sweeps()

    async def _poll_copies(self) -> None:
        try:
            copies = await self._shared.ledgers.follow_copies()
        except (BkctlError, OSError) as error:  # the collections report these
            log.debug("cannot read the unfinished copies: %s", error)
            return
        self._poll_copies_at_s = now_s() + _COPIES_POLL_S
        if copies.has_moves:
            self._moved_backoff.note_moves()
        if copies.interrupted:
            self._grace.note_search()

    async def _search_moved(self) -> None:
        """Delete the moved replicas, or only find them for the status if a setting keeps them."""
        shared, scope = self._shared, self._moved.begin(self._scheduled_moved_scope())
        deletes = scope is not Scope.NONE
        self._moved_backoff.begin()
        delete = partial(shared.ledgers.delete_moved, ends_grace=scope is Scope.ALL)
        if not await shared.attempts.run(_LEDGERS, "moved", delete if deletes else shared.ledgers.find_moved):
            self._moved.end()
            self._moved_backoff.end(has_found=bool(shared.ledgers.moved))
            for schedule in self._schedules if deletes else ():
                schedule.moved_replicas_s = now_s()
        self._grace.note_search()
        if shared.ledgers.moved and not self._request.locked():
            self._start_sweeps()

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
                self._skipped = None
            self._deleted.requested = Scope.EXPIRED if keeps_deleted else Scope.ALL
            await self._searches.run()
            if not self._shared.attempts.errors.get((_LEDGERS, "deleted")):
                if keeps_moved:
                    self._start_due_moved_search()
                else:
                    await self._await_moved_search()
            self._shared.attempts.has_garbage |= force
            requests = (worker.collect_on_request(kinds, force=force) for worker in self._online_workers)
            obstacles = await asyncio.gather(*requests)
            refusals = [
                planner.request_obstacle(self.policy, each, self._shared.paused_kinds) for each in kinds
            ]
            if kinds and (reason := refusals[-1] if all(refusals) else next(filter(None, obstacles), "")):
                self._skipped = reason
                log.warning("a requested compaction is skipped: %s", reason)
            self._count_run()

    async def _await_moved_search(self) -> None:
        """Search for moved replicas before a requested compaction copies them. Dead logs do not wait."""
        self._moved.requested = Scope.ALL if self.policy.moved_interval_s > 0 else Scope.NONE
        ended = self._moved_searches.start()
        try:
            await asyncio.wait_for(ended.wait(), _SLOW_SEARCH_S)
        except TimeoutError:
            self._start_sweeps()
            await ended.wait()

    def pause(self, *, minor: bool = True, major: bool = True, reason: str = "asked to") -> None:
        """Suspend these kinds of compaction until `resume`. A running one stops soon, without losing data."""
        for kind in _chosen(minor, major):
            self._shared.paused[kind].add(reason)
        for worker in self._workers:
            worker.follow_pauses()

    def resume(self, *, minor: bool = True, major: bool = True, reason: str = "asked to") -> None:
        """Cancel a `pause` that had the same reason."""
        for kind in _chosen(minor, major):
            self._shared.paused[kind].discard(reason)

    # -- status ------------------------------------------------------------------------------------

    def status(self) -> GcStatus:
        """Return a snapshot of the collector's state."""
        shared, workers = self._shared, self._workers
        shared.counters.minor_compactions = max(schedule.counts[MINOR] for schedule in self._schedules)
        shared.counters.major_compactions = max(schedule.counts[MAJOR] for schedule in self._schedules)
        compacting = [worker for worker in workers if worker.compaction is not None]
        sources = [
            each.collector.directory / file_name(i) for each in compacting for i in each.collector.sources
        ]
        surveys = [worker.sweeper.survey or Survey() for worker in workers]
        return GcStatus(
            phase=self.phase,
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
            skipped=self._skipped,
            kept_logs=tuple(filter(None, (worker.collector.unindexed.warning for worker in workers))),
            retained_ledgers=sum(len(each.retained) for each in self._storage.directories),
            grace_ledgers=len(self._removals.deleted),
            grace_s=self.policy.grace_s,
            is_requested=self._request.locked(),
            next_run_s=self._next_collection_s(),
            disks=disk_uses(
                self._reports, self._disks, [*map(self._space_of, workers, self._paths, strict=False)]
            ),
        )

    @property
    def phase(self) -> GcPhase:
        phases = [worker.phase for worker in self._workers]
        if self._searches.is_running or self._moved_searches.is_running or self._grace.is_deleting:
            phases.append(GcPhase.DELETING_LEDGERS)
        elif self._request.locked():  # clients wait for "idle"
            phases.append(GcPhase.READING_LOGS)
        return max(phases, key=[*GcPhase].index)

    def _since_compaction_s(self, kind: CompactionType) -> float | None:
        return min(
            (now_s() - each.ended_s[kind] for each in self._schedules if kind in each.ended_s), default=None
        )

    def _pause_reasons(self, kind: CompactionType) -> list[str]:
        states = filter(None, (worker.state for worker in self._workers))
        is_suspended = any(planner.is_suspended(self.policy, state, kind) for state in states)
        return sorted(self._shared.paused[kind] | ({DISK_FULL} if is_suspended else set()))

    def _space_of(self, worker: DirectoryWorker, paths: tuple[str, str]) -> DirectorySpace:
        shared, directory, state, outlook = self._shared, worker.collector.directory, worker.state, Outlook()
        if state is not None:
            known = Circumstances(
                directory,
                worker.sweeper.survey or Survey(),
                error=shared.attempts.error_of(_LEDGERS) or shared.attempts.error_of(str(directory)),
                kept_logs=worker.collector.unindexed.warning,
                moved_obstacle=shared.garbage.moved_obstacle,
                has_deletions=self._has_deletions,
                has_paused_deletions=shared.garbage.is_paused
                and bool(self._removals.deleted or self._removals.moved),
                added_bytes_per_s=shared.load.added_bytes_per_s / len(self._workers),
                entry_bytes=worker.entry_bytes,
                next_collection_s=self._next_collection_s(),
            )
            outlook = outlook_of(self.policy, state, known)
            if (obstacle := outlook.obstacle) and obstacle.settings:
                remedy = describe_remedy(self._settings, self._bookie_id, obstacle.settings)
                outlook = replace(outlook, obstacle=replace(obstacle, text=f"{obstacle.text}; {remedy}"))
        return DirectorySpace(*paths, worker.files, worker.sweeper.survey, outlook)


def _chosen(minor: bool, major: bool) -> Sequence[CompactionType]:
    return [*[MINOR] * minor, *[MAJOR] * major]

"""Ends grace periods between two collections, when their time is over or a disk needs the space."""

import asyncio
import logging
import math
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from functools import partial

import numpy as np

from bkctl.errors import BkctlError
from bkctl.runtime.tasks import wait_for
from bkctl.runtime.text import count_of
from bkctl.server.gc import shortage
from bkctl.server.gc.job import Job
from bkctl.server.gc.pressure import Disk
from bkctl.server.gc.reclaimable import predict_reclaimable
from bkctl.server.gc.schedule import JobDuration, now_s
from bkctl.server.gc.sweeper import Shared
from bkctl.server.gc.worker import DirectoryWorker
from bkctl.storage.gc.directory import CompactionStoppedError
from bkctl.storage.pools import Cancel, run_in

log = logging.getLogger(__name__)

# A stop loses the time since the periods were last stored, so a bookie stores them more often after a start.
_STORE_INTERVAL_S = 2.0, 60.0
_STORE_UPTIME_SHARE = 0.05
_PAUSE_POLL_S = 10.0
_RELIEF_INTERVAL_S = 0.5, 10.0  # the bounds of the wait after an attempt that has found nothing to delete
_RELIEF_IDLE_FACTOR = 10
_REPAIR_S = 10.0  # how long a repair is assumed to continue after it has asked for space


class GraceKeeper:
    """Watches the grace periods of one bookie, on the event loop. `run` is its background task.

    Args:
        workers: The current worker of each ledger directory.
        delete_expired: Deletes the deleted ledgers whose period has ended.
        hand_off_expired: Does the same for the moved replicas.
    """

    def __init__(
        self,
        shared: Shared,
        workers: Sequence[DirectoryWorker],
        delete_expired: Callable[[], Awaitable[None]],
        hand_off_expired: Callable[[], Awaitable[None]],
    ) -> None:
        self._shared = shared
        self._workers = workers
        self._deleted = shared.bookie.removals.deleted
        self._moved = shared.bookie.removals.moved
        self._deletions = Job(shared.spawn, partial(self._run_and_wake, delete_expired))
        self._hand_offs = Job(shared.spawn, partial(self._run_and_wake, hand_off_expired))
        self._reliefs = Job(shared.spawn, self._relieve_disks)
        self._relief_duration = JobDuration()
        self._requested_bytes: Sequence[int] = ()  # by repairs, for the next relief
        self._awaited_bytes: dict[DirectoryWorker, int] = {}  # the same for the current one
        self._repair_until_s = -math.inf
        self._changed = asyncio.Event()
        self._started_s = self._relieve_at_s = now_s()
        self._last_run_s = -math.inf  # when one of the first two jobs last ended

    @property
    def is_deleting(self) -> bool:
        is_running = self._deletions.is_running or self._hand_offs.is_running
        return is_running and not self._shared.garbage.is_paused

    def note_search(self) -> None:
        """Follow a search, which may have started periods."""
        self._relieve_at_s = now_s()
        self._changed.set()
        self.check_disks()

    async def _run_and_wake(self, work: Callable[[], Awaitable[None]]) -> None:
        await work()
        self._last_run_s = now_s()
        self._changed.set()

    # -- time --------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Start the deletions that are due, and store the periods, until cancelled."""
        ledgers = self._shared.ledgers
        await self._changed.wait()
        while True:
            self._changed.clear()
            for worker in self._workers:
                worker.store_grace_periods()
            wait_s = min(
                self._start_if_due(self._deletions, ledgers.next_deletion_s),
                self._start_if_due(self._hand_offs, ledgers.next_hand_off_s),
                _clamp(_STORE_UPTIME_SHARE * (now_s() - self._started_s), _STORE_INTERVAL_S),
            )
            await wait_for(self._changed, wait_s if self._deleted or self._moved else None)

    def _start_if_due(self, job: Job, due_s: float) -> float:
        """Return how long to wait before the next call."""
        if self._shared.garbage.is_paused:
            due_s = max(due_s, self._last_run_s + _PAUSE_POLL_S)
        if due_s > now_s():
            return due_s - now_s()
        if not job.is_running:
            job.start()
        return math.inf

    # -- space -------------------------------------------------------------------------------------

    def check_disks(self, awaited_bytes: Sequence[int] = ()) -> None:
        """End periods early if the last disk check shows that their space is needed.

        `awaited_bytes` is what repairs wait to send to the disk of each directory. It counts for one relief,
        because a repair repeats its request for as long as it waits.
        """
        if any(awaited_bytes):
            self._repair_until_s = now_s() + _REPAIR_S
        if self._reliefs.is_running:
            return
        self._requested_bytes = awaited_bytes or self._requested_bytes
        if now_s() < self._relieve_at_s:
            return
        self._awaited_bytes = dict(zip(self._workers, self._requested_bytes, strict=False))
        self._requested_bytes = ()
        if (self._deleted or self._moved) and self._short_disks():
            self._reliefs.start()

    def writer_bytes(self, disk: Disk) -> int:
        """Return what copies must leave to the writers of each directory until the next period ends.

        Later periods do not count, because under steady retention there always are some, and the earlier ones
        return their space meanwhile. A repair that has no other target outranks the periods, and during a
        pause none of them can end.
        """
        left_s = max(0, self._deleted.next_end_s(self._shared.policy.grace_s) - now_s())
        if left_s == math.inf or now_s() < self._repair_until_s or self._shared.garbage.is_paused:
            return 0
        return self.required_bytes(disk, left_s) // disk.ledger_directories

    def required_bytes(self, disk: Disk, left_s: float) -> int:
        """Return the space with which the current writers cause no shortage on a disk for this long."""
        load, share = self._shared.load, disk.ledger_directories / len(self._workers)
        # The sustained rate falls in every lull, during which a copy would take the space.
        bytes_per_s = load.added_bytes_per_s if load.sustained_bytes_per_s else 0
        return shortage.required_bytes(disk, share * bytes_per_s, left_s)

    def _missing_bytes(self, disk: Disk) -> int:
        share = disk.ledger_directories / len(self._workers)
        return shortage.missing_bytes(disk, share * self._shared.load.sustained_bytes_per_s)

    def _missing_for_repairs(self, disk: Disk, workers: Sequence[DirectoryWorker]) -> int:
        if not (disk.ledger_directories and (awaited_bytes := self._awaited_bytes.get(workers[0]))):
            return 0
        unflushed_bytes = sum(worker.collector.storage.unflushed_bytes for worker in workers)
        return shortage.missing_for_repairs(disk, awaited_bytes + unflushed_bytes)

    def _has_shortage(self, disk: Disk, workers: Sequence[DirectoryWorker]) -> bool:
        return bool(self._missing_bytes(disk) or self._missing_for_repairs(disk, workers))

    def _short_disks(self) -> list[tuple[Disk, list[DirectoryWorker]]]:
        """Return each disk that is nearly full or has a shortage, with the directories that use it."""
        found: dict[int, tuple[Disk, list[DirectoryWorker]]] = {}  # by identity, because disks can be equal
        for worker in self._workers:
            if worker.checked_disks is not None and not worker.thread.is_stopped:
                disk, index_disk = worker.checked_disks
                for each in [disk] if index_disk.ledger_directories else [disk, index_disk]:
                    found.setdefault(id(each), (each, []))[1].append(worker)
        return [pair for pair in found.values() if pair[0].pressure == 1 or self._has_shortage(*pair)]

    async def _relieve_disks(self) -> None:
        began_s, before = now_s(), self._shared.counters.deleted_ledgers
        due_s = self._relieve_at_s
        await asyncio.gather(*(self._relieve(disk, workers) for disk, workers in self._short_disks()))
        if self._shared.counters.deleted_ledgers == before and self._relieve_at_s == due_s:  # no search since
            self._relief_duration.note_run(began_s)
            idle_s = _clamp(_RELIEF_IDLE_FACTOR * self._relief_duration.seconds, _RELIEF_INTERVAL_S)
            self._relieve_at_s = now_s() + (_PAUSE_POLL_S if self._shared.garbage.is_paused else idle_s)

    async def _relieve(self, disk: Disk, workers: Sequence[DirectoryWorker]) -> None:
        ledgers = self._shared.ledgers
        hands_off = ledgers.next_hand_off_s < math.inf
        deletes = ledgers.next_deletion_s < math.inf and self._has_shortage(disk, workers)
        try:
            if not (hands_off or deletes) or await self._shared.garbage.read_pause():
                return
            if hands_off:  # no entry is lost with a moved replica, so these need no shortage
                for worker in workers:
                    self._moved.end(worker.own(self._moved.oldest_first()))
                self._changed.set()
            chosen = await self._choose(disk, workers) if deletes else []
        except (BkctlError, OSError, CompactionStoppedError) as error:  # the collections report these
            log.debug("cannot choose the deleted ledgers whose space is needed: %s", error)
            return
        if chosen:
            log.info(
                "the grace period of %s ends early, because %s needs the space for %s",
                count_of(len(chosen), "deleted ledger"), workers[0].collector.directory,
                "a repair" if self._awaited_bytes.get(workers[0]) else "adds",
            )  # fmt: skip
            self._deleted.end(np.array(chosen, np.int64))
            await self._deletions.run()

    async def _choose(self, disk: Disk, workers: Sequence[DirectoryWorker]) -> list[int]:
        ledger_ids, is_index = self._deleted.oldest_first(), not disk.ledger_directories
        reserves = [await worker.measure_reserves(ledger_ids, for_index=is_index) for worker in workers]
        if not is_index:
            usable_bytes = reserves[-1].usable_bytes
            if disk.is_full and usable_bytes > max(disk.usable_bytes, disk.floor_bytes):
                return []  # the next disk check shows whether it is still full
            disk = replace(disk, usable_bytes=usable_bytes)
        needed_bytes = self._missing_bytes(disk)
        if not self._shared.load.is_waiting:  # otherwise the garbage evidently returns too slowly
            needed_bytes -= sum(each.returning_bytes for each in reserves)
        if repair_bytes := self._missing_for_repairs(disk, workers):
            for worker in workers:  # copies stop at a lower pressure, at which less garbage returns
                if (state := worker.state) and (survey := worker.sweeper.survey):
                    repair_bytes -= predict_reclaimable(self._shared.policy, state, survey).copy_bytes
            needed_bytes = max(needed_bytes, repair_bytes)

        def choose() -> list[int]:
            freeable = sum((each.freeable_bytes for each in reserves), Counter[int]())
            sizes = {each: freeable[each] for each in ledger_ids.tolist() if each in freeable}
            garbage_bytes = sum(each.garbage_bytes for each in reserves)
            return shortage.choose_ledgers(disk, sizes, needed_bytes, garbage_bytes)

        return await run_in(self._shared.bookie.storage.shared_pool, choose, on_cancel=Cancel.ABANDON)


def _clamp(value: float, bounds: tuple[float, float]) -> float:
    return min(max(value, bounds[0]), bounds[1])

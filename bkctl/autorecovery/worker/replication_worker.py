"""The replication worker: re-replicates marked ledgers. A cluster may run any number of workers.

A worker holds the ledger's lock while it copies. The lock ends with the worker's session, and the work stops
before that. A bookie's garbage collection respects the lock, so it does not delete a new replica that the
metadata does not name yet.

A worker with an empty queue polls only what its watches have cached. That decides when it reads the store
again, so a late notification can delay its work, but cannot mislead it.

Source: upstream ReplicationWorker. Upstream keeps the lock of a ledger that it could not re-replicate; here
other workers may try.
"""

import asyncio
import logging
import math
import random
from collections.abc import Collection
from contextlib import suppress
from itertools import batched

from bkctl.autorecovery.session_guard import SessionGuard
from bkctl.autorecovery.statistics import WorkerStatistics
from bkctl.autorecovery.worker.blocked import BlockedLedgers, lacks_replacement
from bkctl.autorecovery.worker.ledger_replicator import LedgerReplicator
from bkctl.autorecovery.worker.queue import ReplicationQueue
from bkctl.autorecovery.worker.ranking import Ranking
from bkctl.autorecovery.worker.space_budget import NoSpaceError
from bkctl.errors import BkctlError, MetadataAccessError, MetadataStoreError, NoNodeError
from bkctl.metadata.copies import CopyRecords
from bkctl.metadata.marker_watch import MarkerWatch
from bkctl.metadata.registration import RegistrationClient
from bkctl.metadata.retry import is_temporary
from bkctl.metadata.store import MetadataStore
from bkctl.metadata.underreplication import Underreplication
from bkctl.metadata.watched_tree import WatchedTree
from bkctl.runtime.rate_limiter import RateLimiter
from bkctl.runtime.tasks import run_all, wait_for
from bkctl.runtime.timestamps import now_ms
from bkctl.types import BookieId, LedgerId

_POLL_S = 2.0
_RETRY_S = 1.0
_HEAD_START_POLL_S = 0.25
_OLD_LOCK_S = 3600.0
_IDLE_MARKERS_PER_S, _IDLE_PAUSE_S_MAX = 50, 60.0  # for the scans while all marked ledgers wait
_RANKED_TOGETHER, _GROUP_LEDGERS = 1_024, 128
_RECORD_AGE_MS, _RECORD_CHECK_S = 7 * 86_400_000, 86_400.0  # for the records of unfinished copies

log = logging.getLogger(__name__)


class ReplicationWorker:
    """Takes marked ledgers and re-replicates them. Call `run` once, and cancel it to stop.

    Attributes:
        limiter: Limits the ledgers per second that the worker takes (zkReplicationTaskRateLimit).
    """

    def __init__(
        self,
        store: MetadataStore,
        replicator: LedgerReplicator,
        holder: str,
        *,
        failed_s: float,
        ledgers_at_once: int,
        ledgers_per_s: float = 0,
    ) -> None:
        """`holder` is the name in locks, upstream the host name. `failed_s` is the longest back-off."""
        self._store = store
        self._underreplication = store.underreplication
        self._replicator = replicator
        self._holder = holder
        self._ledgers_at_once = ledgers_at_once
        self._guard = SessionGuard(store.tree)
        self._queue = ReplicationQueue(
            failed_s, lambda ledger_ids: random.shuffle(ledger_ids), replicator.budget.has_space
        )
        self._records = CopyRecords(store.tree, store.root)
        self._next_scan_s = 0.0
        self._news, self._idle = asyncio.Event(), asyncio.Event()
        self._locked: set[LedgerId] = set()  # or maybe locked, where a reply was lost
        self._foreign: dict[LedgerId, float] = {}  # locked by others, and since when
        self._writable: set[BookieId] = set()
        self._is_scanned = False  # the queue follows from a scan on the current connection
        self._taking = asyncio.Lock()
        self.limiter = RateLimiter(ledgers_per_s)
        self.statistics = WorkerStatistics()

    async def run(self) -> None:
        while True:
            try:
                await self._store.tree.connected()
                await self._underreplication.prepare()
                await self._guard.run(self._work(), asyncio.Event())
            except MetadataStoreError as error:
                if not is_temporary(error):
                    raise
                log.info("the replication worker is waiting for the metadata store: %s", error)
            await asyncio.sleep(_RETRY_S)

    async def _work(self) -> None:
        # An error may have left locks. They are released before any ledger is taken, because an unlock that
        # overlaps with a new lock of the same ledger would lose track of that lock.
        for ledger_id in sorted(self._locked):
            await self._unlock(ledger_id)
        self._queue.in_progress.clear()
        self._is_scanned = False
        markers, cache = MarkerWatch(self._store), WatchedTree(self._store.tree, lambda _: True)
        try:
            await run_all(
                [
                    self._scan_loop(markers, cache),
                    self._expire_records(),
                    *(self._serve(markers) for _ in range(self._ledgers_at_once)),
                ]
            )
        finally:
            markers.close()
            await cache.close()

    async def _expire_records(self) -> None:
        while True:
            await asyncio.sleep(_RECORD_CHECK_S)
            ledger_ids = await self._records.ledgers()
            async for marked in self._underreplication.list_marked():
                ledger_ids.difference_update(marked)  # their parts may be the last replicas of some entries
            for ledger_id in sorted(ledger_ids):
                await self._records.remove_older(ledger_id, now_ms() - _RECORD_AGE_MS)

    async def _scan_loop(self, markers: MarkerWatch, cache: WatchedTree) -> None:
        """Keep the queue up to date."""
        while True:
            if not self._queue.is_empty or await self._is_scan_due(markers, cache):
                has_changed = await self._notice_bookies()
                if await self._underreplication.disabled_stat() is not None:
                    self._clear_queue()
                elif has_changed or self._queue.is_empty:
                    await self._scan_markers(markers)
            self._idle.clear()
            self._news.set()
            self._news.clear()
            await wait_for(asyncio.Event() if self._queue.is_empty else self._idle, _POLL_S)

    def _clear_queue(self) -> None:
        self._queue.begin(0)
        self._queue.end()
        self._is_scanned = False

    async def _is_scan_due(self, markers: MarkerWatch, cache: WatchedTree) -> bool:
        """Return whether a scan may find work. Only a wait for space sends requests if nothing changes."""
        root, now_s = self._store.root, asyncio.get_running_loop().time()
        cached = Underreplication(cache, root)
        if await cached.disabled_stat() is not None:
            self._clear_queue()
            return False
        budget, awaited = self._replicator.budget, [*self._queue.awaited.values()]
        await budget.refresh({each.bookie_id for each in awaited})
        return (
            not self._is_scanned
            or markers.is_stale
            or budget.has_space(awaited)
            or now_s >= max(self._queue.next_due_s, self._next_scan_s)
            or now_s >= min(self._foreign.values(), default=math.inf) + _OLD_LOCK_S
            or set(await RegistrationClient(cache, root).writable()) != self._writable
            or (bool(self._foreign) and not self._foreign.keys() <= await cached.locked())
        )

    async def _scan_markers(self, markers: MarkerWatch) -> None:
        now_s, self._is_scanned = asyncio.get_running_loop().time(), True
        await markers.refresh()
        count = len(markers)
        foreign = await self._underreplication.locked() - self._locked if count else set()
        self._queue.begin(now_s, foreign)
        ranking, blocked = Ranking(self._store), BlockedLedgers(self._store, self._replicator.targets)
        for ledger_ids in batched(markers, _RANKED_TOGETHER):
            for ledger_id in await blocked.among(self._queue.skippable(ledger_ids)):
                self._queue.skip(ledger_id)
            # Without this filter, a ledger that was finished during the scan would be taken again.
            ranks = await ranking.of([i for i in self._queue.due(ledger_ids) if i not in markers.doubted])
            for group in batched(ledger_ids, _GROUP_LEDGERS):
                self._queue.add(
                    group, {ledger_id: ranks[ledger_id] for ledger_id in group if ledger_id in ranks}
                )
                await asyncio.sleep(0)
        await self._warn_about_old_locks(sorted(filter(markers.__contains__, foreign)), now_s)
        self._queue.end()
        is_waiting = self._queue.is_empty and self._queue.awaited
        self._next_scan_s = now_s + min(count / _IDLE_MARKERS_PER_S, _IDLE_PAUSE_S_MAX) if is_waiting else 0

    async def _notice_bookies(self) -> bool:
        """Return whether the writable bookies have changed, which may change the order of the ledgers.

        A new one ends all back-offs, because it may be the missing replacement.
        """
        before, self._writable = self._writable, set(await self._store.registration.writable())
        if self._writable - before:
            self._queue.reset_backoff()
        return self._writable != before

    async def _warn_about_old_locks(self, foreign: Collection[LedgerId], now_s: float) -> None:
        """Warn about long-held locks. A hung worker keeps them, and only an operator can recognize that."""
        self._foreign = {ledger_id: self._foreign.get(ledger_id, now_s) for ledger_id in foreign}
        old = [ledger_id for ledger_id, since_s in self._foreign.items() if since_s + _OLD_LOCK_S <= now_s]
        if old and (held := await self._underreplication.lock_holder(old[0])) is not None:
            self._foreign.update(dict.fromkeys(old, now_s))
            log.warning(
                "%d under-replicated ledgers have long been locked by other workers,"
                " for example ledger %d by %s: "
                "if that worker hangs, stop it so that others can take over",
                len(old),
                old[0],
                held[0] or "an unnamed worker",
            )

    async def _take(self) -> LedgerId:
        """Wait for the next ledger. One task does so at a time, so that permits do not accumulate."""
        clock = asyncio.get_running_loop().time
        async with self._taking:
            while True:
                if (
                    not self._queue.is_empty
                ):  # the limit is awaited first, because it would outdate the choice
                    await self.limiter.acquire(0)
                if self._queue.is_empty:
                    self._idle.set()
                    await self._news.wait()
                elif self._queue.must_pause(clock()):
                    await asyncio.sleep(_HEAD_START_POLL_S)
                elif (ledger_id := self._queue.take(clock())) is None:
                    await asyncio.sleep(0)  # a whole group was skipped
                else:
                    await self.limiter.acquire()
                    return ledger_id

    async def _serve(self, markers: MarkerWatch) -> None:
        """Re-replicate one ledger after the other."""
        while True:
            ledger_id = await self._take()
            self._locked.add(ledger_id)
            if not await self._underreplication.lock(ledger_id, self._holder):
                self._locked.discard(ledger_id)
                self._queue.refused(ledger_id)
                continue
            try:
                await self._replicate(ledger_id, markers)
            finally:
                await self._unlock(ledger_id)

    async def _replicate(self, ledger_id: LedgerId, markers: MarkerWatch) -> None:
        clock = asyncio.get_running_loop().time
        try:
            wait_s = await self.statistics.measure_replication(self._replicator.replicate(ledger_id))
        except BkctlError as error:
            # If only this ledger's node denies access, the other ledgers can still be repaired.
            if isinstance(error, MetadataStoreError) and not isinstance(error, MetadataAccessError):
                raise
            shortages = error.shortages if isinstance(error, NoSpaceError) else ()
            why = "no space" if shortages else str(error)  # without the figures, which keep changing
            wait_s, is_new = self._queue.failed(
                ledger_id, why, clock(), shortages, may_skip=lacks_replacement(error)
            )
            level = logging.WARNING if is_new else logging.DEBUG
            log.log(
                level,
                "ledger %d is still under-replicated: %s; next attempt in %.0f s",
                ledger_id,
                error,
                wait_s,
            )
        else:
            self._queue.leave(ledger_id, clock() + wait_s if wait_s else None)
            if not wait_s:
                markers.doubted.add(ledger_id)

    async def _unlock(self, ledger_id: LedgerId) -> None:
        with suppress(NoNodeError):
            await self._underreplication.unlock(ledger_id)
        self._locked.discard(ledger_id)

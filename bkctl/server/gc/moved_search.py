"""Decides when to search for moved replicas and for the parts of interrupted copies, and runs that work."""

import asyncio
import logging
import math
from collections.abc import Callable
from functools import partial

from bkctl.errors import BkctlError
from bkctl.server.gc import planner
from bkctl.server.gc.attempts import LEDGERS
from bkctl.server.gc.directories import Directories
from bkctl.server.gc.grace_keeper import GraceKeeper
from bkctl.server.gc.job import Job
from bkctl.server.gc.schedule import now_s
from bkctl.server.gc.searches import Scope, SearchBackoff, Searches
from bkctl.server.gc.sweeper import Shared

log = logging.getLogger(__name__)

_SLOW_SEARCH_S = 1.0
_COPIES_POLL_S = 60.0  # at least, because collections can follow each other within a second


class MovedSearch:
    """The searches for moved replicas, on the event loop.

    `is_requested` returns whether an operator's request is in progress, which sweeps by itself.
    """

    def __init__(
        self, shared: Shared, directories: Directories, grace: GraceKeeper, is_requested: Callable[[], bool]
    ) -> None:
        self.job = Job(shared.spawn, self._search)
        self._shared = shared
        self._directories = directories
        self._grace = grace
        self._is_requested = is_requested
        self._searches = Searches()
        self._backoff = SearchBackoff()
        self._copy_polls, self._poll_copies_at_s = Job(shared.spawn, self._poll_copies), -math.inf

    @property
    def _deletes(self) -> bool:
        return self._shared.policy.moved_interval_s > 0

    def resume(self) -> bool:
        """Owe a search to the grace periods of an earlier start, and return whether there are any."""
        has_moved = bool(self._shared.bookie.removals.moved) and self._deletes
        self._searches.owed = Scope.EXPIRED if has_moved else Scope.NONE
        return has_moved

    def start_if_due(self) -> None:
        needs_report = self._directories.has_pressure
        if not self.job.is_running and self._searches.is_due(
            self._scheduled_scope(), needs_report=needs_report
        ):
            self.job.start()

    def poll_copies_if_due(self) -> None:
        if self._deletes and not self._copy_polls.is_running and now_s() >= self._poll_copies_at_s:
            self._copy_polls.start()

    async def run_on_request(self) -> None:
        """Search before a requested compaction copies the moved replicas. Dead logs do not wait."""
        self._searches.requested = Scope.ALL if self._deletes else Scope.NONE
        ended = self.job.start()
        try:
            await asyncio.wait_for(ended.wait(), _SLOW_SEARCH_S)
        except TimeoutError:
            self._directories.start_sweeps()
            await ended.wait()

    async def hand_off_expired(self) -> None:
        """Delete the moved replicas whose grace period has ended, without a search."""
        shared = self._shared
        if await shared.attempts.run(LEDGERS, "moved", shared.ledgers.hand_off_expired):
            self._searches.owed = Scope.EXPIRED
        if not shared.garbage.is_paused:
            self._directories.start_sweeps()

    def _scheduled_scope(self) -> Scope:
        shared, directories = self._shared, self._directories
        took_s = shared.ledgers.moved_search.seconds
        interval_s = planner.moved_interval_s(
            shared.policy, directories.pressed_disks, took_s, self._backoff.factor
        )
        since_s = now_s() - min(schedule.moved_replicas_s for schedule in directories.schedules)
        return Scope.EXPIRED if since_s >= interval_s else Scope.NONE

    async def _poll_copies(self) -> None:
        try:
            copies = await self._shared.ledgers.follow_copies()
        except (BkctlError, OSError) as error:  # the collections report these
            log.debug("cannot read the unfinished copies: %s", error)
            return
        self._poll_copies_at_s = now_s() + _COPIES_POLL_S
        if copies.has_moves:
            self._backoff.note_moves()
        if copies.interrupted:
            self._grace.note_search()

    async def _search(self) -> None:
        """Delete the moved replicas, or only find them for the status if a setting keeps them."""
        shared, scope = self._shared, self._searches.begin(self._scheduled_scope())
        deletes = scope is not Scope.NONE
        self._backoff.begin()
        delete = partial(shared.ledgers.delete_moved, ends_grace=scope is Scope.ALL)
        if not await shared.attempts.run(LEDGERS, "moved", delete if deletes else shared.ledgers.find_moved):
            self._searches.end()
            self._backoff.end(has_found=bool(shared.ledgers.moved))
            for schedule in self._directories.schedules if deletes else ():
                schedule.moved_replicas_s = now_s()
        self._grace.note_search()
        if shared.ledgers.moved and not self._is_requested():
            self._directories.start_sweeps()

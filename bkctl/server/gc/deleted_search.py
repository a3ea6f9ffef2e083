"""Decides when to search for the ledgers that the metadata store no longer has, and runs these searches."""

import asyncio
import math
from collections.abc import Awaitable, Callable
from functools import partial

from bkctl.runtime.backoff import Backoff
from bkctl.runtime.tasks import wait_for
from bkctl.server.gc import planner
from bkctl.server.gc.attempts import LEDGERS
from bkctl.server.gc.directories import Directories
from bkctl.server.gc.grace_keeper import GraceKeeper
from bkctl.server.gc.job import Job
from bkctl.server.gc.schedule import JobDuration, now_s
from bkctl.server.gc.searches import Scope, Searches
from bkctl.server.gc.sweeper import Shared

_RETRY_S = 5.0  # first retry delay after a metadata store failure or a full disk; doubles each time
_OFFERED_BYTES = 256 << 20  # what copies may add after a report of the space, before they read the next one
_OFFER_INTERVAL_S = 10.0  # between the reports that count, because `top` reads the space every second


class DeletedSearch:
    """The searches for deleted ledgers, on the event loop. `on_ended` is called after each.

    Attributes:
        has_deletions: Whether the last search found any.
    """

    def __init__(
        self, shared: Shared, directories: Directories, grace: GraceKeeper, on_ended: Callable[[], None]
    ) -> None:
        self.job = Job(shared.spawn, self._delete_missing)
        self.searches = Searches()
        self.has_deletions = False
        self._shared = shared
        self._directories = directories
        self._grace = grace
        self._on_ended = on_ended
        self._changed = asyncio.Event()  # the next search may be due earlier
        self._duration = JobDuration()
        self._added_bytes = self._copied_bytes = 0  # at the last search
        self._offered_bytes = 0  # since then
        self._next_offer_s = self._last_deletion_s = -math.inf
        self._retry_at_s, self._retries = math.inf, Backoff(_RETRY_S, shared.policy.interval_s)

    @property
    def has_failed(self) -> bool:
        return bool(self._shared.attempts.errors.get((LEDGERS, "deleted")))

    @property
    def expects_deletions(self) -> bool:
        """Whether ledgers will probably be deleted soon."""
        shared = self._shared
        # The first search follows the start at once. Early searches are so frequent that many find nothing,
        # so deletions count for one regular interval.
        is_recent = now_s() - self._last_deletion_s < shared.policy.interval_s
        is_searching = is_recent or self.job.is_running or not self.searches.has_run
        is_waiting = bool(shared.bookie.removals.deleted) or self._grace.is_deleting
        return ((is_searching and not shared.policy.is_interval_fixed) or is_waiting) and not (
            shared.garbage.is_paused
        )

    @property
    def due_in_s(self) -> float:
        """The time until the next search, unless the pressure or the load changes."""
        policy, load, disks = self._shared.policy, self._shared.load, self._directories.pressed_disks
        added_bytes: float = load.added_bytes - self._added_bytes
        if not self.searches.has_run and self._directories.has_pressure:
            added_bytes = math.inf  # the adds before the start are unknown
        copied_bytes = load.copied_bytes - self._copied_bytes + self._offered_bytes
        for disk in disks:
            if planner.copies_need_search(
                disk, copied_bytes, self._grace.required_bytes(disk, policy.grace_s)
            ):
                added_bytes = math.inf
        interval_s = planner.collection_interval_s(policy, disks, added_bytes, self._duration.seconds)
        last_s = min(schedule.collection_s for schedule in self._directories.schedules)
        return max(0.0, min(last_s + interval_s, self._retry_at_s) - now_s())

    async def wait_until_due(self) -> None:
        while True:
            self._changed.clear()
            if (wait_s := self.due_in_s) <= 0:
                return
            await wait_for(self._changed, wait_s)

    def reschedule(self, *, is_due: bool = False) -> None:
        """Compute the time of the next search again, or make it due now."""
        if is_due:
            self._retry_at_s = now_s()
        self._changed.set()

    def retry_soon(self) -> None:
        if self._retry_at_s == math.inf:
            self._retry_at_s = now_s() + self._retries.take()
            self._changed.set()

    def follow_policy(self) -> None:
        """Adopt the shared policy after a reload."""
        self._retries = Backoff(_RETRY_S, self._shared.policy.interval_s)
        if self.searches.has_run:  # no period ends without a search
            self._grace.note_search()
        self.reschedule(is_due=self._directories.has_pressure)

    def expect_copies(self) -> None:
        if now_s() >= self._next_offer_s:
            self._offered_bytes, self._next_offer_s = _OFFERED_BYTES, now_s() + _OFFER_INTERVAL_S
        self._changed.set()  # for the copies since its previous request

    async def delete_expired(self) -> None:
        """Delete the ledgers whose grace period has ended, without a search."""
        if await self._attempt(self._shared.ledgers.delete_expired):
            self._directories.start_sweeps()

    async def _delete_missing(self) -> None:
        shared, began_s, scope = self._shared, now_s(), self.searches.begin(Scope.EXPIRED)
        self._added_bytes, self._copied_bytes = shared.load.added_bytes, shared.load.copied_bytes
        self._offered_bytes = 0
        delete = partial(shared.ledgers.delete_missing, ends_grace=scope is Scope.ALL)
        if not shared.attempts.errors:
            self._retries.reset()
        self._retry_at_s = math.inf
        self.has_deletions = await self._attempt(delete) or bool(shared.bookie.removals.deleted)
        self.searches.end()
        self._on_ended()
        self._duration.note_run(began_s)
        for schedule in self._directories.schedules:
            schedule.collection_s = now_s()
        self._grace.note_search()

    async def _attempt(self, work: Callable[[], Awaitable[None]]) -> bool:
        """Do `work`, and return whether ledgers were deleted."""
        shared = self._shared
        before, shared.attempts.has_garbage = shared.counters.deleted_ledgers, True
        await shared.attempts.run(LEDGERS, "deleted", work)
        has_deleted = shared.attempts.has_garbage = shared.counters.deleted_ledgers > before
        if has_deleted:
            self._last_deletion_s = now_s()
        return has_deleted

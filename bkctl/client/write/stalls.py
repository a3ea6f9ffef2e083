"""Distinguishes a writer that is slow from one that makes no progress.

If the bookies are registered but unreachable, each ensemble change finds replacements that fail too. Adds
outlast such a *stall*, as they do in Apache BookKeeper's client, but a close or a command must end.

If the metadata store is unavailable too, the first ensemble change never completes. Only a command ends then.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping
from math import inf
from typing import TYPE_CHECKING

from bkctl.client.transport.channel import BookieChannel
from bkctl.errors import MetadataUnreachableError
from bkctl.types import BookieId

if TYPE_CHECKING:
    from bkctl.metadata.api import MetadataTree
    from bkctl.quorum.adds import LedgerAdds

STALL_S_MIN = 60.0
_STALL_TIMEOUTS = 12
_CHANGES_MIN = 4  # so that one long wait for the metadata store, or a pause of this process, is no stall

log = logging.getLogger(__name__)


def describe_blocked(store: "MetadataTree", seconds: float) -> str:
    """Describe a lack of progress during an outage of the metadata store."""
    return f"no entry was stored for {seconds:.0f} s, and {store.outage.describe()}"


class StallMonitor:
    """Follows the progress of one writer. A stall is logged, and ends the writer if `is_limited` is set."""

    def __init__(
        self,
        adds: "LedgerAdds",
        channels: Mapping[BookieId, BookieChannel],
        add_timeout_ms: int,
        perform: Callable[..., None],
    ) -> None:
        self.is_limited = False
        self._adds = adds
        self._channels = channels
        self._timeout_s = add_timeout_ms / 1000
        self._limit_s = max(STALL_S_MIN, _STALL_TIMEOUTS * self._timeout_s)
        self._perform = perform
        self._loop = asyncio.get_running_loop()
        self._acked, self._changes = adds.last_acked, 0  # at the last check
        self._progressed_s = -inf
        self._changed_s: float | None = None  # of the last ensemble change since an acknowledgement
        self._stalled_s = 0.0
        self._store: MetadataTree | None = None
        self._blocked_s = 0.0  # without progress during an outage of that store
        self._checked_s = self._loop.time()

    def limit(self, store: "MetadataTree | None") -> None:
        """End the writer after a stall. With `store`, also if adds wait for as long during its outage."""
        self.is_limited = True
        if store is not None:
            self._store = store

    def is_progressing(self) -> bool:
        """Return whether the backlog of a closing writer has advanced within the last add timeout."""
        return self._loop.time() < self._progressed_s + self._timeout_s

    def waits_for_link(self, submitted_s: float, timeout_s: float) -> bool:
        """Return whether a bookie lacks adds from `submitted_s` only because of the client's link."""
        channels = map(self._channels.get, self._adds.behind(self._adds.admitted))
        return any(each is not None and each.are_adds_delayed(submitted_s, timeout_s) for each in channels)

    def check(self, now_s: float) -> None:
        """Update the state. Call this several times per add timeout while the writer has work."""
        adds, half_s = self._adds, self._timeout_s / 2
        has_acked, has_changed = adds.last_acked > self._acked, adds.ensemble_changes > self._changes
        self._acked, self._changes = adds.last_acked, adds.ensemble_changes
        if has_acked or not adds.pending_entries:
            self._changed_s, self._stalled_s = None, 0.0
        elif has_changed:
            self._count_change(now_s)
        may_wait = self.is_limited and self._changed_s is None  # resending to replacements is no progress
        if (has_acked and adds.pending_entries) or (may_wait and self.waits_for_link(now_s - half_s, half_s)):
            self._progressed_s = now_s
        if self._store is not None:
            is_waiting = adds.pending_entries > 0 and self._progressed_s < now_s
            self._check_store(self._store, now_s, is_waiting=is_waiting)

    def _check_store(self, store: "MetadataTree", now_s: float, *, is_waiting: bool) -> None:
        elapsed_s = min(now_s - self._checked_s, self._timeout_s)  # a pause of this process does not count
        before_s, self._checked_s = self._blocked_s, now_s
        self._blocked_s = min(before_s + elapsed_s, store.outage.lasted_s) if is_waiting else 0.0
        if self._blocked_s >= self._limit_s:
            text = describe_blocked(store, self._blocked_s)
            error = MetadataUnreachableError(f"ledger {self._adds.ledger_id}: {text}")
            self._perform(self._adds.abandon, error)  # a close would wait for the store again
        elif before_s < self._limit_s / _CHANGES_MIN <= self._blocked_s:
            store.outage.warn_once(f"{describe_blocked(store, self._blocked_s)}; still trying")

    def _count_change(self, now_s: float) -> None:
        before_s, step_s = self._stalled_s, self._limit_s / _CHANGES_MIN
        if self._changed_s is not None:
            self._stalled_s += min(now_s - self._changed_s, step_s)
        self._changed_s = now_s
        if self.is_limited and self._stalled_s >= self._limit_s:
            self._perform(self._adds.stalled, self._stalled_s)
        elif before_s < step_s <= self._stalled_s:
            log.warning("%s; still trying", self._adds.describe_stall(self._stalled_s))

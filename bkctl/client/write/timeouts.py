"""Detects timed-out adds with periodic checks instead of a timer per add.

All writers of a client share one timer for the checks of their bookies.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from itertools import islice
from math import inf
from typing import TYPE_CHECKING

from bkctl.client.ensemble.actions import ActionRunner
from bkctl.client.transport.channel import BookieChannel
from bkctl.client.write.stalls import StallMonitor
from bkctl.errors import BookKeeperError, RequestTimeoutError
from bkctl.quorum.add_pipeline import ACCEPTING_ADDS
from bkctl.runtime import running_time
from bkctl.types import BookieId, EntryId

if TYPE_CHECKING:
    from bkctl.client.write.bookie_retry import BookieRetry
    from bkctl.client.write.slow_bookies import SlowBookies
    from bkctl.quorum.adds import LedgerAdds

_CALLBACKS_PER_ITERATION = 100  # per event loop iteration, which then takes less than a millisecond


class SharedTimer:
    """Runs the periodic checks of all writers of a client on one timer.

    A round of callbacks runs one interval after the first of them was registered.
    """

    def __init__(self, interval_s: float) -> None:
        self._interval_s = interval_s
        self._loop = asyncio.get_running_loop()
        self._callbacks: list[Callable[[], None]] = []  # for the next round
        self._timer: asyncio.TimerHandle | None = None

    def join(self, callback: Callable[[], None]) -> None:
        """Call `callback` once, within one interval."""
        if not self._callbacks:
            self._timer = self._loop.call_later(self._interval_s, self._begin)
        self._callbacks.append(callback)

    def stop(self) -> None:
        """Drop the next round, after all writers have ended."""
        self._callbacks.clear()
        if self._timer is not None:
            self._timer.cancel()

    def _begin(self) -> None:
        callbacks, self._callbacks = self._callbacks, []
        self._run_some(iter(callbacks))

    def _run_some(self, callbacks: Iterator[Callable[[], None]]) -> None:
        some = list(islice(callbacks, _CALLBACKS_PER_ITERATION))
        if some:
            self._loop.call_soon(self._run_some, callbacks)
        for callback in some:
            callback()


CHECKS_PER_TIMEOUT = 5  # a timeout is detected after 1.0 to 1.4 times its duration

_Moment = tuple[float, float]  # the running time, and the event loop's time


class AddTimeouts:
    """Detects bookies whose adds have timed out, without a timer per add.

    `behind(n)` must return the bookies that have not responded to all of the first n adds. The caller passes
    in the event loop's time. Adds do not time out while their channel in `channels` reports them as delayed.
    """

    def __init__(
        self,
        timeout_ms: int,
        behind: Callable[[int], list[BookieId]],
        channels: Mapping[BookieId, BookieChannel],
    ) -> None:
        self._timeout_s = timeout_ms / 1000
        self.interval_s = self._timeout_s / CHECKS_PER_TIMEOUT
        self._clock = running_time.Clock(self.interval_s)
        self._behind = behind
        self._channels = channels
        self._samples: deque[tuple[_Moment, int]] = deque()  # with the number of adds submitted by then
        self._resent: dict[BookieId, _Moment] = {}  # when all pending adds were last sent to a bookie
        self._delayed_s: dict[BookieId, float] = {}  # the running time of the last such report

    def resent_to(self, bookie_ids: Iterable[BookieId], now: float) -> None:
        """Restart the timeout of bookies to which all pending adds were just sent."""
        self._resent.update(dict.fromkeys(bookie_ids, (self._clock.read(now), now)))

    def check(self, admitted: int, now: float) -> list[BookieId]:
        """Return the bookies that timed out. Call this every `interval_s` with the number of adds sent."""
        running_s, samples = self._clock.read(now), self._samples
        if not samples or samples[-1][1] != admitted:
            samples.append(((running_s, now), admitted))
        due_s = running_s - self._timeout_s
        while len(samples) > 1 and samples[1][0][0] <= due_s and not self._behind(samples[0][1]):
            samples.popleft()
        oldest: dict[BookieId, _Moment] = {}
        behind_count = len(self._behind(admitted))
        for moment, count in samples:
            if moment[0] > due_s or len(oldest) == behind_count:
                break
            for bookie_id in self._behind(count):
                oldest.setdefault(bookie_id, max(moment, self._resent.get(bookie_id, moment)))
        return [
            bookie_id
            for bookie_id, (since_s, submitted_s) in oldest.items()
            if since_s <= due_s and not self._is_delayed(bookie_id, submitted_s, running_s)
        ]

    def _is_delayed(self, bookie_id: BookieId, submitted_s: float, running_s: float) -> bool:
        channel = self._channels.get(bookie_id)
        if channel is not None and channel.are_adds_delayed(submitted_s, self._timeout_s):
            self._delayed_s[bookie_id] = running_s
        # The previous report still holds after a stall of this process, because responses may be unread.
        return running_s - self._delayed_s.get(bookie_id, -inf) < self.interval_s / 2


class QuorumTimeout:
    """Detects an add that waits longer than `timeout_ms` for its ack quorum, without a timer per add."""

    def __init__(self, timeout_ms: int) -> None:
        self._timeout_s = timeout_ms / 1000
        self.interval_s = self._timeout_s / CHECKS_PER_TIMEOUT
        self._clock = running_time.Clock(self.interval_s)
        self._samples: deque[tuple[float, EntryId]] = deque()  # (time, last entry added by then)

    def overdue(self, last_pushed: EntryId, last_acked: EntryId, now: float) -> bool:
        """Return whether the oldest pending add has timed out. Call this every `interval_s`."""
        now = self._clock.read(now)
        self._samples.append((now, last_pushed))
        while self._samples and self._samples[0][1] <= last_acked:
            self._samples.popleft()
        return bool(self._samples) and self._samples[0][0] <= now - self._timeout_s


class BookieMonitor:
    """Times out a writer's unresponsive bookies, checks slow and failed ones, and starts the backfill.

    The check runs on the client's shared timer, and only while the writer has outstanding work. Idle ledgers
    therefore cost nothing, and a client can keep thousands open.

    `perform` runs a state machine step, as for ActionRunner. `lost` is called for a bookie that timed out,
    `start_backfill` starts sending missing replicas, and `resumed` is called for the first add after a check.
    """

    def __init__(
        self,
        adds: "LedgerAdds",
        absent: "BookieRetry",
        slow: "SlowBookies",
        actions: ActionRunner,
        rounds: SharedTimer,
        timeout_ms: int,
        *,
        channels: Mapping[BookieId, BookieChannel],
        perform: Callable[..., None],
        lost: Callable[[BookieId, BookKeeperError], None],
        start_backfill: Callable[[], None],
        resumed: Callable[[], None],
    ) -> None:
        self.timeouts = AddTimeouts(timeout_ms, adds.behind, channels)
        self.stalls = StallMonitor(adds, channels, timeout_ms, perform)
        self._adds = adds
        self._retry = absent
        self._slow = slow
        self._actions = actions
        self._rounds = rounds
        self._timeout_ms = timeout_ms
        self._perform = perform
        self._lost = lost
        self._start_backfill = start_backfill
        self._resumed = resumed
        self._loop = asyncio.get_running_loop()
        self._scheduled = self._stopped = False

    def begin(self) -> None:
        """Schedule the next check unless one is already scheduled. Call this with every add."""
        if not self._adds.watched:
            self._adds.watched = True
            self._slow.adding()
            self._resumed()
            self._schedule()

    def _schedule(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._rounds.join(partial(self._actions.guard, self._check))

    def stop(self) -> None:
        self._stopped = True

    def _check(self) -> None:
        self._scheduled = self._adds.watched = False  # the next batch calls `begin`, even on the fast path
        self._slow.check()
        if self._stopped or not self._adds.needs_monitoring:
            return
        now_s = self._loop.time()
        for bookie_id in self.timeouts.check(self._adds.admitted, now_s):
            what = f"adds of ledger {self._adds.ledger_id} timed out after {self._timeout_ms} ms"
            self._lost(bookie_id, RequestTimeoutError(f"bookie {bookie_id}: {what}"))
        self.stalls.check(now_s)
        if self._retry.retry_is_due(now_s, self.timeouts.interval_s):
            self._actions.start(self._retry.retry(self._perform))
        self._start_backfill()
        if self._adds.needs_monitoring:
            self._schedule()


class QuorumMonitor:
    """Fails the writer if an add waits longer than `timeout_ms` for its ack quorum. 0 disables this."""

    def __init__(
        self, adds: "LedgerAdds", actions: ActionRunner, timeout_ms: int, perform: Callable[..., None]
    ) -> None:
        self._adds = adds
        self._actions = actions
        self._perform = perform
        self._oldest = QuorumTimeout(timeout_ms)
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        if timeout_ms:
            self._check()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _check(self) -> None:
        if self._oldest.overdue(self._adds.last_add_pushed, self._adds.last_acked, self._loop.time()):
            self._perform(self._adds.quorum_timed_out)
        if self._adds.state in ACCEPTING_ADDS:
            self._timer = self._actions.call_later(self._oldest.interval_s, self._check)

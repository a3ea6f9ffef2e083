"""Timeouts that count only the time in which this process runs, so that it blames no peer for its own stall.

A process stalls if it writes to a full pipe, receives SIGSTOP, or runs on a suspended machine. Meanwhile, it
neither sends its requests nor reads the responses. A timeout is therefore measured in *steps*, and a step
that ends late reveals a stall.

Use this module if an expiry counts as the failure of a peer or a disk. Intervals, leases and limits on a
user's total wait use asyncio's timers, because they concern real time.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection
from types import TracebackType
from typing import Any, Self

_STEPS = 10
_STEP_S_MIN = 0.05  # shorter delays are ordinary scheduling
_TOLERANCE = 1.1  # in steps; every timer is slightly late
_STALL = 2.0  # in steps
_STALL_WEIGHT = 0.1  # in steps; not 0, so that timeouts also expire in a process that stalls constantly
_RESOLUTION_S = 1e-6


def step_of(timeout_s: float) -> float:
    """Return the length of the steps in which a timeout is measured."""
    return max(timeout_s / _STEPS, _STEP_S_MIN)


def stalled_seconds(elapsed_s: float, step_s: float) -> float:
    """Return the part of a step's actual duration that does not count towards a timeout."""
    step_s = max(step_s, _STEP_S_MIN)
    if elapsed_s > _STALL * step_s:  # the stall may have begun at the start of the step
        return elapsed_s - _STALL_WEIGHT * step_s
    return max(0.0, elapsed_s - _TOLERANCE * step_s)


class Clock:
    """Removes stalls from a monotonic time, for an owner that reads it at least every `step_s`."""

    def __init__(self, step_s: float) -> None:
        self._step_s = step_s
        self._read_s: float | None = None
        self._stalled_s = 0.0

    def read(self, now_s: float) -> float:
        """Return `now_s` minus all stalls so far."""
        if self._read_s is not None:
            self._stalled_s += stalled_seconds(now_s - self._read_s, self._step_s)
        self._read_s = now_s
        return now_s - self._stalled_s


class Timer:
    """Calls `callback` once the process has run for `delay_s`.

    From then on, the timer is extended by one step at a time for as long as `extend` returns true.
    """

    def __init__(
        self,
        delay_s: float,
        callback: Callable[[], object],
        step_s: float | None = None,
        *,
        extend: Callable[[], bool] | None = None,
    ) -> None:
        self._extend = extend
        self._loop = asyncio.get_running_loop()
        self._step_s = step_s or step_of(delay_s)
        self._started_s = self._loop.time()  # of the current step
        self._due_s = self._started_s + delay_s
        self._handle: asyncio.TimerHandle | None = None
        self._schedule(callback)

    def when(self) -> float:
        """Return the event loop's time at which the timer expires, unless the process stalls again."""
        return self._due_s

    def cancel(self) -> None:
        self._extend = None  # it may refer to the timer's owner
        if self._handle is not None:
            self._handle.cancel()
            self._end_step()

    def _schedule(self, callback: Callable[[], object]) -> None:
        end_s = min(self._started_s + self._step_s, self._due_s)
        self._handle = self._loop.call_at(end_s, self._check, callback)

    def _end_step(self) -> None:
        now_s = self._loop.time()
        self._due_s += stalled_seconds(now_s - self._started_s, self._step_s)
        self._started_s, self._handle = now_s, None

    def _check(self, callback: Callable[[], object]) -> None:
        self._end_step()
        if self._started_s < self._due_s - _RESOLUTION_S:
            self._schedule(callback)
        elif self._extend is not None and self._extend():
            self._due_s = self._started_s + self._step_s
            self._schedule(callback)
        else:
            callback()


class Timeout:
    """An `asyncio.Timeout` whose deadline is postponed by each stall.

    `progress` returns the event loop's time of the latest progress, from which the delay then counts. For
    `extend`, see `Timer`.
    """

    def __init__(
        self,
        delay_s: float | None,
        progress: Callable[[], float] | None = None,
        extend: Callable[[], bool] | None = None,
    ) -> None:
        self._delay_s, self._progress, self._extend = delay_s, progress, extend
        self._timeout = asyncio.timeout(None)
        self._timer: Timer | None = None

    def when(self) -> float | None:
        """Return the postponed deadline, also after the block has ended."""
        return None if self._timer is None else self._timer.when()

    def reschedule(self, when_s: float | None) -> None:
        self._set_timer(_delay_until(when_s))

    def expired(self) -> bool:
        return self._timeout.expired()

    def _set_timer(self, delay_s: float | None) -> None:
        self._timeout.reschedule(None)
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None if delay_s is None else Timer(delay_s, self._expire, extend=self._extend)

    def _expire(self) -> None:
        if self._progress is not None and self._delay_s is not None:
            left_s = self._progress() + self._delay_s - asyncio.get_running_loop().time()
            if left_s > _RESOLUTION_S:
                self._set_timer(left_s)
                return
        self._timeout.reschedule(0)

    async def __aenter__(self) -> Self:
        await self._timeout.__aenter__()
        self._set_timer(self._delay_s)
        return self

    def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> Awaitable[None]:
        if self._timer is not None:
            self._timer.cancel()
        return self._timeout.__aexit__(kind, error, traceback)


def timeout(delay_s: float | None, *, extend: Callable[[], bool] | None = None) -> Timeout:
    """Limit a block as `asyncio.timeout` does. For `extend`, see `Timer`."""
    return Timeout(delay_s, extend=extend)


def timeout_at(when_s: float | None) -> Timeout:
    """Limit a block as `asyncio.timeout_at` does."""
    return Timeout(_delay_until(when_s))


def _delay_until(when_s: float | None) -> float | None:
    return None if when_s is None else when_s - asyncio.get_running_loop().time()


async def wait_for[T](work: Awaitable[T], timeout_s: float) -> T:
    """Return the result of `work`, or cancel it and raise TimeoutError."""
    async with timeout(timeout_s):
        return await work


async def wait(work: Collection[asyncio.Future[Any]], timeout_s: float) -> None:
    """Wait until all `work` is done or the timeout expires, without cancelling it."""
    expired = asyncio.get_running_loop().create_future()
    timer = Timer(timeout_s, expired.cancel)
    try:
        for each in list(work):
            if not (each.done() or expired.done()):
                await asyncio.wait([each, expired], return_when=asyncio.FIRST_COMPLETED)
    finally:
        timer.cancel()


async def tick(step_s: float) -> None:
    """Sleep for one step, for a watchdog that counts its steps."""
    expired = asyncio.Event()
    timer = Timer(step_s, expired.set, step_s)
    try:
        await expired.wait()
    finally:
        timer.cancel()

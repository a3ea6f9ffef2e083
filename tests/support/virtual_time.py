"""Event loops with their own clocks, so that a stalled machine cannot look like an unresponsive bookie.

`InstantLoop` is for tests without sockets and threads, which select it with the marker `instant`.
`SteadyLoop` is for the others, and a directory selects it by importing the fixture `steady_loops`.
"""

import asyncio
import heapq
import selectors
import time
from collections.abc import Coroutine, Iterator
from typing import Any

import pytest

_SLICE_S_MAX = 0.02
_SLICE_S_MIN = 0.001  # so that timers also fire in a loop that never waits


class InstantLoop(asyncio.SelectorEventLoop):
    """An event loop whose clock jumps to the next timer whenever no callback is ready."""

    _now = 0.0

    def time(self) -> float:
        return self._now

    async def shutdown_default_executor(self, *_timeout_s: float) -> None:
        """Ignore the timeout that `asyncio.Runner` passes, which would expire at once in virtual time."""
        await super().shutdown_default_executor()

    def _run_once(self) -> None:
        # The base class would drop cancelled timers only after the jump, and then wait for the next one.
        while self._scheduled and self._scheduled[0].cancelled():
            self._timer_cancelled_count -= 1
            heapq.heappop(self._scheduled)._scheduled = False
        if not self._ready and self._scheduled:
            self._now = max(self._now, self._scheduled[0].when())
        super()._run_once()


def run_instantly[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Run `coroutine` like `asyncio.run`, in an `InstantLoop`."""
    with asyncio.Runner(loop_factory=InstantLoop) as runner:
        return runner.run(coroutine)


class _CountingSelector(selectors.DefaultSelector):
    def __init__(self) -> None:
        super().__init__()
        self.now_s = time.monotonic()

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        slice_s = _SLICE_S_MAX if timeout is None else min(timeout, _SLICE_S_MAX)
        started_s = time.monotonic()
        events = super().select(None if timeout is None else slice_s)
        self.now_s += min(time.monotonic() - started_s, max(slice_s, _SLICE_S_MIN))
        return events


class SteadyLoop(asyncio.SelectorEventLoop):
    """An event loop whose clock omits stalls of the machine.

    It cannot jump to the next timer, because another thread may be about to respond. It counts its waits in
    short slices instead, and a slice never counts for more than was requested. A timeout therefore expires
    only after the process has been scheduled many times.
    """

    def __init__(self) -> None:
        super().__init__(_CountingSelector())

    def time(self) -> float:
        return self._selector.now_s


@pytest.fixture(autouse=True)
def steady_loops() -> Iterator[None]:
    """Make `SteadyLoop` asyncio's default, also for the loops of commands and other threads."""
    with pytest.MonkeyPatch.context() as patch:
        for module in asyncio, asyncio.events:
            patch.setattr(module, "new_event_loop", SteadyLoop)
        yield

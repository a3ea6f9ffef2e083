"""Limits waits that almost never expire, without a timer or a task for each of them."""

import asyncio
from collections.abc import Callable
from typing import Self


class Deadlines:
    """Calls each callback `delay_s` after it was added, unless it has been discarded.

    The timer keeps running when the last callback is discarded, so that the next one needs no new timer.
    It then refers to nothing but this object.
    """

    def __init__(self, delay_s: float) -> None:
        self._delay_s = delay_s
        self._due_s: dict[Callable[[], None], float] = {}  # earliest first, because all have the same delay
        self._has_timer = False

    def add(self, callback: Callable[[], None], now_s: float) -> None:
        """Add a callback that does not raise. `now_s` is the event loop's time."""
        self._due_s[callback] = due_s = now_s + self._delay_s
        if not self._has_timer:
            self._start_timer(due_s)

    def discard(self, callback: Callable[[], None]) -> None:
        """Remove a callback, unless it has already been called."""
        self._due_s.pop(callback, None)

    def _start_timer(self, due_s: float) -> None:
        self._has_timer = True
        asyncio.get_running_loop().call_at(due_s, self._expire, due_s)

    def _expire(self, timer_s: float) -> None:
        self._has_timer = False
        now_s = max(timer_s, asyncio.get_running_loop().time())  # uvloop may run a timer slightly early
        for callback, due_s in [*self._due_s.items()]:
            if due_s > now_s:
                self._start_timer(due_s)
                break
            del self._due_s[callback]
            callback()


class Interruptible:
    """A `with` block that a callback can end early. It cancels the task, as `asyncio.timeout` does.

    Execution then continues after the block, unless the task was also cancelled for another reason.
    """

    def __init__(self) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._task, self._cancellations = task, task.cancelling()
        self._is_interrupted = False

    def interrupt(self) -> None:
        """End the block. Call this at most once, and only while the block waits."""
        self._is_interrupted = True
        self._task.cancel()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, _error: object, _traceback: object) -> bool:
        return (
            self._is_interrupted
            and self._task.uncancel() <= self._cancellations
            and kind is asyncio.CancelledError
        )

"""Waits for a condition, so that tests do not depend on how fast the machine is.

The timeout only ends a test that would otherwise hang. It is not a requirement on the product's speed.
"""

import asyncio
import inspect
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Any

TIMEOUT_S = 60.0
_SHORTEST_INTERVAL_S, _LONGEST_INTERVAL_S = 0.001, 0.05


class ConditionTimeoutError(AssertionError):
    """A condition did not become true within its timeout."""


def eventually(
    condition: Callable[[], Any], what: str = "the condition", timeout_s: float = TIMEOUT_S
) -> Any:
    """Poll `condition` until it returns a true value, and return that value.

    Raises:
        ConditionTimeoutError: It was still false after `timeout_s`. The message contains `what`.
    """
    started = time.monotonic()
    while True:
        waited_s = time.monotonic() - started
        if value := condition():
            return value
        time.sleep(_next_interval_s(waited_s, timeout_s, what))


async def eventually_async(
    condition: Callable[[], Any],
    what: str = "the condition",
    timeout_s: float = TIMEOUT_S,
    *,
    ignoring: tuple[type[Exception], ...] = (),
) -> Any:
    """Poll like `eventually`, on the event loop's clock, which is virtual in tests marked `instant`.

    `condition` may return a coroutine, which is awaited. An exception in `ignoring` counts as false.
    """
    clock = asyncio.get_running_loop().time
    started = clock()
    while True:
        waited_s = clock() - started
        with suppress(*ignoring):
            value = condition()
            if inspect.iscoroutine(value):
                value = await value
            if value:
                return value
        await asyncio.sleep(_next_interval_s(waited_s, timeout_s, what))


@contextmanager
def repeating(action: Callable[[], object], interval_s: float) -> Iterator[None]:
    """Repeat `action` in a thread during the block. If it fails, the end of the block raises its error."""
    ended = threading.Event()

    def repeat() -> None:
        while not ended.wait(interval_s):
            action()

    with ThreadPoolExecutor(1) as thread:
        repeated = thread.submit(repeat)
        try:
            yield
        finally:
            ended.set()
        repeated.result()


def _next_interval_s(waited_s: float, timeout_s: float, what: str) -> float:
    """Return the pause before the next poll, which grows so that long waits use little CPU time.

    Callers measure `waited_s` before they poll. A process that was suspended past its deadline
    therefore polls once more before it fails.
    """
    if waited_s > timeout_s:
        raise ConditionTimeoutError(f"timed out after {timeout_s:g} s waiting for: {what}")
    return min(max(waited_s / 20, _SHORTEST_INTERVAL_S), _LONGEST_INTERVAL_S)

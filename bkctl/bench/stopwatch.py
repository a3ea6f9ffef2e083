"""Measures the latency of entries that complete individually."""

import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import asyncio


def time_response(future: "asyncio.Future[Any]", finished: list[Any], begin: Callable[[], object]) -> None:
    """Append the nanoseconds until `future` is done to `finished`, or the future itself if it fails.

    `begin` is called if the list was empty before.
    """
    began_ns = time.perf_counter_ns()

    def done(future: "asyncio.Future[Any]") -> None:
        failed = future.cancelled() or future.exception() is not None
        finished.append(future if failed else time.perf_counter_ns() - began_ns)
        if len(finished) == 1:
            begin()

    future.add_done_callback(done)

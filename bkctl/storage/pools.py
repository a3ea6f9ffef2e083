"""The one way in which a bookie's event loop hands blocking work to a thread.

Each call names its pool, because that decides which hung disk can delay it; DESIGN.md lists the pools. It
also states what a cancellation does, because a thread cannot be interrupted:

    await run_in(directory.read_pool, directory.loader.locations, keys, on_cancel=Cancel.ABANDON)
    await run_in(storage.shared_pool, history.save_record, record, on_cancel=Cancel.WAIT)
"""

import asyncio
import enum
from collections.abc import Callable
from concurrent.futures import Executor

from bkctl.runtime.tasks import shielded
from bkctl.storage.disk_executor import DiskExecutor


class Cancel(enum.Enum):
    """What happens if a task is cancelled while it waits for a thread."""

    ABANDON = "abandon"
    """The task continues at once. A queued call never starts, and a running one finishes unobserved."""

    WAIT = "wait"
    """The task waits for the call, so that the locks that it holds still cover the call."""


def start_in[*Arguments, Result](
    pool: Executor, call: Callable[[*Arguments], Result], *arguments: *Arguments
) -> asyncio.Future[Result]:
    """Queue a call for a caller that waits for several things. Cancelling the future abandons the call."""
    return asyncio.get_running_loop().run_in_executor(pool, call, *arguments)


async def run_in[*Arguments, Result](
    pool: Executor, call: Callable[[*Arguments], Result], *arguments: *Arguments, on_cancel: Cancel
) -> Result:
    """Run a blocking call on a thread of `pool`, and return its result."""
    if on_cancel is Cancel.ABANDON:
        return await start_in(pool, call, *arguments)
    future = start_in(pool, call, *arguments)
    try:
        return await shielded(future)
    except asyncio.CancelledError:
        await asyncio.gather(future, return_exceptions=True)
        raise
    finally:
        del future  # its error would form a cycle with this frame


async def run_alone[*Arguments, Result](
    name: str, call: Callable[[*Arguments], Result], *arguments: *Arguments, on_cancel: Cancel
) -> Result:
    """Run a rare call that accesses no directory of the bookie on a thread of its own."""
    pool = DiskExecutor(1, name)
    try:
        return await run_in(pool, call, *arguments, on_cancel=on_cancel)
    finally:
        pool.shutdown(wait=False)

"""Background work that runs on demand, and never twice at the same time."""

import asyncio
from collections.abc import Awaitable, Callable

from bkctl.server.tasks import Spawn


class Job:
    """Runs `work` in a task of the bookie. All requests that arrive during a run share the next one."""

    def __init__(self, spawn: Spawn, work: Callable[[], Awaitable[None]]) -> None:
        self._spawn = spawn
        self._work = work
        self._next: asyncio.Event | None = None
        self._is_closed = False
        self.is_running = False

    @property
    def is_requested_again(self) -> bool:
        return self._next is not None

    def start(self) -> asyncio.Event:
        """Request a run that begins after this call. The event is set when that run has ended."""
        if self._next is None:
            self._next = asyncio.Event()
        ended = self._next
        if self._is_closed:
            ended.set()
        elif not self.is_running:
            self.is_running = True
            self._spawn(self._run_requested()).add_done_callback(self._release_waiters)
        return ended

    async def run(self) -> None:
        """Request a run, and wait for its end. A cancellation does not affect the run."""
        await self.start().wait()

    async def _run_requested(self) -> None:
        while (ended := self._next) is not None:
            self._next = None
            try:
                await self._work()
            finally:
                ended.set()
        self.is_running = False

    def _release_waiters(self, task: asyncio.Task[None]) -> None:
        """End the waits for a run that will never start, because the bookie is stopping."""
        self._is_closed = task.cancelled() or task.exception() is not None
        if self._is_closed and self._next is not None:
            self._next.set()

"""The GC thread of one ledger directory, as the event loop uses it."""

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor
from contextlib import AsyncExitStack
from functools import partial
from typing import Any

from bkctl.errors import BkctlError
from bkctl.storage.checkpoint import VolumeLabels
from bkctl.storage.device.scheduler import IoClass
from bkctl.storage.device.turns import take_turn
from bkctl.storage.gc.directory import CompactionStoppedError, DirectoryCollector
from bkctl.storage.gc.steps import Copied, Next, Steps
from bkctl.storage.pools import Cancel, run_in, start_in


class GcThread:
    """Runs the calls of one `DirectoryCollector`.

    After `stop`, every call raises CompactionStoppedError at once, even if the thread is blocked by its disk.
    """

    def __init__(self, collector: DirectoryCollector, pool: Executor, labels: VolumeLabels) -> None:
        self._collector = collector
        self._pool = pool
        self._labels = labels
        self._stopped: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._unfinished: set[Steps[Any]] = set()
        self._turn_wait: asyncio.Timeout | None = None

    @property
    def is_stopped(self) -> bool:
        return self._stopped.done() or self._collector.storage.offline

    def stop(self) -> None:
        """Abort the running call at its next batch, because the directory is offline or the bookie stops."""
        self.interrupt()
        if not self._stopped.done():
            self._stopped.set_result(None)

    def interrupt(self) -> None:
        """Abort the running step at its next batch, or at once if it is still waiting for its turn."""
        self._collector.stopped.set()
        if self._turn_wait is not None and not self._turn_wait.expired():
            self._turn_wait.reschedule(0)

    async def call[Result](self, call: Callable[[], Result], thread: Executor | None = None) -> Result:
        """Run a call on the GC thread, or on another `thread` of the directory."""
        if self.is_stopped:
            raise CompactionStoppedError
        job = start_in(thread or self._pool, call)
        try:
            await asyncio.wait((job, self._stopped), return_when=asyncio.FIRST_COMPLETED)
            if not job.done():
                raise CompactionStoppedError
            return job.result()
        finally:
            job.cancel()
            del job  # its error would form a cycle with this frame

    async def advance[Result](self, steps: Steps[Result]) -> Copied | Result:
        """Run the next step in a turn, and return what it has copied, or the result after the last step.

        The first step needs no turn, so that short work, such as deleting a dead log, is never held back.
        Calls must not overlap. The caller must `abandon` the steps unless it runs them to their end.
        """
        needs_turn = steps in self._unfinished
        self._unfinished.add(steps)
        while isinstance(reached := await self._step(steps, needs_turn=needs_turn), Next):
            needs_turn = reached is not Next.STORAGE_CALL
            if reached is Next.NEEDS_LABELS:
                self._labels.note_change()
                await self._labels.commit_changes()
        if not isinstance(reached, Copied):
            self._unfinished.remove(steps)
        elif reached.storage_s:
            self._collector.storage.io.charge(IoClass.COMPACTION, reached.storage_s)
        return reached

    async def _step[Result](self, steps: Steps[Result], *, needs_turn: bool) -> Copied | Next | Result:
        async with AsyncExitStack() as turn:
            if needs_turn:
                await self._enter_turn(turn)
            return await self.call(partial(_next, steps))

    async def _enter_turn(self, turn: AsyncExitStack) -> None:
        if self._collector.stopped.is_set():
            raise CompactionStoppedError
        try:
            async with asyncio.timeout(None) as self._turn_wait:
                await turn.enter_async_context(take_turn(self._collector.storage.io, IoClass.COMPACTION))
        except TimeoutError:
            raise CompactionStoppedError from None
        finally:
            self._turn_wait = None

    async def complete[Result](self, steps: Steps[Result]) -> Result:
        """Run all steps, and return their result."""
        try:
            while isinstance(reached := await self.advance(steps), Copied):
                pass
        except BkctlError, OSError:
            await self.abandon(steps)
            raise
        return reached

    async def abandon(self, steps: Steps[Any]) -> None:
        """Close unfinished steps. As after a crash, the next refresh finishes or discards their work."""
        if steps in self._unfinished and not self.is_stopped:
            await self.call(steps.close)
            self._unfinished.discard(steps)

    async def close(self) -> None:
        """Wait for the running call, and close the files."""
        self.stop()
        await run_in(self._pool, self._close_files, on_cancel=Cancel.ABANDON)
        self._pool.shutdown(wait=False)

    def _close_files(self) -> None:
        for steps in [*self._unfinished]:
            steps.close()
        self._collector.close()


def _next[Result](steps: Steps[Result]) -> Copied | Next | Result:
    try:
        return next(steps)
    except StopIteration as end:
        result: Result = end.value
        return result

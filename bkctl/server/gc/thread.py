"""The GC thread of one ledger directory, as the event loop uses it."""

import asyncio
from collections.abc import Awaitable, Callable
from concurrent.futures import Executor
from contextlib import AsyncExitStack
from functools import partial
from typing import Any
from weakref import WeakSet

from bkctl.errors import BkctlError
from bkctl.storage.checkpoint import VolumeLabels
from bkctl.storage.device.scheduler import IoClass
from bkctl.storage.device.turns import take_turn
from bkctl.storage.gc.directory import CompactionStoppedError, DirectoryCollector
from bkctl.storage.gc.steps import Copied, Next, Steps
from bkctl.storage.pools import Cancel, run_in, start_in

_READS = IoClass.RECOVERY, IoClass.WARM_READ, IoClass.READ, IoClass.REPAIR
_READS_POLL_S = 0.002


class GcThread:
    """Runs the calls of one `DirectoryCollector`.

    After `stop`, every call raises CompactionStoppedError at once, even if the thread is blocked by its disk.

    Attributes:
        lock: A sweep holds it throughout. `advance` holds it while a step runs, but never while it waits.
    """

    def __init__(self, collector: DirectoryCollector, pool: Executor, labels: VolumeLabels) -> None:
        self.lock = asyncio.Lock()
        self._collector = collector
        self._pool = pool
        self._labels = labels
        self._stopped: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._unfinished: set[Steps[Any]] = set()
        self._interrupted = WeakSet[Steps[Any]]()
        self._running: Steps[Any] | None = None
        self._turn_waits: dict[Steps[Any], asyncio.Timeout] = {}

    @property
    def is_stopped(self) -> bool:
        return self._stopped.done() or self._collector.storage.offline

    def stop(self) -> None:
        """Abort the running call at its next batch, because the directory is offline or the bookie stops."""
        self._collector.stopped.set()
        for steps in self._unfinished:
            self.interrupt(steps)
        if not self._stopped.done():
            self._stopped.set_result(None)

    def interrupt(self, steps: Steps[Any]) -> None:
        """Abort this work at its next batch, or at once if it is waiting for its turn."""
        self._interrupted.add(steps)
        if steps is self._running:
            self._collector.stopped.set()
        if (wait := self._turn_waits.get(steps)) is not None and not wait.expired():
            wait.reschedule(0)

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
        """Run the next step between two sweeps, and return what it has copied, or the result at the end.

        Calls must not overlap. The caller must `abandon` the steps unless it runs them to their end.
        """
        return await self._advance(steps, self._step_between_sweeps)

    async def complete[Result](self, steps: Steps[Result]) -> Result:
        """Run all steps for a sweep, and return their result."""
        try:
            while isinstance(reached := await self._advance(steps, self._step_of_sweep), Copied):
                pass
        except BkctlError, OSError:
            await self.abandon(steps)
            raise
        return reached

    async def _advance[Result](self, steps: Steps[Result], run_step: "_RunStep[Result]") -> Copied | Result:
        """The first step needs no turn, so that short work, such as deleting a dead log, is never held."""
        needs_turn = steps in self._unfinished
        self._unfinished.add(steps)
        while isinstance(reached := await run_step(steps, needs_turn), Next):
            needs_turn = reached is not Next.STORAGE_CALL
            if reached is Next.NEEDS_LABELS:
                self._labels.note_change()
                await self._labels.commit_changes()
            elif reached is Next.AWAITS_READS:
                await self._await_reads(steps)
        if not isinstance(reached, Copied):
            self._unfinished.remove(steps)
        elif reached.storage_s:
            self._collector.storage.io.charge(IoClass.COMPACTION, reached.storage_s)
        return reached

    async def _step_of_sweep[Result](self, steps: Steps[Result], needs_turn: bool) -> Copied | Next | Result:
        async with AsyncExitStack() as turn:
            if needs_turn:
                await self._enter_turn(turn, steps, IoClass.COMPACTION)
            return await self._step(steps)

    async def _step_between_sweeps[Result](
        self, steps: Steps[Result], needs_turn: bool
    ) -> Copied | Next | Result:
        while True:
            async with self.lock:  # a sweep goes first, because a turn would be charged for it
                pass
            async with AsyncExitStack() as turn:
                if needs_turn:
                    await self._enter_turn(turn, steps, IoClass.COMPACTION)
                if not (needs_turn and self.lock.locked()):
                    async with self.lock:
                        return await self._step(steps)

    async def _step[Result](self, steps: Steps[Result]) -> Copied | Next | Result:
        self._check(steps)
        self._running = steps
        try:
            return await self.call(partial(_next, steps))
        finally:
            self._running = None
            if not self.is_stopped:  # an interruption must not abort other work
                self._collector.stopped.clear()

    def _check(self, steps: Steps[Any]) -> None:
        if self.is_stopped or steps in self._interrupted:
            raise CompactionStoppedError

    async def _enter_turn(self, turn: AsyncExitStack, steps: Steps[Any], kind: IoClass) -> None:
        self._check(steps)
        try:
            async with asyncio.timeout(None) as self._turn_waits[steps]:
                await turn.enter_async_context(take_turn(self._collector.storage.io, kind))
        except TimeoutError:
            raise CompactionStoppedError from None
        finally:
            del self._turn_waits[steps]

    async def _await_reads(self, steps: Steps[Any]) -> None:
        """Wait for the reads that exist now. One that awaits its turn may have its locations already."""
        storage = self._collector.storage
        for kind in _READS:
            if storage.io.usage().classes[kind].waiting:
                async with AsyncExitStack() as turn:  # the turns of a class begin in their order
                    await self._enter_turn(turn, steps, kind)
        reads = storage.read_pool.unfinished
        while reads := reads & storage.read_pool.unfinished:
            self._check(steps)
            await asyncio.sleep(_READS_POLL_S)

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


type _RunStep[Result] = Callable[[Steps[Result], bool], Awaitable[Copied | Next | Result]]


def _next[Result](steps: Steps[Result]) -> Copied | Next | Result:
    try:
        return next(steps)
    except StopIteration as end:
        result: Result = end.value
        return result

"""The GC thread of one ledger directory, as the event loop uses it."""

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor
from functools import partial
from typing import Any, TypeVar

from bkctl.storage.checkpoint import VolumeLabels
from bkctl.storage.gc.compaction import Copied, Steps
from bkctl.storage.gc.directory import CompactionStoppedError, DirectoryCollector
from bkctl.storage.pools import Cancel, run_in, start_in

_Result = TypeVar("_Result")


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

    @property
    def is_stopped(self) -> bool:
        return self._stopped.done() or self._collector.storage.offline

    def stop(self) -> None:
        """Abort the running call at its next batch, because the directory is offline or the bookie stops."""
        self._collector.stopped.set()
        if not self._stopped.done():
            self._stopped.set_result(None)

    async def call(self, call: Callable[[], _Result], thread: Executor | None = None) -> _Result:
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

    async def advance(self, steps: Steps[_Result]) -> Copied | _Result:
        """Run the next batch, and return what it has copied, or the result after the last batch.

        The caller must `abandon` the steps unless it runs them to their end.
        """
        self._unfinished.add(steps)
        while (reached := await self.call(partial(_next, steps))) is None:
            self._labels.note_change()
            await self._labels.commit_changes()
        if not isinstance(reached, Copied):
            self._unfinished.remove(steps)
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


def _next(steps: Steps[_Result]) -> Copied | _Result | None:
    try:
        return next(steps)
    except StopIteration as end:
        result: _Result = end.value
        return result

"""The background tasks of a bookie, and the failure that stops it."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

log = logging.getLogger(__name__)


Spawn = Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]]
"""Runs a task until it ends or the bookie stops; see `BookieTasks.spawn`."""


class BookieTasks:
    """Supervises the tasks of one bookie. The future `failed` receives the error that ends its service."""

    def __init__(self) -> None:
        self.failed: asyncio.Future[BaseException] = asyncio.get_running_loop().create_future()
        self._tasks: set[asyncio.Task[None]] = set()

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Start a task. If it raises an error, the bookie fails."""
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._done)
        return task

    def fail(self, error: BaseException) -> None:
        """Report a fatal error through `failed`, so that the bookie stops serving and shuts down."""
        if not self.failed.done():
            log.error("the bookie stops: %s", error)
            self.failed.set_result(error)

    def cancel_all(self) -> None:
        """Cancel the tasks without waiting for them, because one may be waiting for a hung disk."""
        for task in list(self._tasks):
            task.cancel()

    def _done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            self.fail(error)


class BatchQueue[Item]:
    """Passes items to `serve` in a background task. Those that arrive meanwhile form the next batch."""

    def __init__(self, spawn: Spawn, serve: Callable[[list[Item]], Awaitable[None]]) -> None:
        self._spawn = spawn
        self._serve = serve
        self._items: list[Item] = []
        self._is_running = False

    def put(self, item: Item) -> None:
        self._items.append(item)
        if not self._is_running:
            self._is_running = True
            self._spawn(self._run())

    async def _run(self) -> None:
        while self._items:
            batch, self._items = self._items, []
            await self._serve(batch)
        self._is_running = False  # not after an error or a cancellation, because the bookie is stopping

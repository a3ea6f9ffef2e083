"""Helpers for asyncio tasks."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager
from typing import Any


async def cancel(tasks: Iterable["asyncio.Future[Any] | None"]) -> None:
    """Cancel the tasks, skipping None, and wait until all have finished. Their exceptions are discarded."""
    started = [task for task in tasks if task is not None]
    for task in started:
        task.cancel()
    await asyncio.gather(*started, return_exceptions=True)


@asynccontextmanager
async def supervised(monitor: Callable[[], Awaitable[object]]) -> AsyncIterator[None]:
    """Run `monitor` in a task while the block runs. If it fails, cancel the block and raise its error."""
    failures: list[Exception] = []

    async def watch(interruption: asyncio.Timeout) -> None:
        try:
            await monitor()
        except Exception as error:
            failures.append(error)
            interruption.reschedule(0)

    try:
        # A timeout distinguishes its own cancellation of this task from those of others.
        async with asyncio.timeout(None) as interruption:
            task = asyncio.create_task(watch(interruption))
            try:
                yield
            finally:
                await cancel([task])
    except TimeoutError:
        if not failures:
            raise
    if failures:
        raise failures.pop()

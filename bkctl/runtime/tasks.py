"""Helpers for asyncio tasks, and the bounded concurrent map."""

import asyncio
from collections import deque
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Coroutine, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any, Self, overload


def running_loop() -> asyncio.AbstractEventLoop | None:
    """Return the event loop that runs on this thread, if any."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


async def cancel(tasks: Iterable["asyncio.Future[Any] | None"]) -> None:
    """Cancel the tasks, skipping None, and wait until all have finished. Their exceptions are discarded."""
    started = [task for task in tasks if task is not None]
    for task in started:
        task.cancel()
    await asyncio.gather(*started, return_exceptions=True)


async def wait_for(event: asyncio.Event, timeout_s: float | None) -> None:
    """Wait until the event is set or the time has passed. None waits without a limit."""
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()


async def shielded[T](future: "asyncio.Future[T]") -> T:
    """Return the result of a future, which continues if the caller is cancelled.

    `asyncio.shield` would then log the future's error with a traceback, even if its owner handles the error.
    """
    try:
        if not future.done():
            await asyncio.wait([future])
        return future.result()
    finally:
        del future  # its error would form a cycle with this frame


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


class ConcurrentMap[T, R]:
    """Calls a function for each item in a task. Enter it with `async with`, and iterate over the results.

    At most `at_once` calls are running or have an unconsumed result, and an item is read only when its call
    can start. A slow call therefore stalls the others, unless `ordered` is false, which yields the results in
    the order of completion.

    `at_once` may be a function, for a window that changes. With `weight`, it limits the total weight of the
    items instead of their number, and the last call may exceed it. One call can always start.

    No call starts after one has failed. Its error is raised in place of its result, and an error of `items`
    after the last result. Leaving the block cancels the remaining calls, and waits for them. With
    `finish_started`, an error lets them finish instead, which suits changes that must not be interrupted.
    """

    def __init__(
        self,
        function: Callable[[T], Awaitable[R]],
        items: Iterable[T] | AsyncIterable[T],
        at_once: int | Callable[[], int],
        *,
        weight: Callable[[T], int] | None = None,
        ordered: bool = True,
        finish_started: bool = False,
    ) -> None:
        assert callable(at_once) or at_once > 0, at_once
        self._function = function
        self._items = aiter(items) if isinstance(items, AsyncIterable) else iter(items)
        self._ordered, self._finish_started = ordered, finish_started
        self._at_once, self._weight = at_once, weight
        self._calls: dict[asyncio.Future[R], int] = {}  # the unconsumed ones, with their weights
        self._load = 0  # the sum of those weights
        self._consumed = asyncio.Event()
        self._due: deque[asyncio.Future[R]] = deque()  # in the order of their results
        self._changed = asyncio.Event()
        self._is_stopping = False

    async def __aenter__(self) -> Self:
        self._starter = asyncio.create_task(self._start_calls())
        self._starter.add_done_callback(lambda _: self._changed.set())
        return self

    async def __aexit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        self._is_stopping = True
        tasks: list[asyncio.Future[Any]] = [self._starter, *self._calls]
        try:
            if self._finish_started and self._calls and isinstance(error, Exception):
                await asyncio.wait(self._calls)
        finally:
            # A failed task refers to the frames that raised its error, so keeping it would create a cycle.
            del self._starter
            self._calls.clear()
            self._due.clear()
            await _cancel_once(tasks)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> R:
        while not (self._due and self._due[0].done()):
            if self._starter.done() and not self._calls:
                self._starter.result()
                raise StopAsyncIteration
            self._changed.clear()
            await self._changed.wait()
        self._load -= self._calls.pop(self._due[0])
        self._consumed.set()
        return self._due.popleft().result()

    async def _start_calls(self) -> None:
        items = self._items
        while not self._is_stopping:
            if self._calls and self._load >= (self._at_once() if callable(self._at_once) else self._at_once):
                self._consumed.clear()
                await self._consumed.wait()
                continue
            try:
                item = await anext(items) if isinstance(items, AsyncIterator) else next(items)
            except StopIteration, StopAsyncIteration:
                return
            self._start_call(item)

    def _start_call(self, item: T) -> None:
        if not self._is_stopping:  # a call may have failed during the wait for this item
            weight = 1 if self._weight is None else self._weight(item)
            call = asyncio.ensure_future(self._function(item))
            call.add_done_callback(self._on_done)
            self._calls[call] = weight
            self._load += weight
            if self._ordered:
                self._due.append(call)

    def _on_done(self, call: "asyncio.Future[R]") -> None:
        self._is_stopping |= call.cancelled() or call.exception() is not None
        if not self._ordered and call in self._calls:
            self._due.append(call)
        self._changed.set()


async def _cancel_once(tasks: "Sequence[asyncio.Future[Any]]") -> None:
    """Cancel the tasks as `cancel` does, but do not let another cancellation interrupt their cleanup."""
    for task in tasks:
        task.cancel()
    finished, is_cancelled = asyncio.gather(*tasks, return_exceptions=True), False
    while not all(task.done() for task in tasks):
        try:
            await asyncio.wait([finished])
        except asyncio.CancelledError:
            is_cancelled = True
    if is_cancelled:
        raise asyncio.CancelledError


async def for_each[T](
    function: Callable[[T], Awaitable[object]],
    items: Iterable[T],
    at_once: int,
    *,
    finish_started: bool = False,
) -> None:
    """Run a `ConcurrentMap` for its effects. A slow call stalls no other, and the first error is raised."""
    async with ConcurrentMap(function, items, at_once, ordered=False, finish_started=finish_started) as calls:
        async for _ in calls:
            pass


async def map_concurrently[T, R](
    function: Callable[[T], Awaitable[R]], items: Iterable[T], at_once: int, *, finish_started: bool = False
) -> list[R]:
    """Run the calls as `for_each` does, and return their results in the order of `items`."""
    results: dict[int, R] = {}

    async def call(numbered: tuple[int, T]) -> None:
        number, item = numbered
        results[number] = await function(item)

    await for_each(call, enumerate(items), at_once, finish_started=finish_started)
    return [results[number] for number in range(len(results))]


@overload
async def together[T, R](a: Awaitable[T], b: Awaitable[R], /) -> tuple[T, R]: ...
@overload
async def together[T, R, U](a: Awaitable[T], b: Awaitable[R], c: Awaitable[U], /) -> tuple[T, R, U]: ...
@overload
async def together[T, R, U, V](
    a: Awaitable[T], b: Awaitable[R], c: Awaitable[U], d: Awaitable[V], /
) -> tuple[T, R, U, V]: ...
@overload
async def together(*work: Awaitable[Any]) -> tuple[Any, ...]: ...
async def together(*work: Awaitable[Any]) -> tuple[Any, ...]:
    """Run a few independent steps concurrently, and return their results.

    The error is the one that running them in turn would raise. It cancels the later steps.
    """
    tasks = [asyncio.ensure_future(each) for each in work]
    del work
    try:
        results = []
        for number in range(len(tasks)):
            results.append(await tasks[number])  # noqa: PERF401
        return tuple(results)
    finally:
        try:
            await _cancel_once(tasks)
        finally:
            tasks.clear()  # a failed task refers to this frame


async def run_all(work: Iterable[Coroutine[Any, Any, object]]) -> None:
    """Run services side by side. The first error cancels the others, and is raised.

    Unlike a call of a map, a service that ends with a cancellation of its own does not affect the others.
    """
    try:
        async with asyncio.TaskGroup() as group:
            for each in work:
                group.create_task(each)
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None

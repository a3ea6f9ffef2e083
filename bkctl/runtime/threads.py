"""Threads for library code, which must keep working while its program exits.

`ThreadPoolExecutor`, and therefore `asyncio.to_thread`, rejects work once the main thread has ended, although
other threads and `atexit` handlers still run. After those handlers, Python starts no threads at all, so the
work runs on the calling thread instead.
"""

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Executor, Future
from contextvars import copy_context
from functools import partial
from queue import SimpleQueue
from typing import Any


def try_start(thread: threading.Thread) -> bool:
    """Start a thread. Return False if Python rejects it because the program is exiting."""
    try:
        thread.start()
    except RuntimeError:
        if threading.main_thread().is_alive():
            raise
        return False
    return True


async def in_thread[T](function: Callable[..., T], /, *arguments: Any, abandon: bool = False) -> T:
    """Run a blocking function on a new thread, as `asyncio.to_thread` would on a pooled one.

    The thread is a daemon if the event loop's thread is one, or with `abandon`, which is for calls that may
    hang and that the program need not finish before it exits.
    """
    loop = asyncio.get_running_loop()
    return await loop.run_in_executor(
        _ThreadPerCall(abandon or None), partial(copy_context().run, function, *arguments)
    )


class _ThreadPerCall(Executor):
    def __init__(self, daemon: bool | None) -> None:
        self._daemon = daemon

    def submit[**P, T](self, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        future: Future[T] = Future()
        job = partial(_run, future, partial(function, *args, **kwargs))
        if not try_start(threading.Thread(target=job, name="bkctl-call", daemon=self._daemon)):
            job()
        return future


class SerialExecutor(Executor):
    """Runs calls in order on one daemon thread, which starts with the first call and ends with `shutdown`."""

    def __init__(self, name: str) -> None:
        self._jobs: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._thread = threading.Thread(target=_serve, args=(self._jobs,), name=name, daemon=True)
        self._has_thread: bool | None = None  # None until the first call
        self._shut_down = False

    def __del__(self) -> None:
        self._jobs.put(None)

    def submit[**P, T](self, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        if self._shut_down:
            raise RuntimeError(f"{self._thread.name} is shut down")
        if self._has_thread is None:
            self._has_thread = try_start(self._thread)
        future: Future[T] = Future()
        job = partial(_run, future, partial(function, *args, **kwargs))
        if self._has_thread:
            self._jobs.put(job)
        else:
            job()
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """End the thread after the queued calls, which cannot be cancelled."""
        assert not cancel_futures
        self._shut_down = True
        self._jobs.put(None)
        if wait and self._has_thread:
            self._thread.join()


def _serve(jobs: SimpleQueue[Callable[[], None] | None]) -> None:
    while (job := jobs.get()) is not None:
        job()
        del job  # an idle thread must not keep the owner of its executor alive


def _run[T](future: Future[T], call: Callable[[], T]) -> None:
    if future.set_running_or_notify_cancel():
        try:
            future.set_result(call())
        except BaseException as error:
            future.set_exception(error)
            del future  # the traceback refers to this frame

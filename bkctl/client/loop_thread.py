"""The background event loop of the blocking clients."""

import asyncio
import os
import sys
import threading
from collections.abc import AsyncIterator, Coroutine, Iterator
from concurrent.futures import CancelledError, Future
from contextlib import suppress
from typing import Any

from bkctl.errors import ClientClosedError, IllegalOperationError
from bkctl.runtime.ending import close_all, process_is_ending, rush, twin, when_dropped
from bkctl.runtime.tasks import running_loop
from bkctl.runtime.threads import try_start

_CANCEL_AGAIN_S = 1  # a cancelled task may wait again while it cleans up
_DRIVE_AGAIN_S = 0.01


class LoopThread:
    """Runs an asyncio event loop in a background thread, on behalf of synchronous callers.

    All blocking interfaces of bkctl are built on this class. Any thread of the process that created it may
    call it, except the loop's own thread. The thread is a daemon, so it serves `atexit` handlers. If the
    program is exiting and Python starts no more threads, the callers run the loop.

    Once the program has dropped all objects that use the loop, they are closed, and the thread ends.
    """

    def __init__(self) -> None:
        # The thread would be a greenlet, and asyncio would take every caller for a callback of its loop.
        if (monkey := sys.modules.get("gevent.monkey")) is not None and monkey.is_module_patched("threading"):
            raise IllegalOperationError(
                "the blocking clients need real threads, but gevent has patched them; use a process without "
                "gevent, such as a gthread worker of gunicorn"
            )
        self._pid = os.getpid()
        self._stopped = False
        self._lock = threading.RLock()  # no call may be submitted once `stop` has cancelled the others
        self._loop = asyncio.new_event_loop()
        self._ending = self._loop.create_future()
        self._driving = threading.Lock()  # held by the caller that runs a loop without a thread
        inner = twin(self)
        self._unwatch = when_dropped(self, lambda: inner.close(close_all()), self._loop)
        self._thread = threading.Thread(target=inner._serve, name="bkctl client", daemon=True)
        self._has_thread = try_start(self._thread)

    def _serve(self) -> None:
        while not self._ending.done():
            with suppress(SystemExit, KeyboardInterrupt):  # of a callback; its task passes it to the caller
                self._loop.run_until_complete(self._ending)
        self._loop.run_until_complete(self._cancel_all())
        self._loop.close()

    def wait[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on the loop and return its result.

        If the wait is interrupted, for example by KeyboardInterrupt, the coroutine is cancelled.

        Raises:
            ClientClosedError: The loop was stopped before or during the call, the process has forked, or
                Python has stopped its threads at the end of the program.
            IllegalOperationError: The call was made from the loop's own thread.
        """
        try:
            future = self._submit(coroutine)
        except BaseException:
            coroutine.close()
            raise
        try:
            while not self._has_thread and not future.done():
                self._drive(future)
            return future.result()
        except BaseException as error:
            future.cancel()
            if process_is_ending.is_set() and threading.current_thread().daemon:
                raise SystemExit from None  # ends the thread silently, as Python is about to
            if isinstance(error, CancelledError):
                raise ClientClosedError("the client or reader was closed during the call") from None
            raise

    def _drive(self, future: Future[Any]) -> None:
        """Run the loop on the calling thread until `future` is done, unless another caller is running it."""
        if self._driving.acquire(timeout=_DRIVE_AGAIN_S):
            try:
                if not future.done():
                    self._loop.run_until_complete(_completion(future))
            finally:
                self._driving.release()

    def _submit[T](self, coroutine: Coroutine[Any, Any, T]) -> Future[T]:
        # These checks precede the lock, because the thread that holds it may no longer run.
        if os.getpid() != self._pid:
            raise ClientClosedError(
                f"this client belongs to process {self._pid} and cannot be used after fork(); "
                "create a new client in the child process"
            )
        if sys.is_finalizing():
            raise ClientClosedError(
                "the client has stopped because Python is shutting down; "
                "close its handles earlier, at the latest in an atexit handler"
            )
        if self._is_current():
            raise IllegalOperationError("a blocking call cannot be made from a callback of the same client")
        with self._lock:
            if self._stopped:
                raise ClientClosedError("the client is closed")
            return asyncio.run_coroutine_threadsafe(coroutine, self._loop)

    def _is_current(self) -> bool:
        """Return whether the caller runs inside the loop, as a callback or a finalizer."""
        return threading.current_thread() is self._thread or running_loop() is self._loop

    def stop(self) -> None:
        """Cancel the running calls and stop the thread. Do nothing if the thread can no longer run."""
        if os.getpid() != self._pid or sys.is_finalizing():
            return
        with self._lock:
            if self._stopped:
                return
            self._stopped = True
        self._unwatch()
        self._loop.call_soon_threadsafe(self._ending.set_result, None)
        if self._is_current():
            return
        if self._has_thread:
            self._thread.join()
            return
        self._loop.call_soon_threadsafe(_cancel_tasks)  # so that a caller that runs the loop returns
        with self._driving:
            self._serve()

    async def _cancel_all(self) -> None:
        while tasks := _cancel_tasks():
            await asyncio.wait(tasks, timeout=_CANCEL_AGAIN_S)
        await self._loop.shutdown_asyncgens()

    def open[T](self, opening: Coroutine[Any, Any, T]) -> T:
        """Run the coroutine that creates the wrapped object, and stop the loop if it fails."""
        try:
            return self.wait(opening)
        except BaseException:
            self.stop()
            raise

    def release(self, closing: Coroutine[Any, Any, None]) -> None:
        """Run a coroutine that only releases resources, unless the loop has stopped.

        The garbage collector may close a handle on the loop's own thread, which then does not wait.
        """
        if self._is_current() and not self._stopped:
            asyncio.run_coroutine_threadsafe(closing, self._loop)
        elif self._stopped:
            closing.close()
        else:
            try:
                with suppress(ClientClosedError):
                    self.wait(closing)
            except KeyboardInterrupt:
                with suppress(RuntimeError):  # the loop is closed
                    self._loop.call_soon_threadsafe(rush)
                raise

    def close(self, closing: Coroutine[Any, Any, None]) -> None:
        """Run the coroutine `closing` as `release` does, then stop the loop even if that fails."""
        if self._is_current() and not self._stopped:
            asyncio.run_coroutine_threadsafe(closing, self._loop).add_done_callback(lambda _: self.stop())
            return
        try:
            self.release(closing)
        finally:
            self.stop()

    def exit_context(self, exiting: Coroutine[Any, Any, None], error: BaseException | None) -> None:
        """Run a writer's `__aexit__`. A stopped loop does not replace the `error` that ended the block."""
        if error is None:
            self.wait(exiting)
        else:
            self.release(exiting)

    def iterate[T](self, source: AsyncIterator[T]) -> Iterator[T]:
        """Yield the items of an asynchronous iterator. The loop finalizes one that is left unfinished."""

        async def following() -> list[T]:
            async for item in source:
                return [item]
            return []

        while items := self.wait(following()):
            yield items[0]


def _cancel_tasks() -> set[asyncio.Task[Any]]:
    tasks = asyncio.all_tasks() - {asyncio.current_task()}
    for task in tasks:
        task.cancel()
    return tasks


async def _completion(future: Future[Any]) -> None:
    """Wait until `future` is done, whatever its outcome."""
    loop, done = asyncio.get_running_loop(), asyncio.Event()
    future.add_done_callback(lambda _: loop.call_soon_threadsafe(done.set))
    with suppress(asyncio.CancelledError):
        await done.wait()

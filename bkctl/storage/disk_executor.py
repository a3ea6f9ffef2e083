"""A thread pool that measures the age of its jobs, and can release their callers if a disk hangs."""

import errno
import threading
from collections.abc import Callable
from concurrent.futures import Executor, Future, InvalidStateError
from contextlib import suppress
from functools import partial
from queue import SimpleQueue
from typing import TYPE_CHECKING, Any, Protocol, cast

from bkctl.native import extension

if TYPE_CHECKING:
    from bkctl.native._loops import JobQueue

# Without the compiled queue, there are no compiled jobs either, and only `put` and `get` are called.
_JobQueue = cast("type[JobQueue[Outcome]]", extension.JobQueue or SimpleQueue)


class Outcome(Protocol):
    """The methods of a `Future` that the executor calls, from any thread."""

    def set_running_or_notify_cancel(self) -> bool: ...
    def running(self) -> bool: ...
    def cancel(self) -> object: ...
    def set_result(self, result: Any, /) -> None: ...
    def set_exception(self, error: BaseException, /) -> None: ...


class CompiledJob(Protocol):
    """A job of the C extension, which a thread runs without ever taking the GIL."""

    def running(self) -> bool: ...

    def withdraw(self) -> None:
        """Prevent the job from starting. The executor still reports it as finished."""


class DiskExecutor(Executor):
    """Runs jobs in order of arrival on up to `threads_max` threads, which start on demand. Thread-safe.

    A system call cannot be interrupted, so `abandon` fails the futures and leaves the threads behind. They
    are daemons, because the interpreter would otherwise wait for them at exit.
    """

    def __init__(self, threads_max: int, name: str) -> None:
        self._threads_max = threads_max
        self._name = name
        self._lock = threading.Lock()
        self._threads: list[threading.Thread] = []
        self._queue = _JobQueue()  # of (outcome, call) pairs, and of one None for each thread that must stop
        self._unfinished: dict[Outcome, int] = {}  # with the number of ticks for which each has run
        self._closed = self._abandoned = False

    def submit[Result](self, fn: Callable[..., Result], /, *args: Any, **kwargs: Any) -> Future[Result]:
        """Queue a job. After `abandon` or `shutdown`, its future fails with OSError."""
        future: Future[Result] = Future()
        self.enqueue(future, partial(fn, *args, **kwargs))
        return future

    def enqueue(self, future: Outcome, call: Callable[[], Any] | CompiledJob) -> None:
        """Queue a job whose result goes to `future`.

        A compiled job is reported by `take_compiled` instead. Its `future` must delegate `running` to it, and
        withdraw it when the future fails or is cancelled.
        """
        with self._lock:
            if self._closed:
                future.set_exception(offline_error())
                return
            if len(self._unfinished) >= len(self._threads) < self._threads_max:
                name = f"{self._name}_{len(self._threads)}"
                thread = threading.Thread(target=self._work, name=name, daemon=True)
                thread.start()
                self._threads.append(thread)
            self._unfinished[future] = 0
            self._queue.put((future, call))

    def compiled_fd(self) -> int:
        """Return a descriptor that is readable when `take_compiled` has results. Raises OSError.

        This must be called before the first compiled job is queued.
        """
        return self._queue.fileno()

    def take_compiled(self) -> list[tuple[Any, CompiledJob]]:
        """Return the compiled jobs that have finished since the last call, each after its future."""
        finished: list[tuple[Any, CompiledJob]] = self._queue.finished()
        with self._lock:
            for future, _ in finished:
                del self._unfinished[future]
        return finished

    def call[Result](self, fn: Callable[..., Result], /, *args: Any) -> Result:
        """Run a job, and block until it ends or is abandoned. A job of this executor must not call this."""
        return self.submit(fn, *args).result()

    @property
    def busy(self) -> bool:
        """Whether a job is queued or running, even an abandoned one."""
        return bool(self._unfinished)

    @property
    def unfinished(self) -> frozenset[Outcome]:
        """The jobs that are queued or running."""
        with self._lock:
            return frozenset(self._unfinished)

    def tick(self) -> None:
        """Advance the age of the running jobs by one."""
        with self._lock:
            for future in self._unfinished:
                self._unfinished[future] += future.running()

    def note_progress(self) -> None:
        """Restart the age of the running job of a pool with one thread, which has completed a step."""
        with self._lock:
            self._unfinished = dict.fromkeys(self._unfinished, 0)

    @property
    def oldest_ticks(self) -> int:
        """The age of the oldest running job, or 0."""
        with self._lock:
            return max(self._unfinished.values(), default=0)

    def abandon(self) -> None:
        """Fail all current and later jobs with OSError. Running jobs continue; queued ones never start."""
        for future in self._close(abandon=True):
            with suppress(InvalidStateError):  # it has just finished, or was cancelled
                future.set_exception(offline_error())

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Stop the threads after their jobs. `wait` also waits for abandoned jobs."""
        for future in self._close():
            if cancel_futures:
                future.cancel()
        for thread in self._threads if wait else ():
            thread.join()
        if wait and self.busy:  # compiled jobs that the event loop has not taken still hold their files
            self.take_compiled()

    def _close(self, *, abandon: bool = False) -> list[Outcome]:
        with self._lock:
            self._closed = True
            self._abandoned |= abandon
            for _ in self._threads:
                self._queue.put(None)
            return [*self._unfinished]

    def _work(self) -> None:
        while (job := self._queue.get()) is not None:
            self._run(*job)
            del job  # an idle thread must not keep a result in memory

    def _run(self, future: Outcome, call: Callable[[], Any]) -> None:
        with self._lock:
            if self._abandoned or not future.set_running_or_notify_cancel():
                del self._unfinished[future]
                return
        try:
            settle = partial(future.set_result, call())
        except BaseException as error:
            settle = partial(future.set_exception, error)
        with self._lock:
            del self._unfinished[future]
        with suppress(InvalidStateError):  # it was abandoned
            settle()
        del future, settle  # an error's traceback refers to this frame


NewPool = Callable[[int, str], DiskExecutor]
"""Creates a pool from its maximum number of threads and its name. The simulators supply their own."""


def offline_error() -> OSError:
    """Return the error of a job that was abandoned."""
    return OSError(errno.ENODEV, "the directory is offline or does not respond")

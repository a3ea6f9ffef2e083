"""Runs the disk reads of requests on one directory's threads, and fails them if they block other requests.

Each directory has its own threads and queues, but a connection and the memory of the backlogs are shared. If
one of the directory's backlogs is full while a read is overdue, all disk reads of the directory fail until
that read returns, and the clients try other bookies. The same happens if a read exceeds
bkctl.directoryTimeoutSeconds.
"""

import asyncio
import errno
import logging
import math
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from bkctl.errors import CorruptDataError
from bkctl.runtime.estimate import RateEstimate
from bkctl.server.directories.threads import TICK_S
from bkctl.server.requests.read_history import ReadHistory
from bkctl.server.requests.read_lanes import Lanes
from bkctl.storage.device.directory_io import DirectoryIo
from bkctl.storage.device.scheduler import IoClass
from bkctl.storage.device.turns import take_turn
from bkctl.storage.disk_executor import CompiledJob, DiskExecutor, offline_error
from bkctl.storage.pools import Cancel, run_in

log = logging.getLogger(__name__)

_CHECK_S = 0.5
# After 2 s, the Java client asks another bookie anyway. Counting checks ignores a pause of the whole process.
_OVERDUE_CHECKS = 4
_LONG_OVERDUE_S = 4  # likewise for a call that takes seconds on a healthy disk
_SLOW_TURN_S = 0.025
_WATCH_S = 5.0  # an idle pool is no longer watched after this time, so that a closed directory can be freed


Completion = Callable[[Any, BaseException | None], None]
"""Receives a job's result or its error, on the event loop."""


class _Job:
    """Passes an outcome to the event loop. The futures of `run_in_executor` cost more than most reads."""

    __slots__ = ("_loop", "_notify", "_started", "_wanted")

    def __init__(self, loop: asyncio.AbstractEventLoop, notify: Callable[..., object]) -> None:
        self._loop = loop
        self._notify = notify
        self._started = False
        self._wanted = True

    def set_running_or_notify_cancel(self) -> bool:
        self._started = self._wanted
        return self._started

    def running(self) -> bool:
        return self._started

    def withdraw(self) -> None:
        self._wanted = False

    def cancel(self) -> None:
        self.withdraw()
        self.set_exception(offline_error())

    def set_result(self, result: object, error: BaseException | None = None) -> None:
        with suppress(RuntimeError):  # the event loop has closed
            self._loop.call_soon_threadsafe(self._notify, self, result, error)

    def set_exception(self, error: BaseException) -> None:
        # A traceback can keep a deleted log open, and closing that on the event loop waits for the disk.
        expected = isinstance(error, OSError | CorruptDataError)
        self.set_result(None, error.with_traceback(None) if expected else error)


class _CompiledJob(_Job):
    """The outcome of a job that tracks its own state, and that is its own result."""

    __slots__ = ("compiled",)
    compiled: CompiledJob

    def running(self) -> bool:
        return self.compiled.running()

    def withdraw(self) -> None:
        self.compiled.withdraw()

    def set_exception(self, error: BaseException) -> None:
        self.withdraw()
        super().set_exception(error)


class DirectoryReads:
    """The disk reads in flight for one ledger directory. All methods run on the event loop.

    `is_blocked` returns whether the directory's queued reads can affect the requests for other directories.
    """

    def __init__(
        self,
        pool: DiskExecutor,
        io: DirectoryIo,
        lanes: Lanes,
        is_blocked: Callable[[], bool],
        timeout_s: float,
    ) -> None:
        self.lanes = lanes
        self.history = ReadHistory(io.model)
        self._long_turn = asyncio.Lock()
        self._timeout_s = timeout_s
        self._pool = pool
        self._io = io
        self._turns: dict[_Job, tuple[IoClass, float]] = {}  # of the jobs in the pool, oldest first
        self._is_blocked = is_blocked
        self._loop = asyncio.get_running_loop()
        self._jobs: dict[_Job, Completion] = {}
        self._checking = self._watching = False
        self._turn_rate = RateEstimate(math.inf)  # it also covers the index and the general path
        self._oldest_checks = 0  # since the oldest job became the oldest
        self._overdue: _Job | None = None

    @property
    def is_slow(self) -> bool:
        """Whether reads have waited long for the disk lately, or one is waiting long now."""
        turn_s = 1 / self._turn_rate.per_s(self._loop.time())
        return self.history.is_slow or turn_s > _SLOW_TURN_S or self._oldest_checks > 1

    def submit(self, kind: IoClass, then: Completion, load: Callable[..., Any], *arguments: Any) -> None:
        """Run `load` on a read thread, and call `then` in a later iteration of the event loop."""
        self._enqueue(then, _Job(self._loop, self._complete), partial(load, *arguments), kind)

    def submit_compiled(self, kind: IoClass, then: Completion, compiled: CompiledJob) -> None:
        """Run a compiled job on a read thread, and pass it to `then` as its own result."""
        if not self._watching:
            try:
                self._loop.add_reader(self._pool.compiled_fd(), self._complete_compiled)
            except OSError as error:  # no file descriptors
                self._loop.call_soon(then, None, error.with_traceback(None))
                return
            self._watching = True
            self._loop.call_later(_WATCH_S, self._stop_watching_if_idle)
        job = _CompiledJob(self._loop, self._complete)
        job.compiled = compiled
        self._enqueue(then, job, compiled, kind)

    async def run_long[Result](self, load: Callable[[], Result]) -> Result:
        """Run a call that may take seconds, such as an entry list, after all earlier ones. Raises OSError."""
        work = asyncio.ensure_future(self._run_in_turn(load))
        try:
            while not work.done():
                await asyncio.wait([work], timeout=_CHECK_S)
                limit_s = _LONG_OVERDUE_S if self._is_blocked() else self._timeout_s
                if not work.done() and self._pool.oldest_ticks * TICK_S > limit_s:
                    raise _timeout_error()
            return work.result()
        finally:
            work.cancel()
            del work  # its error would form a cycle with this frame

    async def _run_in_turn[Result](self, load: Callable[[], Result]) -> Result:
        async with self._long_turn, take_turn(self._io, IoClass.REPAIR):
            return await run_in(self._pool, load, on_cancel=Cancel.WAIT)

    def _stop_watching_if_idle(self) -> None:
        self._watching = self._pool.busy or bool(self._jobs)
        if self._watching:
            self._loop.call_later(_WATCH_S, self._stop_watching_if_idle)
        else:
            self._loop.remove_reader(self._pool.compiled_fd())

    def _complete_compiled(self) -> None:
        for job, compiled in self._pool.take_compiled():
            try:
                self._complete(job, compiled, None)
            except Exception as error:  # the other jobs must still complete
                self._loop.call_exception_handler({"message": "a read failed", "exception": error})

    def _enqueue(
        self, then: Completion, job: _Job, call: Callable[[], Any] | CompiledJob, kind: IoClass
    ) -> None:
        if self._overdue is not None:
            self._loop.call_soon(then, None, _timeout_error())
            return
        self._jobs[job] = then
        self._io.submit(kind, partial(self._start, job, call, kind), self._loop)
        if not self._checking:
            self._checking = True
            self._loop.call_later(_CHECK_S, self._check)

    def _start(self, job: _Job, call: Callable[[], Any] | CompiledJob, kind: IoClass, began_s: float) -> None:
        if job in self._jobs:
            self._turns[job] = kind, began_s
            self._pool.enqueue(job, call)
        else:  # it has failed while it waited
            self._io.finish(kind, began_s)

    def _complete(self, job: _Job, result: object, error: BaseException | None) -> None:
        if job is self._overdue:
            self._overdue = None
        if job in self._turns:
            if job is next(iter(self._turns)):
                self._oldest_checks = 0
            self._turn_rate.note(1, self._io.finish(*self._turns.pop(job)), self._loop.time())
        if job not in self._jobs:  # it has already failed
            return
        then = self._jobs.pop(job)
        then(result, error)

    def _check(self) -> None:
        self._checking = bool(self._jobs)
        if not self._checking:
            return
        self._loop.call_later(_CHECK_S, self._check)
        self._oldest_checks += bool(self._turns)
        if self._oldest_checks <= _OVERDUE_CHECKS:
            return
        timed_out = self._oldest_checks * _CHECK_S > self._timeout_s
        if timed_out or self._is_blocked():
            self._fail_all()

    def _fail_all(self) -> None:
        log.warning("a disk read is overdue, so its directory rejects reads until that one returns")
        jobs, self._jobs, self._oldest_checks = self._jobs, {}, 0
        self._overdue = next(iter(self._turns))
        for job, then in jobs.items():
            if job not in self._turns:
                job.withdraw()
            self._loop.call_soon(then, None, _timeout_error())


def _timeout_error() -> OSError:
    return OSError(errno.ETIMEDOUT, "the directory's disk does not respond")

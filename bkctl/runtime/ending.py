"""The one way in which writers, readers, locks, namespaces and clients end.

Each has an `Ending`, which passes through these states once and never returns to an earlier one:

1. Open, until `start`. The object calls that when it is closed or fails. If the program does not close it,
   `when_dropped` and `at_exit` do so once it is garbage, or once its event loop or the interpreter ends.
2. Finishing, if `start` was given a `finish`: the orderly part, such as storing the pending entries. It has
   no time limit while a caller is in `wait`. Without a caller, or after `hurry`, it has `limit_s`, and then
   as long as `is_progressing` returns true. The limit and `interrupt` cancel it.
3. Cleaning up, whatever became of `finish`. All `steps` run in order, each within `limit_s`, and their errors
   are logged. A step must be repeatable, because it starts again if the loop's shutdown cancels it.
4. Done, after the last step. `wait` returns.

Cancelling a caller changes no state. After `rush`, which a Ctrl-C during an end calls, `finish` and each step
have half a second. "Threads, fork and closing" in docs/library/ledgers.md lists the resulting guarantees.
"""

import asyncio
import atexit
import gc
import logging
import os
import sys
import threading
import weakref
from collections import OrderedDict
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import suppress
from functools import cache, partial

from bkctl.errors import BkctlError, ClientClosedError
from bkctl.runtime import running_time
from bkctl.runtime.tasks import running_loop
from bkctl.runtime.threads import try_start

Step = Callable[[], Awaitable[object]]

_RUSHED_S = 0.5  # the limit of each step once Ctrl-C has interrupted an end
_ATTEMPTS = 3  # a step may meet SystemExit, and then the cancellation of all tasks
_POLL_S = 0.1

log = logging.getLogger(__name__)

_rushed_loops: weakref.WeakSet[asyncio.AbstractEventLoop] = weakref.WeakSet()


class Ending:
    """Runs the end of one object.

    `name` describes the object in messages. `limit_s` is None if all steps have their own limits.

    Attributes:
        error: The error of `finish`, or `ClientClosedError` if it was cut short.
    """

    def __init__(
        self, name: str, limit_s: float | None, is_progressing: Callable[[], bool] | None = None
    ) -> None:
        self._is_progressing = is_progressing
        self.error: Exception | None = None
        self._name = name
        self._pid = os.getpid()
        self._limit_s = limit_s
        self._task: _EndingTask | None = None
        self._work: asyncio.Task[object] | None = None  # runs `finish` or a step
        self._timer: running_time.Timer | None = None
        self._timer_s: float | None = None
        self._waiters = 0
        self._is_finishing = self._is_hurried = self._has_expired = False

    @property
    def started(self) -> bool:
        return self._task is not None

    @property
    def done(self) -> bool:
        return self._task is not None and self._task.done()

    def start(self, *steps: Step, finish: Step | None = None) -> None:
        """Start the end in the background, unless it has started. A forked child gets ClientClosedError."""
        if self._pid != os.getpid():
            raise ClientClosedError(f"{self._name} belongs to process {self._pid}, which alone can end it")
        if self._task is None:
            self._is_finishing = finish is not None
            self._task = _EndingTask(self._end(finish, steps), name=f"end {self._name}")
            _running[self] = self._task.get_loop()

    async def wait(self) -> None:
        """Wait for the end, which must have started. A cancelled caller leaves at once."""
        assert self._task is not None
        if self._task.done():
            return
        self._waiters += 1
        self._set_limit()
        try:
            await asyncio.wait([self._task])
        finally:
            self._waiters -= 1
            self._set_limit()

    async def run(self, *steps: Step) -> None:
        """Start an end without a `finish`, and wait for it."""
        self.start(*steps)
        await self.wait()

    def hurry(self) -> None:
        """Apply the time limit to `finish` although a caller waits. This may precede `start`."""
        self._is_hurried = True
        self._set_limit()

    def interrupt(self) -> None:
        """Cancel a `finish` that is in progress, and continue with the steps."""
        if self._is_finishing:
            self._is_finishing = False
            self._expire()

    async def _end(self, finish: Step | None, steps: tuple[Step, ...]) -> None:
        try:
            if finish is not None:
                await self._finish(finish)
            for step in steps:
                await self._take(step)
        finally:
            _running.pop(self, None)

    async def _finish(self, finish: Step) -> None:
        error = await self._attempt(finish) if self._is_finishing else asyncio.CancelledError()
        self._is_finishing = False
        if error is None or isinstance(error, Exception):
            self.error = error
        else:
            self.error = ClientClosedError(f"{self._name} was stopped before its close had finished")

    async def _take(self, step: Step) -> None:
        for _ in range(_ATTEMPTS):
            error = await self._attempt(step)
            if error is None:
                return
            if self._has_expired or isinstance(error, Exception):
                break
        is_defect = isinstance(error, Exception) and not isinstance(error, BkctlError)
        reason = error if isinstance(error, Exception) else "no response in time"
        log.warning("%s did not end cleanly: %s", self._name, reason, exc_info=error if is_defect else None)

    async def _attempt(self, step: Step) -> BaseException | None:
        """Run `step` in a task of its own, which can be cancelled, and return its error."""
        self._work = work = asyncio.create_task(_call(step), name=f"end {self._name}")
        self._has_expired = False
        self._set_limit()
        await asyncio.wait([work])
        self._work = None
        self._set_limit()
        return asyncio.CancelledError() if work.cancelled() else work.exception()

    def _current_limit_s(self) -> float | None:
        # No timer can start if the garbage collector ends a `wait` after its loop has stopped.
        if self._work is None or self._work.get_loop() is not running_loop():
            return None
        if self._work.get_loop() in _rushed_loops:
            return _RUSHED_S
        return None if self._is_finishing and self._waiters and not self._is_hurried else self._limit_s

    def _set_limit(self) -> None:
        limit_s = self._current_limit_s()
        if limit_s != self._timer_s:
            if self._timer is not None:
                self._timer.cancel()
            self._timer = (
                None
                if limit_s is None
                else running_time.Timer(limit_s, self._expire, extend=self._may_continue)
            )
            self._timer_s = limit_s

    def _may_continue(self) -> bool:
        if not self._is_finishing or self._has_expired or asyncio.get_running_loop() in _rushed_loops:
            return False
        return self._is_progressing is not None and self._is_progressing()

    def _expire(self) -> None:
        if self._work is not None:
            self._has_expired = True
            self._work.cancel()
            self._timer_s = None  # the clean-up of the cancelled work is limited as well
            self._set_limit()


_running: dict[Ending, asyncio.AbstractEventLoop] = {}  # an event loop refers to its tasks only weakly


async def _call(step: Step) -> None:
    await step()


class _EndingTask(asyncio.Task[None]):
    """A task that cannot be cancelled, so that `asyncio.run` waits for an end that has started (I34).

    Catching CancelledError would not suffice, because a task that is cancelled before it starts never runs.
    """

    def cancel(self, msg: object = None) -> bool:
        if isinstance(sys.exception(), KeyboardInterrupt):  # `asyncio.run` shuts down after a second Ctrl-C
            self.get_loop().call_soon(rush)
        return False


def rush() -> None:
    """Shorten all present and future ends on this event loop, because the user wants the program to exit."""
    _rushed_loops.add(asyncio.get_running_loop())
    for ending in _endings_of_this_loop():
        ending._set_limit()


def _endings_of_this_loop() -> list[Ending]:
    loop = asyncio.get_running_loop()
    return [ending for ending, owner in _running.copy().items() if owner is loop]


# -- ends that the program does not ask for ----------------------------------------------------------


def twin[T](original: T) -> T:
    """Return a second object that shares all attributes with `original`.

    A dropped writer, reader or client must end, although its own timers, connections and threads keep it
    alive. They refer to one twin, and `when_dropped` watches the other, which only the program holds. Unlike
    a wrapper, a twin has the public class and forwards no calls.
    """
    other = object.__new__(type(original))
    other.__dict__ = original.__dict__
    return other


def when_dropped(
    handle: object, callback: Callable[[], object], loop: asyncio.AbstractEventLoop | None = None
) -> Callable[[], object]:
    """Call `callback` on the event loop once `handle` is garbage. Return a function that withdraws this.

    `callback` must not refer to `handle`. A forked child never calls it.
    """
    loop, key, pid = loop or asyncio.get_running_loop(), object(), os.getpid()
    if loop not in _watched:
        _forget_closed_loops()
        _track_collections()
    watched = _watched.setdefault(loop, {})

    def dropped(_: object) -> None:
        if not sys.is_finalizing() and pid == os.getpid():
            watched.pop(key, None)
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(_after_collection, callback)

    watched[key] = weakref.ref(handle, dropped)
    return partial(watched.pop, key, None)


_watched: dict[asyncio.AbstractEventLoop, dict[object, object]] = {}
_gc_phases = OrderedDict.fromkeys(("start", "stop"))  # the last key is the garbage collector's current phase


def _track_collections() -> None:
    """Keep `_gc_phases` current, with a built-in callback, since one in Python could swallow a Ctrl-C."""
    record: Callable[..., None] = _gc_phases.move_to_end  # the second argument, a non-empty dict, means true
    if record not in gc.callbacks:
        gc.callbacks.append(record)


def _after_collection(callback: Callable[[], object]) -> None:
    """Call `callback` once no thread collects garbage, so that a `__del__` can still use its handles.

    In a reference cycle, Python reports a handle as garbage before it calls the `__del__` of its owner.
    """
    try:
        is_collecting = next(reversed(_gc_phases)) == "start"
    except RuntimeError:  # the phase has just changed
        is_collecting = True
    if is_collecting:
        asyncio.get_running_loop().call_later(_POLL_S, _after_collection, callback)
    else:
        callback()


def _forget_closed_loops() -> None:
    for registry in (_watched, _exits):
        for loop in registry.copy():
            if loop.is_closed():
                registry.pop(loop, None)
    for ending, loop in _running.copy().items():
        if loop.is_closed():
            _running.pop(ending, None)


def at_exit(close: Step) -> Callable[[], object]:
    """Await `close` when this event loop or the interpreter ends. Return a function that withdraws this.

    The latest registration is served first. A forked child never serves those of its parent.
    """
    loop, key = asyncio.get_running_loop(), object()
    if loop not in _exits:
        _forget_closed_loops()
        _exits[loop] = _LoopExit(loop)
        _watch_multiprocessing_exit(os.getpid())
    closes = _exits[loop].closes
    closes[key] = close
    return partial(closes.pop, key, None)


async def close_all() -> None:
    """Serve the `at_exit` registrations of this event loop, and wait for all its ends."""
    registered = _exits.get(asyncio.get_running_loop())
    while registered is not None and registered.closes:
        key = next(reversed(registered.closes))
        await registered.closes[key]()
        registered.closes.pop(key, None)  # only now, so that a concurrent call waits as well
    for ending in _endings_of_this_loop():
        ending.hurry()
        await ending.wait()


class _LoopExit:
    """Closes what is still open when an event loop ends.

    asyncio has no hook for that, except that `asyncio.run` closes all unfinished asynchronous generators.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.closes: dict[object, Step] = {}
        self._loop = loop
        self._hook = self._until_shutdown()
        with suppress(StopIteration):
            self._hook.asend(None).send(None)

    async def _until_shutdown(self) -> AsyncGenerator[None]:
        try:
            yield
        finally:
            if running_loop() is self._loop and self not in _inherited:
                await close_all()
                _exits.pop(self._loop, None)

    def close_from_outside(self) -> None:
        """Close everything, on the thread that runs the loop or else on this one. No thread is started."""
        loop = self._loop
        if not self.closes or loop.is_closed():
            return
        if not loop.is_running():
            loop.run_until_complete(close_all())
            return
        closing = asyncio.run_coroutine_threadsafe(close_all(), loop)
        while loop.is_running() and not closing.done():
            with suppress(TimeoutError):
                closing.result(_POLL_S)


_exits: dict[asyncio.AbstractEventLoop, _LoopExit] = {}
_inherited: list[_LoopExit] = []  # finalizing them would touch the sockets and files of the parent


def _disown_after_fork() -> None:
    _inherited.extend(_exits.values())
    _exits.clear()


process_is_ending = threading.Event()  # set before the objects that are still open are closed


def _program_threads() -> list[threading.Thread]:
    """Return the threads for which Python waits after the main thread has ended."""
    return [
        each
        for each in threading.enumerate()
        if not (each.daemon or each is threading.main_thread() or isinstance(each, _LastThread))
    ]


def _end_process() -> None:
    """Close what is open on any event loop, unless Python still waits for a thread that may use it."""
    if not _program_threads():
        process_is_ending.set()
        with suppress(KeyboardInterrupt, SystemExit):
            for registered in reversed(_exits.copy().values()):
                registered.close_from_outside()


class _LastThread(threading.Thread):
    """Ends a worker of `multiprocessing`, which runs its finalizers before it waits for its threads."""

    def run(self) -> None:
        while threads := _program_threads():
            with suppress(RuntimeError):  # it is still starting
                threads[0].join()
        _end_process()


def _end_worker() -> None:
    if _program_threads():
        try_start(_LastThread(name="bkctl exit", daemon=False))
    else:
        _end_process()


@cache
def _watch_multiprocessing_exit(_pid: int) -> None:
    """Use the finalizers of `multiprocessing`, because its forked workers skip the end of the interpreter."""
    util = sys.modules.get("multiprocessing.util")
    if util is None or util.process.parent_process() is None:
        return
    if sys.modules["multiprocessing"].get_start_method(allow_none=True) != "spawn":
        finalizer = util.Finalize(None, _end_worker, exitpriority=-sys.maxsize)
        if util.is_exiting() and _program_threads():  # the first client belongs to a late thread
            finalizer()


class _InterpreterExit:
    """Closes what is still open after the last `atexit` handler, since any handler may still use a client.

    Python releases their arguments when it has called them all, and before it stops the daemon threads.
    """

    def __del__(self) -> None:
        if not (sys.is_finalizing() or threading.main_thread().is_alive()):
            _end_process()


os.register_at_fork(after_in_child=_disown_after_fork)
atexit.register(lambda _: None, _InterpreterExit())

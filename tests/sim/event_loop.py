"""The asyncio event loop of one simulated process, which runs on the world's event queue.

For speed, it implements only what the tested code needs, without contexts or a debug mode. An exception in a
callback ends the simulation. A task's unexpected exception is reported at the end.
"""

import asyncio
import math
import sys
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from bkctl.errors import BkctlError
from tests.sim.world import MS, S, World

Connect = Callable[[Callable[[], Any], str], Awaitable[Any]]

_CPU_PERIOD_US = 100 * MS  # Linux's default
_ROUNDS_MAX = 100  # until every task has ended
_ITERATIONS_MAX = 10_000  # the limit for one process at one instant


class _Handle:
    """A replacement for `asyncio.Handle` and `TimerHandle` that supports only cancellation."""

    __slots__ = ("args", "callback", "gone", "loop")

    def __init__(self, loop: "SimLoop", callback: Callable[..., Any], args: tuple[Any, ...]) -> None:
        self.loop = loop
        self.callback = callback
        self.args = args
        self.gone = False

    def cancel(self) -> None:
        self.gone = True

    def cancelled(self) -> bool:
        return self.gone

    def __call__(self) -> None:
        """Fire the timer."""
        if not self.gone:
            self.loop.due(self)


class _Task(asyncio.Task[Any]):
    """A task with a deterministic hash, so that sets of tasks have the same order in every run."""

    __slots__ = ("place",)
    place: int  # unique across simulations, because asyncio keeps a set of all tasks

    def __hash__(self) -> int:
        return self.place


def _switch_to(loop: Any, task: Any = None, hooks: Any = None) -> tuple[Any, Any, Any]:
    """Set the running loop, its current task and its generator hooks, and return the previous ones.

    A task of one process may run the loop of another, for example to kill it. Python 3.14 allows only one
    current task for each thread, so the outer task must be left meanwhile.
    """
    outer_loop = asyncio._get_running_loop()
    outer_task = outer_loop and asyncio.current_task(outer_loop)
    if outer_task:
        asyncio._leave_task(outer_loop, outer_task)
    asyncio._set_running_loop(loop)
    if task:
        asyncio._enter_task(loop, task)
    # The garbage collector does not track the returned object, so a cycle through it would never be freed.
    outer_hooks = tuple(sys.get_asyncgen_hooks())
    sys.set_asyncgen_hooks(*(hooks or (None, loop.close_generator)))
    return outer_loop, outer_task, outer_hooks


class SimLoop(asyncio.AbstractEventLoop):
    """An event loop in virtual time.

    As in asyncio, a callback that one iteration schedules runs in the next. A resumed process handles its
    sockets before its timers. `connect` takes a protocol factory and a host, and returns a transport and a
    protocol.

    The clock runs `clock_rate` times as fast as the world's, so that a process that polls every few seconds
    can take part in a simulation that lasts milliseconds.
    """

    def __init__(self, world: World, clock_rate: int = 1) -> None:
        self.world = world
        self.clock_rate = clock_rate
        self.connect: Connect | None = None
        self.stepped: Callable[..., None] = lambda *_: None  # see watching
        # A task's exception, which may have left its callers waiting.
        self.failure: BaseException | None = None
        self.over = False
        self._stopped = False
        self._random = world.stream("threads")
        self._tasks: list[_Task] = []  # including finished ones
        self._ready: deque[_Handle] = deque()
        self._overdue: list[_Handle] = []  # timers, while stopped
        self._iteration_due = False
        self._number = hash((world.seed, len(world.loops)))
        world.loops.append(self)

    # -- time and callbacks --------------------------------------------------------------------------

    def time(self) -> float:
        return self.world.now / S * self.clock_rate

    def call_soon(self, callback: Callable[..., Any], *args: Any, context: Any = None) -> Any:
        handle = _Handle(self, callback, args)
        self._ready.append(handle)
        if not self._iteration_due:
            self._iteration_due = True
            self.world.after(0, self._iterate)
        return handle

    call_soon_threadsafe = call_soon

    def call_at(self, when: float, callback: Callable[..., Any], *args: Any, context: Any = None) -> Any:
        return self.call_later(when - self.time(), callback, *args)

    def call_later(self, delay: float, callback: Callable[..., Any], *args: Any, context: Any = None) -> Any:
        handle = _Handle(self, callback, args)
        delay_us = delay * S / self.clock_rate
        self.world.after(max(1, math.ceil(delay_us - 1e-3)) if delay > 0 else 0, handle)  # never too early
        return handle

    def due(self, handle: _Handle) -> None:
        """Run an expired timer, or defer it while the process is suspended."""
        if self._stopped:
            self._overdue.append(handle)
        elif not self.over:
            self._handle_event(handle)

    def post_event(self, callback: Callable[..., Any], *args: Any) -> None:
        """Schedule the callback of an external event, such as data on a socket."""
        if not self.over:
            self._handle_event(_Handle(self, callback, args))

    def _handle_event(self, handle: _Handle) -> None:
        self._ready.append(handle)
        if not self._iteration_due:
            self._iterate()

    def _iterate(self) -> None:
        """Run iterations until no callback is ready."""
        if self._stopped or self.over:
            self._iteration_due = False
            return
        self._iteration_due = True
        ready = self._ready
        outer = _switch_to(self)
        try:
            for _ in range(_ITERATIONS_MAX):
                for _ in range(len(ready)):
                    handle = ready.popleft()
                    if not handle.gone:
                        handle.callback(*handle.args)
                if not ready:
                    break
            else:
                raise AssertionError("I14: a process is busy forever")
        except Exception as error:
            self.fail(error)
        finally:
            _switch_to(*outer)
            self._iteration_due = False

    @contextmanager
    def running(self) -> Iterator[None]:
        """Make this the loop that `asyncio.get_running_loop()` returns."""
        outer = _switch_to(self)
        try:
            yield
        finally:
            _switch_to(*outer)

    # -- lifecycle -----------------------------------------------------------------------------------

    def stop(self) -> None:
        self._stopped = True

    def unsuspend(self) -> None:
        if self._stopped:
            self._stopped = False
            self._ready.extend(self._overdue)
            self._overdue.clear()
            if not self._iteration_due:
                self._iterate()

    def limit_cpu(self, share: float, duration_us: int) -> None:
        """Run the process for only this share of each period, so that its timers are late. 0 pauses it."""
        stopped_us = int((1 - share) * _CPU_PERIOD_US) if share else duration_us
        for begin_us in range(0, duration_us, _CPU_PERIOD_US if share else duration_us):
            self.world.after(begin_us, self.stop)
            self.world.after(begin_us + stopped_us, self.unsuspend)

    def end(self) -> None:
        """Terminate the process. Its tasks are cancelled to avoid warnings, and have no further effect."""
        if self.over:
            return
        self.over = True
        self.failure = self._failure()
        with self.running():
            for _ in range(_ROUNDS_MAX):
                running = [task for task in self._tasks if not task.done()]
                for task in running:
                    task.cancel()
                while self._ready:
                    handle = self._ready.popleft()
                    with suppress(Exception):
                        handle.callback(*handle.args)
                if not running:
                    break
            else:
                raise AssertionError(f"a task does not end: {running[0]}")
        # A frozen heap keeps these tasks alive, and every later `asyncio.run` would iterate over them.
        for task in self._tasks:
            asyncio._unregister_task(task)

    def _failure(self) -> BaseException | None:
        """Return a task's exception, unless it is one that bkctl defines."""
        for task in self._tasks:
            error = task.exception() if task.done() and not task.cancelled() else None
            if not isinstance(error, BkctlError | None) and not type(error).__module__.startswith("bkctl."):
                return error
        return None

    # -- tasks and futures ---------------------------------------------------------------------------

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self)

    def create_task(  # type: ignore[override]
        self, coro: Coroutine[Any, Any, Any], *, name: str | None = None, context: Any = None
    ) -> asyncio.Task[Any]:
        task = _Task.__new__(_Task)
        task.place = hash((self._number, len(self._tasks)))
        task.__init__(coro, loop=self, name="")  # type: ignore[misc]
        self._tasks.append(task)
        return task

    def close_generator(self, generator: AsyncGenerator[Any]) -> None:
        """Close an abandoned generator in a task, as asyncio does."""

        async def close() -> None:
            await generator.aclose()

        if not self.over:
            self.call_soon(lambda: self.over or self.create_task(close()))

    def run_in_executor(  # type: ignore[override]
        self, _executor: Any, func: Callable[..., Any], *args: Any
    ) -> asyncio.Future[Any]:
        """Run the job immediately, and deliver its result after a delay."""
        future = self.create_future()
        try:
            settle, result = future.set_result, func(*args)
        except Exception as error:
            settle, result = future.set_exception, error

        def response() -> None:
            if not future.done():
                settle(result)

        self.world.after(int(self._random.random() * 500), lambda: self.post_event(response))
        return future

    async def resolve_host(self, host: str) -> list[str]:
        """Serve `bkctl.runtime.resolver`. The simulated network routes by name."""
        return [host]

    async def create_connection(  # type: ignore[override]
        self, protocol_factory: Callable[[], Any], host: str, port: int
    ) -> Any:
        assert self.connect is not None
        return await self.connect(protocol_factory, host)

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if "never retrieved" not in context["message"]:  # its timing depends on Python's garbage collector
            self.fail(context.get("exception") or AssertionError(context["message"]))

    def fail(self, error: BaseException) -> None:
        """End the simulation with this error."""
        if not self.over and self.world.failure is None:
            self.world.failure = error

    def get_debug(self) -> bool:
        return False

    def is_running(self) -> bool:
        return True

    def is_closed(self) -> bool:
        return self.over

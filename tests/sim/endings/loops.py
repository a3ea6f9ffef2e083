"""Event loops that can interrupt an application between two iterations, and that list what it has left."""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any

from tests.support.virtual_time import InstantLoop, SteadyLoop


def await_chain(task: asyncio.Task[Any]) -> Iterator[str]:
    """Yield the functions and lines in which a task is suspended, from the outermost one."""
    awaited = task.get_coro()
    while frame := getattr(awaited, "cr_frame", None):
        yield f"{frame.f_code.co_qualname}:{frame.f_lineno}"
        awaited = awaited.cr_await


class ObservedLoop(asyncio.SelectorEventLoop):
    """Calls `at_point` before each iteration, and keeps the `errors` that asyncio would log."""

    def __init__(self) -> None:
        super().__init__()
        self.at_point: Callable[[], None] = lambda: None
        self.errors: list[str] = []
        self.left_at_close: Counter[str] = Counter()
        self._was_busy = True

    def _run_once(self) -> None:
        was_busy, self._was_busy = self._was_busy, bool(self._ready)
        if was_busy or self._ready:  # otherwise no task has run since the last point
            self.at_point()
        super()._run_once()

    @property
    def is_idle(self) -> bool:
        """Whether all tasks wait for a response or a timer."""
        return not self._ready

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        self.errors.append(f"{context['message']}: {context.get('exception')!r}")

    def resources(self) -> Counter[str]:
        """Count the tasks and timers by name, without the timers of the test doubles."""
        found = Counter(f"task {task.get_coro().__qualname__}" for task in asyncio.all_tasks(self))
        for call in (timer._callback for timer in self._scheduled if not timer.cancelled()):
            if not (getattr(call, "__module__", None) or "").startswith(__package__):
                found[f"timer {getattr(call, '__qualname__', type(call).__name__)}"] += 1
        return found

    def close(self) -> None:
        self.left_at_close = self.resources()
        super().close()


class RealLoop(ObservedLoop, SteadyLoop):
    """The loop for real servers."""


class VirtualLoop(ObservedLoop, InstantLoop):
    """The loop for test doubles. `connect` takes a protocol and a port, and returns a transport."""

    def __init__(self, connect: Callable[[Any, int], asyncio.Transport]) -> None:
        super().__init__()
        self._connect = connect

    async def create_connection(self, factory: Callable[[], Any], host: str, port: int) -> Any:
        await asyncio.sleep(0)
        protocol = factory()
        protocol.connection_made(transport := self._connect(protocol, port))
        return transport, protocol

"""Runs one case as an application under `asyncio.Runner`, and collects its problems.

If the handle's owner survives, the checks run beside its open session. Otherwise, the event loop ends as
soon as the application does, and they run in a new one.
"""

import asyncio
import gc
import logging
import sys
import warnings
from collections import Counter
from collections.abc import Awaitable, Iterator
from contextlib import AsyncExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from itertools import count
from typing import Any, NamedTuple

from bkctl.client.settings import ClientSettings
from bkctl.errors import BkctlError
from bkctl.metadata.wrapped_tree import WrappedTree
from tests.sim.endings.cases import Case, Ending, Loss, Request
from tests.sim.endings.loops import await_chain
from tests.sim.endings.oracle import check_cluster
from tests.sim.endings.subjects import SUBJECTS
from tests.sim.endings.virtual import OUTAGE_S
from tests.sim.endings.world import World

LIMIT_S = 4 * ClientSettings().add_timeout_ms / 1000  # as the manual promises
OUTAGE_LIMIT_S = LIMIT_S + ClientSettings().open_timeout_ms / 1000
_COLLECTIONS = 0, 12, 14  # the polls that collect each generation, which is expensive for the oldest
_HANG_S = 3 * OUTAGE_S

_WHILE_OPENING = {
    Ending.CANCEL,
    Ending.CANCEL_TWICE,
    Ending.CANCEL_ALWAYS,
    Ending.CLOSE_OWNER,
    Ending.LOOP_END,
}
_WHILE_CLOSING = _WHILE_OPENING | {Ending.CLOSE, Ending.ABANDON, Ending.FAILED_WRITE, Ending.TAKEOVER}
_AWAITING_CLOSE = Ending.CLOSE, Ending.EXCEPTION, Ending.FAILED_WRITE, Ending.TAKEOVER
_WHILE_IN_USE = set(Ending) - {Ending.NONE}


class _ApplicationError(Exception):
    pass


class Point(NamedTuple):
    """The state before an iteration: the possible endings, and the first request without a response."""

    endings: set[Ending]
    first_open_request: int
    sent_requests: int
    place: str  # of the program's task
    is_idle: bool


@dataclass
class Result:
    """What happened in a case. The points end with the one at which it was `interrupted`."""

    case: Case
    points: list[Point] = field(default_factory=list)
    requests: list[Request] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    interrupted: bool = False
    lost: Request | None = None


def run_case(world: World, case: Case) -> Result:
    result = Result(case)
    with world.empty(), _collecting_complaints(result.problems):
        errors = _Run(world, result).run()
    result.problems += errors
    return result


@contextmanager
def _collecting_complaints(problems: list[str]) -> Iterator[None]:
    """Collect warnings and logged errors. A case's objects stay young, so a collection of them is cheap."""
    handler, logger = logging.Handler(logging.ERROR), logging.getLogger("bkctl")
    handler.emit = lambda record: problems.append(f"logged: {record.getMessage()}")
    gc.collect(1)
    gc.disable()
    logger.addHandler(handler)
    try:
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            yield
            gc.collect(1)
        problems += [f"warning: {warning.message}" for warning in caught]
    finally:
        logger.removeHandler(handler)
        gc.enable()


class _Run:
    def __init__(self, world: World, result: Result) -> None:
        self._world, self._result, self._case = world, result, result.case
        self._subject = SUBJECTS[result.case.subject](world)
        self._problems = result.problems
        self._possible: set[Ending] = set()
        self._handle: Any = None
        self._tasks: list[asyncio.Task[None]] = []  # the program, and a task that ends its handle
        self._interrupted_s: float | None = None
        self._is_checked = False

    def run(self) -> list[str]:
        """Return the errors of the event loop, to which the next garbage collection may add."""
        self._world.arm(None)
        before = self._world.process_resources()
        self._loop = self._world.new_loop()
        self._loop.call_later(_HANG_S, self._hang)
        with suppress(SystemExit), asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            runner.run(self._main())
        self._world.disarm()
        if not self._is_checked:
            self._check_time()
        self._report_leaks("the loop", self._loop.left_at_close)
        self._result.requests, self._result.lost = self._world.requests, self._world.lost
        for task in self._tasks:
            error = task.exception() if task.done() and not task.cancelled() else None
            if isinstance(error, Exception):
                self._problems.append(f"the application gets {error!r}")
        self._report_leaks("the loop", self._world.leaked_since(before))
        if not self._is_checked and not self._problems:
            with asyncio.Runner(loop_factory=self._world.new_loop) as runner:
                runner.run(self._check_cluster())
        return self._loop.errors

    def _hang(self) -> None:
        places = (" > ".join([*await_chain(task)][-4:]) for task in self._tasks if not task.done())
        self._problems.append(f"the application hangs in {', '.join(places)}")
        self._loop.call_later(_HANG_S, self._hang)
        sys.exit()

    # -- the application -----------------------------------------------------------------------------

    async def _main(self) -> None:
        subject = self._subject
        async with AsyncExitStack() as exits:
            await subject.start_owner(exits)
            await asyncio.sleep(0.01)  # the owner's last tasks finish
            before = self._resources()
            await subject.prepare(exits)
            if self._case.ending is Ending.TAKEOVER:
                await subject.start_peer(exits)
            self._world.arm(self._case)
            self._loop.at_point = self._at_point
            self._tasks.append(asyncio.create_task(self._program()))
            while not all(task.done() for task in self._tasks):
                await asyncio.wait(self._tasks)
            if subject.has_owner and not self._ended_by(Ending.CLOSE_OWNER, Ending.SYSTEM_EXIT):
                await self._check_beside_owner(before)

    async def _program(self) -> None:
        self._possible = _WHILE_OPENING
        try:
            self._handle = await self._subject.open()
            async with AsyncExitStack() as exits:
                await exits.enter_async_context(self._handle)
                await self._use(exits)
        except BkctlError, _ApplicationError:
            if not self._result.interrupted and self._world.lost is None:
                raise
        finally:
            self._possible = set()

    async def _use(self, exits: AsyncExitStack) -> None:
        self._possible = _WHILE_IN_USE
        try:
            await self._subject.use(self._handle)
        except BkctlError:
            if self._ended_by(Ending.FAILED_WRITE, Ending.TAKEOVER):
                self._interrupted_s = self._loop.time()  # only now has the writer failed
                exits.pop_all()
            raise
        except asyncio.CancelledError:  # these endings interrupt the block as `asyncio.timeout` would
            if not self._ended_by(Ending.EXCEPTION, Ending.SYSTEM_EXIT, Ending.DROP):
                raise
            self._tasks[0].uncancel()
            if not self._ended_by(Ending.DROP):
                raise (_ApplicationError if self._ended_by(Ending.EXCEPTION) else SystemExit) from None
            exits.pop_all()
            self._handle = None
        finally:
            self._possible = _WHILE_CLOSING

    # -- the ending ----------------------------------------------------------------------------------

    def _ended_by(self, *endings: Ending) -> bool:
        return self._result.interrupted and self._case.ending in endings

    def _at_point(self) -> None:
        if self._result.interrupted or not self._possible:
            return
        points, requests = self._result.points, self._world.requests
        first = points[-1].first_open_request if points else 0
        while first < len(requests) and not requests[first].in_flight:
            first += 1
        place = " > ".join(await_chain(self._tasks[0]))
        points.append(Point(self._possible, first, len(requests), place, self._loop.is_idle))
        if len(points) > self._case.point and self._case.ending in self._possible:
            self._result.interrupted, self._interrupted_s = True, self._loop.time()
            self._interrupt()

    def _interrupt(self) -> None:
        program = self._tasks[0]
        match self._case.ending:
            case Ending.CLOSE:
                self._start(self._handle.close())
            case Ending.ABANDON:
                self._start(self._handle.abandon() if self._subject.has_stream else self._handle.abort())
            case Ending.CLOSE_OWNER:
                self._start(self._subject.owner.close())
            case Ending.TAKEOVER:
                self._start(self._subject.take_over())
            case Ending.FAILED_WRITE:
                self._world.reject_adds(True)
            case Ending.LOOP_END:
                sys.exit()
            case Ending.CANCEL_TWICE:
                program.cancel()
                self._loop.call_soon(program.cancel)
            case Ending.CANCEL_ALWAYS:
                self._keep_cancelling(0.001)
            case _:
                program.cancel()

    def _keep_cancelling(self, pause_s: float) -> None:
        if self._tasks[0].cancel():
            self._loop.call_later(pause_s, self._keep_cancelling, pause_s * 1.2)

    def _start(self, call: Awaitable[None]) -> None:
        async def end() -> None:
            with suppress(BkctlError):
                await call

        self._tasks.append(self._loop.create_task(end()))

    # -- the checks ----------------------------------------------------------------------------------

    @property
    def _has_outage(self) -> bool:
        return self._case.loss is Loss.SESSION and self._world.lost is not None

    def _check_time(self) -> None:
        if self._world.is_virtual and self._interrupted_s is not None:
            took_s = self._loop.time() - self._interrupted_s
            waits_for_store = self._has_outage and self._ended_by(*_AWAITING_CLOSE)
            if took_s > (OUTAGE_LIMIT_S if waits_for_store else LIMIT_S + 1):
                self._problems.append(f"the ending takes {took_s:.0f} s")

    def _resources(self) -> Counter[str]:
        found = self._loop.resources()
        if owner := self._subject.owner:
            tree = (owner.client if self._subject.has_stream else owner).metadata.tree
            while isinstance(tree, WrappedTree):
                tree = tree.wrapped
            found["watch"] = tree.watch_count
        return found

    async def _check_beside_owner(self, before: Counter[str]) -> None:
        self._check_time()
        if self._subject.peer is not None:
            await self._subject.peer.close()
        waited_s, pause_s = 0.0, 0.05
        for attempt in count():
            await asyncio.sleep(pause_s)
            if self._ended_by(Ending.DROP) and attempt in _COLLECTIONS:
                gc.collect(_COLLECTIONS.index(attempt))
            waited_s, pause_s = waited_s + pause_s, min(2 * pause_s, 1 + waited_s / 8)
            leaks = self._resources() - before
            leaks.update(
                f"ephemeral node in {path.rpartition('/')[0]}" for path in self._world.ephemeral_nodes()
            )
            if not leaks or waited_s > LIMIT_S + OUTAGE_S * self._has_outage:
                break
        self._report_leaks("the handle", leaks)
        self._world.disarm()
        await self._check_cluster()

    async def _check_cluster(self) -> None:
        self._is_checked = True
        if self._world.is_virtual:
            self._world.reject_adds(False)
        self._problems += await check_cluster(self._subject, store_was_available=not self._has_outage)

    def _report_leaks(self, after: str, leaks: Counter[str]) -> None:
        self._problems += [f"left after {after}: {name}" for name in sorted(leaks)]

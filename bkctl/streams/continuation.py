"""Waits out the outages of a writer that has `max_outage_ms`; the asyncio driver of `streams.outage`."""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress

from bkctl.errors import BkctlError, ClientClosedError
from bkctl.streams.outage import Outage, is_transient

log = logging.getLogger(__name__)


class Continuation:
    """Repeats the steps of a stream's writer, and calls `give_up` once an outage has lasted for `limit_s`."""

    def __init__(self, name: str, limit_s: float, give_up: Callable[[BkctlError], None]) -> None:
        self._name = name
        self.limit_s = limit_s
        self._give_up: Callable[[BkctlError], None] | None = give_up
        self._loop = asyncio.get_running_loop()
        self._outage: Outage | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._due_s = math.inf  # of that timer
        self._stopped = asyncio.Event()

    def tolerates(self, error: BaseException) -> bool:
        """Return whether the writer continues after `error`. If so, an outage begins or continues."""
        if not self.limit_s or self._stopped.is_set() or not is_transient(error):
            return False
        if self._outage is None:
            log.warning("stream %s: writing is interrupted, and will be retried: %s", self._name, error)
            self._outage = Outage(error, self._loop.time())
            self._expire_within(self.limit_s)
        else:
            log.debug("stream %s: writing is still interrupted: %s", self._name, error)
            self._outage.cause = error
        return True

    async def retry[T](self, step: Callable[[], Awaitable[T]]) -> T:
        """Repeat `step` until it succeeds.

        Raises:
            BkctlError: The step has failed with an error that is not tolerated, or the writer has stopped.
        """
        while True:
            try:
                return await step()
            except BkctlError as error:
                if not self.tolerates(error):
                    raise
            assert self._outage is not None
            await self._sleep(self._outage.polls.take())

    async def delay_segment(self) -> None:
        """Wait until the next log segment of this outage may start. Raises ClientClosedError after `stop`."""
        assert self._outage is not None
        await self._sleep(self._outage.segments.take())

    async def _sleep(self, delay_s: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(delay_s):
                await self._stopped.wait()
        if self._stopped.is_set():
            raise ClientClosedError(f"the writer of stream {self._name} has stopped")

    def end_outage(self) -> None:
        """Record that the writer works, so that the next failure has the whole limit again."""
        if self._outage is not None and not self._stopped.is_set():
            lasted_s = self._loop.time() - self._outage.began_s
            log.warning("stream %s: writing continues after %.1f s", self._name, lasted_s)
            self._outage = None
            self._cancel_timer()

    def shorten(self, limit_s: float) -> None:
        """Wait at most `limit_s` for the rest of the current outage, and for any later one."""
        self.limit_s = min(self.limit_s, limit_s)
        if self._outage is not None and not self._stopped.is_set():
            self._expire_within(limit_s)

    def stop(self) -> None:
        """End all waits, and tolerate no more errors."""
        self._stopped.set()
        self._give_up = None  # it refers to the owner, which can now be freed without a collection
        self._cancel_timer()

    def _expire_within(self, delay_s: float) -> None:
        due_s = self._loop.time() + delay_s
        if due_s < self._due_s:
            self._cancel_timer()
            self._timer, self._due_s = self._loop.call_at(due_s, self._expire), due_s

    def _expire(self) -> None:
        if self._give_up is not None and self._outage is not None:
            self._give_up(self._outage.final_error(self._name, self._loop.time()))

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer, self._due_s = None, math.inf

"""One timer for many deadlines, most of which are cancelled before they expire.

An event loop's own timer costs several microseconds to start and to cancel. Here, a deadline is only an entry
in a heap, and the timer is started again when it has fired, or for an earlier deadline.
"""

import asyncio
from collections.abc import Callable
from heapq import heapify, heappop, heappush
from itertools import count

_CANCELLED_MIN = 64  # the heap is cleaned once it has this many cancelled entries, and more than live ones


class Deadlines[Item]:
    """Passes each item to `expire` at its deadline, unless it is cancelled. Use it on one event loop.

    The timer keeps running after the last deadline is cancelled. It then refers to `expire`, but to no item.
    """

    def __init__(self, expire: Callable[[Item], None]) -> None:
        self._expire = expire
        self._items: dict[int, Item] = {}  # by ticket
        self._heap: list[tuple[float, int]] = []  # the time and the ticket
        self._tickets = count()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._timer_s = 0.0

    def add(self, delay_s: float, item: Item) -> int:
        """Return a ticket for `cancel`."""
        loop = self._loop = self._loop or asyncio.get_running_loop()  # the lookup makes a system call
        at_s, ticket = loop.time() + delay_s, next(self._tickets)
        self._items[ticket] = item
        heappush(self._heap, (at_s, ticket))
        if self._timer is None or at_s < self._timer_s:
            self._start_timer(loop)
        return ticket

    def cancel(self, ticket: int) -> None:
        """Cancel a deadline, unless it has expired."""
        self._items.pop(ticket, None)
        if len(self._heap) > 2 * len(self._items) + _CANCELLED_MIN:
            self._heap = [entry for entry in self._heap if entry[1] in self._items]
            heapify(self._heap)

    def clear(self) -> None:
        """Cancel all deadlines, and stop the timer."""
        self._items.clear()
        self.stop_if_idle()

    def stop_if_idle(self) -> None:
        """Stop the timer if it has no deadline left, so that it does not keep the owner of `expire` alive."""
        if self._loop is not None and not self._items:
            self._start_timer(self._loop)

    def _start_timer(self, loop: asyncio.AbstractEventLoop) -> None:
        if self._timer is not None:
            self._timer.cancel()
        while self._heap and self._heap[0][1] not in self._items:
            heappop(self._heap)
        self._timer = None
        if self._heap:
            self._timer_s = self._heap[0][0]
            self._timer = loop.call_at(self._timer_s, self._fire, loop)

    def _fire(self, loop: asyncio.AbstractEventLoop) -> None:
        now_s = max(loop.time(), self._timer_s)  # uvloop may run a timer slightly early
        try:
            while self._heap and self._heap[0][0] <= now_s:
                if (ticket := heappop(self._heap)[1]) in self._items:
                    self._expire(self._items.pop(ticket))
        finally:
            self._start_timer(loop)

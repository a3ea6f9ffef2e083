"""Delivers a journal thread's callbacks, such as completed syncs and failures, to the event loop.

The event loop normally sends the responses. Only the responses to a few peers are sent from the journal
thread, through their outboxes, because at low add rates waking the loop is most of the work.

Invariants:

- A peer gets a journal's responses in the order of its adds, so the thread sends none while the loop still
  has earlier callbacks to run.
- While a peer waits for capacity, every sync is reported to the loop. A peer that starts to wait for the
  journal queue appends a no-op token to it; see `backpressure`.
- One sync can complete thousands of fences or explicit LACs. The loop handles only a few per iteration.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import pairwise
from typing import TYPE_CHECKING, Any

from bkctl.native import extension
from bkctl.runtime.histogram import Histogram
from bkctl.server.bookie import Bookie, Token

if TYPE_CHECKING:
    from bkctl.native._loops import Outbox

# Callback tokens per event loop iteration; each takes 10 to 50 us. Adds are not counted, because they are
# cheap, and no per-connection limit would bound how many of them queue up here.
_CALLS_AT_ONCE = 16

_PostedCall = tuple[Callable[..., None], tuple[Any, ...], int]
"""A function, its arguments, and the number of callbacks that it runs."""


class JournalCallbacks:
    """The callbacks of one journal.

    `bookie` is a getter, because the bookie is created after its journals.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, bookie: Callable[[], Bookie]) -> None:
        self._loop = loop
        self._bookie = bookie
        self._posted = 0  # calls posted; changed only by the journal thread
        self._finished = 0  # calls finished; changed only by the event loop
        self._later: deque[_PostedCall] = deque()  # calls left for later iterations of the loop

    def may_respond(self) -> bool:
        """Return whether the journal thread may send responses itself. Runs on that thread."""
        return self._posted == self._finished and not self._bookie().backpressure.is_waiting

    def completed(self, tokens: list[Token]) -> None:
        """Respond to completed tokens directly, or pass them to the event loop.

        Runs on the journal thread.
        """
        left = tokens
        has_calls = any(map(callable, tokens))
        if tokens and not has_calls and extension.respond_to_adds is not None and self.may_respond():
            left = extension.respond_to_adds(tokens, self._bookie().has_queued_records)
        if not left and not self._bookie().backpressure.is_waiting:
            return
        if not has_calls:
            self._post_all([(self._complete, (left,), 0)])
            return
        calls = [at for at, token in enumerate(left) if callable(token)]
        ends = pairwise([0, *calls[_CALLS_AT_ONCE::_CALLS_AT_ONCE], len(left)])
        count = min(len(calls), _CALLS_AT_ONCE)
        self._post_all([(self._complete, (left[start:end],), count) for start, end in ends])

    def _complete(self, tokens: Sequence[Token]) -> None:
        self._bookie().completed(tokens)

    def post(self, call: Callable[..., None], *arguments: Any) -> None:
        """Schedule a call on the event loop, unless the loop is closed. Runs on the journal thread."""
        self._post_all([(call, arguments, 1)])

    def _post_all(self, posted: list[_PostedCall]) -> None:
        self._posted += len(posted)
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._enqueue, posted)

    def _enqueue(self, posted: list[_PostedCall]) -> None:
        idle = not self._later
        self._later += posted
        if idle:
            self._run_some()

    def _run_some(self) -> None:
        left = _CALLS_AT_ONCE
        try:
            while self._later and left > 0:
                call, arguments, count = self._later.popleft()
                call(*arguments)
                self._finished += 1
                left -= count
        finally:
            if self._later:
                self._loop.call_soon(self._run_some)


def outbox_for(transport: asyncio.Transport, latency: Histogram) -> "Outbox | None":
    """Return an outbox for the transport's socket, or None if only the event loop may send.

    It needs the C extension and uvloop, which calls `connection_lost` before it closes the descriptor.
    """
    if extension.Outbox is None or not type(transport).__module__.startswith("uvloop."):
        return None
    fd = transport.get_extra_info("socket").fileno()
    return extension.Outbox(fd, transport.get_write_buffer_size, latency)

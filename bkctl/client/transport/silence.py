"""Detects a connection on which nothing arrives although a response is due.

TCP's keepalive reveals a failed machine, but not a proxy that has lost its peer, or a process that has
stopped reading. A stall of this process does not count as silence.
"""

from collections.abc import Callable
from math import inf

from bkctl.runtime import running_time

SILENCE_MS_MIN = 10_000  # also the shortest interval at which a stalled bookie is connected to again
_TICKS = 10


def silence_limit_ms(*timeouts_ms: int) -> int:
    """Return how long a bookie may be silent if requests have these timeouts.

    It is twice the longest one, so that a slow bookie causes timeouts but keeps its connections.
    """
    return max(SILENCE_MS_MIN, *(2 * timeout_ms for timeout_ms in timeouts_ms))


class SilenceTimer:
    """Calls `on_silence` if nothing is received for `limit_ms` after a request was sent.

    The owner sets `left_ms` to infinity whenever it receives data, because a call would cost more.
    """

    def __init__(self, limit_ms: int, on_silence: Callable[[], None]) -> None:
        self.left_ms = inf  # finite while the oldest request since the last received data is waiting
        self._limit_ms = limit_ms
        self._tick_ms = max(1, limit_ms // _TICKS)
        self._on_silence: Callable[[], None] | None = on_silence
        self._timer: running_time.Timer | None = None

    def expect(self, timeout_ms: int = 0) -> None:
        """Record that a request was sent. If its timeout exceeds the limit, it applies instead."""
        allowed_ms = timeout_ms if timeout_ms > self._limit_ms else self._limit_ms
        if allowed_ms < self.left_ms:
            self.left_ms = allowed_ms
            if self._timer is None and self._on_silence is not None:
                self._schedule()

    def extend(self) -> None:
        """Call `on_silence` again shortly, unless data arrives. Only `on_silence` may call this."""
        self.left_ms = 0
        self._schedule()

    def stop(self) -> None:
        """Stop the timer permanently."""
        self._on_silence = None
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _schedule(self) -> None:
        tick_s = self._tick_ms / 1000
        self._timer = running_time.Timer(tick_s, self._tick, tick_s)

    def _tick(self) -> None:
        self._timer = None
        self.left_ms -= self._tick_ms
        if self.left_ms < 0:  # not at 0, because the first tick may have come early
            assert self._on_silence is not None
            self._on_silence()
        elif self.left_ms < inf:
            self._schedule()

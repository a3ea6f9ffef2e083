"""Virtual time and randomness, from one event queue and one root seed.

Times are integer microseconds. Each concern has its own random stream, so that removing one fault from a plan
does not change the other draws.
"""

import hashlib
import heapq
import os
import random
import socket
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, Never
from unittest.mock import patch

_CLOCKS = {"time": 1.0, "time_ns": 1e9, "monotonic": 1.0, "monotonic_ns": 1e9}  # ticks in a second
_OUTSIDE = (
    (random, ("random", "randint", "randrange", "choice", "choices", "shuffle", "sample", "uniform")),
    (os, ("urandom",)),
    (socket, ("socket", "create_connection")),
)

US, MS, S = 1, 1_000, 1_000_000  # in microseconds


class World:
    """The clock and event queue of a simulation. With `trace`, it records (time, actor, text) tuples."""

    def __init__(self, seed: int, *, trace: bool = False) -> None:
        self.seed = seed
        self.now = 0
        self.trace: list[tuple[int, str, str]] | None = [] if trace else None
        self.failure: BaseException | None = None  # an exception that no caller would receive
        self.loops: list[Any] = []  # of processes
        self.covered: Counter[str] = Counter()  # hooks that fired, cells of state tables that were entered
        self._events: list[tuple[int, int, Callable[[], None]]] = []
        self._sequence = 0

    def stream(self, concern: str) -> random.Random:
        return random.Random(f"{self.seed}/{concern}")

    def after(self, delay_us: int, event: Callable[[], None]) -> None:
        """Schedule `event` in `delay_us` microseconds. Simultaneous events run in the order of scheduling."""
        self._sequence += 1
        heapq.heappush(self._events, (self.now + delay_us, self._sequence, event))

    def run(self, until: int, events_max: int = 200_000) -> None:
        """Run all events up to `until`. Raises AssertionError if there are too many (I14)."""
        events = self._events
        for _ in range(events_max):
            if not events or events[0][0] > until:
                self.now = max(self.now, until)
                return
            self.now, _sequence, event = heapq.heappop(events)
            event()
            if self.failure is not None:
                raise self.failure
        raise AssertionError(f"I14: still not idle after {events_max} events")

    def next_event_at(self) -> int:
        """Return the time of the next event, which must exist."""
        return self._events[0][0]

    def log(self, actor: str, text: str) -> None:
        if self.trace is not None:
            self.trace.append((self.now, actor, text))

    def fingerprint(self) -> bytes:
        """Return a hash of the trace, the coverage counters and the number of events."""
        text = f"{self.format_trace()}\n{self.now} {self._sequence} {sorted(self.covered.items())}"
        return hashlib.sha256(text.encode()).digest()

    def format_trace(self) -> str:
        """Format the trace with one line for each event."""
        return "\n".join(f"{at / 1000:10.3f} ms  {actor:<12} {text}" for at, actor, text in self.trace or [])


@contextmanager
def sealed(clock_s: int) -> Iterator[None]:
    """Freeze the real clocks at `clock_s`, and make real randomness and sockets raise AssertionError."""
    with ExitStack() as stack:
        for name, ticks in _CLOCKS.items():
            now = type(getattr(time, name)())(clock_s * ticks)
            stack.enter_context(patch.object(time, name, lambda now=now: now))
        for module, names in _OUTSIDE:
            for name in names:
                stack.enter_context(patch.object(module, name, _refuse(f"{module.__name__}.{name}")))
        yield


def _refuse(name: str) -> Callable[..., Never]:
    def refuse(*_arguments: Any, **_named: Any) -> Never:
        raise AssertionError(f"{name} is outside of the simulated world")

    return refuse

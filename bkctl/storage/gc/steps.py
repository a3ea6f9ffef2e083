"""Divides the garbage collector's work into steps, each of which takes one turn of its device.

The work is a generator that yields after each step, so that it waits without blocking a thread. A step
consists of batches of about 1 MiB, so its size does not affect the memory.
"""

import enum
import time
from collections.abc import Callable, Generator
from concurrent.futures import Executor
from contextlib import closing
from typing import NamedTuple

from bkctl.storage.gc.log_usage import Scan


class Copied(NamedTuple):
    """What one step has written and synced, and for how long it has occupied the storage thread."""

    entries: int = 0
    size_bytes: int = 0
    storage_s: float = 0.0


class Next(enum.Enum):
    """Announces a step that needs special treatment."""

    NEEDS_LABELS = enum.auto()  # they must be committed first
    AWAITS_READS = enum.auto()  # those that exist now must end first
    STORAGE_CALL = enum.auto()  # it may queue behind a flush, so it must not occupy a turn


type Steps[Result] = Generator[Copied | Next, None, Result]


class StepMeter:
    """Decides when a step is complete. `check` follows each batch, and may raise to abort the work."""

    def __init__(self, step_bytes: Callable[[], int], check: Callable[[], None]) -> None:
        self._step_bytes = step_bytes
        self._check = check
        self._used_bytes = 0

    def add(self, size_bytes: int) -> bool:
        """Count a batch, and return whether the step ends here, because another one would not fit."""
        self._check()
        self._used_bytes += size_bytes
        if self._used_bytes + size_bytes <= self._step_bytes():
            return False
        self.reset()
        return True

    def reset(self) -> None:
        self._used_bytes = 0

    def run[Result](self, scan: Scan[Result]) -> Steps[Result]:
        """Group the batches of a scan into steps. A batch of unknown cost ends its step."""
        with closing(scan):
            while True:
                self._check()
                try:
                    size_bytes = next(scan)
                except StopIteration as end:
                    result: Result = end.value
                    return result
                if size_bytes is None or self.add(size_bytes):
                    yield Copied()


def on_storage_thread[Result](thread: Executor, call: Callable[[float], Result]) -> Steps[Result]:
    """Run a call as a step of its own. It receives the time for which it has waited for the thread."""
    yield Next.STORAGE_CALL
    queued_s = time.monotonic()

    def timed() -> tuple[Result, float]:
        began_s = time.monotonic()
        return call(began_s - queued_s), time.monotonic() - began_s

    result, took_s = thread.submit(timed).result()
    yield Copied(storage_s=took_s)
    return result

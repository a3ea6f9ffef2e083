"""The progress events and warnings that operations report to their caller."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Progress:
    """Reports how far one step of an operation has advanced.

    Attributes:
        step: The name of the step, such as "moving".
        done: The units of work that are complete.
        total: The units of work in the step, or None if that is unknown.
        detail: A description of the current state, for display.
        finished: Whether this is the last event of the step. It is also sent if the step fails.
    """

    step: str
    done: float
    total: float | None
    detail: str = ""
    finished: bool = False

    def __str__(self) -> str:
        count = f"{self.done:,.0f}" if self.total is None else f"{self.done:,.0f} of {self.total:,.0f}"
        return f"{self.step}: {count}" + (f" ({self.detail})" if self.detail else "")


@dataclass(frozen=True, slots=True)
class Notice:
    """A warning or remark that the operator should see. It does not stop the operation.

    Attributes:
        message: The text.
        concerns_durability: Data may be less safe than expected, so even a quiet program should show it.
    """

    message: str
    concerns_durability: bool = False

    def __str__(self) -> str:
        return self.message


ProgressCallback = Callable[[Progress | Notice], None]
"""Receives the events of an operation. It runs on the event loop, so it must not block or raise."""


def notify(progress: ProgressCallback | None, message: str) -> None:
    """Send a `Notice` to the callback, if there is one."""
    if progress is not None:
        progress(Notice(message))


def warn(progress: ProgressCallback | None, message: str) -> None:
    """Send a `Notice` that concerns durability."""
    if progress is not None:
        progress(Notice(f"warning: {message}", concerns_durability=True))


@contextmanager
def report_step(
    progress: ProgressCallback | None, step: str, total: float | None
) -> Iterator[Callable[[float, str], None]]:
    """Report the start and the end of a step, and yield `update(done, detail)` for the events in between."""
    if progress is None:
        yield lambda done, detail: None
        return
    latest: float = 0

    def update(done: float, detail: str) -> None:
        nonlocal latest
        latest = done
        progress(Progress(step, done, total, detail))

    update(0, "")
    try:
        yield update
    finally:
        progress(Progress(step, latest, total, finished=True))

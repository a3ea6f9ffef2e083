"""Describes a case: what ends, how and when it ends, and which message of the metadata store is lost."""

from dataclasses import dataclass
from enum import StrEnum, auto
from typing import NamedTuple


class Ending(StrEnum):
    """A way to end. A point can also lie inside the object's `close`, or inside the call that opens it."""

    NONE = auto()  # the `async with` block runs to its end
    CLOSE = auto()  # by another task
    ABANDON = auto()
    EXCEPTION = auto()
    SYSTEM_EXIT = auto()
    CANCEL = auto()
    CANCEL_TWICE = auto()
    CANCEL_ALWAYS = auto()  # again and again, until the task has ended
    FAILED_WRITE = auto()  # the application keeps the failed writer, and does not close it
    TAKEOVER = auto()
    DROP = auto()
    CLOSE_OWNER = auto()  # the client or namespace
    LOOP_END = auto()  # as after `sys.exit` in a signal handler: `asyncio.run` cancels all tasks


class Loss(StrEnum):
    """What is lost when the connection to the store breaks."""

    REQUEST = auto()
    RESPONSE = auto()
    SESSION = auto()  # the response too, and the store is unavailable for longer than every time limit


@dataclass
class Request:
    """A request to the metadata store."""

    operation: str
    path: str
    in_flight: bool = True

    @property
    def writes(self) -> bool:
        return self.operation in ("create", "set", "delete", "multi")


class Case(NamedTuple):
    """One run. `point` counts the event loop's iterations, and `request` the store's requests."""

    subject: str
    ending: Ending = Ending.NONE
    point: int = 0
    loss: Loss | None = None
    request: int = 0

    def __str__(self) -> str:
        return ":".join(map(str, self if self.loss else self[:3]))

    @classmethod
    def parse(cls, text: str) -> "Case":
        kinds = str, Ending, int, Loss, int
        return cls(*(kind(word) for kind, word in zip(kinds, text.split(":"), strict=False)))

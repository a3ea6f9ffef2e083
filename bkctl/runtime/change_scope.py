"""Marks the start and the end of a change that an operator has requested.

Every changing command and every changing method of `BookKeeperAdmin` runs in `change_scope`, unless it is a
dry run. A command that calls such methods is one change, so only the outermost scope counts.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

_label: ContextVar[str] = ContextVar("change", default="")


@contextmanager
def change_scope(label: str) -> Iterator[None]:
    """Run the block, and the tasks that it starts, as one change. `label` is a command line or a method."""
    if current_change():
        yield
        return
    token = _label.set(label)
    try:
        yield
    finally:
        _label.reset(token)


def current_change() -> str:
    """Return the label of the running change, or "" if there is none."""
    return _label.get()

"""Shortens the pauses of Python's cyclic garbage collector.

A full collection of a million objects blocks the process for 200 ms, so the bookie excludes long-lived
objects with `gc.freeze()`. Reference counting still frees frozen objects.
"""

import gc
from collections import deque
from collections.abc import Iterator
from itertools import chain, compress
from typing import Any

MANY_OBJECTS = 5_000  # scanning this many takes 1 or 2 ms
_MANY_REFERENCES = 25_000  # a few large containers are as slow to scan as many objects
_NEW_OBJECTS = 700  # between two collections of generation 0
# collections of generation 0 per one of generation 1; a full one follows, with 3,500 new objects
_SHORT_SEARCHES = 2
_CONTAINERS = frozenset((dict, list, set, tuple, deque))


def freeze_long_lived_objects() -> None:
    """Freeze all existing objects, and from now on the survivors of any large full collection."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(_NEW_OBJECTS, _SHORT_SEARCHES, 0)
    if _searched not in gc.callbacks:
        gc.callbacks.append(_searched)


def _searched(phase: str, found: dict[str, int]) -> None:
    if phase != "stop" or found["generation"] != 2:
        return
    if sum(map(len, _list_survivors())) >= MANY_OBJECTS or _count_references() >= _MANY_REFERENCES:
        gc.freeze()


def _list_survivors() -> Iterator[list[Any]]:
    """Return an iterator that creates the list of the oldest generation. Consume it in one built-in call.

    The list may refer to a tuple that another thread is still building, and that thread would then get a
    SystemError. No Python code may therefore run while the list exists, because that can release the GIL.
    """
    return map(gc.get_objects, [2])


def _count_references() -> int:
    """Estimate the number of references, because listing them would take as long as a collection."""

    def survivors() -> Iterator[Any]:
        return chain.from_iterable(_list_survivors())

    # A variable would keep the second iterator alive, and its list with it.
    return sum(map(len, compress(survivors(), map(_CONTAINERS.__contains__, map(type, survivors())))))

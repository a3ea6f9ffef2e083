"""Objects that stay are searched for garbage once."""

import gc
import subprocess
import sys
from collections.abc import Iterator

import pytest

from bkctl.runtime import python_gc

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _as_before() -> Iterator[None]:
    thresholds, callbacks = gc.get_threshold(), [*gc.callbacks]
    yield
    gc.set_threshold(*thresholds)
    gc.callbacks[:] = callbacks
    gc.unfreeze()


def _searched(kept: list[list[int]]) -> int:
    """How many of them the next search for garbage goes through."""
    known = {id(known) for known in gc.get_objects()}
    return sum(id(each) in known for each in kept)


def test_a_search_passes_over_what_was_there_before_and_over_many_that_stayed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(python_gc, "MANY_OBJECTS", 100)
    before: list[list[int]] = [[] for _ in range(10)]
    python_gc.freeze_long_lived_objects()
    assert _searched(before) == 0
    few: list[list[int]] = [[] for _ in range(10)]
    gc.collect()
    assert _searched(few) == 10, "among few objects garbage is still found"
    many: list[list[int]] = [[] for _ in range(1000)]
    gc.collect()
    assert _searched(many) == 0


def test_a_search_passes_over_a_few_objects_that_refer_to_many() -> None:
    python_gc.freeze_long_lived_objects()
    few: list[list[int]] = [[] for _ in range(10)]
    gc.collect()
    assert _searched(few) == 10
    for each in few:
        each.extend(range(6_000))
    gc.collect()
    assert _searched(few) == 0


def test_no_other_thread_can_see_a_reference_of_the_callback():
    """CPython fails to finish `tuple(generator)` if anything else refers to the unfinished tuple."""
    program = """
import gc, sys
from bkctl.runtime.python_gc import freeze_long_lived_objects
freeze_long_lived_objects()
watched, counts = ([],), set()

def trace(frame, event, argument):
    frame.f_trace_opcodes = True
    counts.add(sys.getrefcount(watched))
    return trace

sys.settrace(trace)
gc.collect()
sys.settrace(None)
print(len(counts))
"""
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "1\n"

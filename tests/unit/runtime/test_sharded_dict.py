"""It is a dict, and no part of it grows large."""

import operator
import sys
from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bkctl.runtime.sharded_dict import ShardedDict

KEYS = st.integers(-3, 5000)


@pytest.mark.slow
@given(st.lists(st.tuples(KEYS, st.booleans())))
def test_it_holds_what_a_dict_holds(changes: list[tuple[int, bool]]) -> None:
    split, plain = ShardedDict[str](), dict[int, str]()
    for key, added in changes:
        if added:
            split[key] = plain[key] = f"{key}"
        else:
            assert split.pop(key, None) == plain.pop(key, None)
        assert (key in split, split.get(key), len(split)) == (key in plain, plain.get(key), len(plain))
    assert split == plain
    assert sorted(split) == sorted(plain)


def test_all_parts_stay_small() -> None:
    split = ShardedDict[None]()
    for ledger_id in range(0, 200_000, 2):  # as in the second of two directories
        split[ledger_id] = None
    assert max(map(len, split.parts)) < 100


@pytest.mark.system
def test_parts_do_not_grow_at_the_same_moment() -> None:
    """Each one that grows copies itself. A thousand at once hold up the event loop for 40 ms."""
    split = ShardedDict[None]()
    for first in range(0, 100_000, 100):
        before = list(map(sys.getsizeof, split.parts))
        split.update(dict.fromkeys(range(first, first + 100)))
        assert sum(map(operator.ne, before, map(sys.getsizeof, split.parts), strict=False)) <= 3


def test_other_threads_get_turns_while_it_is_freed() -> None:
    """They can get one between two lines of Python."""
    lines, freed = 0, list[int]()

    class Value:
        def __del__(self) -> None:
            freed.append(lines)

    def trace(frame, event, _argument):
        nonlocal lines
        lines += event == "line"
        return None if frame.f_code.co_filename == __file__ else trace

    split = ShardedDict[Value]()
    split.update((key, Value()) for key in range(10_000))
    before = sys.gettrace()
    sys.settrace(trace)
    del split
    sys.settrace(before)
    assert len(freed) == 10_000
    assert max(Counter(freed).values()) < 100

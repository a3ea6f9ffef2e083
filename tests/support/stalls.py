"""A pytest plugin that finds tests which fail when the machine stalls for 10 s, as it can in CI.

    python -m pytest -p tests.support.stalls tests/unit/client                # counts iterations
    BKCTL_STALL=1 python -m pytest -p tests.support.stalls tests/unit/client  # stalls each test once

The stall takes no real time, because it only advances the clocks of this process. It therefore reveals
nothing about work in other processes.
"""

import asyncio
import os
import random
import time
from collections.abc import Iterator
from typing import Any

import pytest

_STALL_S = 10
_ITERATIONS = "stalls/iterations"  # a key in pytest's cache

_jumped_s = 0
_turns = 0
_halt_at = -1

_monotonic, _monotonic_ns = time.monotonic, time.monotonic_ns
_run_once = asyncio.BaseEventLoop._run_once  # type: ignore[attr-defined]


def _turn(loop: Any) -> None:
    global _jumped_s, _turns
    if _turns == _halt_at:
        _jumped_s += _STALL_S
    _turns += 1
    _run_once(loop)


def pytest_configure() -> None:
    time.monotonic = lambda: _monotonic() + _jumped_s
    time.monotonic_ns = lambda: _monotonic_ns() + _jumped_s * 10**9
    asyncio.BaseEventLoop._run_once = _turn  # type: ignore[attr-defined]


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Iterator[None]:
    global _turns, _halt_at
    assert item.config.cache is not None
    known: dict[str, int] = item.config.cache.get(_ITERATIONS, {})
    seed, count = os.environ.get("BKCTL_STALL"), known.get(item.nodeid, 0)
    _turns = 0
    _halt_at = random.Random(f"{seed} {item.nodeid}").randrange(count) if seed and count else -1
    try:
        yield
    finally:
        if not seed:
            item.config.cache.set(_ITERATIONS, known | {item.nodeid: _turns})

"""Faster time for single modules, in tests whose sockets or threads rule out the marker `instant`."""

import asyncio
import itertools
import time
from types import ModuleType, SimpleNamespace

import pytest

_SLEEP_S_MAX = 0.01


def shorten_sleeps(patch: pytest.MonkeyPatch, *modules: ModuleType) -> None:
    """End each `asyncio.sleep` of these modules early. Timeouts keep their length, so none expires."""

    async def sleep(delay_s: float) -> None:
        await asyncio.sleep(min(delay_s, _SLEEP_S_MAX))

    for module in modules:
        patch.setattr(module, "asyncio", SimpleNamespace(**vars(asyncio) | {"sleep": sleep}))


def step_clock(patch: pytest.MonkeyPatch, module: ModuleType, step_s: float) -> None:
    """Advance a module's `time.monotonic` by `step_s` whenever the module reads it."""
    readings = itertools.count(step_s, step_s)
    patch.setattr(module, "time", SimpleNamespace(**vars(time) | {"monotonic": lambda: next(readings)}))

"""How long the requests of recoveries hold the journals' appends."""

import asyncio
from types import SimpleNamespace

import pytest

from bkctl.server.requests.recovery_group import RecoveryGroup


class Bookie:
    holds_appends = False

    def hold_appends(self):
        self.holds_appends = True

    def release_appends(self):
        self.holds_appends = False


@pytest.mark.parametrize(
    ("requests", "iterations"),
    [([1], 1), ([7, 7, 7], 1), ([16], 2), ([16, 16, 3, 16], 3), ([16] * 9, 4), ([64, 16], 1)],
)
async def test_the_hold_lasts_only_while_a_burst_continues_and_is_bounded(requests, iterations):
    group, held_for = RecoveryGroup(bookie := Bookie()), 0
    while not held_for or bookie.holds_appends:
        for _ in range(requests[held_for] if held_for < len(requests) else 0):
            group.join()
        assert bookie.holds_appends
        await asyncio.sleep(0)
        held_for += 1
    assert held_for == iterations


@pytest.mark.parametrize("is_coalescing", [False, True])
async def test_a_recovery_add_does_not_end_the_hold_of_the_coalescer(is_coalescing):
    group = RecoveryGroup(bookie := Bookie())
    bookie.holds_appends, bookie.statistics = is_coalescing, SimpleNamespace(coalescing=is_coalescing)
    group.join_add()
    assert bookie.holds_appends
    await asyncio.sleep(0)
    assert bookie.holds_appends == is_coalescing

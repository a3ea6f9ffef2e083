"""Re-replication backs off for clients, but never stops."""

import asyncio
import random

import pytest

from bkctl.autorecovery.worker.throttle import WINDOW_BYTES_MIN, AdaptiveThrottle, ReplicationThrottle

MIB = 1 << 20


class Bookie:
    """Answers after `sync_s`, what clients add to that, and the time for the copies under way."""

    def __init__(self, sync_s: float, bytes_per_s: float) -> None:
        self.brake = AdaptiveThrottle()
        self.now_s, self.clients_s = 0.0, 0.0
        self._sync_s, self._bytes_per_s = sync_s, bytes_per_s
        self._random = random.Random(1)

    def copy(self, seconds: float) -> float:
        """Copy for so long, as much as is allowed at a time; returns bytes per second."""
        copied, began_s = 0.0, self.now_s
        while self.now_s < began_s + seconds:
            allowed = self.brake.allowed_bytes
            took_s = self._sync_s + self.clients_s + allowed / self._bytes_per_s
            sent_s, self.now_s = self.now_s, self.now_s + took_s * self._random.lognormvariate(0, 0.5)
            self.brake.record_response(sent_s, self.now_s)
            copied += allowed
        return copied / seconds


def test_a_bookie_without_clients_copies_about_as_fast_as_it_can() -> None:
    assert Bookie(0.001, 200 * MIB).copy(20) > 80 * MIB
    assert Bookie(0.020, 200 * MIB).copy(20) > 40 * MIB, "a slow disk"


def test_replicas_give_way_when_clients_come_and_continue_when_they_have_left() -> None:
    bookie = Bookie(0.002, 100 * MIB)
    alone = bookie.copy(10)
    bookie.clients_s = 0.050
    bookie.copy(2)
    assert bookie.brake.allowed_bytes == WINDOW_BYTES_MIN
    assert bookie.copy(5) > 0.5 * MIB, "they never stop"
    bookie.clients_s = 0
    bookie.copy(2)
    assert bookie.copy(10) > 0.8 * alone


def test_constant_slowness_causes_no_back_off() -> None:
    bookie = Bookie(0.002, 100 * MIB)
    bookie.copy(5)
    bookie.clients_s = 0.050
    bookie.copy(70)
    assert bookie.brake.allowed_bytes > MIB


def test_an_oversized_batch_is_followed_by_a_pause() -> None:
    brake = AdaptiveThrottle()
    assert brake.pause_s(MIB, 0.1) == 0
    brake.record_response(0, 0.001)
    for step in range(1, 100):
        brake.record_response(step / 10, step / 10 + 0.09)
    assert brake.allowed_bytes == WINDOW_BYTES_MIN
    assert brake.pause_s(WINDOW_BYTES_MIN, 0.1) == 0
    assert brake.pause_s(4 * WINDOW_BYTES_MIN, 0.1) == pytest.approx(0.3)


@pytest.mark.instant
async def test_a_slow_source_does_not_lengthen_the_pause_after_a_large_batch() -> None:
    clock = asyncio.get_running_loop().time
    async with ReplicationThrottle(0).batch("target", 3 * MIB) as batch:
        await asyncio.sleep(0.3)
        batch.sent()
        await asyncio.sleep(0.01)
        stored_s = clock()
    assert clock() - stored_s == pytest.approx(0.02, abs=0.002)

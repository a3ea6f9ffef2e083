"""The cache policy keeps its invariants for generated disks, limits and loads, in virtual time."""

import math
import random
from dataclasses import dataclass

import pytest

from bkctl.storage.cache_policy import CachePolicy

MIB = 1 << 20
NORMAL = 24 * MIB
TICK_S = 0.02
SEEDS = range(12)


@dataclass
class Disk:
    bytes_per_s: float
    piece_bytes: int
    is_fast: bool = False
    is_measured: bool = True


class Directory:
    """A write cache whose flush reports its progress after every `step_ticks`."""

    def __init__(
        self, disk: Disk, bytes_max: int, ledgers: int = 1, step_ticks: int = 1, normal_bytes: int = NORMAL
    ) -> None:
        self.disk, self._ledgers, self._step_ticks = disk, ledgers, step_ticks
        self.policy = CachePolicy(normal_bytes, bytes_max)
        self.policy.spare_disk_bytes = 1 << 40
        self._ticks = self._active = self._flushing = self._written = self._reported = 0
        self.flushes: list[int] = []

    @classmethod
    def drawn(cls, draw: random.Random) -> "Directory":
        rate = draw.choice((1e6, 5e6, 40e6, 150e6))
        disk = Disk(rate, int(rate * draw.choice((0.001, 0.008))))
        bytes_max = draw.choice((24, 36, 200, 1024)) * MIB
        return cls(disk, bytes_max, draw.choice((1, 200, 50_000)), draw.randint(1, 3))

    def run(self, seconds: float, adds_per_s: float, *, stalled: bool = False) -> None:
        """Offer adds, and measure only this period."""
        policy, offered, waited_s = self.policy, int(min(adds_per_s, 2e9) * TICK_S), 0.0
        self.refused = self.accepted = self.peak = self.unwritten_max = 0
        self.longest_wait_s = 0.0
        for _ in range(round(seconds / TICK_S)):
            self._ticks += 1
            if not stalled:
                self._work()
            if not self._flushing and self._active > policy.due_bytes:
                self._flushing, self._active = self._active, 0
                self.flushes.append(self._flushing)
                policy.begin_flush(self._flushing, self._ledgers)
            policy.update(self._ticks * TICK_S, self.disk, self._active, self._reported)
            assert 0 < policy.limit_bytes <= policy.capacity_bytes
            assert self._flushing or policy.due_bytes < policy.limit_bytes
            taken = max(0, min(offered, policy.limit_bytes - self._active))
            if taken < offered and not self._flushing:  # the rotation follows at once
                self.refused -= offered - taken
            self._active += taken
            self.accepted += taken
            self.refused += offered - taken
            waited_s = 0.0 if taken else waited_s + TICK_S
            self.longest_wait_s = max(self.longest_wait_s, waited_s)
            self.peak = max(self.peak, self._active + self._flushing)
            self.unwritten_max = max(self.unwritten_max, self._active + self._flushing - self._written)
        assert self.peak <= min(policy.bytes_max, policy.normal_bytes + policy.spare_disk_bytes)

    def _work(self) -> None:
        if self._flushing:
            self._written += int(self.disk.bytes_per_s * TICK_S)
            if self._written >= self._flushing:
                self.policy.end_flush(self._active)
                self._flushing = self._written = self._reported = 0
            elif self._ticks % self._step_ticks == 0:
                self._reported = self._written


@pytest.mark.parametrize("seed", SEEDS)
def test_adds_that_the_disk_can_carry_never_wait(seed: int) -> None:
    draw = random.Random(seed)
    directory = Directory.drawn(draw)
    rate = directory.disk.bytes_per_s
    has_room_for_steps = directory.policy.bytes_max >= rate / 2
    directory.run(30, rate * draw.uniform(0.5, 0.95) / (1 if has_room_for_steps else 2))
    assert directory.flushes
    assert directory.refused == 0


@pytest.mark.parametrize("seed", SEEDS)
def test_an_overload_gets_the_rate_of_the_disk_with_short_waits_even_if_that_rate_falls(seed: int) -> None:
    draw = random.Random(seed)
    directory = Directory.drawn(draw)
    directory.policy.spare_disk_bytes = draw.choice((0, 50 * MIB, 1 << 40))
    rate = directory.disk.bytes_per_s
    directory.run(draw.uniform(20, 25), rate * draw.choice((1.5, math.inf)))
    assert directory.longest_wait_s <= 0.1
    assert directory.accepted >= 0.8 * 20 * rate
    assert directory.unwritten_max <= max(NORMAL, 3 * rate)
    directory.disk.bytes_per_s /= draw.choice((2, 30))
    directory.run(20, math.inf)
    assert directory.longest_wait_s <= 0.1


@pytest.mark.parametrize("disk", [Disk(125e6, 160_000), Disk(150e6, 1_200_000), Disk(500e6, 50_000, True)])
@pytest.mark.parametrize("ledgers", [1, 200])
def test_a_stall_is_absorbed_and_its_memory_is_returned(disk: Disk, ledgers: int) -> None:
    directory = Directory(disk, 1024 * MIB, ledgers)
    directory.run(20, 20e6)
    before = directory.peak
    directory.run(10, 20e6, stalled=True)
    assert directory.refused == 0
    directory.run(10, 20e6)
    assert directory.refused == 0
    directory.run(10, 20e6)
    assert directory.peak <= 1.1 * before


@pytest.mark.parametrize("pause_s", [0.2, 1, 40])
def test_pauses_of_the_process_are_no_stall_of_the_disk(pause_s: float) -> None:
    policy, disk = CachePolicy(NORMAL, 1024 * MIB), Disk(500e6, 50_000, is_fast=True)
    policy.spare_disk_bytes = 1 << 40
    policy.begin_flush(policy.due_bytes, 1)
    for number in range(4):
        policy.update(number * pause_s, disk, 0, 0)
    assert policy.capacity_bytes == NORMAL // 2


def test_a_stall_gathers_no_more_than_a_shutdown_can_flush() -> None:
    directory = Directory(Disk(5e6, 5000), 1024 * MIB)
    directory.run(30, math.inf, stalled=True)
    assert 10 * 5e6 <= directory.peak <= 15 * 5e6


@pytest.mark.parametrize(("ledgers", "peak"), [(1, NORMAL), (100, NORMAL), (50_000, 1.5 * NORMAL)])
def test_the_cache_does_not_grow_if_the_cpu_limits_the_flush(ledgers: int, peak: float) -> None:
    directory = Directory(Disk(100e6, 500_000, is_fast=True), 1024 * MIB, ledgers)
    directory.run(2, 150e6)
    directory.run(10, 150e6)
    assert directory.refused
    assert directory.peak <= 1.05 * peak


@pytest.mark.parametrize(("adds_per_s", "flush_share"), [(2e6, 0.25), (5e6, 0.25), (40e6, 0.78)])
def test_a_fast_disk_gathers_only_under_a_high_load(adds_per_s: float, flush_share: float) -> None:
    directory = Directory(Disk(500e6, 50_000, is_fast=True), 1024 * MIB, ledgers=500)
    directory.run(20, adds_per_s)
    assert max(directory.flushes) == pytest.approx(flush_share * NORMAL, rel=0.05)


def test_a_flush_gathers_pieces_that_are_worth_a_seek() -> None:
    directory = Directory(Disk(150e6, 1_200_000), 1024 * MIB, ledgers=200)
    directory.run(20, 50e6)
    assert directory.flushes[-1] / 200 >= directory.disk.piece_bytes


@pytest.mark.parametrize(
    ("disk", "share"),
    [
        (Disk(150e6, 1_200_000), 0.37),
        (Disk(500e6, 50_000, is_fast=True, is_measured=False), 0.37),
        (Disk(500e6, 50_000, is_fast=True), 0.25),
    ],
    ids=["hdd", "unknown", "ssd"],
)
def test_a_cache_that_the_operator_has_sized_is_used_unless_the_disk_is_fast(
    disk: Disk, share: float
) -> None:
    directory = Directory(disk, 512 * MIB, ledgers=100, normal_bytes=512 * MIB)
    directory.run(10, 100e6)
    assert min(directory.flushes[1:]) == pytest.approx(share * 512 * MIB, rel=0.02)
    assert directory.refused == 0

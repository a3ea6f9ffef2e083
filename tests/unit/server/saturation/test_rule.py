"""For generated disks and loads, a lasting overload is reported in time, and nothing else is."""

import math
import random
from dataclasses import dataclass, replace

import pytest

from bkctl.server.saturation.rule import WINDOW_SAMPLES, Resource, Totals, Verdict, Window, find_limits

TICKS = 4  # in a second


@dataclass
class Phase:
    """A load on a disk. `offered`, `speed` and `cpu` are rates relative to the disk's usual bandwidth."""

    seconds: int
    offered: float
    speed: float = 1.0
    cpu: float = math.inf
    always_busy: bool = False  # readers delay each sync, or a journal commits small groups


class Queue:
    """A write cache or a journal queue in front of a disk. A sync counts only when it ends."""

    def __init__(self, rng, *, is_journal, capacity_s):
        self.rng, self.is_journal, self.window = rng, is_journal, Window()
        self.bandwidth = 10 ** rng.uniform(6.5, 9)
        self.capacity = capacity_s * self.bandwidth
        self.now_s = self.waited_s = self.added = self.written = self.disk_s = self.area = self.sync_s = 0.0

    def play(self, *phases):
        verdicts = []
        for phase in phases:
            for _ in range(phase.seconds):
                for _ in range(TICKS):
                    self._tick(phase)
                last = (0, self.area) if self.is_journal else (self.added, 0)
                self.window.sample(Totals(self.now_s, self.waited_s, self.written, self.disk_s, *last))
                verdicts.append(self.window.verdict)
        return verdicts

    def _tick(self, phase):
        unit, queued = self.bandwidth / TICKS, self.added - self.written
        offered = phase.offered * unit * self.rng.uniform(0.8, 1.2)
        written = min(queued + offered, min(phase.speed, phase.cpu) * unit)
        added = min(offered, self.capacity - queued + written)
        self.now_s += 1 / TICKS
        self.waited_s += (1 - added / offered) / TICKS
        self.added += added
        self.written += written
        self.area += (self.added - self.written) / TICKS
        self.sync_s += (1 if phase.always_busy or not written else written / (phase.speed * unit)) / TICKS
        if written:
            self.disk_s, self.sync_s = self.disk_s + self.sync_s, 0.0


@pytest.mark.parametrize("is_journal", [False, True])
def test_only_a_lasting_overload_of_the_disk_is_saturation(is_journal):
    for seed in range(15):
        rng = random.Random(seed)
        calm = Phase(
            WINDOW_SAMPLES + rng.randrange(8), rng.uniform(0.01, 0.3), always_busy=rng.random() < 0.5
        )
        large, small = (Queue(rng, is_journal=is_journal, capacity_s=each) for each in (1000, 0.2))
        harmless = [
            Phase(rng.randint(1, 4), rng.uniform(1, 2.5)),
            Phase(rng.randint(1, 10 if is_journal else 60), calm.offered, speed=0),
            Phase(30, rng.uniform(0.5, 0.85), always_busy=True),
        ]
        for phase in harmless:
            assert set(large.play(calm, phase, calm)) == {Verdict.SUFFICIENT}, (seed, phase)

        cpu_bound = small.play(calm, Phase(40, 2, cpu=rng.uniform(0.1, 0.85 if is_journal else 0.6)))
        assert max(cpu_bound) is cpu_bound[-1] is Verdict.WAITING, seed

        speed = rng.uniform(0.2, 1)
        overload = Phase(40, speed * rng.uniform(1.2, 4), speed)
        filling = Queue(rng, is_journal=is_journal, capacity_s=rng.uniform(1, 30))
        for queue in (large, filling, small):
            assert queue.play(calm)[-1] is Verdict.SUFFICIENT, seed
            assert set(queue.play(overload)[WINDOW_SAMPLES:]) == {Verdict.SATURATED}, seed
        assert large.waited_s == 0
        assert set(small.play(replace(calm, seconds=6), overload)) == {Verdict.SATURATED}, seed
        assert small.play(calm)[WINDOW_SAMPLES - 1] is Verdict.SUFFICIENT, seed


@pytest.mark.parametrize("is_journal", [False, True])
def test_throttled_time_never_makes_a_disk_saturated_and_a_little_hides_none(is_journal):
    for seed in range(100):
        rng = random.Random(seed)
        throttled, busy = rng.uniform(0, 0.95), rng.choice([rng.uniform(0, 0.65), 1])
        counted = min(throttled * rng.choice([1, rng.uniform(1, 4)]), 1)  # summed over CPUs
        disk_s = throttled + busy * (1 - throttled)  # each throttle may fall into a sync
        window = Window()
        for n in range(WINDOW_SAMPLES + 1):
            window.sample(Totals(n, n, n, n * disk_s, 0, n * is_journal, n * counted))
        is_saturated = busy == 1 and counted < 0.25
        assert window.verdict is (Verdict.SATURATED if is_saturated else Verdict.WAITING), seed


def test_a_journal_with_slow_syncs_and_few_adds_is_not_saturated():
    window = Window()
    for second in range(60):
        window.sample(
            Totals(second, written_bytes=10_000 * second, disk_s=second, queued_byte_s=3_000 * second)
        )
    assert window.verdict is Verdict.SUFFICIENT


def test_a_saturated_journal_explains_the_waits_for_a_flush():
    flush, journal = (Resource.FLUSH, "/l"), (Resource.JOURNAL, "/j")
    windows = {flush: Window(), journal: Window()}
    windows[flush].verdict = Verdict.WAITING
    assert list(find_limits(windows)) == [flush]
    windows[journal].verdict = Verdict.SATURATED
    assert list(find_limits(windows)) == [journal]

"""Measures the CPU time of tests, in a unit that does not depend on the machine's speed."""

import os
import time
from collections import defaultdict
from contextlib import suppress
from fractions import Fraction

_TICKS_PER_S = os.sysconf("SC_CLK_TCK")
_SAMPLE_INTERVAL_S = 0.5
_SAMPLE_STANDARD_S = 0.0025  # defines the standard second, which is about a second of a busy cloud vCPU


def _descendants_s() -> float:
    """Return the CPU seconds of this process's descendants, whether or not they have exited."""
    children = defaultdict(list)
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError), open(f"/proc/{pid}/stat", "rb", buffering=0) as stat:  # it may exit meanwhile
            fields = stat.read().rpartition(b")")[2].split()
            children[int(fields[1])].append((int(pid), fields[11:15]))

    def ticks_below(parent: int) -> int:
        return sum(sum(map(int, ticks)) + ticks_below(pid) for pid, ticks in children[parent])

    times = os.times()
    return times.children_user + times.children_system + ticks_below(os.getpid()) / _TICKS_PER_S


class CpuClock:
    """Measures this process with its descendants, in standard seconds.

    The clock calibrates itself by timing a fixed computation. It repeats that throughout a run, because a
    core is much slower while its sibling is busy.
    """

    def __init__(self) -> None:
        self._overhead_s = 0.0
        self._samples_s: list[float] = []
        self._due_s = 0.0
        self.calibrate_if_due()

    def calibrate_if_due(self) -> None:
        if time.process_time() < self._due_s:
            return
        start_s = time.thread_time()
        sorted(Fraction(number * 37 % 101, number) for number in range(1, 200))
        self._samples_s.append(time.thread_time() - start_s)
        self._due_s = time.process_time() + _SAMPLE_INTERVAL_S

    def read(self) -> float:
        """Return the CPU seconds so far, without those of reading, which costs as much as a cheap test."""
        own_s = time.process_time()
        total_s = own_s - self._overhead_s + _descendants_s()
        self._overhead_s += time.process_time() - own_s
        return total_s

    def in_standard_s(self, cpu_s: float) -> float:
        """Convert a difference of two readings, with the mean speed so far."""
        mean_s = sum(self._samples_s) / len(self._samples_s)
        return cpu_s * _SAMPLE_STANDARD_S / mean_s if mean_s else cpu_s  # some sandboxes have a coarse clock

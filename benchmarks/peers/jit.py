"""Measures the work of the JVMs' JIT compilers, which shows whether they have warmed up."""

import contextlib
import os
import time
from collections.abc import Iterable
from pathlib import Path

SETTLED_CORES = 0.05
"""JVMs count as warm if their compilers together use less than this share of one core."""


class JitWatch:
    """Measures the compiler threads of some processes from its creation on. Linux only."""

    def __init__(self, pids: Iterable[int]) -> None:
        self._pids = list(pids)
        self._ticks = self._read()
        self._began = time.monotonic()

    def cores(self) -> float:
        """Return the average number of cores that the compilers have used."""
        ticks = sum(now - self._ticks.get(thread, 0) for thread, now in self._read().items())
        return round(ticks / os.sysconf("SC_CLK_TCK") / (time.monotonic() - self._began), 3)

    def _read(self) -> dict[Path, int]:
        ticks = {}
        for pid in self._pids:
            for stat in Path(f"/proc/{pid}/task").glob("*/stat"):
                with contextlib.suppress(OSError):  # the thread has exited
                    name, _, fields = stat.read_text().rpartition(")")
                    if "CompilerThre" in name:  # the kernel truncates HotSpot's "C2 CompilerThread0"
                        ticks[stat] = sum(map(int, fields.split()[11:13]))  # utime and stime
        return ticks

"""Reads the CPU quota of a process, and the time for which the kernel has throttled it.

Source: Linux's scheduler/sched-bwc.rst and admin-guide/cgroup-v2.rst.
"""

import re
from collections.abc import Sequence
from pathlib import Path

from bkctl.runtime.cgroups import find_groups, read_file

_THROTTLED = re.compile(r"(?m)^throttled_(time|usec) (\d+)$")
_UNITS_PER_S = {"time": 1e9, "usec": 1e6}  # of cgroup v1 and v2
_SKIPPED_SHARE_MAX = 0.75  # below 1, so that a process that is throttled constantly still detects a hung disk


class CpuLimit:
    """The quotas of a cgroup and of its ancestors. Without any group, it describes an unlimited process.

    Each call reads the current values, because a quota can change at any time. Any thread may call it.
    """

    def __init__(self, groups: Sequence[Path] = ()) -> None:
        self._groups = groups
        self._throttled_s = 0.0
        # `cpu.stat` counts only the effect of a group's own quota. `cpu.stat.local` of Linux 6.6 includes
        # that of all ancestors, even if a cgroup namespace hides them.
        self._counters = _with_counter(groups, "cpu.stat.local")[:1] or _with_counter(groups, "cpu.stat")

    def cpus(self) -> float:
        """Return the lowest visible quota in CPUs, or 0 if there is none."""
        return min(filter(None, map(_read_quota, self._groups)), default=0.0)

    def throttled_s(self) -> float:
        """Return the cumulative throttled time, which stays constant without a quota.

        The kernel sums it over the CPUs, and adds each wait when it ends. The increase during an operation is
        therefore an upper bound on that operation's delay, and can exceed the elapsed time.
        """
        found = (_THROTTLED.search(read_file(path)) for path in self._counters)
        total_s = sum(int(each[2]) / _UNITS_PER_S[each[1]] for each in found if each)
        self._throttled_s = max(self._throttled_s, total_s)  # a read fails without free file descriptors
        return self._throttled_s


class UnthrottledTicks:
    """Selects the ticks that count towards a disk's timeout, so that throttled time does not."""

    def __init__(self, limit: CpuLimit, tick_s: float) -> None:
        self._limit, self._tick_s = limit, tick_s
        self._throttled_s = limit.throttled_s()
        self._owed_ticks = 0.0

    def counts(self) -> bool:
        """Return whether the tick that has just ended counts. Call it once for each."""
        before_s, self._throttled_s = self._throttled_s, self._limit.throttled_s()
        self._owed_ticks += min((self._throttled_s - before_s) / self._tick_s, _SKIPPED_SHARE_MAX)
        if self._owed_ticks < 1:
            return True
        self._owed_ticks -= 1
        return False


def find_cpu_limit(pid: int | None = None, proc: Path = Path("/proc")) -> CpuLimit:
    """Return the limit of a process, by default of this one."""
    return CpuLimit(find_groups("cpu", pid, proc))


def _with_counter(groups: Sequence[Path], name: str) -> list[Path]:
    return [group / name for group in groups if _THROTTLED.search(read_file(group / name))]


def _read_quota(group: Path) -> float:
    text = read_file(group / "cpu.max") or "".join(
        read_file(group / f"cpu.cfs_{name}_us") for name in ("quota", "period")
    )
    found = re.fullmatch(r"(\d+)\s([1-9]\d*)\s*", text)  # a group without a quota has "max" or -1
    return int(found[1]) / int(found[2]) if found else 0.0

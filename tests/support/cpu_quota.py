"""A container's CPU quota for any program, in a new cgroup, and its counters in virtual time."""

import time

from bkctl.runtime.cpu_limit import CpuLimit
from tests.support.cgroups import ChildGroup

_PERIOD_US = 100_000  # the default of Linux and of Kubernetes


class CpuQuota(ChildGroup):
    """Limits the processes that start with `prefix`, and their children, to `cpus` in total."""

    def __init__(self, cpus: float, beside: ChildGroup | None = None) -> None:
        super().__init__("cpu", "cpu.cfs_quota_us", beside)
        try:
            self.resize(cpus)
        except BaseException:
            self.directory.rmdir()
            raise

    def resize(self, cpus: float) -> None:
        name = "cpu.cfs_quota_us" if self.is_v1 else "cpu.max"
        (self.directory / name).write_text(str(round(cpus * _PERIOD_US)))

    @property
    def throttled_periods(self) -> int:
        """The number of periods in which the processes have exhausted the quota."""
        lines = (self.directory / "cpu.stat").read_text().splitlines()
        return int(dict(map(str.split, lines))["nr_throttled"])


class SteadyThrottle(CpuLimit):
    """Reports half a CPU, and `share` of the elapsed time as throttled. It delays nothing."""

    def __init__(self, share: float = 0.0) -> None:
        super().__init__()
        self.share = share
        self._total_s = 0.0
        self._read_s: float | None = None

    def cpus(self) -> float:
        return 0.5

    def throttled_s(self) -> float:
        now_s = time.monotonic()
        if self._read_s is not None:
            self._total_s += self.share * (now_s - self._read_s)
        self._read_s = now_s
        return self._total_s

"""A container's CPU quota for any program, in a new cgroup."""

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

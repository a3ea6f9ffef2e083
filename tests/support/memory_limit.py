"""A container's memory limit for any program, in a new cgroup."""

from pathlib import Path
from typing import NamedTuple

from tests.support.cgroups import ChildGroup


class _Names(NamedTuple):
    limit: str
    swap: str
    peak: str
    events: str
    anonymous: str  # a key of memory.stat


_V1 = _Names("limit_in_bytes", "swappiness", "max_usage_in_bytes", "oom_control", "rss")
_V2 = _Names("max", "swap.max", "peak", "events", "anon")


class MemoryLimit(ChildGroup):
    """Limits the processes that start with `prefix`, and their children, to `mib` in total, without swap."""

    def __init__(self, mib: int, beside: ChildGroup | None = None) -> None:
        super().__init__("memory", f"memory.{_V1.limit}", beside)
        self._names = _V1 if self.is_v1 else _V2
        try:
            self.resize(mib)
            if (swap := self._file(self._names.swap)).exists():
                swap.write_text("0")
            if (sockets := self._file("kmem.tcp.limit_in_bytes")).exists():
                sockets.write_text(str(1 << 40))  # cgroup v1 counts them only once they have a limit
        except BaseException:
            self.directory.rmdir()
            raise

    def resize(self, mib: int) -> None:
        self._file(self._names.limit).write_text(str(mib << 20))

    @property
    def peak_bytes(self) -> int:
        """The highest usage so far, which includes the page cache. With cgroup v2, it needs Linux 5.19."""
        return int(self._file(self._names.peak).read_text())

    @property
    def anonymous_bytes(self) -> int:
        """The current usage of heaps and stacks, which the kernel cannot reclaim."""
        return self._read_key("stat", self._names.anonymous)

    @property
    def socket_bytes(self) -> int:
        """The current size of the socket buffers, which only cgroup v2 counts against the limit."""
        if self._names is _V2:
            return self._read_key("stat", "sock")
        return int(self._file("kmem.tcp.usage_in_bytes").read_text())

    @property
    def oom_kills(self) -> int:
        """The number of processes that the kernel has killed for lack of memory."""
        return self._read_key(self._names.events, "oom_kill")

    def _file(self, name: str) -> Path:
        return self.directory / f"memory.{name}"

    def _read_key(self, name: str, key: str) -> int:
        return int(dict(map(str.split, self._file(name).read_text().splitlines()))[key])

"""Finds the lowest memory limit of a process: that of its cgroup, of an ancestor, or of the machine."""

import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from bkctl.runtime.cgroups import find_groups, read_file

_V1_FILE = "memory.limit_in_bytes"
_V2_FILES = ("memory.max", "memory.high")  # above the second, the kernel stalls a process that has no swap


class MemoryLimit(NamedTuple):
    """A limit, and its origin for messages. A shared one also covers other services."""

    size_bytes: int
    is_shared: bool = False
    origin: str = "the container's limit"


def find_memory_limit(pid: int | None = None, proc: Path = Path("/proc")) -> MemoryLimit:
    """Return the lowest limit of a process, by default of this one. Unreadable limits are ignored."""
    machine_bytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    if total := re.search(r"(?m)^MemTotal:\s+(\d+) kB", read_file(proc / "meminfo")):  # LXC lowers only this
        machine_bytes = int(total[1]) << 10
    machine = MemoryLimit(machine_bytes, True, "this machine's memory")
    return min([machine, *_cgroup_limits(find_groups("memory", pid, proc))])


def _cgroup_limits(groups: list[Path]) -> Iterator[MemoryLimit]:
    for group in groups:
        is_parent = group != groups[0]
        whose = "a parent cgroup" if is_parent else "its cgroup"
        for name in (_V1_FILE, *_V2_FILES):
            if (text := read_file(group / name).strip()).isdecimal():
                yield MemoryLimit(int(text), is_parent, f"{name} of {whose}")
        # Only cgroup v1 reveals the limits of the ancestors that a container cannot see.
        if found := re.search(r"hierarchical_memory_limit (\d+)", read_file(group / "memory.stat")):
            yield MemoryLimit(int(found[1]), True, f"{_V1_FILE} of a parent cgroup")

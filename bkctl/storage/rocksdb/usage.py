"""The CPU time and memory of the running index processes, which count as their bookie's. Linux only."""

import os
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from bkctl.storage.rocksdb.process import running_pids


def total_cpu_s() -> float:
    """Return the CPU time of this process, its index processes, and its children that have exited."""
    ticks = sum(int(fields[11]) + int(fields[12]) for fields in _read("stat"))  # utime and stime
    exited = os.times()
    return (
        time.process_time() + ticks / os.sysconf("SC_CLK_TCK") + exited.children_user + exited.children_system
    )


def index_memory_bytes() -> int:
    """Return the resident memory of the index processes, without the libraries that they share."""
    return sum(int(fields[1]) - int(fields[2]) for fields in _read("statm")) * os.sysconf("SC_PAGE_SIZE")


def _read(name: str) -> Iterator[list[bytes]]:
    """Yield the fields of this file in /proc for each index process, after the command's name if any."""
    for pid in running_pids():
        with suppress(OSError):
            yield Path(f"/proc/{pid}/{name}").read_bytes().rpartition(b")")[2].split()

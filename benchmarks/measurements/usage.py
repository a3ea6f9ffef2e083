"""The CPU time and memory of a process together with its index processes, as `bkctl bench` counts them."""

import time
from pathlib import Path

import psutil

from tests.support.bookie_process import index_processes


class Usage:
    """Measures a process and its current index processes, which are too slow to find for each sample."""

    def __init__(self, pid: int) -> None:
        self._index = list(index_processes(pid))
        self._all = [psutil.Process(pid), *self._index]

    def cpu_s(self) -> float:
        return sum(sum(process.cpu_times()[:2]) for process in self._all)

    def rss_bytes(self) -> int:
        return sum(process.memory_info().rss for process in self._all)

    def peak_rss_bytes(self) -> int:
        statuses = (Path(f"/proc/{process.pid}/status").read_text() for process in self._all)
        return sum(int(status.partition("VmHWM:")[2].split()[0]) << 10 for status in statuses)

    def reset_peak_rss(self) -> None:
        for process in self._all:
            Path(f"/proc/{process.pid}/clear_refs").write_text("5")  # see proc(5)

    def threads(self) -> list[Path]:
        """Return the directory in /proc of each thread, beginning with those of the main process."""
        return _threads(self._all)

    def thread_time_ns(self) -> int:
        """Return the CPU time of the calling thread and of the index processes."""
        index_ns = sum(int((each / "schedstat").read_text().split()[0]) for each in _threads(self._index))
        return time.thread_time_ns() + index_ns


def _threads(processes: list[psutil.Process]) -> list[Path]:
    return [
        thread
        for process in processes
        for thread in sorted(Path(f"/proc/{process.pid}/task").iterdir(), key=lambda path: int(path.name))
    ]

"""Looks up a local process. On Linux it reads /proc, because importing psutil would slow every command."""

import os
import sys
from pathlib import Path
from typing import NamedTuple

_STATE_FIELD, _START_FIELD = 0, 19  # of /proc/PID/stat, after the name of the program


class ProcessStatus(NamedTuple):
    """The start time of a process in seconds since the epoch, and whether it has exited but is not reaped."""

    started: float
    is_zombie: bool


def find_process(pid: int) -> ProcessStatus | None:
    """Return the status of the process with this pid, or None if there is none."""
    return _read_proc(pid) if sys.platform == "linux" else _ask_psutil(pid)


def _read_proc(pid: int) -> ProcessStatus | None:
    try:
        stat = Path(f"/proc/{pid}/stat").read_bytes()
    except FileNotFoundError, ProcessLookupError:
        return None
    fields = stat.rpartition(b")")[2].split()  # the name may contain spaces and parentheses
    if not fields:  # the process is being removed
        return None
    boot_s = int(Path("/proc/stat").read_bytes().partition(b"\nbtime ")[2].split()[0])
    started = boot_s + int(fields[_START_FIELD]) / os.sysconf("SC_CLK_TCK")
    return ProcessStatus(started, fields[_STATE_FIELD] == b"Z")


def _ask_psutil(pid: int) -> ProcessStatus | None:
    import psutil

    try:
        process = psutil.Process(pid)
        return ProcessStatus(process.create_time(), process.status() == psutil.STATUS_ZOMBIE)
    except psutil.NoSuchProcess:
        return None

"""Mounts a small file system, and configures a bookie to fill it quickly."""

import contextlib
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

DISK_MIB = 64
SETTINGS = [
    "journalPreAllocSizeMB=1",
    "journalMaxSizeMB=2",
    "journalMaxBackups=1",
    "bkctl.queuedAddBytesMax=2097152",
    "dbStorage_writeCacheMaxSizeMb=8",
    "logSizeLimit=2097152",
    "flushInterval=200",
    "gcWaitTime=500",
    "minorCompactionInterval=1",
    "majorCompactionInterval=2",
    "diskUsageThreshold=0.98",
    "diskUsageWarnThreshold=0.97",
    "bkctl.ledgerReserveBytes=12582912",
    "bkctl.reserveFileBytes=-1",
    "minUsableSizeForHighPriorityWrites=0",
]


@contextlib.contextmanager
def mounted(where: Path, size_mib: int = DISK_MIB) -> Iterator[None]:
    """Mount a tmpfs at `where` for the duration of the block."""
    if os.geteuid() != 0:
        pytest.skip("a full disk is tested on a tmpfs of its own, which only root may mount")
    where.mkdir(exist_ok=True)
    command = ["mount", "-t", "tmpfs", "-o", f"size={size_mib}m", "tmpfs", str(where)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        pytest.fail(f"root may not mount a tmpfs here, so no full disk is tested: {done.stderr.strip()}")
    try:
        yield
    finally:
        unmount(where)


def unmount(where: Path) -> None:
    """Unmount lazily, which works even if a process has files open."""
    if os.path.ismount(where):
        subprocess.run(["umount", "-l", str(where)], check=True)

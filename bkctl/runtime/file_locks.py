"""Finds the process that holds a file lock. Source: proc_locks(5)."""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

_LOCKS = Path("/proc/locks")


def lock_holder(*paths: Path) -> int | None:
    """Return the pid that has locked one of these files, or None if the system shows none. Blocks."""
    locked = dict(_locks())
    for path in paths:
        with suppress(OSError, KeyError):
            status = path.stat()
            return locked[status.st_dev, status.st_ino]
    return None


def _locks() -> Iterator[tuple[tuple[int, int], int]]:
    """Yield ((device, inode), pid) for every file lock on this machine, if the system lists them."""
    try:
        lines = _LOCKS.read_text().splitlines()
    except OSError:
        return
    for line in lines:
        fields = line.split()
        if len(fields) >= 6 and fields[1] != "->":  # "->" marks a process that waits for the lock
            major, minor, inode = fields[5].split(":")
            yield (os.makedev(int(major, 16), int(minor, 16)), int(inode)), int(fields[4])

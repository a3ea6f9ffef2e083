"""Counts the bytes that reach block devices, on Linux.

A process's own `write_bytes` is no substitute. It counts a whole folio of the page cache whenever that
becomes dirty, and omits the file system's journal. A device's count also includes the writes of other
programs.
"""

import contextlib
import os
import re
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path

_SECTOR_BYTES, _WRITTEN_SECTORS_FIELD = 512, 9
_BOOKIE_FILE = re.compile(r"/current/([0-9a-f]+\.(txn|log)|[^/]+/LOCK)$")  # a journal, entry log or index


def read_written_bytes(proc: Path = Path("/proc")) -> dict[int, int]:
    """Return the bytes that have been written to each block device, by its `st_dev`."""
    try:
        lines = (proc / "diskstats").read_text().splitlines()
    except OSError:
        return {}
    return {
        os.makedev(int(fields[0]), int(fields[1])): int(fields[_WRITTEN_SECTORS_FIELD]) * _SECTOR_BYTES
        for fields in map(str.split, lines)
    }


def find_bookie_devices(pids: Iterable[int], proc: Path = Path("/proc")) -> set[int]:
    """Return the devices of a bookie's open files. The set is empty if its processes are not visible."""
    devices = set()
    for pid in pids:
        with contextlib.suppress(OSError):
            for link in (proc / str(pid) / "fd").iterdir():
                with contextlib.suppress(OSError):  # it has just been closed
                    if _BOOKIE_FILE.search(os.readlink(link)):
                        devices.add(link.stat().st_dev)
    return devices


def written_between(
    devices: Collection[int], before: Mapping[int, int], after: Mapping[int, int]
) -> int | None:
    """Return the growth between two `read_written_bytes`, or None unless all devices are block devices."""
    if not devices or not all(device in before and device in after for device in devices):
        return None
    return sum(after[device] - before[device] for device in devices)

"""Gives the disk of the tests a fixed size and usage, so that no result depends on how full it is.

The variable TEST_FIXED_DISK has the form `DEVICE TOTAL_BYTES FREE_BYTES`. Other file systems, such as the
small ones that tests fill, keep their real figures. Every child loads this module, so it imports only `os`.
"""

import os

VARIABLE = "TEST_FIXED_DISK"
_statvfs = os.statvfs


def describe(directory: str | os.PathLike[str], *, total_bytes: int, free_bytes: int) -> str:
    """Return the value of the variable that gives these figures to the disk of `directory`."""
    return f"{os.stat(directory).st_dev} {total_bytes} {free_bytes}"


def statvfs(path: str | os.PathLike[str]) -> os.statvfs_result:
    """Replace `os.statvfs`."""
    real = _statvfs(path)
    if not (described := os.environ.get(VARIABLE)):
        return real
    device, total_bytes, free_bytes = map(int, described.split())
    if os.stat(path).st_dev & 0xFFFFFFFF != device:  # disks.c numbers its volumes in the upper half
        return real
    total, free = total_bytes // real.f_frsize, free_bytes // real.f_frsize
    return os.statvfs_result((real.f_bsize, real.f_frsize, total, free, free, *real[5:]))

"""The file system calls of Linux that Python's `os` lacks. Elsewhere, they raise OSError with ENOSYS."""

import ctypes
import errno
import os

_WAIT_BEFORE, _WRITE, _WAIT_AFTER = 1, 2, 4  # SYNC_FILE_RANGE_*
_KEEP_SIZE, _PUNCH_HOLE = 1, 2  # FALLOC_FL_*

_libc = ctypes.CDLL(None, use_errno=True)


def write_dirty_pages(fd: int) -> None:
    """Send all dirty pages of a file to its device, and wait for them, with sync_file_range(2)."""
    whole_file = ctypes.c_int64(0), ctypes.c_int64(0)
    _call("sync_file_range", fd, *whole_file, _WAIT_BEFORE | _WRITE | _WAIT_AFTER)


def punch_hole(fd: int, offset: int, size_bytes: int) -> None:
    """Deallocate a range of a file with fallocate(2)."""
    _call("fallocate", fd, _KEEP_SIZE | _PUNCH_HOLE, ctypes.c_int64(offset), ctypes.c_int64(size_bytes))


def _call(name: str, *arguments: object) -> None:
    function = getattr(_libc, name, None)
    while function is None or function(*arguments):
        number = errno.ENOSYS if function is None else ctypes.get_errno()
        if number != errno.EINTR:
            raise OSError(number, os.strerror(number))

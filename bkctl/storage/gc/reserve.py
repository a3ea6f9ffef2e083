"""Reserve files, which let the garbage collector work on a disk that another program has filled.

Before an entry log can be deleted, the deletion of its ledgers must be written to the index, together with
whatever the write cache holds. The collector deletes the reserve to free space for that, and creates it again
once the disk has free space.

Source: none.
"""

import logging
import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from bkctl.storage.fs import Fs, open_file

log = logging.getLogger(__name__)

RESERVE_NAME = "bkctl-reserve"
_DISK_SHARE_MAX = 8  # a reserve takes at most 1/8 of its file system


class ReserveFiles:
    """Keeps a file of `size_bytes` in each `current` directory. The methods block and never raise."""

    def __init__(self, fs: Fs, directories: Sequence[Path], size_bytes: int) -> None:
        self._fs = fs
        self._directories = directories
        self._size_bytes = size_bytes

    def replenish(self) -> None:
        """Create missing or wrongly sized files, if at least as much free space remains afterwards."""
        for directory in self._directories:
            try:
                self._replenish(directory)
            except OSError as error:
                log.warning("cannot create %s: %s", directory / RESERVE_NAME, error)

    def _replenish(self, directory: Path) -> None:
        fs, path = self._fs, directory / RESERVE_NAME
        size_bytes = min(self._size_bytes, fs.total_bytes(directory) // _DISK_SHARE_MAX)
        if not size_bytes:
            if fs.exists(path):
                fs.unlink(path)
        elif fs.usable_bytes(directory) >= 2 * size_bytes:
            with open_file(fs, path, os.O_WRONLY | os.O_CREAT) as fd:
                if fs.size(fd) != size_bytes:
                    fs.truncate(fd, 0)
                    fs.allocate(fd, 0, size_bytes)

    def release(self) -> bool:
        """Delete the files on the disks that are out of space. Return whether there was one."""
        released = False
        for directory in self._directories:
            with suppress(OSError):
                if self._fs.usable_bytes(directory) < self._size_bytes:
                    self._fs.unlink(directory / RESERVE_NAME)
                    log.warning("%s is full: its reserve file was deleted to collect garbage", directory)
                    released = True
        return released

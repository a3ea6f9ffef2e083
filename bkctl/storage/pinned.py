"""Keeps a process from changing the files of a directory that has replaced one of its own.

A path leads to another disk after an unmount, which can happen between any check and the change. A change
therefore opens the directory, checks the identity of that descriptor, and names the file relative to it. The
descriptor is closed afterwards, because it would prevent the unmount of a directory that has gone offline.
"""

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

_LOOKUP_ONLY = os.O_DIRECTORY | getattr(os, "O_PATH", os.O_RDONLY)


class DirectoryReplacedError(FileNotFoundError):
    """A path leads to another directory than the pinned one, which callers treat like a missing directory."""


class PinnedDirectories:
    """The device and inode that each pinned directory must have. Any thread may use it."""

    def __init__(self) -> None:
        self._pinned: dict[Path, os.stat_result] = {}

    def pin(self, directory: Path) -> None:
        self._pinned[directory] = os.stat(directory)

    def unpin(self, directory: Path) -> None:
        self._pinned.pop(directory, None)

    def check(self, directory: Path, fd: int) -> None:
        """Raise DirectoryReplacedError if `fd`, which was opened at this path, is another directory."""
        pinned = self._pinned.get(directory)
        if pinned is not None and not os.path.samestat(os.fstat(fd), pinned):
            raise DirectoryReplacedError(errno.ENOENT, "it was unmounted or replaced", str(directory))

    @contextmanager
    def locate(self, path: Path) -> Iterator[tuple[Path | str, int | None]]:
        """Yield the name and the `dir_fd` for a system call that changes this file.

        Raises OSError, which is DirectoryReplacedError if the file's directory is not the pinned one.
        """
        if path.parent not in self._pinned:
            yield path, None
            return
        fd = os.open(path.parent, _LOOKUP_ONLY)
        try:
            self.check(path.parent, fd)
            yield path.name, fd
        except OSError as error:
            _complete_names(error, path)
            raise
        finally:
            os.close(fd)


def _complete_names(error: OSError, path: Path) -> None:
    """Replace a relative name in the error, because an operator needs to know which disk has failed."""
    if error.filename2 == path.name:
        error.filename2 = str(path)
    elif error.filename == path.name:
        error.filename = str(path)

"""Reloads a file when it changes, and keeps the previous content if the new one is invalid.

A server must poll such a file even while no request needs it. Otherwise it could miss an intermediate
version: an identity whose permissions were revoked would keep them if the next edit made the file invalid.
"""

import asyncio
import logging
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from weakref import WeakMethod

from bkctl.errors import BadInputError

log = logging.getLogger(__name__)

FileStamp = tuple[int, ...]

POLL_INTERVAL_S = 5.0


def file_stamp(path: str | Path) -> FileStamp | None:
    """Return a value that changes with the file's content or mode, or None if the file is inaccessible."""
    try:
        found = os.stat(path)
    except OSError:
        return None
    return found.st_mtime_ns, found.st_ctime_ns, found.st_size, found.st_ino, found.st_mode


def poll_periodically(check: Callable[[], object]) -> None:
    """Call a bound method periodically for as long as its object and the event loop exist.

    Without a running event loop this does nothing, which suits short-lived commands.
    """
    method = WeakMethod(check)

    def again() -> None:
        if (found := method()) is not None:
            loop.call_later(POLL_INTERVAL_S, again)
            found()

    with suppress(RuntimeError):
        loop = asyncio.get_running_loop()
        loop.call_later(POLL_INTERVAL_S, again)


class ReloadingFile[T]:
    """Holds the result of parsing a file with `read` in `content`. Call `refresh` before each use.

    The constructor raises BadInputError if the file is initially invalid.
    """

    def __init__(self, path: Path, read: Callable[[Path], T]) -> None:
        self._path = path
        self._read = read
        self._stamp = file_stamp(path)
        self.content = read(path)
        poll_periodically(self.refresh)

    def refresh(self) -> None:
        """Reload the file if it has changed. An error is logged once for each change."""
        stamp = file_stamp(self._path)
        if stamp == self._stamp:
            return
        self._stamp = stamp
        try:
            content = self._read(self._path)
        except BadInputError as error:
            log.warning("cannot reload %s, so its previous content stays in effect: %s", self._path, error)
            return
        if content != self.content:
            self.content = content
            log.info("%s has changed and was reloaded", self._path)

"""Keeps the grace periods of one ledger directory across restarts; see `formats.grace_periods`.

The file is not synced, because a lost, corrupt or outdated one only makes the periods longer.
"""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import numpy as np

from bkctl.errors import CorruptDataError
from bkctl.formats import grace_periods as fmt
from bkctl.server.gc.removals import RECORD, Records
from bkctl.storage.fs import Fs, read_file, write_file


class GraceFile:
    """Reads and writes the file on the directory's GC thread.

    `check_directories` raises OSError if a directory was replaced, so that nothing may be written.
    """

    def __init__(self, fs: Fs, current: Path, check_directories: Callable[[], None]) -> None:
        self._fs = fs
        self._path = current / fmt.NAME
        self._check_directories = check_directories
        self._stored = fmt.encode(b"", b"")

    def load(self) -> tuple[Records, Records]:
        """Return the records of the deleted ledgers and of the moved replicas, if there are valid ones."""
        deleted = moved = b""
        with suppress(OSError, CorruptDataError):
            self._stored = read_file(self._fs, self._path, fmt.SIZE_BYTES_MAX)
            deleted, moved = fmt.decode(self._stored)
        return np.frombuffer(deleted, RECORD), np.frombuffer(moved, RECORD)

    def store(self, deleted: Records, moved: Records) -> None:
        """Store the records if they have changed, and if the disk allows it."""
        data = fmt.encode(deleted.tobytes(), moved.tobytes())
        if data != self._stored:
            with suppress(OSError):
                self._check_directories()
                write_file(self._fs, self._path, data, sync=False)
                self._stored = data

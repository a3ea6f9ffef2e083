"""Keeps the schedule and the grace periods of one ledger directory across restarts.

The files are not synced, because a lost, corrupt or outdated one only shifts the schedule, or makes the
periods longer. See `formats.gc_schedule` and `formats.grace_periods`.
"""

from contextlib import suppress
from pathlib import Path

import numpy as np

from bkctl.errors import CorruptDataError
from bkctl.formats import gc_schedule, grace_periods
from bkctl.formats.gc_schedule import ScheduleTimes
from bkctl.server.gc.removals import RECORD, Records
from bkctl.storage.fs import Fs, read_file, write_file


class TimeFiles:
    """Reads and writes the files on the directory's GC thread, as far as the disk allows it."""

    def __init__(self, fs: Fs, current: Path) -> None:
        self._fs = fs
        self._current = current
        self._periods = grace_periods.encode(b"", b"")

    def load_schedule(self) -> ScheduleTimes | None:
        """Return the stored times, or None if there are no valid ones."""
        with suppress(OSError, CorruptDataError):
            data = read_file(self._fs, self._current / gc_schedule.NAME, gc_schedule.SIZE_BYTES + 1)
            return gc_schedule.decode(data)
        return None

    def store_schedule(self, times: ScheduleTimes) -> None:
        self._write(gc_schedule.NAME, gc_schedule.encode(times))

    def load_periods(self) -> tuple[Records, Records]:
        """Return the records of the deleted ledgers and of the moved replicas, if there are valid ones."""
        deleted = moved = b""
        with suppress(OSError, CorruptDataError):
            self._periods = read_file(
                self._fs, self._current / grace_periods.NAME, grace_periods.SIZE_BYTES_MAX
            )
            deleted, moved = grace_periods.decode(self._periods)
        return np.frombuffer(deleted, RECORD), np.frombuffer(moved, RECORD)

    def store_periods(self, deleted: Records, moved: Records) -> None:
        """Store the records if they have changed."""
        data = grace_periods.encode(deleted.tobytes(), moved.tobytes())
        if data != self._periods and self._write(grace_periods.NAME, data):
            self._periods = data

    def _write(self, name: str, data: bytes) -> bool:
        with suppress(OSError):
            write_file(self._fs, self._current / name, data, sync=False)
            return True
        return False

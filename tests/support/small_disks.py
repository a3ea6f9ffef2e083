"""Imitates small file systems below a test's directory, so that a test can fill them without privileges."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from unittest.mock import patch

from bkctl.server import disk_monitor
from bkctl.server.own_files import measure_files
from bkctl.storage.fs import OsFs

MIB = 1 << 20
SMALL_RESERVES = {
    "bkctl.ledgerReserveBytes": str(64 << 10),
    "bkctl.queuedAddBytesMax": str(MIB),
    "journalPreAllocSizeMB": "1",
    "minUsableSizeForIndexFileCreation": "0",
    "diskUsageThreshold": "0.95",
    "diskUsageWarnThreshold": "0.9",
    "gcWaitTime": None,
}
"""Overrides of `running_bookie` for disks of a few MiB, with the garbage collector's default settings."""


@dataclass
class Volume:
    """The files below `root`, and `foreign_bytes` of other programs."""

    root: Path
    total_bytes: int
    foreign_bytes: int = 0

    @property
    def used_bytes(self) -> int:
        return self.foreign_bytes + sum(measure_files(str(self.root)).values())

    def fill_to(self, usage: float) -> None:
        """Add or remove foreign files, so that this share is used."""
        self.foreign_bytes += int(usage * self.total_bytes) - self.used_bytes


class SmallDisks(OsFs):
    """Reports the sizes of its volumes. It does not enforce them, so no write fails.

    Unless a test sets `has_holes`, only compactions free the garbage in logs that have live entries.
    """

    def __init__(self) -> None:
        self.volumes: list[Volume] = []
        self.has_holes = False

    def punch_hole(self, fd: int, offset: int, size_bytes: int) -> bool:
        return self.has_holes and super().punch_hole(fd, offset, size_bytes)

    def mount(self, root: Path, total_bytes: int) -> Volume:
        self.volumes.append(volume := Volume(root, total_bytes))
        return volume

    def volume_of(self, path: Path) -> Volume | None:
        return next((each for each in self.volumes if f"{path}/".startswith(f"{each.root}/")), None)

    def usable_bytes(self, path: Path) -> int:
        volume = self.volume_of(path)
        return (
            super().usable_bytes(path) if volume is None else max(0, volume.total_bytes - volume.used_bytes)
        )

    def total_bytes(self, path: Path) -> int:
        volume = self.volume_of(path)
        return super().total_bytes(path) if volume is None else volume.total_bytes


@contextmanager
def small_disks() -> Iterator[SmallDisks]:
    """Yield the `fs` of `running_bookie`. Its disk monitor sees each volume as a device of its own.

    Hard links still work between volumes, so set bkctl.journalPieceBytesMin=0 for a separate journal.
    """
    fs, real_identity = SmallDisks(), disk_monitor._identity

    def identity(path: str) -> tuple[int, int] | None:
        found, volume = real_identity(path), fs.volume_of(Path(os.path.abspath(path)))
        return found if found is None or volume is None else (1 + fs.volumes.index(volume) << 44, found[1])

    with patch.object(disk_monitor, "_identity", identity):
        yield fs

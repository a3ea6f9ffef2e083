"""Prepares a new, empty index volume for a rebuild, so that the bookie accepts it afterwards."""

import os
from dataclasses import replace
from pathlib import Path

from bkctl.formats.small_files import LOST_AND_FOUND
from bkctl.offline.cookies import VERSION_NAME
from bkctl.offline.directories import CURRENT, BookieDirectories
from bkctl.runtime.paths import path_exists
from bkctl.storage import modes
from bkctl.storage.fs import OsFs
from bkctl.storage.unchecked import mark_unchecked


def create_missing_currents(directories: BookieDirectories) -> BookieDirectories:
    """Create `current` in each separate index directory that is empty. Raises OSError."""
    indexes = list(directories.indexes)
    for number, path in enumerate(indexes):
        if (
            path.name != CURRENT
            and path not in directories.ledgers
            and {*os.listdir(path)} <= {LOST_AND_FOUND}
        ):
            indexes[number] = path / CURRENT
            modes.create_directories(indexes[number])
    return replace(directories, indexes=tuple(indexes))


def admit_if_new(current: Path) -> None:
    """Let an index directory without a cookie join at the next start, with its ledgers in limbo.

    The cookie itself is not copied, because the lost index alone knew the fences of ledgers without entries.
    Raises OSError.
    """
    if not path_exists(current / VERSION_NAME):
        mark_unchecked(OsFs(), [current])

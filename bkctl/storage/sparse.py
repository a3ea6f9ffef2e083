"""Measures files that may have holes."""

import os
from contextlib import suppress
from pathlib import Path

from bkctl.errors import CorruptDataError
from bkctl.formats import entry_log as fmt
from bkctl.storage.fs import Fs, open_file


def space_of(status: os.stat_result) -> int:
    """Return the size of a file, or the space of its blocks if that is less."""
    return min(status.st_size, 512 * status.st_blocks)


def punched_bytes(fs: Fs, path: Path) -> int:
    """Return the space that holes have freed in an entry log, or 0 if it is unreadable.

    The blocks alone would also count compression, and the header alone would count holes that a crash has
    prevented, or that a copy has filled.
    """
    with suppress(OSError, CorruptDataError), open_file(fs, path) as fd:
        if (missing_bytes := fs.size(fd) - fs.allocated_bytes(fd)) > 0:
            return min(missing_bytes, fmt.unpack_header(fs.read(fd, fmt.HOLES_END, 0)).hole_bytes)
    return 0

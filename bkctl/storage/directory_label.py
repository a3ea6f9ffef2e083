"""Reads and writes the label of a bookie's directory; see `formats.directory_label`."""

import errno
import os
from contextlib import suppress
from pathlib import Path

from bkctl.errors import CorruptDataError
from bkctl.formats import directory_label as fmt
from bkctl.formats.directory_label import DirectoryLabel
from bkctl.storage.fs import Fs, open_file, read_file, write_file


class UnexpectedLabelError(OSError):
    """A directory has an older label than it had before, or that of another directory."""


def read_label(fs: Fs, current: Path) -> DirectoryLabel | None:
    """Return the label in a `current` directory, or None if it is missing or corrupt. Raises OSError."""
    try:
        return fmt.decode_label(read_file(fs, current / fmt.LABEL_NAME, fmt.LABEL_BYTES_MAX))
    except FileNotFoundError, NotADirectoryError, CorruptDataError:
        return None


def create_label(fs: Fs, current: Path, label: DirectoryLabel) -> None:
    """Durably write a label, whatever the directory has now. Raises OSError."""
    write_file(fs, current / fmt.LABEL_NAME, fmt.encode_label(label), sync=True)
    fs.fsync_dir(current)  # an earlier attempt may have created the file


def replace_label(fs: Fs, current: Path, old: DirectoryLabel, new: DirectoryLabel) -> None:
    """Durably replace the label `old`, or one that an interrupted update has written since.

    The check and the write use one descriptor, so that a remount cannot make another disk look current.
    Raises OSError, which may be UnexpectedLabelError.
    """
    with open_file(fs, current / fmt.LABEL_NAME, os.O_RDWR) as fd:
        stored = old
        with suppress(OSError, CorruptDataError):  # the write repairs a bad sector
            stored = fmt.decode_label(fs.read(fd, fmt.LABEL_BYTES_MAX, 0))
        if stored.generation < old.generation or fmt.positions_conflict(old.positions, stored.positions):
            raise UnexpectedLabelError(errno.ESTALE, "it was rolled back or replaced", str(current.parent))
        fs.write(fd, fmt.encode_label(new), 0)
        fs.fsync(fd)

"""Marks the directories that join a bookie without their former content."""

from collections.abc import Sequence
from pathlib import Path

from bkctl.storage.fs import Fs, write_file

UNCHECKED = "UNCHECKED"
"""A marker file in a directory that joined empty, present until its VERSION file is written.

No data in such a directory has been acknowledged, and the possible loss of its old content has not yet been
recorded. Only bkctl writes this file.
"""


def mark_unchecked(fs: Fs, empty: Sequence[Path]) -> None:
    """Record that these directories join empty, before anything else is written to them. Raises OSError."""
    for current in empty:
        write_file(fs, current / UNCHECKED, b"", sync=True)

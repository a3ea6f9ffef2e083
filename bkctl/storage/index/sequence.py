"""Records an index's last synced sequence number, so that startup detects a truncated write-ahead log.

After a crash, RocksDB replays its log up to the first incomplete record and carries on. A synced log that
lost its tail through a disk fault looks the same, and the bookie would then deny entries and ledgers that it
stored, and forget fences. Because RocksDB numbers every change, a file with the last synced number
distinguishes a crash from a fault.

The file is written after each sync and is not synced itself, so its number may be too low, but never too
high.
"""

import os
from contextlib import nullcontext, suppress
from pathlib import Path

from bkctl.errors import BookieStartError
from bkctl.runtime.advice import Command
from bkctl.storage import modes
from bkctl.storage.pinned import Locate

_NAME = "bkctl-synced"  # RocksDB ignores files that it does not know
_DIGITS = 20  # of a 64-bit number


def record_synced(index: Path, sequence: int) -> None:
    """Record that all changes up to `sequence` are durable. If the write fails, the old number remains."""
    with suppress(OSError):
        fd = modes.open_descriptor(index / _NAME, os.O_WRONLY | os.O_CREAT)
        try:
            os.pwrite(fd, b"%0*d\n" % (_DIGITS, sequence), 0)
        finally:
            os.close(fd)


def check_synced(index: Path, sequence: int, locate: Locate = nullcontext) -> None:
    """Raise BookieStartError if the index ends at `sequence` although later changes were synced."""
    try:
        with locate(index / _NAME) as located:
            noted = int(located.read_bytes())
    except OSError, ValueError:
        return  # a new index, an index from Apache BookKeeper, or a file truncated by a crash
    if sequence < noted:
        raise BookieStartError(
            f"the index {index} ends with change {sequence}, but {noted} changes were synced: the end of "
            "its log is lost; restore it, or rebuild the index with "
            f"'{Command('index rebuild', index.name)}'"
        )

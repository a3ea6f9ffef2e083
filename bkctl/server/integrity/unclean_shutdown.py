"""Detects whether an unclean shutdown may have lost acknowledged entries that were never synced.

Every ledger directory contains the file `DIRTY` while the bookie runs. Upstream leaves it empty. bkctl
records how entries are acknowledged: `synced`, or `unsynced BOOT` with the kernel's boot id. A running kernel
eventually writes unsynced data to disk, so a killed bookie has lost nothing unless the machine went down too.

Source: upstream UncleanShutdownDetectionImpl, EmbeddedServer. Upstream assumes a loss after an unclean
shutdown exactly if journalWriteData is false.
"""

import contextlib
from collections.abc import Sequence
from pathlib import Path

from bkctl.config.bookie import BookieSettings
from bkctl.storage.fs import Fs, read_file, write_file

NAME = "DIRTY"
_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
_BYTES_MAX = 256


def mark_dirty(currents: Sequence[Path], fs: Fs, *, synced: bool) -> None:
    """Create the DIRTY files before the bookie serves.

    `synced` means that it acknowledges only synced data.
    """
    text = "synced\n" if synced else f"unsynced {_boot_id()}\n"
    for current in currents:
        write_file(fs, current / NAME, text.encode("ascii"), sync=True)


def clear_dirty(currents: Sequence[Path], fs: Fs) -> None:
    """Durably remove the DIRTY files, once all data is on disk. Raises OSError."""
    for current in currents:
        if fs.exists(current / NAME):
            fs.unlink(current / NAME)
            fs.fsync_dir(current)


def is_dirty(currents: Sequence[Path], fs: Fs) -> bool:
    """Return whether the last run ended without a clean shutdown."""
    return any(fs.exists(current / NAME) for current in currents)


def may_have_lost_unsynced(settings: BookieSettings, fs: Fs, currents: Sequence[Path]) -> bool:
    """Return whether the last shutdown may have lost acknowledged entries, which requires unsynced journals.

    `currents` are the ledger directories. An empty file was written by Apache BookKeeper; the settings then
    decide, since it ran with the same ones. Raises OSError.
    """
    return any(_lost(settings, fs, current / NAME) for current in currents)


def _lost(settings: BookieSettings, fs: Fs, path: Path) -> bool:
    try:
        text = read_file(fs, path, _BYTES_MAX).decode("ascii", "replace").strip()
    except FileNotFoundError:
        return False
    if text == "synced":
        return False
    if text.startswith("unsynced"):
        boot_id = _boot_id()
        return not boot_id or text != f"unsynced {boot_id}"
    return not (settings.journal_sync and settings.journal_write_data)


def _boot_id() -> str:
    """Return the kernel's boot id, or "" if it is unavailable."""
    with contextlib.suppress(OSError):
        return _BOOT_ID.read_text(encoding="ascii").strip()
    return ""

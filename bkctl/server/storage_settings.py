"""Translates a bookie's configuration into settings for the storage layer, which knows no keys."""

from collections.abc import Callable
from pathlib import Path

from bkctl.config.bookie import MIB, BookieSettings
from bkctl.config.fields import nominal
from bkctl.config.memory_budget import MemoryBudget
from bkctl.formats.journal import VERSION_PADDED
from bkctl.storage.journal.direct import find_sector_bytes
from bkctl.storage.journal.settings import JournalSettings
from bkctl.storage.ledger_storage import StorageSettings


def journals_become_entry_logs(settings: BookieSettings, locate: Callable[[Path], Path] = Path) -> bool:
    """Return whether journal files are reused as entry logs; see `storage.journal.entry_logs`.

    That requires exactly one journal and one ledger directory, on the same file system. `locate` returns the
    path to inspect for a directory that may not exist yet. Raises OSError if a directory is inaccessible.
    """
    directories = [*settings.journal_directories, *settings.ledger_directories]
    return (
        settings.journal_piece_bytes_min > 0
        and settings.journal_format >= VERSION_PADDED
        and len(directories) == 2
        and len({locate(Path(each, "current")).stat().st_dev for each in directories}) == 1
    )


def storage_settings(settings: BookieSettings, budget: MemoryBudget) -> StorageSettings:
    """Return the storage settings, dividing the caches among the ledger directories. Raises OSError."""
    count = len(settings.ledger_directories)
    return StorageSettings(
        ledger_directories=[Path(d) for d in settings.ledger_directories],
        index_directories=[Path(d) for d in settings.index_directories or settings.ledger_directories],
        write_cache_bytes=min(nominal(settings.write_cache_mib) * MIB, budget.write_cache_bytes) // count,
        write_cache_bytes_max=budget.write_cache_bytes // count,
        read_cache_bytes=min(nominal(settings.read_cache_mib) * MIB, budget.read_cache_bytes) // count,
        read_cache_bytes_max=budget.read_cache_bytes // count,
        index_bytes=budget.index_bytes // count,
        step_bytes_max=budget.reserve_bytes // 2 // count,
        read_ahead_count=settings.read_ahead_count,
        entry_log_bytes_max=settings.entry_log_bytes_max,
        journal_directories=[Path(d) for d in settings.journal_directories],
        journal_directory=Path(settings.journal_directories[0], "current")
        if journals_become_entry_logs(settings)
        else None,
        piece_bytes_min=settings.journal_piece_bytes_min,
    )


def journal_settings(settings: BookieSettings, directory: Path) -> JournalSettings:
    """Return the settings of the journal in the `current` directory `directory`. Raises OSError."""
    entry_log = journals_become_entry_logs(settings)
    size_bytes_max = settings.journal_size_mib_max * MIB
    return JournalSettings(
        directory=directory,
        size_bytes_max=min(size_bytes_max, settings.entry_log_bytes_max) if entry_log else size_bytes_max,
        entry_log=entry_log,
        preallocate_bytes=settings.journal_preallocate_mib * MIB,
        alignment_bytes=settings.journal_alignment_bytes,
        sector_bytes=find_sector_bytes(directory),
        backups_max=settings.journal_backups_max,
        sync_data=settings.journal_sync,
        write_format=settings.journal_format,
    )

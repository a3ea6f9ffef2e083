"""The settings and the open files of one ledger directory."""

from dataclasses import dataclass
from pathlib import Path

from bkctl.storage.entry_log import EntryLogReader
from bkctl.storage.entry_log_writer import EntryLogWriter
from bkctl.storage.fs import Fs
from bkctl.storage.index import LedgersIndex, LocationsIndex
from bkctl.storage.journal.entry_logs import JournalLogs


@dataclass(frozen=True, slots=True)
class DirectorySettings:
    """The settings of one ledger directory. `ledger_dir` is an existing `current` directory."""

    ledger_dir: Path
    write_cache_bytes: int  # the normal total of the two write caches
    read_cache_bytes: int
    read_ahead_count: int  # in entries; 0 disables read-ahead
    entry_log_bytes_max: int
    journal_directory: Path | None = None  # set if this `current` directory's journals become entry logs here
    piece_bytes_min: int = 0  # see storage.journal.entry_logs
    write_cache_bytes_max: int = 0  # the total to which they may grow, if that is higher
    read_cache_bytes_max: int = 0  # likewise for the read cache


@dataclass(frozen=True, slots=True)
class DirectoryFiles:
    """The indexes and entry logs of one ledger directory."""

    fs: Fs
    ledgers: LedgersIndex
    locations: LocationsIndex
    writer: EntryLogWriter
    reader: EntryLogReader
    journal_logs: JournalLogs | None

    @classmethod
    def open(
        cls, settings: DirectorySettings, fs: Fs, ledgers: LedgersIndex, locations: LocationsIndex
    ) -> "DirectoryFiles":
        """Add the entry logs to the open indexes. Blocks. Raises OSError."""
        writer = EntryLogWriter(settings.ledger_dir, fs, log_bytes_max=settings.entry_log_bytes_max)
        journal_logs = None
        if settings.journal_directory is not None:
            journal_logs = JournalLogs(
                settings.ledger_dir,
                settings.journal_directory,
                fs,
                allocate_log_id=writer.allocate_id,
                page_cache=writer.page_cache,
                piece_bytes_min=settings.piece_bytes_min,
            )
        return cls(fs, ledgers, locations, writer, EntryLogReader(settings.ledger_dir, fs), journal_logs)

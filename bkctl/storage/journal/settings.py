"""The settings of one journal."""

from dataclasses import dataclass
from pathlib import Path

from bkctl.formats import journal as journal_format

_MIB = 1024 * 1024


@dataclass(frozen=True, slots=True)
class JournalSettings:
    """The settings of one journal. The comments name upstream's keys."""

    directory: Path  # `current/` in one of journalDirectories; holds the `.txn` files
    size_bytes_max: int = 2048 * _MIB  # a larger file is rolled: journalMaxSizeMB
    preallocate_bytes: int = 16 * _MIB  # journalPreAllocSizeMB
    alignment_bytes: int = journal_format.SECTOR_BYTES  # a multiple of 512: journalAlignmentSize
    sector_bytes: int = 0  # the unit of direct writes, or 0 for none: see storage.journal.direct
    backups_max: int = 5  # files that are kept before the mark: journalMaxBackups
    sync_data: bool = True  # if False, tokens complete when written: journalSyncData
    write_format: int = journal_format.VERSION_DEFAULT  # 4 to 6: journalFormatVersionToWrite
    group_bytes_max: int = 8 * _MIB  # a group of this size accepts no further append
    sync_interval_ms: int = 1000  # with sync_data False: journalPageCacheFlushIntervalMSec
    entry_log: bool = False  # the files become entry logs: see storage.journal.entry_logs

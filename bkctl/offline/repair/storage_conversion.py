"""Converts a stopped bookie's index to the format of another ledger storage class, in all directories.

See `index_conversion` for what is preserved, and `staged_change` for the state after a crash.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from bkctl.errors import CorruptDataError, RefusedError
from bkctl.formats import cookie as cookie_format
from bkctl.formats.index import ENTRY_KEY_BYTES, LedgerData
from bkctl.formats.journal import RecordKind
from bkctl.formats.small_files import LAST_ID_NAME
from bkctl.offline.directories import BookieDirectories
from bkctl.offline.entry_logs import entries, log_files
from bkctl.offline.indexes import DbIndex, index_files
from bkctl.offline.journals import last_marks
from bkctl.offline.repair import journal_replay, staged_change
from bkctl.offline.repair.index_conversion import (
    PAGE_BYTES,
    ConversionCounts,
    CountingTarget,
    DbTarget,
    IdxTarget,
    LocationBatches,
    Progress,
    convert,
    db_ledgers,
    idx_ledgers,
)
from bkctl.offline.repair.index_swap import check_free_space
from bkctl.offline.repair.limbo import block_apache
from bkctl.offline.repair.log_moves import gather, last_log_id, link, misplaced_bytes, new_ids
from bkctl.offline.repair.preconditions import check_all_directories_given, check_cookie
from bkctl.offline.repair.staged_change import StagedChange
from bkctl.runtime.advice import Command
from bkctl.runtime.paths import is_directory
from bkctl.storage.fs import Fs
from bkctl.storage.index import ENTRY_LOG_METADATA_NAME, LEDGERS_NAME, LOCATIONS_NAME
from bkctl.storage.journal.files import replay
from bkctl.storage.mounts import measure_pools
from bkctl.storage.storage_class import CHANGING_NAME

_DATABASES = (LEDGERS_NAME, LOCATIONS_NAME)
_LEDGER_BYTES, _ENTRY_BYTES = 16 << 10, 32  # upper bounds for a ledger and an entry in either index
_FREE_BYTES_MIN = 16 << 20


@dataclass(frozen=True, slots=True)
class ConversionPlan:
    """What a conversion will do.

    Attributes:
        kind: The current index format: `db`, `idx` or `both`.
        converted: The counts for each index directory.
        copied_bytes: For each ledger directory, the bytes copied to it from other directories.
        journaled: The number of records that the next startup will replay.
    """

    kind: str
    converted: Sequence[ConversionCounts]
    copied_bytes: Sequence[int]
    journaled: int


def finish_interrupted(directories: BookieDirectories, fs: Fs) -> list[Path]:
    """Finish an interrupted conversion, or delete its leftovers, and return the backups.

    The caller must hold the locks. Raises OSError, CorruptDataError, or BadInputError if directories are
    missing.
    """
    currents = directories.storage_directories()
    if not staged_change.interrupted(currents):
        staged_change.abandon(currents, fs)
        return []
    path = currents[0] / CHANGING_NAME
    check_cookie(cookie_format.decode(path.read_bytes()), directories, journals=True)
    return staged_change.finish(currents, fs)


def plan(directories: BookieDirectories, fs: Fs, progress: Progress) -> ConversionPlan:
    """Read the whole index and count what a conversion must preserve, without writing.

    Raises:
        CorruptDataError: Part of the index or a journal is unreadable or missing.
        RefusedError: A bookie with several directories has both kinds of index.
        BadInputError, NotFoundError: Not all directories were given.
        OSError: A file cannot be read.
    """
    check_all_directories_given(directories, journals=True)
    kind = _kind(directories, fs)
    journals = journal_replay.plan(directories, fs, lambda _position, _count: None)
    for journal in journals:
        if journal.obstacle:
            raise CorruptDataError(f"{journal.obstacle}; nothing was changed")
    count = len(directories.ledgers)
    return ConversionPlan(
        kind,
        convert(_source(directories, kind), CountingTarget(), count, progress),
        misplaced_bytes(directories.ledgers) if kind == "idx" and count > 1 else [0] * count,
        sum(journal.records for journal in journals),
    )


def _kind(directories: BookieDirectories, fs: Fs) -> str:
    databases = [
        DbIndex(index, logs)
        for index, logs in zip(directories.indexes, directories.ledgers, strict=True)
        if any(is_directory(index / name) for name in _DATABASES)
    ]
    file = next((path for index in directories.indexes for _, path in _any_files(index)), None)
    if file is None and databases:
        return "db"
    full = next((database for database in databases if next(database.ledgers(), None) is not None), None)
    if full is not None:
        if len(databases) > 1:
            raise RefusedError(
                f"{full.directory} has ledgers in RocksDB, and there is {file}: two ledger storage classes "
                "wrote here, and in several directories their entry logs cannot be distinguished; give the "
                f"bookie empty directories, and '{Command('bookie start --accept-empty')}' copies its "
                "entries back"
            )
        return "both"  # upstream's conversion was interrupted, or the storage class changed without one
    if file is None:
        _check_journaled(directories, fs)
    return "idx"


def _source(directories: BookieDirectories, kind: str) -> Iterator[tuple[int, LedgerData, LocationBatches]]:
    if kind != "idx":
        yield from db_ledgers(directories, [{}] * len(directories.ledgers), limbo=kind == "both")
    if kind != "db":
        yield from idx_ledgers(directories)


def _any_files(index: Path) -> list[tuple[int, Path]]:
    found = (next(index_files(index, moved=moved), None) for moved in (False, True))
    return [each for each in found if each is not None]


def _check_journaled(directories: BookieDirectories, fs: Fs) -> None:
    """Check that the journals have every entry of the entry logs, given that there is no index.

    That state is normal, because upstream creates `.idx` files lazily. Raises CorruptDataError, OSError.
    """
    journaled: set[bytes] = set()
    for directory, mark in zip(directories.journals, last_marks(directories) or [], strict=True):
        for records in replay(directory, fs, mark):
            journaled.update(
                record.body[:ENTRY_KEY_BYTES] for record in records if record.kind is RecordKind.ENTRY
            )
    for log in log_files(directories.ledgers):
        for entry in entries(log.path) if log.size_bytes else ():
            if entry.entry[:ENTRY_KEY_BYTES] not in journaled:
                raise CorruptDataError(
                    f"{log.path} has entry {entry.entry_id} of ledger {entry.ledger_id}, but there is no"
                    " index of it, and no journal has it: mount the index directory, or specify it with -i"
                )


def convert_storage(
    directories: BookieDirectories,
    planned: ConversionPlan,
    stamp: str,
    fs: Fs,
    progress: Progress,
    *,
    page_bytes: int = PAGE_BYTES,
) -> list[Path]:
    """Convert the index to the other format, and return the backups. The caller must hold the locks.

    Raises:
        CorruptDataError, RefusedError: As for `plan`. Nothing was changed.
        OSError: Either nothing was changed, or the next conversion finishes this one.
    """
    _check_space(directories, planned, fs)
    with StagedChange(directories.storage_directories(), stamp, fs) as change:
        if planned.kind == "db":
            converted = _to_files(directories, change, fs, page_bytes, progress)
        else:
            converted = _to_databases(directories, change, planned.kind, fs, progress)
        if converted != planned.converted:
            raise CorruptDataError("the index has changed while it was read; nothing was changed")
        for index in dict.fromkeys(directories.indexes):
            change.retire(index, [*_DATABASES, *_file_directories(index)])
        for logs in directories.ledgers:
            change.retire(logs, [ENTRY_LOG_METADATA_NAME])
        return change.commit()


def _check_space(directories: BookieDirectories, planned: ConversionPlan, fs: Fs) -> None:
    """Raise RefusedError if a disk has too little space for the new files. Also raises OSError."""
    wanted: list[tuple[Path, int]] = list(zip(directories.ledgers, planned.copied_bytes, strict=True))
    for index, found in zip(directories.indexes, planned.converted, strict=True):
        wanted.append((index, found.ledgers * _LEDGER_BYTES + found.entries * _ENTRY_BYTES))
    in_pool: dict[int, int] = {}
    pools = measure_pools((directory for directory, _ in wanted), fs)
    for directory, size_bytes in wanted:
        pool = pools[directory].number
        in_pool[pool] = in_pool.get(pool, _FREE_BYTES_MIN) + size_bytes
        check_free_space(directory / LEDGERS_NAME, in_pool[pool], fs)


def _to_files(
    directories: BookieDirectories, change: StagedChange, fs: Fs, page_bytes: int, progress: Progress
) -> list[ConversionCounts]:
    renamed = new_ids(directories.ledgers)
    if len(renamed) > 1:
        last_id = last_log_id(directories.ledgers, renamed)
        for logs, names in zip(directories.ledgers, renamed, strict=True):
            change.retire(logs, link(logs, change.staging_directory(logs), names, last_id, fs))
    target = IdxTarget([change.staging_directory(index) for index in directories.indexes], fs, page_bytes)
    return convert(db_ledgers(directories, renamed), target, len(renamed), progress)


def _to_databases(
    directories: BookieDirectories, change: StagedChange, kind: str, fs: Fs, progress: Progress
) -> list[ConversionCounts]:
    staging = [change.staging_directory(index) for index in directories.indexes]
    with DbTarget(staging, joining=kind == "both") as databases:
        converted = convert(_source(directories, kind), databases, len(staging), progress)
        if len(converted) > 1:
            staging = [change.staging_directory(logs) for logs in directories.ledgers]
            gather(directories.ledgers, staging, databases.locations, fs, progress)
            for logs in directories.ledgers:
                change.retire(logs, [LAST_ID_NAME])
    if databases.has_limbo:
        block_apache(directories, fs)
    return converted


def _file_directories(index: Path) -> list[str]:
    """Return the names of the subdirectories that hold `.idx` files."""
    names = (f"{number:x}" for number in range(0x100))
    return [name for name in names if is_directory(index / name)]

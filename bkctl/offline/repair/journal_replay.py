"""Shows what a bookie would replay at its next startup, or performs that replay offline.

Invariants:

1. Planning writes nothing. It reads the journals from their marks on.
2. A replay does what a startup does: the same storage code applies the records and flushes, and only then do
   the marks advance. The journals are kept, so the replay can be repeated after a crash at any point.
3. Corruption prevents a replay from starting, unless `skip_damaged` is set. All ledgers are then fenced and
   put in limbo, because the skipped records may have been an entry or a fence of any ledger.

See `storage.ledger_storage`, `server.start_stop`.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from bkctl.errors import CorruptDataError
from bkctl.formats import journal as fmt
from bkctl.formats import small_files
from bkctl.formats.index import ENTRY_KEY_BYTES
from bkctl.formats.journal import JournalRecord, RecordKind, ScanEnd, Stop
from bkctl.formats.small_files import ZERO_MARK, LogMark
from bkctl.offline.directories import BookieDirectories
from bkctl.offline.indexes import DbIndex
from bkctl.offline.journals import last_marks
from bkctl.offline.repair.limbo import block_apache
from bkctl.runtime.paths import is_directory
from bkctl.storage.fs import Fs, read_file, write_file
from bkctl.storage.index import LEDGERS_NAME, LOCATIONS_NAME, LocationsIndex, open_locations_offline
from bkctl.storage.journal.files import journal_ids, scan_untorn, write_last_mark
from bkctl.storage.journal.files import replay as replayed_records
from bkctl.storage.ledger_storage import LedgerStorage, StorageSettings

Progress = Callable[[int, int], None]
"""Receives the journal bytes and the number of records read so far. It may raise TimeoutError."""


@dataclass(slots=True)
class JournalPlan:
    """The content of one journal from its mark on.

    Attributes:
        kinds: The number of records of each kind.
        entry_bytes: The total size of the entries.
        in_index: The number of entries that the index already has.
        skipped: The number of records of deleted ledgers, whose master key is unknown.
        end: The position after the last record.
        torn: How the last file ends if a crash truncated it, or "".
        damage: Where records are lost to corruption that a replay can skip, or "".
        obstacle: Why a replay is impossible, or "".
    """

    journal: int
    directory: Path
    mark: LogMark
    files: int = 0
    kinds: Counter[RecordKind] = field(default_factory=Counter)
    ledgers: set[int] = field(default_factory=set)
    entry_bytes: int = 0
    in_index: int = 0
    skipped: int = 0
    end: LogMark = ZERO_MARK
    torn: str = ""
    damage: str = ""
    obstacle: str = ""

    @property
    def records(self) -> int:
        return self.kinds.total()


class _Stored:
    """Tracks which entries a bookie's indexes have, and which ledgers have a known master key."""

    def __init__(self, known: Sequence[set[int]], locations: Sequence[LocationsIndex | None]) -> None:
        self._known = known
        self._locations = locations

    def knows(self, ledger_id: int) -> bool:
        return ledger_id in self._known[ledger_id % len(self._known)]

    def learn(self, ledger_id: int) -> None:
        self._known[ledger_id % len(self._known)].add(ledger_id)

    def count(self, records: Sequence[JournalRecord]) -> int:
        """Return how many of these entries the indexes have."""
        keys: list[list[bytes]] = [[] for _ in self._known]
        for record in records:
            keys[record.ledger_id % len(keys)].append(record.body[:ENTRY_KEY_BYTES])
        return sum(
            sum(location is not None for location in index.get(wanted))
            for index, wanted in zip(self._locations, keys, strict=True)
            if index is not None and wanted
        )


@contextmanager
def _stored(directories: BookieDirectories) -> Iterator[_Stored]:
    """Open the indexes read-only. Raises CorruptDataError if one cannot be read."""
    with ExitStack() as opened:
        known: list[set[int]] = []
        locations: list[LocationsIndex | None] = []
        for index, logs in zip(directories.indexes, directories.ledgers, strict=True):
            found: set[int] = set()
            if is_directory(index / LEDGERS_NAME):
                found = {
                    ledger_id for ledger_id, _ in DbIndex(index, logs).ledgers() if ledger_id is not None
                }
            known.append(found)
            there = is_directory(index / LOCATIONS_NAME)
            locations.append(opened.enter_context(open_locations_offline(index)) if there else None)
        yield _Stored(known, locations)


def plan(directories: BookieDirectories, fs: Fs, progress: Progress) -> list[JournalPlan]:
    """Determine what a startup would replay from each journal, using a few MiB plus the ledger ids.

    Raises CorruptDataError if an index cannot be read, or OSError.
    """
    marks = last_marks(directories) or []
    done_bytes = 0
    plans = []
    with _stored(directories) as stored:
        for number, (directory, mark) in enumerate(zip(directories.journals, marks, strict=True)):
            found = JournalPlan(number, directory, mark, end=mark)
            plans.append(found)
            for journal_id in _ids(found, fs):
                path = directory / fmt.file_name(journal_id)
                found.files += 1
                offset = mark.offset if journal_id == mark.journal_id else 0
                try:
                    for position in _plan_file(found, path, journal_id, offset, stored, fs):
                        progress(done_bytes + position, sum(plan.records for plan in plans))
                except CorruptDataError as error:
                    found.obstacle = str(error)
                    break
                done_bytes += path.stat().st_size
    return plans


def _ids(found: JournalPlan, fs: Fs) -> list[int]:
    """Return the ids of the files from the mark on, or none if the mark's file is missing."""
    ids = [i for i in journal_ids(fs, found.directory) if i >= found.mark.journal_id]
    if found.mark.journal_id > 0 and ids[:1] != [found.mark.journal_id]:
        name = fmt.file_name(found.mark.journal_id)
        found.obstacle = f"{found.directory / name} is missing, and lastMark refers to it: restore the file"
        return []
    return ids


def _plan_file(
    found: JournalPlan, path: Path, journal_id: int, offset: int, stored: _Stored, fs: Fs
) -> Iterator[int]:
    """Count the records of one file, and yield the position after each chunk."""
    for scan in scan_untorn(fs, path, offset):
        _count(found, scan.records, stored)
        yield scan.position
        if scan.end is not None:
            _record_end(found, path, journal_id, scan.end)


def _count(found: JournalPlan, records: Sequence[JournalRecord], stored: _Stored) -> None:
    taken = []
    for record in records:
        found.kinds[record.kind] += 1
        if record.ledger_id < 0:
            raise CorruptDataError(f"a record of ledger {record.ledger_id} at byte {record.position}")
        if record.kind is RecordKind.LEDGER_KEY:
            stored.learn(record.ledger_id)
        elif record.kind is not RecordKind.UNKNOWN and not stored.knows(record.ledger_id):
            found.skipped += 1
            continue
        found.ledgers.add(record.ledger_id)
        if record.kind is RecordKind.ENTRY:
            found.entry_bytes += len(record.body)
            taken.append(record)
    found.in_index += stored.count(taken)


def _record_end(found: JournalPlan, path: Path, journal_id: int, end: ScanEnd) -> None:
    found.torn = ""
    found.end = LogMark(journal_id, end.position)
    if end.stop is Stop.BAD_RECORD:
        found.damage = found.damage or f"{path} is corrupt at byte {end.position}: {end.detail}"
        # Move past the file, or a startup would stop at the corruption.
        found.end = LogMark(journal_id, path.stat().st_size)
    if end.stop in (Stop.TORN, Stop.UNFINISHED):
        found.torn = (
            f"{path.name} ends in an incomplete record, which was never acknowledged, at byte {end.position}"
        )


def replay(
    directories: BookieDirectories,
    plans: Sequence[JournalPlan],
    settings: StorageSettings,
    fs: Fs,
    stamp: str,
    *,
    skip_damaged: bool,
    progress: Progress,
) -> list[Path]:
    """Replay and flush the planned records, advance the marks, and return the backups of the old marks.

    Raises:
        CorruptDataError: There is an obstacle, or corruption without `skip_damaged`. Nothing was changed.
        BookieStartError: An index cannot be opened.
        IllegalOperationError: A ledger's master key differs from the stored one. The marks are unchanged.
        OSError: A disk is full or has failed. None or only some of the marks have advanced.
    """
    obstacles = [found.obstacle for found in plans if found.obstacle]
    if obstacles:
        raise CorruptDataError(f"{obstacles[0]}; nothing was changed")
    damaged = [found.damage for found in plans if found.damage]
    if damaged and not skip_damaged:
        raise CorruptDataError(
            f"{damaged[0]}; nothing was changed: restore it, or add --skip-damaged to continue without the"
            " rest of that journal"
        )
    storage = LedgerStorage(settings, fs)
    try:
        storage.open()
        count = 0
        for found in plans:
            for records in replayed_records(found.directory, fs, found.mark, skip_invalid=skip_damaged):
                storage.replay(records)
                count += len(records)
                progress(0, count)
        if damaged:
            block_apache(directories, fs)
            _put_all_in_limbo(storage)
        storage.flush_all(must_fit=True)
    finally:
        storage.close()
    backups = _back_up_marks(directories, len(plans), stamp, fs)
    for found in plans:
        write_last_mark(fs, directories.ledgers, found.journal, len(plans), found.end)
    return backups


def _put_all_in_limbo(storage: LedgerStorage) -> None:
    storage.set_needs_integrity_check(True)
    for directory in storage.directories:
        for descriptor in directory.ledgers.values():
            directory.set_fenced(descriptor)
            directory.set_limbo(descriptor)


def _back_up_marks(directories: BookieDirectories, count: int, stamp: str, fs: Fs) -> list[Path]:
    """Durably back up the lastMark files, and return the paths of the backups."""
    backups = []
    for directory in directories.ledgers:
        for journal in range(count):
            path = directory / small_files.last_mark_name(journal, count)
            if fs.exists(path):
                copy = path.with_name(f"{path.name}.BACKUP-{stamp}")
                write_file(fs, copy, read_file(fs, path, small_files.SMALL_FILE_BYTES_MAX), sync=True)
                backups.append(copy)
    return backups

"""A bookie's ledger storage: all ledger directories, their threads, and applying replayed journals.

Each ledger directory has its own entry logs, indexes, caches and storage thread. A ledger's id permanently
determines its directory, so the number and order of the directories must not change.

Source: upstream DbLedgerStorage, BookieImpl.
"""

import logging
from collections import Counter, defaultdict
from collections.abc import Collection, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from bkctl.errors import BadInputError, BookieStartError, CorruptDataError
from bkctl.formats import index as index_format
from bkctl.formats.entry import LEDGER_LENGTH
from bkctl.formats.journal import SECTOR_BYTES, JournalRecord, RecordKind, SuspectRecord
from bkctl.formats.journal_commit import count_zero_sectors
from bkctl.formats.record_scan import has_crc
from bkctl.storage import index
from bkctl.storage.device.devices import Devices
from bkctl.storage.device.scheduler import STEP_BYTES_MAX
from bkctl.storage.directory_files import DirectoryFiles, DirectorySettings
from bkctl.storage.directory_storage import DirectoryStorage, LedgerDescriptor
from bkctl.storage.disk_executor import DiskExecutor, NewPool
from bkctl.storage.entry_log import SIZE_BYTES_MAX
from bkctl.storage.fs import NO_SPACE, Fs, suppress_errno
from bkctl.storage.index import LEDGERS_NAME, OpenIndexes
from bkctl.storage.index.corruption import advising_rebuild, needs_rebuild
from bkctl.storage.index.database import divide_index_memory
from bkctl.storage.journal.files import FileRecords
from bkctl.storage.ledger_ids import ascending_ids
from bkctl.storage.offline_directory import OfflineDirectory
from bkctl.storage.storage_class import check_storage_class

log = logging.getLogger(__name__)

_MIB = 1 << 20
_SHARED_THREADS = 4


@dataclass(frozen=True, slots=True)
class StorageSettings:
    """The settings of the storage. Data is in `current` below each of the configured directories.

    Ledger directories and index directories are paired by position.
    """

    ledger_directories: Sequence[str | Path]
    index_directories: Sequence[str | Path]
    write_cache_bytes: int  # per ledger directory, split between its two write caches
    read_cache_bytes: int  # per ledger directory
    read_ahead_count: int = 100  # in entries: dbStorage_readAheadCacheBatchSize
    entry_log_bytes_max: int = SIZE_BYTES_MAX  # logSizeLimit
    index_bytes: int = 96 * _MIB  # per ledger directory, for the block cache and the memtables
    step_bytes_max: int = STEP_BYTES_MAX  # of a write, whose pages stay dirty until its sync
    journal_directories: Sequence[Path] = ()  # a device that has one of them gets smaller steps
    journal_directory: Path | None = None  # set if its files become entry logs of the only ledger directory
    piece_bytes_min: int = 0  # see storage.journal.entry_logs
    write_cache_bytes_max: int = 0  # per ledger directory, if its write caches may grow; see `cache_policy`
    read_cache_bytes_max: int = 0  # per ledger directory, if its read cache may grow; see `read_cache`

    def __post_init__(self) -> None:
        if not self.ledger_directories or len(self.ledger_directories) != len(self.index_directories):
            raise BadInputError("every ledger directory needs its index directory")
        if not 0 < self.entry_log_bytes_max <= SIZE_BYTES_MAX:
            raise BadInputError(f"logSizeLimit must be 1 to {SIZE_BYTES_MAX}, got {self.entry_log_bytes_max}")


class LedgerStorage:
    """The storage of one bookie. Call `open` first. Methods run on the event loop unless stated otherwise.

    `directories` and `shared_pool` are valid between `open` and `close`. `directories` changes when one goes
    offline or online, so callers must not keep it. `shared_pool` runs work that spans directories, and must
    leave each disk access to a thread of that directory. So must `mark_thread`, which completes checkpoints,
    except for the journal directories.

    `open_indexes` opens the indexes of one directory. RocksDB does not use the file system interface `fs`, so
    tests that simulate disks replace both.
    """

    def __init__(
        self,
        settings: StorageSettings,
        fs: Fs,
        *,
        open_indexes: OpenIndexes | None = None,
        new_pool: NewPool = DiskExecutor,
    ) -> None:
        self.new_pool = new_pool
        self.devices = Devices(settings.journal_directories, min(settings.step_bytes_max, STEP_BYTES_MAX))
        self._settings = settings
        self._fs = fs
        self._open_indexes = open_indexes or partial(index.open_indexes, locate=fs.locate)
        self._block_cache = divide_index_memory(settings.index_bytes)
        self._open: dict[DirectoryStorage, ExitStack] = {}  # how to close each
        self.directories: tuple[DirectoryStorage, ...] = ()
        self.shared_pool = new_pool(_SHARED_THREADS, "shared")
        self.mark_thread = new_pool(1, "log-marks")
        # The number of records per ledger that the replay skipped because the master key is unknown.
        self._keyless: Counter[int] = Counter()
        self._only_journaled: set[int] = set()  # the ledgers that the replay has created

    @property
    def current_directories(self) -> list[Path]:
        return [Path(directory, "current") for directory in self._settings.ledger_directories]

    @property
    def online_directories(self) -> list[Path]:
        """The `current` directories that are in service."""
        return [directory.directory for directory in self.directories if not directory.offline]

    def open(self, offline: Collection[int] = (), optional: Collection[int] = ()) -> dict[int, str]:
        """Open or create the directories, except at the positions `offline`, and load their ledgers. Blocks.

        A directory at one of the positions `optional` stays offline too if its index is corrupt and another
        directory opens. The result has the error of each such directory.

        Raises:
            BookieStartError: An index cannot be opened or is locked by another process, or a directory was
                written by another ledger storage class.
            OSError, CorruptDataError: A directory cannot be read.
        """
        opened: dict[int, DirectoryStorage] = {}
        errors: dict[int, str] = {}
        wanted = [number for number in range(len(self.current_directories)) if number not in offline]
        try:
            for number in wanted:
                try:
                    opened[number] = self.open_directory(number)
                except (BookieStartError, CorruptDataError) as error:
                    errors[number] = str(error)
                    if number not in optional or not needs_rebuild(str(error)) or len(errors) == len(wanted):
                        raise
        except BaseException:
            self._close_directories()
            raise
        self.directories = tuple(
            opened[number] if number in opened else OfflineDirectory(current, self.new_pool)
            for number, current in enumerate(self.current_directories)
        )
        return errors

    def open_directory(self, number: int) -> DirectoryStorage:
        """Open or create one directory, without putting it in service. Blocks. Raises as `open`."""
        settings = self._settings
        current = self.current_directories[number]
        index_current = Path(settings.index_directories[number], "current")
        self._fs.mkdir(current)
        self._fs.mkdir(index_current)
        self.check_files(current, index_current)
        with ExitStack() as exits:
            ledgers, locations = self._open_indexes(index_current, self._block_cache)
            exits.callback(ledgers.close)
            exits.callback(locations.close)
            directory_settings = DirectorySettings(
                ledger_dir=current,
                write_cache_bytes=settings.write_cache_bytes,
                write_cache_bytes_max=settings.write_cache_bytes_max,
                read_cache_bytes=settings.read_cache_bytes,
                read_cache_bytes_max=settings.read_cache_bytes_max,
                read_ahead_count=settings.read_ahead_count,
                entry_log_bytes_max=settings.entry_log_bytes_max,
                journal_directory=settings.journal_directory,
                piece_bytes_min=settings.piece_bytes_min,
            )
            with advising_rebuild(index_current / LEDGERS_NAME):
                files = DirectoryFiles.open(directory_settings, self._fs, ledgers, locations)
                scheduler = self.devices.scheduler_of(current)
                directory = DirectoryStorage(directory_settings, files, self.new_pool, scheduler)
            exits.callback(directory.close)
            self._open[directory] = exits.pop_all()
        return directory

    def check_files(self, current: Path, index_current: Path) -> None:
        """Raise BookieStartError unless new indexes would hide no stored entry. Blocks."""
        check_storage_class(current, index_current, self._fs)

    def install_stand_in(self, number: int) -> None:
        """Put an `OfflineDirectory` at this position. The caller must close the directory that was there."""
        self.install(number, OfflineDirectory(self.current_directories[number], self.new_pool))

    def install(self, number: int, directory: DirectoryStorage) -> None:
        """Put a directory at this position."""
        former = self.directories[number]
        former.io.leave()
        if isinstance(former, OfflineDirectory):
            former.thread.shutdown(wait=False)
        dropped = former.tombstones.forgotten_to
        directory.tombstones.forgotten_to = max(directory.tombstones.forgotten_to, dropped)
        self.directories = (*self.directories[:number], directory, *self.directories[number + 1 :])

    def close_directory(self, directory: DirectoryStorage) -> None:
        """Close a directory that is not in service, ignoring the errors of its disk. Blocks."""
        directory.thread.shutdown()  # first, so that `close` can still wait for a directory that hangs
        directory.read_pool.shutdown()
        with suppress(OSError):
            self._open.pop(directory, ExitStack()).close()

    def close(self) -> None:
        """Stop the threads and close all files without flushing. Unflushed data is still in the journal."""
        self.shared_pool.shutdown(cancel_futures=True)
        self.mark_thread.shutdown()
        for directory in (*self.directories, *self._open):
            directory.thread.shutdown()
        self._close_directories()

    def _close_directories(self) -> None:
        with ExitStack() as exits:
            for directory in list(self._open):
                exits.push(self._open.pop(directory, ExitStack()))

    def directory_for(self, ledger_id: int) -> DirectoryStorage:
        """Return the directory that stores this ledger."""
        return self.directories[ledger_id % len(self.directories)]

    def ledger(self, ledger_id: int) -> LedgerDescriptor | None:
        """Return a ledger's state, or None if this bookie has never seen it or has deleted it."""
        return self.directories[ledger_id % len(self.directories)].ledgers.get(ledger_id)

    def ledger_ids(self) -> NDArray[np.int64]:
        """Return the ids of all stored ledgers, ascending. Call it on another thread, as it is slow."""
        return ascending_ids(*(directory.ledger_ids() for directory in self.directories))

    def ledgers_in_limbo(self) -> NDArray[np.int64]:
        """Return the ids of the ledgers in limbo, ascending. Call it on another thread, as it is slow."""
        return ascending_ids(*(directory.ledgers_in_limbo() for directory in self.directories))

    def unidentified_ledgers(self) -> NDArray[np.int64]:
        """Return the ids of the ledgers without an identity. Call it on another thread, as it is slow."""
        return ascending_ids(*(directory.unidentified_ledgers() for directory in self.directories))

    def needs_integrity_check(self) -> bool:
        """Return whether there may be ledgers in limbo. Blocks. Raises OSError, CorruptDataError."""
        flag = index_format.FLAG_NEEDS_INTEGRITY_CHECK
        online = (directory for directory in self.directories if not directory.offline)
        return any(each.read_pool.call(getattr, each, "flags") & flag for each in online)

    def set_needs_integrity_check(self, needed: bool) -> None:
        """Durably set or clear the flag in every directory. Blocks. Raises OSError, CorruptDataError."""
        for directory in self.directories:
            if not directory.offline:
                directory.read_pool.call(directory.set_needs_integrity_check, needed)

    def replay(self, records: Sequence[JournalRecord]) -> None:
        """Apply journal records in order, before the bookie serves requests. Blocks if it has to flush.

        A corrupt entry replaces no intact one. Records of a ledger with an unknown master key are skipped:
        either the ledger was deleted before the last log mark advanced, or its key record is corrupt. After
        the last records, the caller must call `flush_all`, which logs how many were skipped.

        Raises:
            IllegalOperationError: A ledger's master key differs from the stored one.
            CorruptDataError: A ledger id is invalid.
            OSError: A flush failed. A full disk is no failure for `FileRecords`; see `replay_overflow`.
        """
        path = records.path if isinstance(records, FileRecords) else None
        new: set[bytes] | None = None  # looked up only if an entry matches no CRC
        for record in records:
            kind, ledger_id, _, body, _ = record
            value = record.value
            if ledger_id < 0:
                raise CorruptDataError(f"a journal is corrupt: it has a record of ledger {ledger_id}")
            descriptor = self.ledger(ledger_id)
            if descriptor is None and isinstance(offline := self.directory_for(ledger_id), OfflineDirectory):
                if kind is RecordKind.FENCE:
                    offline.replayed_fences.add(ledger_id)
            elif kind is RecordKind.LEDGER_KEY:
                if descriptor is None:
                    self.directory_for(ledger_id).create_ledger(ledger_id, value)
                    self._only_journaled.add(ledger_id)
                else:
                    descriptor.directory.set_master_key(descriptor, value)
            elif descriptor is None:
                self._keyless[ledger_id] += 1
            elif kind is RecordKind.ENTRY:
                key, intact = body[: index_format.ENTRY_KEY_BYTES], has_crc(body)
                if new is None and not intact:
                    new = self._new_keys(records)
                if new and key in new:
                    new.remove(key)
                    _replay_entry(descriptor.directory, record, path)
                elif intact or not _has_better_version(descriptor.directory, record):
                    _replay_entry(descriptor.directory, record, path)
            else:
                self._replay_state(descriptor, kind, value)

    def _replay_state(self, descriptor: LedgerDescriptor, kind: RecordKind, value: bytes) -> None:
        if kind is RecordKind.FENCE:
            descriptor.directory.set_fenced(descriptor)
        elif kind is RecordKind.EXPLICIT_LAC:
            descriptor.directory.set_explicit_lac(descriptor, value)
        elif kind is RecordKind.IDENTITY and value and descriptor.ledger_id in self._only_journaled:
            # Otherwise a stale index may hold the entries of an earlier ledger with this id.
            descriptor.directory.set_identity(descriptor, value)

    def _new_keys(self, records: Sequence[JournalRecord]) -> set[bytes]:
        """Return the keys of the entries that have no stored version, with one lookup per directory."""
        unknown = defaultdict[DirectoryStorage, list[tuple[int, int]]](list)
        for record in records:
            directory, key = self.directory_for(record.ledger_id), record.body[: index_format.ENTRY_KEY_BYTES]
            if record.kind is RecordKind.ENTRY and not directory.is_unflushed(key):
                unknown[directory].append((record.ledger_id, record.entry_id))
        new = set[bytes]()
        for directory, wanted in unknown.items():
            with suppress(OSError, CorruptDataError):  # each entry is then looked up separately
                found = zip(wanted, directory.loader.are_on_disk(wanted), strict=True)
                new.update(index_format.entry_key(*ids) for ids, is_on_disk in found if not is_on_disk)
        return new

    def flush_all(self, *, must_fit: bool = False) -> None:
        """Flush all directories on the calling thread. Use this only during startup. Raises OSError.

        If the disk is full, the data stays unflushed, and no log mark may advance past it. With `must_fit`,
        that is an error.
        """
        self._only_journaled.clear()
        if self._keyless:
            ledgers, self._keyless = self._keyless, Counter()
            log.warning(
                "%d records of ledgers without a master key were not replayed, because of a deletion or"
                " corruption; ledgers %s%s",
                ledgers.total(), ", ".join(map(str, sorted(ledgers)[:10])), ", ..." * (len(ledgers) > 10),
            )  # fmt: skip
        for directory in self.directories:
            if not directory.offline:
                with suppress_errno(frozenset() if must_fit else NO_SPACE):
                    if directory.flushing is not None:
                        flush_now(directory)
                    flush_now(directory)


def _replay_entry(directory: DirectoryStorage, record: JournalRecord, path: Path | None) -> None:
    position = directory.active.used
    while not directory.active.put(record.ledger_id, record.entry_id, record.body):
        position = 0
        if not directory.overflow.runs:
            with suppress_errno(frozenset() if path is None else NO_SPACE):
                flush_now(directory)
        if directory.flushing is not None:
            directory.leave_in_journal()
    if path is not None:
        directory.overflow.note(position, path, record.position)


def _has_better_version(directory: DirectoryStorage, record: JournalRecord) -> bool:
    """Return whether the stored version of an entry must stay, given a record that matches no CRC. Blocks."""
    key = record.body[: index_format.ENTRY_KEY_BYTES]
    stored: object = directory.cached(key)
    with suppress(OSError, CorruptDataError):  # any record is better than an unreadable entry
        if stored is None and directory.loader.are_on_disk([(record.ledger_id, record.entry_id)])[0]:
            (stored,) = directory.loader.load_entries([(record.ledger_id, record.entry_id)])
    # Another size or ledger length means that the stored entry is corrupt, or that the id was reused.
    if (
        not isinstance(stored, bytes)
        or len(stored) != len(record.body)
        or stored[LEDGER_LENGTH] != record.body[LEDGER_LENGTH]
    ):
        return False
    if has_crc(stored):
        return True
    alignment = b"\1" * ((record.end - len(stored)) % SECTOR_BYTES)
    has_more_zeros = count_zero_sectors(alignment + record.body) > count_zero_sectors(alignment + stored)
    return isinstance(record, SuspectRecord) and has_more_zeros


def flush_now(directory: DirectoryStorage) -> None:
    """Flush a directory that serves no requests, on the calling thread. Raises OSError."""
    directory.rotate()
    directory.flush()
    directory.release()

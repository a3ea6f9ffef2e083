"""Storage for one ledger directory and its indexes: caches, flushes, reads and ledger state.

Each method's summary ends with the thread that may call it, in parentheses. `cached_*` use only the
process's memory. `fetch` and `load_*` read from disk and run on `read_pool`. The storage thread is `thread`.

Invariants:

1. In-memory state changes only on the event loop, so a fence cannot race with an add.
2. `rotate` freezes all changes so far: entries, ledger states and deletions. `flush` makes the frozen data
   durable, in the order entry log, locations index, ledgers index. `release` frees its memory.
3. After a failed flush the data stays frozen, and nothing else is frozen until a flush succeeds. A successful
   flush therefore persists everything that was journaled before its `rotate`.
4. An entry moves from the active cache to the flushing cache and then to the index. A reader that checks them
   in this order cannot miss it. `replay_overflow` comes before the index.
5. Only the storage thread changes locations, so no flush or deletion can come between the two steps of a
   compaction: comparing the copied entries with the index, and updating the index. A flush reports the
   ledgers that it has changed to `watch_locations`, so that only their entries need that comparison.
6. The write batch that deletes a fenced ledger also writes its tombstone (see `tombstones`).

Source: upstream SingleDirectoryDbLedgerStorage.
"""

import errno
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from copy import copy
from dataclasses import dataclass
from itertools import pairwise, repeat, takewhile, zip_longest
from pathlib import Path
from typing import Protocol, cast

import numpy as np
from numpy.typing import NDArray

from bkctl.errors import CorruptDataError
from bkctl.formats import entry_log as entry_log_format
from bkctl.formats import index as fmt
from bkctl.formats.journal import RECORD_BYTES_MAX
from bkctl.native import extension
from bkctl.runtime.histogram import Histogram
from bkctl.runtime.sharded_dict import ShardedDict
from bkctl.storage.cache_policy import CachePolicy
from bkctl.storage.corruption_reports import CorruptionReports
from bkctl.storage.device.directory_io import DirectoryIo
from bkctl.storage.device.flush_steps import FlushSteps
from bkctl.storage.device.scheduler import TURNS_MAX, Scheduler
from bkctl.storage.disk_executor import CompiledJob, NewPool
from bkctl.storage.entry_log import EntryLocation, EntryLogReader, group_into_spans
from bkctl.storage.entry_log_writer import EntryLogWriter
from bkctl.storage.flushed_ledgers import flag_repeated, note_flushed, split_between_ledgers
from bkctl.storage.fs import Fs, NativeFs
from bkctl.storage.index import LedgersIndex, LocationsIndex
from bkctl.storage.index.keys import NOT_INDEXED, Keys, pack_keys
from bkctl.storage.journal.entry_logs import JournalLogs
from bkctl.storage.ledger_bytes import LedgerBytes
from bkctl.storage.ledger_descriptor import Descriptor
from bkctl.storage.ledger_ids import ascending_ids
from bkctl.storage.ledger_states import LedgerChanges, LedgerStates
from bkctl.storage.location_changes import LocationChanges
from bkctl.storage.prefetch import Prefetcher
from bkctl.storage.read_ahead import ReadAhead, consecutive_locations
from bkctl.storage.read_cache import ReadCache
from bkctl.storage.replay_overflow import ReplayOverflow
from bkctl.storage.superseded import SupersededBytes
from bkctl.storage.write_cache import ENTRY_OVERHEAD_BYTES, WriteCache

_prepare_fetch = extension.prepare_fetch
UNBOUNDED = 1 << 62
_COMPACTED_SLICES_MAX = 64  # the locations index is compacted in up to this many key ranges
_SLICE_ENTRIES_MIN = 4_000_000  # neighbouring ranges both rewrite the tables that they share
_COMPACTED_ENTRIES_MIN = 100_000  # a smaller index takes about 1 MiB
_RESUME_FREE_MIN = 0.005  # fraction of the normal write cache that must be free before paused adds resume
_LOOKUP_KEYS = 1024  # between two signs of progress, because each may need a seek
_STEP_KEYS = 16384  # a flush handles this many at a time, because it holds the GIL meanwhile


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


_Written = tuple[Keys, NDArray[np.int64], NDArray[np.int64]]
"""Sorted keys, with the locations and sizes of their records."""


@dataclass(slots=True)
class _Frozen:
    """The data that one flush makes durable."""

    cache: WriteCache
    ledgers: LedgerChanges
    synced_before: int = 0  # `synced_bytes` at the rotation
    indexed: int = 0  # the number of entries that the index has received
    entries: _Written | None = None  # once the log is synced
    durable: bool = False
    has_superseded: bool = False  # whether the cache has records that it no longer indexes
    has_changes: bool = False  # known once it is durable


class NotLoadedError(Exception):
    """The entry exists, but was not loaded because the response reached its size limit."""


def _lost_from_index(ledger_id: int, entry_id: int) -> CorruptDataError:
    return CorruptDataError(f"entry {entry_id} of ledger {ledger_id} was stored, but the index has lost it")


LedgerDescriptor = Descriptor["DirectoryStorage"]
Fetched = tuple[int, bytes, int, int, list[bytes], int]
"""The number of reads taken, their responses, the count and size of the entries, and the declined reads.

The last item is the duration in ns of the reads that missed the page cache, as far as that is known.
"""


class LocatedFetch(CompiledJob, Protocol):
    """A fetch whose locations are all cached, and whose logs are open; see `prepare_fetch`."""

    def finish(self) -> tuple[Fetched, list[bytes]]:
        """Return the result, and the keys of the entries that match no CRC.

        A fetch that was withdrawn before it started declines its reads.
        """


class DirectoryStorage(LedgerStates["DirectoryStorage"]):
    """Stores the ledgers of one ledger directory.

    Only the directory's owner, `server.directories.slot`, changes the following attributes.

    Attributes:
        offline: Whether this storage is out of service. It then denies nothing.
        accepts_adds: False while the directory is full or is going offline. Its ledgers cannot move to
            another directory.
        accepts_recovery_adds: Likewise for recovery adds, which need less free space.
        confirms_recovery_adds: Whether it acknowledges those that need no space; see `redundant_adds`.
        unresponsive: Whether a flush or a short call has made no progress for some seconds, or the directory
            is stuck.
        rejects_when_full: Whether a full write cache rejects adds instead of pausing their connections,
            because its flush makes no progress while another directory could serve those connections.
    """

    offline = unresponsive = rejects_when_full = False
    accepts_adds = accepts_recovery_adds = confirms_recovery_adds = True

    def __init__(
        self,
        settings: DirectorySettings,
        files: DirectoryFiles,
        new_pool: NewPool,
        scheduler: Scheduler | None = None,
    ) -> None:
        """Load the ledger states. The caller remains responsible for closing both indexes.

        `scheduler` is that of a device which other directories may share. Raises OSError or CorruptDataError
        if an index cannot be read.
        """
        super().__init__(files.ledgers)
        self._fs = files.fs
        self._ledgers = files.ledgers
        self._locations = files.locations
        self._writer = files.writer
        self._reader = files.reader
        self.journal_logs = files.journal_logs
        self.directory = settings.ledger_dir
        # Its jobs may access only this directory, and fail with OSError once the directory is offline.
        self.read_pool = new_pool(TURNS_MAX, "read")
        self.thread = new_pool(1, "storage")
        # A compiled job bypasses `fs`, which only the real file system allows.
        self._open_logs = files.reader.open_logs if isinstance(files.fs, NativeFs) else None
        self._read_ahead = ReadAhead(files.locations, settings.read_ahead_count)
        self.read_cache = ReadCache(settings.read_cache_bytes)
        halves = settings.write_cache_bytes // 2, settings.write_cache_bytes_max // 2
        self.active, self._spare = WriteCache(*halves), WriteCache(*halves)
        self.flushing: WriteCache | None = None
        half_bytes_max = min(self.active.capacity_max, self._spare.capacity_max)
        self.cache_policy = CachePolicy(settings.write_cache_bytes, 2 * half_bytes_max)
        self._rotated_bytes = 0
        self.overflow = ReplayOverflow(files.fs)
        self._reloaded: _Frozen | None = None  # the overflow's oldest run, until it is durable
        self._frozen: _Frozen | None = None
        self._watchers: list[LocationChanges] = []
        self.superseded = SupersededBytes(files.fs, settings.ledger_dir)
        self.corruption = CorruptionReports()
        self.flush_errors: list[BaseException] = []  # the last two, since a flush succeeded
        self.write_cache_hits = 0  # in entries
        self.held_bytes = 0  # the part of the active cache's capacity that the running flush holds back
        self.io = DirectoryIo(scheduler or Scheduler(), self.due_ratio)
        self.prefetcher = Prefetcher(files.locations, files.reader, settings.read_ahead_count, self.io.model)

    # Ledgers (extends LedgerStates)

    def delete_ledger(self, ledger_id: int) -> None:
        """Delete a ledger and its entries (event loop).

        A crash before the next flush undoes the deletion.
        """
        super().delete_ledger(ledger_id)
        self.active.discard_ledger(ledger_id)

    def set_initial_entry_id(self, descriptor: LedgerDescriptor, entry_id: int) -> None:
        """Record a result of `load_last_entry_id`, so that later requests need no lookup (event loop)."""
        if descriptor.initial_entry_id is not None:
            return  # a concurrent lookup has finished first
        descriptor.initial_entry_id = entry_id
        descriptor.highest_entry_id = max(entry_id, self.cached_last_entry(descriptor.ledger_id))
        if (leftovers := descriptor.leftovers) and self.ledgers.get(descriptor.ledger_id) is descriptor:
            end = min(leftovers.stop, descriptor.highest_entry_id + 1)
            self._set_leftovers(descriptor, range(leftovers.start, end))

    @property
    def flags(self) -> int:
        """Return the storage flags (any thread). Upstream reads the first directory's. Raises OSError."""
        return self._ledgers.flags()

    def set_needs_integrity_check(self, needed: bool) -> None:
        """Durably set or clear that storage flag (any thread). Raises OSError, CorruptDataError."""
        flags = self.flags & ~fmt.FLAG_NEEDS_INTEGRITY_CHECK
        self._ledgers.set_flags(flags | (fmt.FLAG_NEEDS_INTEGRITY_CHECK if needed else 0))

    # Statistics

    @property
    def log_syncs(self) -> Histogram:
        """Return the durations of the syncs of entry logs (any thread)."""
        return self._writer.syncs

    @property
    def synced_bytes(self) -> int:
        """Return the total size of the steps among those syncs (any thread)."""
        return self._writer.synced_bytes

    @property
    def added_bytes(self) -> int:
        """Return the total size of the records that the write caches have received (event loop)."""
        return self._rotated_bytes + self.active.used

    @property
    def unflushed_bytes(self) -> int:
        """Return the size of the records in the write caches (event loop)."""
        return self.active.used + (0 if self.flushing is None else self.flushing.used)

    @property
    def write_cache_bytes_max(self) -> int:
        """Return the size to which the write caches may grow together (any thread)."""
        return self.cache_policy.bytes_max

    @property
    def estimated_entries(self) -> int:
        """Return the approximate number of indexed entries, without accessing the index (any thread)."""
        return 0 if self.offline else self._locations.estimated_count

    @property
    def entries_read_ahead(self) -> int:
        """Return the number of entries that were read from disk before any request (any thread)."""
        return 0 if self.offline else self.read_cache.read_ahead + self._read_ahead.chosen

    # Reads

    def cached(self, key: bytes) -> bytes | None:
        """Return the entry if it is cached (event loop).

        `key` is its first 16 bytes: ledger id and entry id.
        """
        position = self.active.index.get(key)
        if position is not None:
            self.write_cache_hits += 1
            return self.active.entry_at(position)
        if self.flushing is not None:
            position = self.flushing.index.get(key)
            if position is not None and fmt.unpack_ledger_key(key) not in self._deleted:
                self.write_cache_hits += 1
                return self.flushing.entry_at(position)
        return None if self._pending_deletion(fmt.unpack_ledger_key(key)) else self.read_cache.get(key)

    def is_unflushed(self, key: bytes) -> bool:
        """Return whether a write cache has the entry, which supersedes any copy on disk (event loop)."""
        return key in self.active.index or (self.flushing is not None and key in self.flushing.index)

    def cached_entry(self, ledger_id: int, entry_id: int) -> bytes | None:
        """Return the entry with these ids if it is cached (event loop)."""
        return self.cached(fmt.entry_key(ledger_id, entry_id))

    def cached_records(
        self, ledger_id: int, first_entry_id: int, count_max: int, bytes_max: int
    ) -> tuple[list[memoryview], int]:
        """Return the records of consecutive entries from one write cache, and their count (event loop).

        The result has as many records as fit, and at least one. They are slices of the cache, valid only
        until control returns to the event loop. If no write cache has the first entry, the list is empty and
        the count is the number of consecutive entries that are not cached.
        """
        absent = count_max
        for cache in (self.active, self.flushing):
            if cache is None or ledger_id not in cache.last_entry:
                continue
            if cache is self.flushing and ledger_id in self._deleted:
                continue
            entry_ids = range(first_entry_id, first_entry_id + absent)
            positions = [*map(cache.index.get, map(fmt.entry_key, repeat(ledger_id), entry_ids))]
            if positions[0] is not None:
                found = takewhile(lambda position: position is not None, positions)
                records = cache.records(cast(Iterator[int], found), bytes_max)
                self.write_cache_hits += records[1]
                return records
            absent = next((n for n, position in enumerate(positions) if position is not None), absent)
        return [], absent

    def cached_last_entry(self, ledger_id: int) -> int:
        """Return the highest entry id that the write caches have held since startup, or -1 (event loop).

        The ledger's last entry is the maximum of this and `load_last_entry_id`. The latter may be a stale
        result, because every entry flushed after it has passed through the caches.
        """
        descriptor = self.ledgers.get(ledger_id)
        flushed = -1 if descriptor is None else descriptor.flushed_entry_id
        if self.flushing is not None and ledger_id not in self._deleted:
            flushed = max(flushed, self.flushing.last_entry.get(ledger_id, -1))
        return max(flushed, self.active.last_entry.get(ledger_id, -1))

    def load_last_entry_id(self, ledger_id: int) -> int:
        """Return the highest indexed entry id, or -1 (any thread). Raises OSError, CorruptDataError."""
        if self._pending_deletion(ledger_id):
            return -1
        journaled = [int(entry_ids[-1]) for entry_ids in self.overflow.entry_ids(ledger_id)]
        return max([*journaled, self._locations.last_entry_id(ledger_id)])

    def load_end_entry_ids(self, ledger_id: int) -> list[int]:
        """Return the first and last indexed entry ids (any thread). Raises OSError, CorruptDataError."""
        first = self._locations.following(ledger_id, -1, 1)
        return [first[0][0], self._locations.last_entry_id(ledger_id)] if first else []

    def load_entry_ids(self, ledger_id: int) -> NDArray[np.int64]:
        """Return all entry ids of the ledger, ascending (any thread). Raises OSError, CorruptDataError."""
        deleted = self._pending_deletion(ledger_id)
        entry_ids = self.active.entry_ids(ledger_id)
        flushing = self.flushing
        if flushing is not None and ledger_id not in self._deleted:
            entry_ids += flushing.entry_ids(ledger_id)
        journaled = [] if deleted else self.overflow.entry_ids(ledger_id)
        indexed = np.empty(0, np.int64) if deleted else self._locations.entry_ids(ledger_id)
        return ascending_ids(indexed, *journaled, np.array(entry_ids, np.int64))

    def fetch(self, reads: list[bytes], bytes_max: int) -> Fetched:
        """Build the responses to the leading `reads`, which the compiled `serve_reads` missed (any thread).

        It takes at least one read, and as many as fit in about `bytes_max`. It declines a read whose entry is
        missing, unreadable or too large. Raises OSError or CorruptDataError if none can be served.
        """
        assert extension.fetch_reads is not None
        if self.overflow.runs:  # the compiled loop knows only the index
            return len(reads), b"", 0, 0, [*reads], 0
        return self._report_suspects(
            *extension.fetch_reads(
                reads,
                bytes_max,
                self._read_ahead.count,
                self.read_cache,
                self.corruption.unchecked_ledgers,
                self._locations.packed_records,
                self._locations.get,
                self._reader.read_spans,
            )
        )

    def prepare_fetch(self, reads: list[bytes], bytes_max: int) -> LocatedFetch | None:
        """Return `fetch` as a compiled job for `read_pool`, without accessing the disk (event loop).

        Returns None if it needs the index, or a log that is not open.
        """
        if _prepare_fetch is None or self._open_logs is None or self.overflow.runs:
            return None
        unchecked, ahead = self.corruption.unchecked_ledgers, self._read_ahead.count
        return _prepare_fetch(reads, bytes_max, ahead, self.read_cache, unchecked, self._open_logs)

    def finish_fetch(self, fetch: LocatedFetch) -> Fetched:
        """Return the result of a compiled job that has run, and cache its entries (event loop)."""
        return self._report_suspects(*fetch.finish())

    def _report_suspects(self, fetched: Fetched, suspects: list[bytes]) -> Fetched:
        for key in suspects:
            self.corruption.report_entry(key)
        return fetched

    def load_entries(
        self, wanted: Sequence[tuple[int, int]], bytes_max: int = UNBOUNDED
    ) -> list[bytes | Exception | None]:
        """Read uncached entries, given as (ledger id, entry id) (any thread).

        For an entry that was not read, the result is:

        - None if this bookie does not have it;
        - OSError or CorruptDataError if it is indexed but unreadable;
        - NotLoadedError if the preceding entries have used up `bytes_max`.
        """
        if not self.overflow.runs:
            return self._load_indexed(wanted, bytes_max)
        journaled: dict[int, bytes | Exception] = {}
        for i, ids in enumerate(wanted):
            try:
                if bytes_max <= 0:
                    journaled[i] = NotLoadedError("the response is full")
                elif (entry := self._load_journaled(*ids)) is not None:
                    journaled[i] = entry
                    bytes_max -= len(entry)
            except (OSError, CorruptDataError) as error:
                journaled[i] = copy(error)  # a copy avoids a reference cycle through this frame
        indexed = iter(
            self._load_indexed([ids for i, ids in enumerate(wanted) if i not in journaled], bytes_max)
        )
        return [journaled[i] if i in journaled else next(indexed) for i in range(len(wanted))]

    def _load_journaled(self, ledger_id: int, entry_id: int) -> bytes | None:
        return None if self._pending_deletion(ledger_id) else self.overflow.read(ledger_id, entry_id)

    def _load_indexed(
        self, wanted: Sequence[tuple[int, int]], bytes_max: int
    ) -> list[bytes | Exception | None]:
        results = self._load(wanted, bytes_max)
        gone = [i for i, result in enumerate(results) if isinstance(result, FileNotFoundError)]
        if gone:  # a compaction deleted the log after the lookup; the index now points to another log
            for i, result in zip(gone, self._load([wanted[i] for i in gone], bytes_max), strict=True):
                results[i] = result
        for i, result in enumerate(results):
            if not isinstance(result, bytes | NotLoadedError):
                results[i] = self._load_again(*wanted[i], result)
        return results

    def are_on_disk(self, wanted: Sequence[tuple[int, int]]) -> list[bool]:
        """Return whether each entry is stored outside the caches (any thread). Raises as `locations`."""
        journaled = {ids for ids in wanted if self.overflow.has(*ids)} if self.overflow.runs else ()
        locations = self.locations([fmt.entry_key(*ids) for ids in wanted])
        return [at is not None or ids in journaled for ids, at in zip(wanted, locations, strict=True)]

    def load_replaceable(
        self, ledger_id: int, entry_ids: Sequence[int], bytes_max: int
    ) -> dict[int, bytes | None]:
        """Read the uncached entries that adds would replace, by entry id (any thread).

        The result has the first entry, and others up to about `bytes_max`. None means that an entry is absent
        or destroyed. Raises OSError or CorruptDataError if the index fails, or if a later read might succeed.
        """
        on_disk = dict(
            zip(entry_ids, self.are_on_disk([(ledger_id, each) for each in entry_ids]), strict=True)
        )
        found: dict[int, bytes | None] = {each: None for each in on_disk if not on_disk[each]}
        indexed = [(ledger_id, entry_id) for entry_id in on_disk if entry_id not in found]
        for wanted in filter(None, (indexed[:1], indexed[1:])):  # the size limit must not exclude the first
            for (_, entry_id), result in zip(wanted, self.load_entries(wanted, bytes_max), strict=True):
                if isinstance(result, OSError) and result.errno not in (errno.EIO, errno.ENOENT):
                    raise copy(result)  # a copy avoids a reference cycle through this frame
                if not isinstance(result, NotLoadedError):
                    found[entry_id] = result if isinstance(result, bytes) else None
        return found

    def _load_again(self, ledger_id: int, entry_id: int, error: Exception | None) -> bytes | Exception | None:
        """Return the final result for an entry that was not loaded, and report it if it is unreadable."""
        key = fmt.entry_key(ledger_id, entry_id)
        if error is None:
            return _lost_from_index(ledger_id, entry_id) if key in self.corruption.unrepaired else None
        self.corruption.report_entry(key)
        if isinstance(error, OSError) and error.errno == errno.EIO:  # the bad sector may be a neighbour's
            with suppress(OSError, CorruptDataError):
                if (location := self._locations.get([key])[0]) is not None:
                    return self._reader.exact_entry(EntryLocation(location, ledger_id, entry_id))
        return error.with_traceback(None)  # which could leave it to the event loop to close a log

    def load_records(
        self, ledger_id: int, first_entry_id: int, count_max: int, bytes_max: int
    ) -> tuple[bytes, int]:
        """Read the records of consecutive uncached entries, and return them with their count (any thread).

        The result may have fewer records than would fit, and is empty if the first entry does not exist.
        Raises OSError or CorruptDataError if the first entry is indexed but unreadable.
        """
        if self.overflow.runs and self.overflow.entry_ids(ledger_id):
            records, count = self.overflow.read_records(ledger_id, first_entry_id, count_max, bytes_max)
            if count and not self._pending_deletion(ledger_id):
                return records, count
            count_max = 1  # the overflow may supersede the next entry
        try:
            try:
                records, count = self._load_records(ledger_id, first_entry_id, count_max, bytes_max)
            except FileNotFoundError:  # a compaction deleted the log after the lookup, so look it up again
                records, count = self._load_records(ledger_id, first_entry_id, count_max, bytes_max)
        except (OSError, CorruptDataError) as error:
            entry = self._load_again(ledger_id, first_entry_id, error)
            if not isinstance(entry, bytes):
                raise
            return len(entry).to_bytes(entry_log_format.SIZE_BYTES) + entry, 1
        if not count and fmt.entry_key(ledger_id, first_entry_id) in self.corruption.unrepaired:
            raise _lost_from_index(ledger_id, first_entry_id)
        self.corruption.check_records(ledger_id, first_entry_id, count, records)
        return records, count

    def _load_records(
        self, ledger_id: int, first_entry_id: int, count_max: int, bytes_max: int
    ) -> tuple[bytes, int]:
        if self._pending_deletion(ledger_id):
            return b"", 0
        wanted = ledger_id, first_entry_id, count_max
        locations = self.read_cache.consecutive_locations(*wanted) or [
            *consecutive_locations(self._locations, *wanted)
        ]
        if not locations:
            return b"", 0
        return self._reader.records(locations, ledger_id, first_entry_id, bytes_max)

    def _load(self, wanted: Sequence[tuple[int, int]], bytes_max: int) -> list[bytes | Exception | None]:
        deleted = {ledger_id for ledger_id, _ in wanted if self._pending_deletion(ledger_id)}
        results: list[bytes | Exception | None] = [None] * len(wanted)
        entries: list[bytes] = []
        epoch = self.read_cache.epoch
        try:
            locations = self._locations.get([fmt.entry_key(*ids) for ids in wanted])
            found = sorted(
                (location, i)
                for i, location in enumerate(locations)
                if location is not None and wanted[i][0] not in deleted
            )
            loaded_bytes = 0
            parts = [*group_into_spans(found)]
            places = [[EntryLocation(location, *wanted[i]) for location, i in span] for span in parts]
            places = [near + self._read_ahead.entries_after(near) for near in places]
            windows = self._reader.read_windows(places, bytes_max)
            for span, near, window in zip_longest(parts, places, windows):
                if loaded_bytes >= bytes_max or window is None:
                    for _, i in span:
                        results[i] = NotLoadedError("the response is full")
                    continue
                loaded = self._reader.extract_entries(near, window)
                entries += (entry for entry in loaded if isinstance(entry, bytes))
                for (_, i), entry in zip(span, loaded, strict=False):  # read-ahead entries follow these
                    results[i] = entry
                    loaded_bytes += len(entry) if isinstance(entry, bytes) else 0
        except (OSError, CorruptDataError) as exc:  # the index cannot be read
            return [exc] * len(wanted)
        self.corruption.check_entries(entries)
        if not self.overflow.runs:  # which may supersede an entry that was read ahead
            self.read_cache.add(entries, epoch)
        return results

    # Flush

    def has_capacity(self, record_bytes: int) -> bool:
        """Return whether a record of this size may be added now (event loop)."""
        cache = self.active
        return (
            record_bytes <= RECORD_BYTES_MAX
            and (not self.held_bytes or cache.load_bytes + self.held_bytes <= cache.capacity)
            and cache.has_capacity(record_bytes)
        )

    @property
    def fill_limit_bytes(self) -> int:
        """Return the load of the active write cache above which adds wait (event loop)."""
        return self.active.capacity - self.held_bytes

    @property
    def is_flush_due(self) -> bool:
        """Return whether the active write cache has gathered enough for a flush (event loop)."""
        return self.active.load_bytes > self.cache_policy.due_bytes

    def adjust_cache(self, now_s: float) -> None:
        """Apply the cache policy to the progress of the flush and the speed of the disk (event loop)."""
        policy, frozen, flushed_bytes = self.cache_policy, self._frozen, 0
        if frozen is not None:
            written_bytes = frozen.cache.used
            if frozen.entries is None:
                written_bytes = min(written_bytes, self.synced_bytes - frozen.synced_before)
            flushed_bytes = written_bytes + ENTRY_OVERHEAD_BYTES * frozen.indexed
        policy.update(now_s, self.io.model, self.active.load_bytes, flushed_bytes)
        self.active.resize(policy.capacity_bytes)
        self.held_bytes = 0 if frozen is None else max(0, self.active.capacity - policy.limit_bytes)

    def limit_cache_growth(self, spare_disk_bytes: int, now_s: float) -> None:
        """Set how much more than the normal write cache the disks could store (event loop)."""
        self.cache_policy.spare_disk_bytes = spare_disk_bytes
        if self._frozen is None:  # otherwise the checkpoint applies it
            self.adjust_cache(now_s)

    def trim_cache(self) -> bool:
        """Free some memory of the flushed write cache, and return whether there was any (event loop)."""
        return self._spare.trim()

    @property
    def can_resume_adds(self) -> bool:
        """Return whether paused adds would now find enough free capacity, or be rejected (event loop)."""
        free_bytes = self.fill_limit_bytes - self.active.load_bytes
        return self.rejects_when_full or free_bytes >= _RESUME_FREE_MIN * self.cache_policy.normal_bytes

    @property
    def has_backlog(self) -> bool:
        """Return whether a flush of entries is unfinished, or another one is already due (event loop)."""
        return self.is_flush_due or (self.flushing is not None and self.flushing.used > 0)

    def due_ratio(self) -> float:
        """Return the fill of the active write cache, which is 1 when its flush is due (any thread)."""
        return self.cache_policy.due_ratio(self.active.load_bytes)

    def rotate(self) -> bool:
        """Freeze all changes so far, and switch to the other write cache (event loop).

        Returns False if the previous frozen data has not been released. The caller must hold adds back until
        it is.
        """
        if self._frozen is not None:
            return False
        self._frozen = _Frozen(self.active, self._take_changes(), self.synced_bytes)
        self._rotated_bytes += self.active.used
        self.cache_policy.begin_flush(self.active.load_bytes, len(self.active.last_entry))
        self.flushing, self.active = self.active, self._spare
        return True

    def flush(self) -> None:
        """Make the frozen data durable (storage thread). A failed flush may be retried.

        Raises OSError or CorruptDataError. No data is lost then, but none may be treated as durable.
        """
        frozen = self._frozen
        if frozen is not None and not frozen.durable:
            with self.io.flushing() as steps:
                self._flush_overflow(steps)
                self._flush(frozen, steps)

    def _flush_overflow(self, steps: FlushSteps) -> None:
        while self.overflow.runs:
            if self._reloaded is None:
                unchanged = LedgerChanges(ShardedDict(), set(), set(), [])
                self._reloaded = _Frozen(self.overflow.load_oldest(self._pending_deletion), unchanged)
            self._flush(self._reloaded, steps)
            self.overflow.remove_oldest()
            self._reloaded = None

    def leave_in_journal(self) -> None:
        """Move the replayed entries to the overflow, after their flush has failed (replaying thread)."""
        assert self._frozen is not None
        cache = self.active if self.overflow.runs else self._frozen.cache
        self.read_cache.discard(b"", cache.last_entry)
        self.overflow.take(cache)
        self._frozen.entries, self._frozen.has_changes = None, True

    def _flush(self, frozen: _Frozen, steps: FlushSteps) -> None:
        # A long flush does not count as a hang while it completes steps.
        progress = self.thread.note_progress
        if frozen.entries is None:
            self._supersede_in_open_logs(frozen.ledgers.deleted)
            frozen.entries = self._write(frozen, steps)  # kept so that a retry does not write them again
            progress()
        keys, locations, sizes = frozen.entries
        deleted = frozen.ledgers.deleted
        batches = [slice(first, first + _STEP_KEYS) for first in range(0, len(keys) or 1, _STEP_KEYS)]
        try:
            if deleted:
                # Delete first, so that a ledger that was deleted and recreated keeps its new entries.
                self._locations.delete_ledgers(deleted, progress)
            for batch in batches:
                self._index(keys[batch], locations[batch], sizes[batch])
                frozen.indexed = min(batch.stop, len(keys))
        finally:  # afterwards, because a watcher that starts during these writes may read older locations
            for watcher in self._watchers.copy():
                watcher.add(deleted)
                watcher.add(frozen.cache.last_entry)
        self.read_cache.discard(b"", deleted)
        for batch in batches:
            packed = keys[batch].tobytes()
            self.read_cache.discard(packed, ())
            self.read_cache.add_locations(packed, locations[batch])
        if len(keys) or deleted:
            self._locations.sync()
            self.superseded.save()
            progress()
        if any(frozen.ledgers):
            self._ledgers.write(*frozen.ledgers, progress)
            self._ledgers.sync()
        frozen.has_changes |= len(keys) > 0 or any(frozen.ledgers)
        for some in split_between_ledgers(keys, _STEP_KEYS):
            doubtful = note_flushed(some, self.ledgers.parts, self._deleted, frozen.has_superseded)
            self.in_question.update([each.ledger_id for each in doubtful if each.identity is not None])
        # In `release`, 200,000 ledgers would block the loop for 40 ms.
        for part in filter(None, frozen.ledgers.changed.parts):
            part.clear()
        frozen.durable = True

    def _supersede_in_open_logs(self, deleted: Collection[int]) -> None:
        """Keep the records of deleted ledgers from counting as live again if these ledgers return."""
        for log_id, sizes in self.open_ledger_bytes().items() if deleted else ():
            self.superseded.raise_to(log_id, sizes.select(deleted))

    def _index(self, keys: Keys, locations: NDArray[np.int64], sizes: NDArray[np.int64]) -> None:
        """Store locations, and count the records that they supersede, which are taken to be as large."""
        flags = flag_repeated(keys, self.ledgers.parts, self._deleted)
        if 1 not in flags:
            self._locations.put(keys, locations, self.thread.note_progress)
            return
        repeated = np.frombuffer(flags, np.bool_)
        ledger_ids, entry_ids = keys[repeated].view(">i8").reshape(-1, 2).T.astype(np.int64)
        former = np.full(len(ledger_ids), NOT_INDEXED)
        with suppress(OSError, CorruptDataError):  # an unreadable index can still be written
            for first in range(0, len(former), _LOOKUP_KEYS):
                part = slice(first, first + _LOOKUP_KEYS)
                former[part] = self._locations.locate(ledger_ids[part], entry_ids[part])
                self.thread.note_progress()
        self._locations.put(keys, locations, self.thread.note_progress)
        moved = (former != NOT_INDEXED) & (former != locations[repeated])  # a retry finds its own locations
        self.superseded.add(former[moved] >> 32, ledger_ids[moved], sizes[repeated][moved])

    def _write(self, frozen: _Frozen, steps: FlushSteps) -> _Written:
        """Write the cache to synced entry logs."""
        cache = frozen.cache
        keys, positions, sizes = cache.sorted_records()
        frozen.has_superseded = int(sizes.sum()) < cache.used
        if self.journal_logs is not None:
            locations = self.journal_logs.locations(cache.placements, keys, positions, sizes)
            if locations is not None:  # the journal files that hold the entries become entry logs
                return keys, locations, sizes
        locations = self._writer.append(cache.view, keys, positions, sizes, steps, self.thread.note_progress)
        self._writer.force()
        if self.journal_logs is not None:
            self.journal_logs.drop_copied_pages(cache.placements)
        return keys, locations, sizes

    def release(self) -> bool:
        """Free the data that `flush` made durable, and return whether there was any (event loop).

        Its cache must no longer be in use.
        """
        frozen = self._frozen
        if frozen is None:
            return False
        assert frozen.durable, "release before a successful flush"
        frozen.cache.clear(self.cache_policy.reused_bytes(self.io.model))
        self._spare, self.flushing, self._frozen = frozen.cache, None, None
        self.cache_policy.end_flush(self.active.load_bytes)
        self.held_bytes = 0
        self._changes_are_durable()
        return frozen.has_changes

    # Entry logs, for garbage collection

    def closed_log_ids(self, *, ending: Collection[int] = ()) -> list[int] | None:
        """Return the logs that receive no more entries and are completely indexed (storage thread).

        Returns None if a flush wrote entries and then failed, so that the index is incomplete. The
        current log is closed first if its id is in `ending`. Raises OSError.
        """
        frozen = self._reloaded or self._frozen
        if frozen is not None and frozen.entries is not None and not frozen.durable:
            return None
        if ending and not self._writer.open_ledger_bytes().keys().isdisjoint(ending):
            self._writer.end_log()
        open_ids = self.journal_logs.log_ids if self.journal_logs else ()
        return [log_id for log_id in self._writer.closed_ids() if log_id not in open_ids]

    def open_ledger_bytes(self) -> dict[int, LedgerBytes]:
        """Return a snapshot of the ledgers in each log that still receives entries (storage thread)."""
        in_journals = self.journal_logs.open_ledger_bytes() if self.journal_logs else {}
        return self._writer.open_ledger_bytes() | in_journals

    def limit_logs(self, size_bytes_max: int) -> None:
        """Set the size at which the current entry log is rolled (any thread)."""
        self._writer.log_bytes_max = size_bytes_max

    def allocate_log_id(self) -> int:
        """Allocate an id for a compaction's output log (storage thread). Raises OSError."""
        return self._writer.allocate_id()

    def locations(self, keys: Sequence[bytes]) -> list[int | None]:
        """Return the indexed locations of these entries (any thread). Raises OSError, CorruptDataError."""
        return self._locations.get(keys)

    def locate(self, ledger_ids: NDArray[np.int64], entry_ids: NDArray[np.int64]) -> NDArray[np.int64]:
        """Return the indexed locations of many entries; see `LocationsIndex.locate` (any thread)."""
        return self._locations.locate(ledger_ids, entry_ids)

    def packed_locations(self, first: bytes, end: bytes | None, count_max: int) -> bytes:
        """Return consecutive records of the index; see `LocationsIndex.packed_records` (any thread)."""
        return self._locations.packed_records(first, end, count_max)

    @contextmanager
    def watch_locations(self) -> Iterator[LocationChanges]:
        """Record the changes that flushes make from now on, for `move_entries` (any thread)."""
        changes = LocationChanges()
        self._watchers.append(changes)
        try:
            yield changes
        finally:
            self._watchers.remove(changes)

    def move_entries(
        self,
        ledger_ids: NDArray[np.int64],
        entry_ids: NDArray[np.int64],
        locations: NDArray[np.int64],
        source_ids: Collection[int],
        changes: LocationChanges,
    ) -> None:
        """Point the index to new locations, which are durable after `sync_locations` (storage thread).

        An entry is skipped if the index no longer points into one of `source_ids`, which means that it was
        deleted or added again. `changes` must cover the time since the caller found the entries there. Raises
        OSError, CorruptDataError.
        """
        in_doubt = changes.may_affect(ledger_ids)
        is_moved = ~in_doubt
        if in_doubt.any():
            found = self._locations.locate(ledger_ids[in_doubt], entry_ids[in_doubt])
            is_moved[in_doubt] = np.isin(found >> 32, [*source_ids])
        keys = pack_keys(ledger_ids[is_moved], entry_ids[is_moved])
        try:
            self._locations.put(keys, locations[is_moved])
        finally:  # a failed write may have moved some
            self.read_cache.discard(keys.tobytes(), ())
            self._locations.has_garbage = True

    def sync_locations(self) -> None:
        """Make the new locations of moved entries durable (storage thread). Raises OSError."""
        self._locations.sync()

    @property
    def has_index_garbage(self) -> bool:
        """Return whether `compact_indexes` may free a significant amount of space (any thread)."""
        return self.estimated_entries >= _COMPACTED_ENTRIES_MIN and self._locations.has_garbage

    def rewritten_index_bytes_max(self) -> int:
        """Return about the most free space that `compact_indexes` needs (any thread). Raises OSError."""
        return self._locations.rewritten_bytes_max()

    def compact_indexes(self) -> Iterator[bool]:
        """Purge what was deleted or moved from both indexes, range by range (any thread).

        Yields True after each range but the last. Raises OSError, CorruptDataError.
        """
        ledger_ids = self.ledger_ids()
        slices = min(_COMPACTED_SLICES_MAX, self.estimated_entries // _SLICE_ENTRIES_MIN + 1)
        step = len(ledger_ids) // slices + 1
        bounds = [fmt.entry_key(ledger_id, 0) for ledger_id in ledger_ids[step::step].tolist()]
        self._locations.has_garbage = False  # first, because this compaction may miss later changes
        try:
            for first, end in pairwise([None, *bounds, None]):
                self._locations.compact(first, end)
                if end is not None:
                    yield True
            self._ledgers.compact()
        except (OSError, CorruptDataError):
            self._locations.has_garbage = True
            raise

    def delete_log(self, log_id: int) -> None:
        """Delete an entry log that the index no longer refers to (any thread). Raises OSError."""
        with suppress(FileNotFoundError):
            self._fs.unlink(self.directory / entry_log_format.file_name(log_id))
        self._reader.forget(log_id)
        self.corruption.forget_log(log_id)
        self.superseded.forget(log_id)

    def free_caches(self) -> None:
        """Free the caches of a closed directory, because other objects may still refer to it (event loop)."""
        for cache in (self.active, self._spare, self.flushing):
            if cache is not None:
                cache.abandon()
        self.flushing = self._frozen = self._reloaded = None
        self.read_cache = ReadCache(0)

    def close(self) -> None:
        """Wait for the threads, and close the entry logs. Unflushed entries are still in the journal."""
        self.io.leave()
        self.thread.shutdown()
        self.read_pool.shutdown(cancel_futures=True)
        self._writer.close()
        self._reader.close()
        if self.journal_logs:
            self.journal_logs.close()

"""Storage for one ledger directory and its indexes: caches, flushes, reads and ledger state.

Three kinds of thread use a directory, and each has a class of its own:

- The event loop calls `DirectoryStorage`, which owns the ledger states, the caches and the frozen data. It
  adds entries, reads them with `cached*`, and calls `rotate` and `release`.
- The threads of `read_pool` call `loader`, an `EntryLoader`, for whatever the caches do not have.
- The storage thread, `thread`, calls `flush`, which lends the frozen data to `flusher`, a `Flusher`. It also
  makes the garbage collector's changes to the entry logs and the locations.

The summary of each method here ends with the thread that may call it, in parentheses.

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
   ledgers that it has changed to `Flusher.watch_locations`, so that only their entries need that comparison.
6. The write batch that deletes a fenced ledger also writes its tombstone (see `tombstones`).

Source: upstream SingleDirectoryDbLedgerStorage.
"""

from collections.abc import Collection, Iterator
from contextlib import suppress
from itertools import pairwise, repeat, takewhile
from typing import cast

import numpy as np
from numpy.typing import NDArray

from bkctl.errors import CorruptDataError
from bkctl.formats import entry_log as entry_log_format
from bkctl.formats import index as fmt
from bkctl.formats.journal import RECORD_BYTES_MAX
from bkctl.runtime.histogram import Histogram
from bkctl.storage.cache_policy import CachePolicy
from bkctl.storage.corruption_reports import CorruptionReports
from bkctl.storage.device.directory_io import DirectoryIo
from bkctl.storage.device.scheduler import TURNS_MAX, Scheduler
from bkctl.storage.directory_files import DirectoryFiles, DirectorySettings
from bkctl.storage.disk_executor import NewPool
from bkctl.storage.entry_loader import EntryLoader
from bkctl.storage.flusher import Flusher, Frozen
from bkctl.storage.index.keys import pack_keys
from bkctl.storage.ledger_descriptor import Descriptor
from bkctl.storage.ledger_states import LedgerStates
from bkctl.storage.location_changes import LocationChanges
from bkctl.storage.prefetch import Prefetcher
from bkctl.storage.read_cache import ReadCache
from bkctl.storage.replay_overflow import ReplayOverflow
from bkctl.storage.superseded import SupersededBytes
from bkctl.storage.write_cache import ENTRY_OVERHEAD_BYTES, WriteCache

_COMPACTED_SLICES_MAX = 64  # the locations index is compacted in up to this many key ranges
_SLICE_ENTRIES_MIN = 4_000_000  # neighbouring ranges both rewrite the tables that they share
_COMPACTED_ENTRIES_MIN = 100_000  # a smaller index takes about 1 MiB
_RESUME_FREE_MIN = 0.005  # fraction of the normal write cache that must be free before paused adds resume

LedgerDescriptor = Descriptor["DirectoryStorage"]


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
        self.read_cache = ReadCache(settings.read_cache_bytes, settings.read_cache_bytes_max)
        halves = settings.write_cache_bytes // 2, settings.write_cache_bytes_max // 2
        self.active, self._spare = WriteCache(*halves), WriteCache(*halves)
        self.flushing: WriteCache | None = None
        half_bytes_max = min(self.active.capacity_max, self._spare.capacity_max)
        self.cache_policy = CachePolicy(settings.write_cache_bytes, 2 * half_bytes_max)
        self._rotated_bytes = 0
        self.overflow = ReplayOverflow(files.fs)
        self._frozen: Frozen | None = None
        self.superseded = SupersededBytes(files.fs, settings.ledger_dir)
        self.corruption = CorruptionReports()
        self.flush_errors: list[BaseException] = []  # the last two, since a flush succeeded
        self.write_cache_hits = 0  # in entries
        self.held_bytes = 0  # the part of the active cache's capacity that the running flush holds back
        self.io = DirectoryIo(scheduler or Scheduler(), self._backlog)
        self.prefetcher = Prefetcher(files.locations, files.reader, settings.read_ahead_count, self.io.model)
        self.loader = EntryLoader(self, files, settings.read_ahead_count)
        self.flusher = Flusher(self, files)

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
        """Return the durations of the syncs and write-backs of entry logs (any thread)."""
        return self._writer.syncs

    @property
    def synced_bytes(self) -> int:
        """Return the total size of the steps among those (any thread)."""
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
        return 0 if self.offline else self.read_cache.read_ahead + self.loader.read_ahead.chosen

    # Cached reads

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
        return None if self.is_deletion_pending(fmt.unpack_ledger_key(key)) else self.read_cache.get(key)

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

    def cached_entry_ids(self, ledger_id: int) -> list[int]:
        """Return the ledger's entry ids in the write caches (any thread)."""
        entry_ids = self.active.entry_ids(ledger_id)
        flushing = self.flushing
        if flushing is not None and ledger_id not in self._deleted:
            entry_ids += flushing.entry_ids(ledger_id)
        return entry_ids

    # Write caches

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

    @property
    def load_until_due_bytes(self) -> int:
        """Return how much the active cache's load can grow until a flush is due or adds wait (event loop)."""
        return min(self.cache_policy.due_bytes, self.fill_limit_bytes) - self.active.load_bytes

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

    def _backlog(self) -> float:
        return self.cache_policy.backlog(self.active.load_bytes)

    def rotate(self) -> bool:
        """Freeze all changes so far, and switch to the other write cache (event loop).

        Returns False if the previous frozen data has not been released. The caller must hold adds back until
        it is.
        """
        if self._frozen is not None:
            return False
        self._frozen = Frozen(self.active, self._take_changes(), self.synced_bytes)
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
            with self.io.flush.running():
                self.flusher.flush(frozen, self.io.flush)

    def leave_in_journal(self) -> None:
        """Move the replayed entries to the overflow, after their flush has failed (replaying thread)."""
        assert self._frozen is not None
        cache = self.active if self.overflow.runs else self._frozen.cache
        self.read_cache.discard(b"", cache.last_entry)
        self.overflow.take(cache)
        self._frozen.entries, self._frozen.has_changes = None, True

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
        frozen = self.flusher.reloaded or self._frozen
        if frozen is not None and frozen.entries is not None and not frozen.durable:
            return None
        if ending and not self._writer.open_ledger_bytes().keys().isdisjoint(ending):
            self._writer.end_log()
        open_ids = self.journal_logs.log_ids if self.journal_logs else ()
        return [log_id for log_id in self._writer.closed_ids() if log_id not in open_ids]

    def limit_logs(self, size_bytes_max: int) -> None:
        """Set the size at which the current entry log is rolled (any thread)."""
        self._writer.log_bytes_max = size_bytes_max

    def allocate_log_id(self) -> int:
        """Allocate an id for a compaction's output log (storage thread). Raises OSError."""
        return self._writer.allocate_id()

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
        except OSError, CorruptDataError:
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
        self.flushing = self._frozen = self.flusher.reloaded = None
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

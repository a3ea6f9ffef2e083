"""Entry log compaction: copies the live entries of old logs to a new log, then deletes the old ones.

    copy to `<d>.log.compacting`  ->  seal, fsync  ->  link `<d>.log.<s>.compacted` for each source s
      ->  link `<d>.log`, sync the directory  ->  point the index to the new log, sync it
      ->  unlink the markers  ->  delete the sources

On a file system without hard links, the new log is renamed directly to `<d>.log`. The markers only save work:
after a crash without markers, the next compaction copies the sources again.

Invariants:

1. A source is deleted only after the index has durably stopped pointing into it (upstream issue 1534), so a
   crash at any step leaves every entry at its old or its new location. Crash recovery deletes `.compacting`
   files, and updates the index for each `.compacted` marker. A leftover source is compacted again, and then
   has no live entries.
2. An entry is live if the index points to exactly its location. The index is updated only for entries that it
   still locates in a source, so an entry that was added again or deleted in the meantime is not touched.
3. A source is corrupt if it cannot be read to its end, or if digests or the index contradict it (see
   `source_check`). It is then kept, and the new log holds none of its entries.
4. A log is deleted unread only if its ledgers map has a checksum and lists no stored ledger.
5. A corrupt log is rewritten after the scrubber has repaired its entries. Its records cannot be trusted to
   lead to each other, so the index alone decides what is copied, and one corrupt entry keeps the log.
6. In all these cases, a record that the index cannot account for keeps its log; see `unindexed`.
7. If the index is in another directory, each may go back in time without the other. A compaction then yields
   before the index relies on the new log, and before a deletion relies on the index. Its caller commits the
   labels at these points; see `server.directories.labels`.

A compaction is a generator that yields after each step; see `steps`. Its caller can collect other logs in
between. Any ledger may be deleted meanwhile.

Several sources are merged into one log, so that small files do not accumulate over the years. All ids in file
names are hexadecimal. (Upstream's recovery parses one of them as decimal, and then misses its log.)

Source: upstream TransactionalEntryLogCompactor. Upstream compacts one log at a time, and by default not
transactionally.
"""

import errno
import logging
import re
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from functools import cache, partial
from itertools import chain, filterfalse
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from bkctl.errors import CorruptDataError
from bkctl.formats import entry_log as fmt
from bkctl.formats import index as index_format
from bkctl.formats.entry_log import ScannedEntry
from bkctl.formats.record_scan import has_crc
from bkctl.formats.superseded import ALL_LEDGERS
from bkctl.storage.device.scheduler import STEP_BYTES_MAX
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.fs import Fs, open_file, size_of, suppress_errno
from bkctl.storage.gc.copier import Copier, sync_and_learn
from bkctl.storage.gc.log_usage import (
    MAP_COST_BYTES,
    EntryLogUsage,
    Scan,
    has_map_checksum,
    read_header,
    read_log,
    scan_log,
    scan_metadata,
    trusted_ledgers_map,
)
from bkctl.storage.gc.output_log import OutputLog, Placed, drop_behind
from bkctl.storage.gc.piece_tables import TABLES_BYTES_MAX
from bkctl.storage.gc.records import BATCH_BYTES, ENTRY_COST_BYTES, Records
from bkctl.storage.gc.sort_buffer import sort_bytes
from bkctl.storage.gc.source_check import SourceCheck, accounts_for, detect_digest, find_stray_entry
from bkctl.storage.gc.source_locator import Lookup, SourceLocator
from bkctl.storage.gc.steps import Copied, Next, StepMeter, Steps, on_storage_thread
from bkctl.storage.gc.unindexed import UnindexedRecords
from bkctl.storage.index.keys import entry_keys
from bkctl.storage.location_changes import LocationChanges
from bkctl.storage.scrub.index_search import pages_of
from bkctl.storage.scrub.uncached import UncachedEntryReader
from bkctl.storage.sparse import punched_bytes

log = logging.getLogger(__name__)

_REWRITTEN_ENTRIES_MAX = 256  # per batch; a rewrite reads each of them from the disk
_REWRITTEN_BYTES_MAX = 1 << 20

# If flushes follow each other without a gap, a single batch of index updates between them would never finish.
_MOVE_SHARE = 1 / 8  # of the time for which the updates have waited for the storage thread
_MOVE_S_MAX = 0.25
_MOVED_ENTRY_BYTES = 32  # in the write-ahead log of the index

# Hard links are unsupported, or a file has too many of them.
_NO_LINKS = frozenset((errno.EPERM, errno.EOPNOTSUPP, errno.ENOSYS, errno.EMLINK))

_COMPACTED = re.compile(r"([0-9a-f]{1,8})\.log\.([0-9a-f]{1,8})\.compacted")
_COMPACTING = re.compile(r"[0-9a-f]{1,8}\.log\.compacting")


@dataclass(slots=True)
class Limits:
    """The bounds of a compaction's steps, and of the memory of `sort_buffer` and `piece_tables`."""

    step_bytes_max: int = STEP_BYTES_MAX
    sort_bytes_max: int = 0
    tables_bytes_max: int = TABLES_BYTES_MAX


@dataclass(slots=True)
class CompactionResult:
    """The result of one compaction. `damaged` maps each corrupt source, which was kept, to the reason."""

    log_id: int | None = None  # the new log; None if no entry was live
    copied_entries: int = 0
    copied_bytes: int = 0
    reclaimed_bytes: int = 0  # the space of the source files minus the size of the new log
    deleted_ids: list[int] = field(default_factory=list)
    damaged: dict[int, str] = field(default_factory=dict)


class Compactor:
    """Compacts the entry logs of one directory, on the GC thread.

    `check` is called between batches, and may raise to abort the work.
    `outputs` holds the ids of the new logs of unfinished compactions.
    """

    def __init__(
        self,
        directory: Path,
        fs: Fs,
        storage: DirectoryStorage,
        usage: EntryLogUsage,
        check: Callable[[], None],
        unindexed: UnindexedRecords,
        *,
        separate_index: bool,
        limits: Limits,
    ) -> None:
        self._limits = limits
        self._separate_index = separate_index
        self._unindexed = unindexed
        self._directory = directory
        self._fs = fs
        self._storage = storage
        self._usage = usage
        self._check = check
        self._unsynced_moves = StepMeter(self.step_bytes, check=lambda: None)
        self.outputs: set[int] = set()

    def step_bytes(self) -> int:
        """Return the size of the next step."""
        return min(self._storage.io.step_bytes(), self._limits.step_bytes_max)

    def _sort_bytes(self, ledgers: int) -> int:
        """Return the size of the sort buffer. Large steps on a fast device save its two copies."""
        io = self._storage.io
        if io.model.is_fast and io.may_hurry() and self.step_bytes() > BATCH_BYTES:
            return 0
        return sort_bytes(io.model, ledgers, self._limits.sort_bytes_max)

    def in_steps[Result](self, scan: Scan[Result]) -> Steps[Result]:
        """Run a scan in steps of the size that suits the device."""
        return StepMeter(self.step_bytes, self._check).run(scan)

    def recover(self) -> Steps[None]:
        """Finish or discard compactions that a crash or pause interrupted. None may be running.

        Raises OSError, CorruptDataError.
        """
        names = self._fs.listdir(self._directory)
        for name in filter(_COMPACTING.fullmatch, names):
            self._fs.unlink(self._directory / name)
        sources: dict[int, list[int]] = {}
        for match in filter(None, map(_COMPACTED.fullmatch, names)):
            sources.setdefault(int(match[1], 16), []).append(int(match[2], 16))
        for log_id, source_ids in sources.items():
            path = self._directory / fmt.file_name(log_id)
            if not self._fs.exists(path):
                self._link_or_rename(self._directory / fmt.compacted_name(log_id, source_ids[0]), path)
            self._fs.fsync_dir(self._directory)
            unknown = LocationChanges(is_complete=False)
            for batches in self._readable_entries(log_id):
                yield from self._move(log_id, source_ids, iter(batches), unknown)
            yield from self.sync_locations()
            self._note_moved(log_id, () if log_id in self._usage.damaged else source_ids)
            self._unlink_markers(log_id, source_ids)
            # The sources are kept. The next compaction deletes them if they have no live entries.

    def compact(self, source_ids: Sequence[int]) -> Steps[CompactionResult]:
        """Copy the live entries of these closed logs to a new log, and delete the sources.

        Closing the generator aborts the compaction, and so does an exception from `check`.

        Raises:
            OSError: A write failed. No data is lost, and `recover` cleans up.
            CorruptDataError: The index or the new log cannot be read.
        """
        live_ledgers = yield from self.in_steps(self._count_live_ledgers(source_ids))
        if not live_ledgers:
            return CompactionResult()
        return (yield from self._replace(live_ledgers, self._copy_live_entries))

    def _count_live_ledgers(self, source_ids: Sequence[int]) -> Scan[dict[int, int]]:
        """Return the number of each log's live ledgers, but omit the logs that must be kept anyway."""
        counts = {}
        for log_id in source_ids:
            path = self._directory / fmt.file_name(log_id)
            ledger_ids: Collection[int] = ()
            with suppress(CorruptDataError, OSError):  # the copy reports it
                ledger_ids = (yield from scan_metadata(self._fs, path, log_id)).ledger_bytes
            deleted = [*filterfalse(self._storage.is_stored, ledger_ids)]
            if not self._unindexed.keep_for(log_id, deleted):
                counts[log_id] = len(ledger_ids) - len(deleted)
            yield MAP_COST_BYTES
        return counts

    def rewrite(self, source: int) -> Steps[CompactionResult]:
        """Replace a corrupt closed log by a log of its indexed entries. Raises as `compact`."""
        if (yield from self._keep_after_full_search(source)):
            return CompactionResult()
        # The index yields the entries in order, so they need no more sorting than those of one ledger.
        return (yield from self._replace({source: 1}, self._copy_indexed_entries))

    def _keep_after_full_search(self, log_id: int) -> Steps[bool]:
        """Search a log whose size fields may be corrupt for unindexed records. Return whether it is kept."""
        found = yield from self.in_steps(self._unindexed.ledgers_in_corrupt_log(log_id))
        return self._unindexed.keep_for(log_id, found)

    def _replace(self, live_ledgers: Mapping[int, int], copy_from: "_CopyFrom") -> Steps[CompactionResult]:
        done = CompactionResult()
        log_id = yield from on_storage_thread(self._storage.thread, lambda _: self._storage.allocate_log_id())
        self.outputs.add(log_id)
        try:
            with self._storage.flusher.watch_locations() as changes:
                with closing(OutputLog(self._fs, self._directory / fmt.compacting_name(log_id))) as copy:
                    sources = yield from self._write_output(log_id, copy, live_ledgers, copy_from, done)
                if done.log_id is not None:
                    if self._separate_index:
                        yield Next.NEEDS_LABELS
                    yield from self._move(log_id, sources, copy.placed(), changes)
            # Also without a move, because a concurrent deletion may have made the sources dead.
            yield from self.sync_locations()
            if done.log_id is not None:
                self._note_moved(log_id, sources)
                self._unlink_markers(log_id, sources)
            self._unlink(self._directory / fmt.compacting_name(log_id))
            if sources and self._separate_index:
                yield Next.NEEDS_LABELS
        finally:
            self.outputs.remove(log_id)
        for source in sources:
            done.reclaimed_bytes += self._delete(source)
            done.deleted_ids.append(source)
        self._storage.superseded.save()
        done.reclaimed_bytes -= done.copied_bytes
        return done

    def _write_output(
        self,
        log_id: int,
        copy: OutputLog,
        live_ledgers: Mapping[int, int],
        copy_from: "_CopyFrom",
        done: CompactionResult,
    ) -> Steps[list[int]]:
        """Write and publish the new log, unless it is empty. Return the sources that it replaces."""
        sources, io = [], self._storage.io
        if not io.model.is_measured:
            sync_and_learn(copy, io)  # the header alone shows the cost of an operation
        for source, ledgers in live_ledgers.items():
            start, to_sort = copy.position, partial(self._sort_bytes, ledgers)
            copier = Copier(copy, io, step_bytes=self.step_bytes, sort_bytes=to_sort, check=self._check)
            if (yield from copy_from(source, copier, done)):
                sources.append(source)
            else:
                copy.discard_from(start)
        if copy.entries:
            copy.finish()
            self._publish(log_id, sources)
            self._storage.corruption.note_compaction(sources, log_id)
            done.log_id = log_id
            done.copied_entries, done.copied_bytes = copy.entries, copy.position - fmt.FIRST_POSITION
        return sources

    def delete_dead(self, log_id: int) -> Steps[int]:
        """Delete a log whose ledgers have all been deleted. Return its space, or 0 if it is kept.

        Raises as `compact`.
        """
        if (yield from self._is_dead(log_id)):
            return self._delete(log_id)
        if log_id in self._usage.damaged or log_id in self._unindexed.kept:
            return 0
        return (yield from self.compact([log_id])).reclaimed_bytes

    def _is_dead(self, log_id: int) -> Steps[bool]:
        """Return whether the log's map, confirmed by a checksum, a scan or the index, shows no live entry."""
        path, is_stored = self._directory / fmt.file_name(log_id), self._storage.is_stored
        mapped = trusted_ledgers_map(self._fs, path)
        if mapped is None or any(map(is_stored, mapped)) or self._unindexed.keep_for(log_id, mapped):
            return False
        if has_map_checksum(self._fs, path):
            return True
        scanned_bytes, meter = Counter[int](), StepMeter(self.step_bytes, self._check)
        with suppress(CorruptDataError):  # an incomplete scan fails `accounts_for` below
            for records in batches_of(self._fs, path):
                scanned_bytes.update(records.ledger_bytes())
                if meter.add(records.cost_bytes):
                    yield Copied()
        confirmed = accounts_for(scanned_bytes, mapped) and not any(map(is_stored, scanned_bytes))
        if not confirmed and (yield from self.in_steps(find_stray_entry(self._storage, log_id, None, ()))):
            return False
        if self._unindexed.keep_for(log_id, scanned_bytes):
            return False
        return confirmed or not (yield from self._keep_after_full_search(log_id))

    def _delete(self, log_id: int) -> int:
        path = self._directory / fmt.file_name(log_id)
        size_bytes = size_of(self._fs, path) - punched_bytes(self._fs, path)
        self._usage.forget(log_id)
        self._storage.delete_log(log_id)
        self._fs.fsync_dir(self._directory)
        return size_bytes

    def _copy_live_entries(self, source: int, copier: Copier, done: CompactionResult) -> Steps[bool]:
        """Copy the live entries of a source. Return False if it must be kept."""

        def copy(records: Records, is_alive: NDArray[np.bool_]) -> Steps[None]:
            return copier.add(records.select(is_alive), records.cost_bytes)

        batches = batches_of(self._fs, self._directory / fmt.file_name(source))
        lookups = SourceLocator(self._storage).look_ahead(batches, self.step_bytes)
        if (yield from self.examine(source, lookups, copy)):
            yield from copier.finish()
            return True
        if source in self._usage.damaged:
            done.damaged[source] = self._usage.damaged[source]
        return False

    def examine(
        self,
        source: int,
        lookups: Iterator[Lookup],
        take: Callable[[Records, NDArray[np.bool_]], Steps[None]],
    ) -> Steps[SourceCheck | None]:
        """Pass each batch of a closed log to `take`, with the mask of its live records.

        Returns:
            The finished check if everything else may be discarded, or None if the log is corrupt or kept.
        """
        path, has_holes = self._directory / fmt.file_name(source), False
        with suppress(OSError):  # the scan reports it
            has_holes = read_header(self._fs, path).hole_bytes > 0
        check, unindexed = SourceCheck(source, has_holes=has_holes), set[int]()
        while True:
            try:
                lookup = next(lookups, None)
            except (CorruptDataError, OSError) as exc:
                self.mark_corrupt(source, str(exc))
                return None
            if lookup is None:
                break
            records, locations = lookup[0], lookup[1]()
            ids, unrepaired = (records.ledger_ids, records.entry_ids), self._storage.corruption.unrepaired
            if unrepaired and not unrepaired.keys().isdisjoint(entry_keys(*ids)):
                self.mark_corrupt(source, "it has entries that must be repaired first")
                return None
            check.add(records, is_alive := records.are_at(source, locations))
            if not is_alive.all():
                # The scan continues, because these ledgers may be cleared before it ends.
                unindexed |= self._unindexed.ledgers_among(source, records, locations)
            yield from take(records, is_alive)
        mapped = trusted_ledgers_map(self._fs, path)
        corruption = yield from self.in_steps(check.damage(self._storage, mapped))
        if corruption:
            self.mark_corrupt(source, corruption)
            return None
        unindexed.update(filterfalse(self._storage.is_stored, check.lacking(mapped)))
        if self._unindexed.keep_for(source, unindexed):
            return None
        if check.is_complete(self._storage, mapped) or not (yield from self._keep_after_full_search(source)):
            return check
        return None

    def _copy_indexed_entries(self, source: int, copier: Copier, done: CompactionResult) -> Steps[bool]:
        """Copy the entries that the index locates in a source. Return False if one of them is corrupt."""
        try:
            for records in self._indexed_entries(source):
                yield from copier.add(records, self.step_bytes())  # its reads are scattered
            yield from copier.finish()
        except CorruptDataError as error:
            done.damaged[source] = str(error)
            self._usage.mark_corrupt(source, str(error))
            return False
        return source not in self._storage.corruption.unrepaired.copy().values()

    def _indexed_entries(self, source: int) -> Iterator[Records]:
        """Yield batches of what the index locates in a log. Raises CorruptDataError at a corrupt entry."""
        path, ledger_ids = self._directory / fmt.file_name(source), None
        with suppress(OSError):  # without a proven ledgers map, the whole index is searched
            ledger_ids = trusted_ledgers_map(self._fs, path) if has_map_checksum(self._fs, path) else None
        reader = UncachedEntryReader(self._directory, self._fs)
        digest_of = cache(partial(detect_digest, self._storage))
        for page in pages_of(self._storage, ledger_ids):
            self._check()
            here = page.locations >> 32 == source
            entries, size_bytes = list[ScannedEntry](), 0
            for key, location in zip(page.select(here), page.locations[here].tolist(), strict=True):
                ledger_id, entry_id = index_format.unpack_entry_key(key)
                try:
                    entry = reader.read(key, location)
                    if not has_crc(entry) and digest_of(ledger_id) is not None:
                        raise CorruptDataError(
                            f"entry {entry_id} of ledger {ledger_id} does not match its digest"
                        )
                except CorruptDataError:
                    self._storage.corruption.report_entry(key)
                    raise
                entries.append(ScannedEntry(ledger_id, entry_id, location & 0xFFFF_FFFF, entry))
                size_bytes += len(entry)
                if len(entries) >= _REWRITTEN_ENTRIES_MAX or size_bytes >= _REWRITTEN_BYTES_MAX:
                    yield Records.of_entries(entries)
                    entries, size_bytes = [], 0
            yield Records.of_entries(entries)

    def mark_corrupt(self, source: int, corruption: str) -> None:
        """Exclude a log from garbage collection, and report it to the scrubber. Raises OSError."""
        self._usage.mark_corrupt(source, corruption)  # first, because it raises if the directory is at fault
        self._storage.corruption.report_log(source)
        log.error(
            "%s is corrupt and is not compacted: %s", self._directory / fmt.file_name(source), corruption
        )

    def _publish(self, log_id: int, sources: Collection[int]) -> None:
        """Link the finished log under its final name, after the markers that identify its sources."""
        compacting = self._directory / fmt.compacting_name(log_id)
        unmarked = set(sources)
        with suppress_errno(_NO_LINKS):
            for source in sources:
                self._fs.link(compacting, self._directory / fmt.compacted_name(log_id, source))
                unmarked.remove(source)
        if unmarked:  # after an interruption, only their compaction can find out which of them are garbage
            self._storage.superseded.add_whole([log_id, *unmarked])
        self._link_or_rename(compacting, self._directory / fmt.file_name(log_id))
        self._fs.fsync_dir(self._directory)

    def _link_or_rename(self, old: Path, new: Path) -> None:
        with suppress_errno(_NO_LINKS):
            self._fs.link(old, new)
            return
        self._fs.rename(old, new)

    def _readable_entries(self, log_id: int) -> Iterator[list[Placed]]:
        """Yield each step's entries of an output log, up to any corruption. The sources hold the rest."""
        batches, meter = list[Placed](), StepMeter(self.step_bytes, self._check)
        try:
            for records in batches_of(self._fs, self._directory / fmt.file_name(log_id)):
                batches.append(Placed(records.ledger_ids, records.entry_ids, records.positions))
                if meter.add(records.cost_bytes):
                    yield batches
                    batches = []
        except CorruptDataError as error:
            self._usage.mark_corrupt(log_id, str(error))
        yield batches

    def _move(
        self, log_id: int, source_ids: Collection[int], batches: Iterator[Placed], changes: LocationChanges
    ) -> Steps[None]:
        """Point the index from the entries in the sources to their copies in `log_id`. A sync must follow."""
        storage = self._storage

        def move(first: Placed, waited_s: float) -> None:
            end_s = time.monotonic() + min(_MOVE_SHARE * waited_s, _MOVE_S_MAX)
            hurries = storage.io.model.is_fast and storage.io.may_hurry()
            spare_entries = self.step_bytes() // ENTRY_COST_BYTES if hurries else 0
            for ledger_ids, entry_ids, positions in chain([first], batches):
                storage.move_entries(ledger_ids, entry_ids, log_id << 32 | positions, source_ids, changes)
                if self._unsynced_moves.add(_MOVED_ENTRY_BYTES * len(positions)):
                    storage.sync_locations()
                spare_entries -= len(positions)
                if spare_entries <= 0 and time.monotonic() >= end_s:
                    return

        for batch in batches:
            self._check()
            yield from on_storage_thread(storage.thread, partial(move, batch))

    def sync_locations(self) -> Steps[None]:
        """Make the locations that the index has now durable."""
        self._unsynced_moves.reset()
        return on_storage_thread(self._storage.thread, lambda _: self._storage.sync_locations())

    def _note_moved(self, log_id: int, sources: Collection[int]) -> None:
        """Count the sources as garbage instead of their new log, in case they outlast this compaction."""
        self._storage.superseded.forget(log_id, [ALL_LEDGERS])
        self._storage.superseded.add_whole(sources)

    def _unlink_markers(self, log_id: int, sources: Collection[int]) -> None:
        for source in sources:
            self._unlink(self._directory / fmt.compacted_name(log_id, source))
        self._fs.fsync_dir(self._directory)

    def _unlink(self, path: Path) -> None:
        with suppress(FileNotFoundError):
            self._fs.unlink(path)


_CopyFrom = Callable[[int, Copier, CompactionResult], Steps[bool]]


def batches_of(fs: Fs, path: Path) -> Iterator[Records]:
    """Yield the entries of a log in batches. Raises as `scan_log`."""
    cached_from = 0
    with open_file(fs, path) as fd:
        for records in scan_log(partial(read_log, fs, fd), fs.size(fd)):
            yield records
            cached_from = drop_behind(fs, fd, cached_from, int(records.positions[-1]))

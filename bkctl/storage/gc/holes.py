"""Frees the dead records of a sealed entry log in place, without copying or changing the index.

    find the pieces  ->  sync the index  ->  await the reads  ->  announce the holes in the header, sync
      ->  write the heads of the fillers, sync  ->  punch their insides

Invariants:

1. A record is replaced only if a compaction or the deletion of its log could discard it. Its ledger is known
   from the flush that wrote it, or else from the check of a compaction (`Compactor.examine`). The index that
   makes it dead is durable first. A separate index needs a commit of the labels too.
2. No read that may have looked up such a record is still running, because it would return zeros.
3. The header announces a filler durably before it is written, so that a reader can tell it from corruption.
4. A head is written and synced before its hole, because upstream's scans end at zeros, and its compactors
   then drop the remaining entries. That is repeated for a head that seems to be there, since a failed sync
   leaves it only in the page cache.
5. A file with a second name is never changed, because that may be a journal or a backup.

After a crash, a filler may lack its hole. Its blocks then still count as garbage, so it is punched later.

Source: none. Upstream only copies.
"""

import math
import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial

import numpy as np
from numpy.typing import NDArray

from bkctl.errors import CorruptDataError
from bkctl.formats import entry_log as fmt
from bkctl.storage.device.model import PROBE_BYTES
from bkctl.storage.directory_storage import DirectoryStorage
from bkctl.storage.fs import Fs, is_disk_full, open_file
from bkctl.storage.gc import pieces as layout
from bkctl.storage.gc.compaction import Compactor, batches_of
from bkctl.storage.gc.log_usage import EntryLogUsage, LogUsage, read_log, read_map
from bkctl.storage.gc.piece_tables import PieceTables
from bkctl.storage.gc.pieces import DEAD, Filler, PieceFinder, Pieces
from bkctl.storage.gc.records import Records
from bkctl.storage.gc.source_locator import Lookup, SourceLocator
from bkctl.storage.gc.steps import Copied, Next, StepMeter, Steps
from bkctl.storage.gc.unindexed import UnindexedRecords
from bkctl.storage.index.keys import NOT_INDEXED
from bkctl.storage.scrub.uncached import is_bad_data
from bkctl.storage.sparse import punched_bytes

NEW_SHARE_MIN = 0.01  # of a log; less garbage is not worth a scan
_SCATTERED_COST_BYTES = 64 << 10  # what a head or a small hole counts towards a step
_LARGE_SHARE_MIN = 0.25  # of the live bytes; further scans of a more scattered log would only delay its copy
_EXTENTS_SHARE = 1 / 128  # of a file's space, at most, is the file system's list of its extents
_PROBES = 3


class _BadLogError(Exception):
    """The disk has rejected a change of a log, which was reported as corrupt."""


class HolePuncher:
    """Punches holes into the logs of one directory, on the GC thread."""

    def __init__(
        self,
        fs: Fs,
        storage: DirectoryStorage,
        usage: EntryLogUsage,
        unindexed: UnindexedRecords,
        compactor: Compactor,
        tables: PieceTables,
        check: Callable[[], None],
        *,
        separate_index: bool,
    ) -> None:
        self._fs = fs
        self._storage = storage
        self._usage = usage
        self._unindexed = unindexed
        self._compactor = compactor
        self._tables = tables
        self._check = check
        self._separate_index = separate_index
        self._is_supported: bool | None = None  # by the file system; unknown before the first attempt
        self._left_bytes: dict[int, float] = {}  # the garbage that the last attempt has left in each log
        self._log_ids: set[int] = set()  # at the last `forget_deleted`

    def forget_deleted(self) -> None:
        """Drop what is known about the logs that no longer exist."""
        before, self._log_ids = self._log_ids, set(self._usage.logs)
        for log_id in before - self._log_ids:
            self._left_bytes.pop(log_id, None)
            self._tables.drop(log_id)

    def needs_scan(self, log_id: int, usage: LogUsage) -> bool:
        """Return whether `punch` would read an intact log (any thread)."""
        return not self._tables.knows(log_id, trusts_flushes=not _has_duplicates(usage))

    def is_worthwhile(self, log_id: int, usage: LogUsage) -> bool:
        """Return whether a log with this usage has enough garbage that no attempt has seen.

        The garbage that an attempt has left must first double. A log of small pieces is tried only once.
        """
        left_bytes = self._left_bytes.get(log_id, 0)
        needed_bytes = max(self._hole_bytes_min, NEW_SHARE_MIN * usage.total_bytes, left_bytes)
        is_corrupt = log_id in self._storage.corruption.corrupt_logs or log_id in self._usage.damaged
        return not is_corrupt and usage.garbage_bytes - left_bytes >= needed_bytes

    @property
    def _hole_bytes_min(self) -> float:
        return math.inf if self._is_supported is False else layout.hole_bytes_min(self._storage.io.model)

    def punch(self, log_id: int) -> Steps[int]:
        """Free the large dead runs of a closed log, and return their size. No compaction may have the log.

        Closing the generator aborts the work, and so does an exception from `check`.

        Raises:
            OSError: The disk is full or has failed. No data is lost, and later work frees the log.
            CorruptDataError: The index cannot be read.
        """
        path, usage = self._storage.directory / fmt.file_name(log_id), self._usage.logs[log_id]
        before_bytes = punched_bytes(self._fs, path)
        try:
            with suppress(PermissionError, _BadLogError), open_file(self._fs, path, os.O_RDWR) as fd:
                yield from self._punch(log_id, fd, usage)
        except OSError as error:
            if not is_disk_full(error):  # it may last, and must not keep the log from being compacted
                self._left_bytes[log_id] = math.inf
            raise
        finally:
            self._usage.note_holes(log_id)
        size_bytes = max(0, punched_bytes(self._fs, path) - before_bytes)
        if log_id not in self._unindexed.kept and self._left_bytes.get(log_id) != math.inf:
            self._left_bytes[log_id] = max(0, usage.garbage_bytes - size_bytes)
        return size_bytes

    def _punch(self, log_id: int, fd: int, usage: LogUsage) -> Steps[None]:
        fs = self._fs
        if fs.link_count(fd) != 1:
            return
        read = partial(read_log, fs, fd)
        try:
            header, mapped, checksum = read_map(read, fs.size(fd))
            finder = PieceFinder(read, header.ledgers_map_offset)
            was_journal = fmt.unpack_filler(read(fmt.FIRST_POSITION, fmt.FILLER_BYTES)) > 0
        except CorruptDataError:  # without a map, no reader could tell a hole from a loss
            return
        if self._is_supported is None:
            with self._reporting_corruption(log_id):
                self._probe(fd)
        if self._hole_bytes_min == math.inf:
            return
        if self._unindexed.keep_for(log_id, (i for i in mapped if not self._storage.is_stored(i))):
            return
        repeats, has_duplicates = False, was_journal or _has_duplicates(usage)
        pieces = self._tables.get(
            log_id, trusts_flushes=not has_duplicates and header.map_checksum is not None
        )
        if pieces is None:
            lookups = self._lookups(log_id, uses_index=has_duplicates)
            meter = StepMeter(self._compactor.step_bytes, self._check)
            check = yield from self._compactor.examine(log_id, lookups, partial(_take, finder, meter))
            if check is None or not (header.hole_bytes or check.confirms(mapped)):
                return
            pieces = finder.finish()
            repeats = self._lacks_holes(fd, pieces)
        if not self._release_deleted(log_id, pieces):
            return
        if fillers := layout.plan_fillers(pieces, self._hole_bytes_min, repeats=repeats):
            known_bytes, pieces = layout.filler_bytes(pieces), layout.with_fillers(pieces, fillers)
            # The pieces omit a hole that follows the padding of direct I/O.
            hole_bytes = max(0, header.hole_bytes - known_bytes) + layout.filler_bytes(pieces)
            announcement = fmt.pack_holes(checksum, min(hole_bytes, header.ledgers_map_offset))
            yield from self._settle_index()
            self._tables.drop(log_id)
            with self._reporting_corruption(log_id):
                if not (yield from self._replace(fd, announcement, fillers)):
                    return
        if layout.large_live_bytes(pieces, self._hole_bytes_min) >= _LARGE_SHARE_MIN * usage.live_bytes:
            self._tables.keep(log_id, pieces)
        else:
            self._tables.drop(log_id)
            self._left_bytes[log_id] = math.inf

    def _lacks_holes(self, fd: int, pieces: Pieces) -> bool:
        """Return whether a crash or a copy has left the inside of some fillers allocated."""
        hole_bytes = sum(layout.freed_bytes(*span) for span in layout.punched_spans(pieces))
        data_bytes = self._fs.size(fd) - hole_bytes
        return (
            self._fs.allocated_bytes(fd) - data_bytes >= layout.HOLE_BYTES_MIN + _EXTENTS_SHARE * data_bytes
        )

    @contextmanager
    def _reporting_corruption(self, log_id: int) -> Iterator[None]:
        """Have the scrub read a log after an I/O error, because live entries share the changed blocks."""
        try:
            yield
        except OSError as error:
            if not is_bad_data(error):
                raise
            self._compactor.mark_corrupt(log_id, f"a hole cannot be punched: {error.strerror}")
            raise _BadLogError from error

    def _probe(self, fd: int) -> None:
        """Find out whether the file system has holes, and whether the device seeks. This changes no byte."""
        fs, io = self._fs, self._storage.io
        is_supported = fs.punch_hole(fd, fs.size(fd), layout.BLOCK_BYTES)
        for _ in range(_PROBES if is_supported and not io.model.is_measured else 0):  # as on an idle bookie
            fs.write(fd, fs.read(fd, fmt.FIELDS_END, 0), 0)
            began_s = time.monotonic()
            fs.fdatasync(fd)
            io.note_compaction_sync(PROBE_BYTES, began_s)
        self._is_supported = is_supported

    def _lookups(self, log_id: int, *, uses_index: bool) -> Iterator[Lookup]:
        """Scan a log. Without the index, every record of a stored ledger counts as live."""
        storage = self._storage
        batches = batches_of(self._fs, storage.directory / fmt.file_name(log_id))
        if uses_index:
            return SourceLocator(storage).look_ahead(batches, self._compactor.step_bytes)

        def locate(records: Records) -> NDArray[np.int64]:
            ledger_ids, numbers = np.unique(records.ledger_ids, return_inverse=True)
            is_stored = np.array([*map(storage.is_stored, ledger_ids.tolist())])[numbers]
            return np.where(is_stored, log_id << 32 | records.positions, NOT_INDEXED)

        return ((records, partial(locate, records)) for records in batches)

    def _release_deleted(self, log_id: int, pieces: Pieces) -> bool:
        """Mark the pieces of deleted ledgers as dead. Return False if the log is kept for one of them."""
        owners = pieces["owner"]
        deleted = [
            each for each in np.unique(owners[owners >= 0]).tolist() if not self._storage.is_stored(each)
        ]
        if self._unindexed.keep_for(log_id, deleted):
            return False
        owners[np.isin(owners, deleted)] = DEAD
        return True

    def _settle_index(self) -> Steps[None]:
        """Wait until neither a restart nor a running read can use a location that the index has dropped."""
        yield from self._compactor.sync_locations()
        if self._separate_index:
            yield Next.NEEDS_LABELS
        yield Next.AWAITS_READS

    def _replace(self, fd: int, announcement: tuple[bytes, int], fillers: list[Filler]) -> Steps[bool]:
        """Write and punch the fillers. Return False if the file has got a second name meanwhile."""
        fs, meter = self._fs, StepMeter(self._compactor.step_bytes, self._check)
        if fs.link_count(fd) != 1:
            return False
        fs.write(fd, *announcement)
        fs.fdatasync(fd)
        for filler in fillers:
            if fs.link_count(fd) != 1:
                return False
            fs.write(fd, fmt.pack_hole_head(filler.start, filler.end), filler.start)
            if meter.add(_SCATTERED_COST_BYTES) or filler is fillers[-1]:
                fs.fdatasync(fd)
                yield Copied()
        for filler in fillers:
            if fs.link_count(fd) != 1:
                return False
            fs.punch_hole(fd, *layout.hole_of(filler.start, filler.end))
            if meter.add(max(_SCATTERED_COST_BYTES, filler.new_bytes)):  # syncs stall while space is freed
                yield Copied()
        return True


def _has_duplicates(usage: LogUsage) -> bool:
    return usage.superseded_bytes >= layout.HOLE_BYTES_MIN


def _take(
    finder: PieceFinder, meter: StepMeter, records: Records, is_alive: NDArray[np.bool_]
) -> Steps[None]:
    finder.add(records, is_alive)
    if meter.add(records.cost_bytes):
        yield Copied()

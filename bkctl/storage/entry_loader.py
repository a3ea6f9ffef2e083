"""Reads the entries of one ledger directory from its disk, after the caches have missed.

Every method may run on any thread unless its summary says otherwise. One that accesses the disk blocks, so
a running bookie calls it on the directory's `read_pool`. The invariants are in `directory_storage`.

Source: upstream SingleDirectoryDbLedgerStorage.
"""

import errno
from collections.abc import Sequence
from contextlib import suppress
from copy import copy
from itertools import zip_longest
from typing import Protocol

import numpy as np
from numpy.typing import NDArray

from bkctl.errors import CorruptDataError
from bkctl.formats import entry_log as entry_log_format
from bkctl.formats import index as fmt
from bkctl.native import extension
from bkctl.storage.corruption_reports import CorruptionReports
from bkctl.storage.directory_files import DirectoryFiles
from bkctl.storage.disk_executor import CompiledJob
from bkctl.storage.entry_log import EntryLocation, group_into_spans
from bkctl.storage.fs import NativeFs
from bkctl.storage.ledger_ids import ascending_ids
from bkctl.storage.read_ahead import ReadAhead, consecutive_locations
from bkctl.storage.read_cache import ReadCache
from bkctl.storage.replay_overflow import ReplayOverflow

_prepare_fetch = extension.prepare_fetch
UNBOUNDED = 1 << 62


class NotLoadedError(Exception):
    """The entry exists, but was not loaded because the response reached its size limit."""


def _lost_from_index(ledger_id: int, entry_id: int) -> CorruptDataError:
    return CorruptDataError(f"entry {entry_id} of ledger {ledger_id} was stored, but the index has lost it")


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


class _Directory(Protocol):
    """What the loader uses of its `DirectoryStorage`."""

    read_cache: ReadCache
    overflow: ReplayOverflow
    corruption: CorruptionReports

    def is_deletion_pending(self, ledger_id: int) -> bool: ...
    def cached_entry_ids(self, ledger_id: int) -> list[int]: ...


class EntryLoader:
    """Loads entries from the entry logs, or from the journals after a replay on a full disk.

    It owns the state of read-ahead. It also fills the directory's read cache, and reports corrupt entries.
    """

    def __init__(self, directory: _Directory, files: DirectoryFiles, read_ahead_count: int) -> None:
        self._directory = directory
        self._overflow = directory.overflow
        self._corruption = directory.corruption
        self._locations = files.locations
        self._reader = files.reader
        # A compiled job bypasses `fs`, which only the real file system allows.
        self._open_logs = files.reader.open_logs if isinstance(files.fs, NativeFs) else None
        self.read_ahead = ReadAhead(files.locations, read_ahead_count)

    def load_last_entry_id(self, ledger_id: int) -> int:
        """Return the highest indexed entry id, or -1. Raises OSError, CorruptDataError."""
        if self._directory.is_deletion_pending(ledger_id):
            return -1
        journaled = [int(entry_ids[-1]) for entry_ids in self._overflow.entry_ids(ledger_id)]
        return max([*journaled, self._locations.last_entry_id(ledger_id)])

    def load_end_entry_ids(self, ledger_id: int) -> list[int]:
        """Return the first and last indexed entry ids. Raises OSError, CorruptDataError."""
        first = self._locations.following(ledger_id, -1, 1)
        return [first[0][0], self._locations.last_entry_id(ledger_id)] if first else []

    def load_entry_ids(self, ledger_id: int) -> NDArray[np.int64]:
        """Return all entry ids of the ledger, ascending. Raises OSError, CorruptDataError."""
        deleted = self._directory.is_deletion_pending(ledger_id)
        entry_ids = self._directory.cached_entry_ids(ledger_id)
        journaled = [] if deleted else self._overflow.entry_ids(ledger_id)
        indexed = np.empty(0, np.int64) if deleted else self._locations.entry_ids(ledger_id)
        return ascending_ids(indexed, *journaled, np.array(entry_ids, np.int64))

    def locations(self, keys: Sequence[bytes]) -> list[int | None]:
        """Return the indexed locations of these entries. Raises OSError, CorruptDataError."""
        return self._locations.get(keys)

    def locate(self, ledger_ids: NDArray[np.int64], entry_ids: NDArray[np.int64]) -> NDArray[np.int64]:
        """Return the indexed locations of many entries; see `LocationsIndex.locate`."""
        return self._locations.locate(ledger_ids, entry_ids)

    def packed_locations(self, first: bytes, end: bytes | None, count_max: int) -> bytes:
        """Return consecutive records of the index; see `LocationsIndex.packed_records`."""
        return self._locations.packed_records(first, end, count_max)

    def fetch(self, reads: list[bytes], bytes_max: int) -> Fetched:
        """Build the responses to the leading `reads`, which the compiled `serve_reads` missed.

        It takes at least one read, and as many as fit in about `bytes_max`. It declines a read whose entry is
        missing, unreadable or too large. Raises OSError or CorruptDataError if none can be served.
        """
        assert extension.fetch_reads is not None
        if self._overflow.runs:  # the compiled loop knows only the index
            return len(reads), b"", 0, 0, [*reads], 0
        return self._report_suspects(
            *extension.fetch_reads(
                reads,
                bytes_max,
                self.read_ahead.count,
                self._directory.read_cache,
                self._corruption.unchecked_ledgers,
                self._locations.packed_records,
                self._locations.get,
                self._reader.read_spans,
            )
        )

    def prepare_fetch(self, reads: list[bytes], bytes_max: int) -> LocatedFetch | None:
        """Return `fetch` as a compiled job for `read_pool`, without accessing the disk (event loop).

        Returns None if it needs the index, or a log that is not open.
        """
        if _prepare_fetch is None or self._open_logs is None or self._overflow.runs:
            return None
        unchecked, ahead = self._corruption.unchecked_ledgers, self.read_ahead.count
        return _prepare_fetch(reads, bytes_max, ahead, self._directory.read_cache, unchecked, self._open_logs)

    def finish_fetch(self, fetch: LocatedFetch) -> Fetched:
        """Return the result of a compiled job that has run, and cache its entries (event loop)."""
        return self._report_suspects(*fetch.finish())

    def _report_suspects(self, fetched: Fetched, suspects: list[bytes]) -> Fetched:
        for key in suspects:
            self._corruption.report_entry(key)
        return fetched

    def load_entries(
        self, wanted: Sequence[tuple[int, int]], bytes_max: int = UNBOUNDED
    ) -> list[bytes | Exception | None]:
        """Read uncached entries, given as (ledger id, entry id).

        For an entry that was not read, the result is:

        - None if this bookie does not have it;
        - OSError or CorruptDataError if it is indexed but unreadable;
        - NotLoadedError if the preceding entries have used up `bytes_max`.
        """
        if not self._overflow.runs:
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
        if self._directory.is_deletion_pending(ledger_id):
            return None
        return self._overflow.read(ledger_id, entry_id)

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
        """Return whether each entry is stored outside the caches. Raises as `locations`."""
        journaled = {ids for ids in wanted if self._overflow.has(*ids)} if self._overflow.runs else ()
        locations = self.locations([fmt.entry_key(*ids) for ids in wanted])
        return [at is not None or ids in journaled for ids, at in zip(wanted, locations, strict=True)]

    def load_replaceable(
        self, ledger_id: int, entry_ids: Sequence[int], bytes_max: int
    ) -> dict[int, bytes | None]:
        """Read the uncached entries that adds would replace, by entry id.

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
            return _lost_from_index(ledger_id, entry_id) if key in self._corruption.unrepaired else None
        self._corruption.report_entry(key)
        if isinstance(error, OSError) and error.errno == errno.EIO:  # the bad sector may be a neighbour's
            with suppress(OSError, CorruptDataError):
                if (location := self._locations.get([key])[0]) is not None:
                    return self._reader.exact_entry(EntryLocation(location, ledger_id, entry_id))
        return error.with_traceback(None)  # which could leave it to the event loop to close a log

    def load_records(
        self, ledger_id: int, first_entry_id: int, count_max: int, bytes_max: int
    ) -> tuple[bytes, int]:
        """Read the records of consecutive uncached entries, and return them with their count.

        The result may have fewer records than would fit, and is empty if the first entry does not exist.
        Raises OSError or CorruptDataError if the first entry is indexed but unreadable.
        """
        if self._overflow.runs and self._overflow.entry_ids(ledger_id):
            records, count = self._overflow.read_records(ledger_id, first_entry_id, count_max, bytes_max)
            if count and not self._directory.is_deletion_pending(ledger_id):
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
        if not count and fmt.entry_key(ledger_id, first_entry_id) in self._corruption.unrepaired:
            raise _lost_from_index(ledger_id, first_entry_id)
        self._corruption.check_records(ledger_id, first_entry_id, count, records)
        return records, count

    def _load_records(
        self, ledger_id: int, first_entry_id: int, count_max: int, bytes_max: int
    ) -> tuple[bytes, int]:
        if self._directory.is_deletion_pending(ledger_id):
            return b"", 0
        wanted = ledger_id, first_entry_id, count_max
        locations = self._directory.read_cache.consecutive_locations(*wanted) or [
            *consecutive_locations(self._locations, *wanted)
        ]
        if not locations:
            return b"", 0
        return self._reader.records(locations, ledger_id, first_entry_id, bytes_max)

    def _load(self, wanted: Sequence[tuple[int, int]], bytes_max: int) -> list[bytes | Exception | None]:
        deleted = {ledger_id for ledger_id, _ in wanted if self._directory.is_deletion_pending(ledger_id)}
        results: list[bytes | Exception | None] = [None] * len(wanted)
        entries: list[bytes] = []
        epoch = self._directory.read_cache.epoch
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
            places = [near + self.read_ahead.entries_after(near) for near in places]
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
        self._corruption.check_entries(entries)
        if not self._overflow.runs:  # which may supersede an entry that was read ahead
            self._directory.read_cache.add(entries, epoch)
        return results

"""Finds replayed entries in their journal files, while a full disk prevents their flush.

A journal can hold more unflushed entries than fit into memory, for example if the memory limit was lowered.
When the replay cannot flush a write cache, it therefore keeps only the cache's keys, as one *run*.

Invariants:

1. A run supersedes the index and the earlier runs, and the write caches supersede all runs.
2. A flush stores the runs before the write cache. No log mark therefore passes their journal files.
3. A run is removed after the index has its entries, so a reader that checks the runs first misses none.
"""

from array import array
from bisect import bisect_left
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from bkctl.errors import CorruptDataError
from bkctl.formats.entry_log import SIZE_BYTES, unpack_entry_size
from bkctl.storage.fs import Fs, open_file
from bkctl.storage.write_cache import WriteCache

_PLACE = np.dtype([("file", "u4"), ("offset", "i8"), ("size", "u4")])
_NOTE_FIELDS = 3


class _Run(NamedTuple):
    """The entries of one write cache, in the order of their ids."""

    ledger_ids: NDArray[np.int64]
    entry_ids: NDArray[np.int64]
    places: NDArray[np.void]
    load_bytes: int
    entry_id_range: range  # of all its ledgers, so that most lookups need no search

    def rows_of(self, ledger_id: int) -> slice:
        ids = self.ledger_ids.data
        return slice(bisect_left(ids, ledger_id), bisect_left(ids, ledger_id + 1))


class ReplayOverflow:
    """The runs of one directory. The replay adds them, a flush removes them, and any thread may read them."""

    def __init__(self, fs: Fs) -> None:
        self.runs: tuple[_Run, ...] = ()
        self._fs = fs
        self._paths: list[Path] = []
        self._notes = array("q")  # flattened (position in the cache, file, offset) tuples

    def note(self, position: int, path: Path, offset: int) -> None:
        """Record where the journal has the record that was replayed to this position of a write cache."""
        if not position:
            del self._notes[:]
        if not self._paths or self._paths[-1] is not path:
            self._paths.append(path)
        self._notes.extend((position, len(self._paths) - 1, offset))

    def take(self, cache: WriteCache) -> None:
        """Turn the cache whose records were noted last into a run, and empty it."""
        keys, positions, sizes = cache.sorted_records()
        notes = np.array(self._notes, np.int64).reshape(-1, _NOTE_FIELDS)
        noted, files, offsets = notes[notes[:, 0].searchsorted(positions)].T
        assert (noted == positions).all(), "every replayed record is noted"
        places = np.empty(len(keys), _PLACE)
        places["file"], places["offset"], places["size"] = files, offsets, sizes
        ids = keys.view(">i8")
        ledger_ids, entry_ids = ids[::2].astype(np.int64), ids[1::2].astype(np.int64)
        entry_id_range = range(int(entry_ids.min()), int(entry_ids.max()) + 1)
        self.runs += (_Run(ledger_ids, entry_ids, places, cache.load_bytes, entry_id_range),)
        cache.clear()

    def entry_ids(self, ledger_id: int) -> list[NDArray[np.int64]]:
        """Return the ledger's ascending entry ids in each run that has some."""
        return [ids for run in self.runs if len(ids := run.entry_ids[run.rows_of(ledger_id)])]

    def has(self, ledger_id: int, entry_id: int) -> bool:
        return any(self._find(ledger_id, entry_id))

    def read(self, ledger_id: int, entry_id: int) -> bytes | None:
        """Return an entry, or None if no run has it. Blocks. Raises OSError, CorruptDataError."""
        for run, row in self._find(ledger_id, entry_id):
            try:
                with open_file(self._fs, self._paths[run.places["file"][row]]) as fd:
                    return self._read(fd, run, row)
            except OSError, CorruptDataError:
                if self.has(ledger_id, entry_id):  # otherwise it was flushed, and its file deleted
                    raise
        return None

    def read_records(
        self, ledger_id: int, first_entry_id: int, count_max: int, bytes_max: int
    ) -> tuple[bytes, int]:
        """Return the records of consecutive entries, and their count. Raises as `read` for the first one."""
        records, count = bytearray(), 0
        try:
            while count < count_max and (entry := self.read(ledger_id, first_entry_id + count)) is not None:
                if count and len(records) + SIZE_BYTES + len(entry) > bytes_max:
                    break
                records += len(entry).to_bytes(SIZE_BYTES) + entry
                count += 1
        except OSError, CorruptDataError:
            if not count:
                raise
        return bytes(records), count

    def load_oldest(self, is_deleted: Callable[[int], bool]) -> WriteCache:
        """Read the oldest run into a new cache. Blocks. Raises OSError, CorruptDataError."""
        run = self.runs[0]
        cache, rows = WriteCache(run.load_bytes), run.places["offset"].argsort()
        for file in sorted({*run.places["file"].tolist()}):
            with open_file(self._fs, self._paths[file]) as fd:
                for row in rows[run.places["file"][rows] == file].tolist():
                    if not is_deleted(ledger_id := int(run.ledger_ids[row])):
                        fits = cache.put(ledger_id, int(run.entry_ids[row]), self._read(fd, run, row))
                        assert fits, "the cache has the size of the run"
        return cache

    def remove_oldest(self) -> None:
        self.runs = self.runs[1:]

    def _find(self, ledger_id: int, entry_id: int) -> Iterator[tuple[_Run, int]]:
        """Yield the run and the row of each version of an entry, newest first."""
        for run in reversed(self.runs):
            if not run.entry_id_range.start <= entry_id < run.entry_id_range.stop:
                continue
            rows = run.rows_of(ledger_id)
            row = bisect_left(run.entry_ids.data, entry_id, rows.start, rows.stop)
            if row < rows.stop and run.entry_ids[row] == entry_id:
                yield run, row

    def _read(self, fd: int, run: _Run, row: int) -> bytes:
        file, offset, size_bytes = run.places[row].item()
        record = self._fs.read(fd, size_bytes, offset)
        entry_bytes = unpack_entry_size(record, 0, int(run.ledger_ids[row]), int(run.entry_ids[row]))
        if not SIZE_BYTES + entry_bytes == len(record) == size_bytes:
            raise CorruptDataError(f"{self._paths[file]} has changed at byte {offset} since its replay")
        return record[SIZE_BYTES:]

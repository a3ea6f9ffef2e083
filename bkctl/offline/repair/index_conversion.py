"""Converts a bookie's index between RocksDB (`db`) and `.idx` files (`idx`).

DbLedgerStorage has RocksDB indexes per ledger directory, and a ledger's id determines which directory has it.
SortedLedgerStorage and InterleavedLedgerStorage share another format: one `.idx` file per ledger, in any
directory, which may refer to entry logs in all directories (see `log_moves`).

Invariants:

1. The new index has every ledger and entry of the old one, with master key, fence and explicit LAC. A
   dangling location is kept, so that the bookie reports an error for that entry instead of denying it.
2. Whatever the old bookie held only in memory is in its journals, after their marks. Journals and marks are
   unchanged, so the next startup replays that data into the new index.
3. `.idx` files cannot represent limbo, so an index with ledgers in limbo is not converted to them. Tombstones
   are dropped, because a bookie checks the metadata store before a ledger's first add.
4. The caller stages everything with `staged_change`, so the old index stays until the new one is complete.

Source: upstream ConvertToDBStorageCommand, ConvertToInterleavedStorageCommand, FileInfo, IndexPersistenceMgr.
Upstream loses explicit LACs, cannot find entries in other ledger directories afterwards, and deletes the old
index as it goes.
"""

import os
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

import numpy as np
from numpy.typing import NDArray

from bkctl.errors import CorruptDataError, RefusedError
from bkctl.formats import index_file as idx_format
from bkctl.formats.index import FLAG_NEEDS_INTEGRITY_CHECK, LedgerData
from bkctl.offline.directories import BookieDirectories
from bkctl.offline.files import Read, open_read_only
from bkctl.offline.indexes import DbIndex, index_files, parse_ledger_header
from bkctl.offline.repair.log_moves import relocated
from bkctl.runtime.advice import Command
from bkctl.storage.fs import Fs, open_file
from bkctl.storage.index import (
    LEDGERS_NAME,
    LOCATIONS_NAME,
    LedgersIndex,
    LocationsIndex,
    open_ledgers_offline,
    open_locations_offline,
)
from bkctl.storage.index.database import new_block_cache

PAGE_BYTES = 8192  # upstream's default of `pageSize`

_BLOCK_CACHE_BYTES = 64 << 20
_BATCH_LEDGERS = 10_000
_READ_BYTES = 4 << 20
_GAP_SLOTS_MAX = 1024  # empty slots that are written out; wider gaps become holes in a sparse file
_FILE_BYTES_MAX = 1 << 44  # the maximum file size of ext4

LocationBatches = Iterator[tuple[NDArray[np.int64], NDArray[np.int64]]]
"""The (entry ids, locations) of one ledger, in ascending batches."""

Progress = Callable[[int], None]
"""Receives the number of entries so far. It may raise TimeoutError."""


@dataclass(slots=True)
class ConversionCounts:
    """The number of ledgers, fenced ledgers and entries in one directory of the new index."""

    ledgers: int = 0
    fenced: int = 0
    entries: int = 0


class IndexTarget(Protocol):
    """Receives the ledgers of the new index, one at a time."""

    def add(self, ledger_id: int, data: LedgerData, batches: LocationBatches) -> None:
        """Write one ledger. Raises OSError, or RefusedError if the format cannot represent it."""


class CountingTarget:
    """An `IndexTarget` that consumes the ledgers so that they are counted, but writes nothing."""

    def add(self, ledger_id: int, data: LedgerData, batches: LocationBatches) -> None:
        deque(batches, maxlen=0)


def convert(
    source: Iterable[tuple[int, LedgerData, LocationBatches]],
    target: IndexTarget,
    count: int,
    progress: Progress,
) -> list[ConversionCounts]:
    """Copy all ledgers to `target`, and return the counts for each of the `count` directories.

    Raises CorruptDataError, OSError, and what the target raises.
    """
    directories = [ConversionCounts() for _ in range(count)]

    def counted(into: ConversionCounts, batches: LocationBatches) -> LocationBatches:
        for entry_ids, locations in batches:
            into.entries += len(entry_ids)
            progress(sum(directory.entries for directory in directories))
            yield entry_ids, locations

    for ledger_id, data, batches in source:
        into = directories[ledger_id % count]
        into.ledgers += 1
        into.fenced += data.fenced
        target.add(ledger_id, data, counted(into, batches))
    return directories


# -- `.idx` files -------------------------------------------------------------------------------------------


def idx_ledgers(directories: BookieDirectories) -> Iterator[tuple[int, LedgerData, LocationBatches]]:
    """Yield every ledger that has an `.idx` file. Raises CorruptDataError, OSError."""
    known: set[int] = set()
    for moved in (False, True):  # as upstream, a relocated file counts only if there is no other
        for directory in dict.fromkeys(directories.indexes):
            for ledger_id, path in index_files(directory, moved=moved):
                if ledger_id in known:
                    continue
                known.add(ledger_id)
                with open_read_only(path) as (read, size_bytes):
                    data = read(0, _READ_BYTES)
                    yield ledger_id, _state(data, path, ledger_id), _slots(data, read, size_bytes)


def _state(data: bytes, path: Path, ledger_id: int) -> LedgerData:
    if len(data) < idx_format.HEADER_BYTES:  # truncated by a crash, so nothing of it was ever flushed
        return LedgerData(False, b"", limbo=True)
    return parse_ledger_header(data[: idx_format.HEADER_BYTES], path, ledger_id)


def _slots(data: bytes, read: Read, size_bytes: int) -> LocationBatches:
    """Yield the locations in an `.idx` file. `data` is the part that was already read from its start."""
    position = idx_format.HEADER_BYTES
    data = data[position:]
    while slots := len(data) // idx_format.SLOT_BYTES:
        locations = np.frombuffer(data, ">i8", slots)
        present = np.flatnonzero(locations)
        if len(present):
            first = (position - idx_format.HEADER_BYTES) // idx_format.SLOT_BYTES
            yield present + first, locations[present].astype(np.int64)
        position += slots * idx_format.SLOT_BYTES
        data = read(position, _READ_BYTES) if position < size_bytes else b""


def idx_locations(path: Path) -> LocationBatches:
    """Yield the locations in one `.idx` file. Raises CorruptDataError, OSError."""
    with open_read_only(path) as (read, size_bytes):
        yield from _slots(read(0, _READ_BYTES), read, size_bytes)


class IdxTarget:
    """Writes `.idx` files, assigning each ledger to one of `directories` by its id.

    `page_bytes` must be the `pageSize` of the bookie that will read them, because that bookie searches only
    the last page for a ledger's last entry.
    """

    def __init__(self, directories: Sequence[Path], fs: Fs, page_bytes: int = PAGE_BYTES) -> None:
        self._directories = directories
        self._fs = fs
        self._page_bytes = page_bytes

    def add(self, ledger_id: int, data: LedgerData, batches: LocationBatches) -> None:
        path = self._directories[ledger_id % len(self._directories)] / idx_format.index_file_path(ledger_id)
        header = idx_format.pack_index_file_header(
            data.master_key, fenced=data.fenced, explicit_lac=data.explicit_lac
        )
        self._fs.mkdir(path.parent)
        with open_file(self._fs, path, os.O_WRONLY | os.O_CREAT | os.O_EXCL) as descriptor:
            self._fs.write(descriptor, header, 0)
            slots = 0
            for entry_ids, locations in batches:
                slots = int(entry_ids[-1]) + 1
                if idx_format.slot_offset(slots) > _FILE_BYTES_MAX:
                    raise RefusedError(
                        f"ledger {ledger_id} has entry {slots - 1}, and an .idx file with it would be larger"
                        " than a file can be"
                    )
                self._write(descriptor, entry_ids, locations)
            pages = -(-slots * idx_format.SLOT_BYTES // self._page_bytes)
            self._fs.truncate(descriptor, idx_format.HEADER_BYTES + pages * self._page_bytes)

    def _write(self, descriptor: int, entry_ids: NDArray[np.int64], locations: NDArray[np.int64]) -> None:
        breaks = np.flatnonzero(np.diff(entry_ids) > _GAP_SLOTS_MAX) + 1
        for ids, values in zip(np.split(entry_ids, breaks), np.split(locations, breaks), strict=True):
            first = int(ids[0])
            slots = np.zeros(int(ids[-1]) - first + 1, ">i8")
            slots[ids - first] = values
            self._fs.write(descriptor, slots.tobytes(), idx_format.slot_offset(first))


# -- RocksDB ------------------------------------------------------------------------------------------------


def db_ledgers(
    directories: BookieDirectories, renamed: Sequence[Mapping[int, int]], *, limbo: bool = False
) -> Iterator[tuple[int, LedgerData, LocationBatches]]:
    """Yield every ledger in the RocksDB indexes. `renamed` has each directory's new entry log ids.

    Raises RefusedError if ledgers are in limbo and `limbo` is False, CorruptDataError, or OSError.
    """
    for index, logs, new_ids in zip(directories.indexes, directories.ledgers, renamed, strict=True):
        with open_ledgers_offline(index) as ledgers:
            flags = ledgers.flags()
        with open_locations_offline(index) as locations:
            for ledger_id, data in DbIndex(index, logs).ledgers():
                if ledger_id is None or isinstance(data, Exception):
                    raise CorruptDataError(f"{index}: ledger {ledger_id}: {data}")
                if not limbo and (flags or data.limbo):
                    raise RefusedError(
                        f"{index}: ledgers are in limbo, which .idx files cannot represent; start the "
                        f"bookie, and wait until '{Command('health')}' shows no DATA_INCOMPLETE"
                    )
                yield ledger_id, data, _db_locations(locations, ledger_id, new_ids)


def _db_locations(locations: LocationsIndex, ledger_id: int, new_ids: Mapping[int, int]) -> LocationBatches:
    for keys, values in locations.iter_locations(ledger_id):
        yield np.frombuffer(b"".join(keys), ">i8")[1::2].astype(np.int64), relocated(values, new_ids)


class DbTarget:
    """Writes both RocksDB indexes in each of `directories`, assigning ledgers to them by id.

    A ledger may be added twice, from two source indexes. The result is then their union, and of two locations
    for an entry the one in the later log wins. Use it as a context manager, which syncs and closes the
    databases on exit.
    """

    def __init__(self, directories: Sequence[Path], *, joining: bool = False) -> None:
        """Set `joining` if ledgers may be added twice."""
        self._directories = directories
        self._joining = joining
        self._known: dict[int, LedgerData] = {}
        self._open = ExitStack()
        self._ledgers: list[LedgersIndex] = []
        self._states: dict[int, LedgerData] = {}
        self.has_limbo = False  # whether any ledger is in limbo
        self.locations: list[LocationsIndex] = []

    def __enter__(self) -> "DbTarget":
        """Open the databases. Raises BookieStartError if RocksDB fails."""
        cache = new_block_cache(_BLOCK_CACHE_BYTES)
        with ExitStack() as opened_so_far:
            for directory in self._directories:
                self._ledgers.append(LedgersIndex.open(directory / LEDGERS_NAME))
                opened_so_far.callback(self._ledgers[-1].close)
                self.locations.append(LocationsIndex.open(directory / LOCATIONS_NAME, cache))
                opened_so_far.callback(self.locations[-1].close)
            self._open = opened_so_far.pop_all()
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        """Sync and close the databases. Raises OSError if they could not be made durable."""
        with self._open:
            if kind is None:
                self._write_states()
                if self.has_limbo:
                    self._ledgers[0].set_flags(FLAG_NEEDS_INTEGRITY_CHECK)
                for ledgers, locations in zip(self._ledgers, self.locations, strict=True):
                    locations.sync()
                    ledgers.sync()

    def add(self, ledger_id: int, data: LedgerData, batches: LocationBatches) -> None:
        locations = self.locations[ledger_id % len(self.locations)]
        known = self._known.get(ledger_id)
        for entry_ids, values in batches:
            keys = _keys(ledger_id, entry_ids)
            if known is not None:
                values = np.maximum(values, [place or 0 for place in locations.get(keys)])
            locations.put(keys, values)
        if self._joining:
            data = data if known is None else _merge_states(known, data)
            self._known[ledger_id] = data
        self._states[ledger_id] = data
        self.has_limbo |= bool(data.limbo)
        if len(self._states) >= _BATCH_LEDGERS:
            self._write_states()

    def _write_states(self) -> None:
        states, self._states = self._states, {}
        for number, index in enumerate(self._ledgers):
            index.write({i: data for i, data in states.items() if i % len(self._ledgers) == number}, [])


def _merge_states(one: LedgerData, other: LedgerData) -> LedgerData:
    """Merge the states of a ledger from two indexes."""
    return LedgerData(
        fenced=one.fenced or other.fenced,
        master_key=one.master_key if any(one.master_key) else other.master_key,
        explicit_lac=max(filter(None, (one.explicit_lac, other.explicit_lac)), key=_lac, default=None),
        limbo=True if one.limbo or other.limbo else one.limbo,
    )


def _lac(packet: bytes) -> int:
    return int.from_bytes(packet[8:16], "big", signed=True)


def _keys(ledger_id: int, entry_ids: NDArray[np.int64]) -> list[bytes]:
    keys = np.empty((len(entry_ids), 2), ">i8")
    keys[:, 0], keys[:, 1] = ledger_id, entry_ids
    stored: list[bytes] = keys.view("V16").ravel().tolist()
    return stored

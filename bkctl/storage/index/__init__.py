"""The RocksDB indexes of a bookie: `locations`, `ledgers` and the entry log metadata cache.

Every method may block, and several threads may share one object. A bookie opens its indexes as
`isolated`, so that no method waits for a disk while it holds the GIL; see `storage.rocksdb`. It also
passes the `locate` of its file system, so that the indexes stay in its pinned directories.

Source: upstream EntryLocationIndex, LedgerMetadataIndex.
"""

import shutil
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from itertools import chain, islice
from operator import itemgetter
from pathlib import Path
from typing import TYPE_CHECKING

import numpy as np
from numpy.typing import NDArray

from bkctl.errors import BookieStartError, CorruptDataError
from bkctl.formats import entry_log_metadata as log_metadata
from bkctl.formats import index as fmt
from bkctl.formats.entry_log_metadata import EntryLogMetadata
from bkctl.storage.index.corruption import advising_rebuild
from bkctl.storage.index.database import (
    BlockCache,
    close_database,
    iter_batches,
    new_block_cache,
    open_database,
    open_through_links,
    open_with_read_only_fallback,
    sync_database,
    translate_errors,
)
from bkctl.storage.index.keys import KEY, NOT_INDEXED, RECORD, Keys, entry_keys
from bkctl.storage.index.sequence import check_synced
from bkctl.storage.pinned import Locate

if TYPE_CHECKING:
    from bkctl.storage.rocksdb.engine import Engine, Operation

_MIB = 1 << 20
_LEDGERS_PER_WRITE = 256  # each range deletion delays lookups by about 5 us
# The number of range deletions after which the memtable is flushed. RocksDB keeps every range deletion in
# memory until a compaction drops it, and it sorts those of a memtable while lookups wait.
_DELETED_MAX = 5_000
# This key is never stored. Deleting it makes all files with range deletions overlap, so that RocksDB merges
# them. It would move files that overlap nothing to the last level unchanged, and keep their deletions there.
_OVERLAP_KEY = b"\0"
_COMPACTION_BYTES_MAX = 320 * _MIB  # RocksDB rewrites only its first two levels in one piece
_KEYS_PER_PUT = 16384  # in one request to the index process
_RUN_ENTRIES_MIN = 16  # fewer entries of a ledger are cheaper to look up by key than by range
_LOCATION = np.dtype(">i8")  # the layout of formats.index.pack_location_value
_RECORD = np.dtype([("key", KEY), ("location", _LOCATION)])
_KEY_OF, _VALUE_OF = itemgetter(0), itemgetter(1)

LEDGERS_NAME = "ledgers"  # directories of the two databases, below `current`
LOCATIONS_NAME = "locations"
ENTRY_LOG_METADATA_NAME = "metadata-cache"  # a directory below `current` of the ledger directory


OnBatch = Callable[[], None]
"""Is called after each batch of a long write, which shows that the index still responds."""


def _nothing() -> None:
    """The default `OnBatch`."""


class _Index:
    """An open database, whose errors name its path."""

    def __init__(self, path: Path, database: "Engine", locate: Locate = nullcontext) -> None:
        self._path = path
        self._database = database
        self._locate_file = locate

    def records(self, first: bytes = b"", end: bytes | None = None) -> Iterator[list[tuple[bytes, bytes]]]:
        """Yield the (key, value) pairs from `first` up to but excluding `end`, in ascending batches.

        Raises OSError or CorruptDataError after yielding everything that precedes the corruption.
        """
        with translate_errors(self._path):
            yield from iter_batches(self._database.scan, first, end)

    def close(self) -> None:
        close_database(self._path, self._database)


class LocationsIndex(_Index):
    """Maps 16-byte entry keys to the locations of entries."""

    def __init__(self, path: Path, database: "Engine", locate: Locate = nullcontext) -> None:
        super().__init__(path, database, locate)
        self._deleted = 0  # ledgers deleted since the last explicit memtable flush
        self.estimated_count = 0  # at the last `open`, `sync` or `compact`, which purges deleted entries
        self.has_garbage = False  # whether locations were deleted or moved since a compaction began

    @classmethod
    def open(
        cls, path: Path, block_cache: BlockCache, *, isolated: bool = False, locate: Locate = nullcontext
    ) -> "LocationsIndex":
        """Open the index. Raises BookieStartError if it is locked, corrupt or unreadable."""
        index = cls(
            path, open_with_read_only_fallback(path, block_cache, isolated=isolated, locate=locate), locate
        )
        with suppress(OSError, CorruptDataError), translate_errors(path):  # the first use reports it
            index.estimated_count = index._database.estimate_keys()
            index.has_garbage = index._database.has_range_deletions()
        return index

    def get(self, keys: Sequence[bytes]) -> list[int | None]:
        """Return the location of each key, or None if it has none. Raises OSError, CorruptDataError."""
        with translate_errors(self._path):
            values = self._database.get(list(keys))
        return [None if value is None else fmt.unpack_location_value(value) for value in values]

    def locate(self, ledger_ids: NDArray[np.int64], entry_ids: NDArray[np.int64]) -> NDArray[np.int64]:
        """Return the location of each entry, or NOT_INDEXED. Raises OSError, CorruptDataError.

        This is several times faster than `get` if each ledger has many entries with neighbouring ids.
        """
        found, is_known = np.full(len(ledger_ids), NOT_INDEXED), np.zeros(len(ledger_ids), np.bool_)
        order = np.lexsort((entry_ids, ledger_ids))
        bounds = np.flatnonzero(np.diff(ledger_ids[order], prepend=-1, append=-1))
        runs = [order[bounds[n] : bounds[n + 1]] for n in np.flatnonzero(np.diff(bounds) >= _RUN_ENTRIES_MIN)]
        ranges = []
        for run in runs:
            first, last = (fmt.entry_key(int(ledger_ids[at]), int(entry_ids[at])) for at in (run[0], run[-1]))
            ranges.append((first, last + b"\0", 2 * len(run)))
        with translate_errors(self._path):
            pages = self._database.scan_ranges(ranges) if ranges else []
        for run, page in zip(runs, pages, strict=True):
            if not page:  # any other page may have ended early, so that it proves no absence
                is_known[run] = True
            elif len(page) % RECORD.itemsize == 0:
                records, wanted = np.frombuffer(page, RECORD), entry_ids[run]
                indexed = records["entry_id"].astype(np.int64)
                at = np.minimum(indexed.searchsorted(wanted), len(indexed) - 1)
                is_known[run], found[run] = indexed[at] == wanted, records["location"][at]
        if (rest := np.flatnonzero(~is_known)).size:
            locations = self.get(entry_keys(ledger_ids[rest], entry_ids[rest]))
            found[rest] = [NOT_INDEXED if location is None else location for location in locations]
        return found

    def put(
        self,
        keys: Sequence[bytes] | Keys,
        locations: Sequence[int] | NDArray[np.int64],
        on_batch: OnBatch = _nothing,
    ) -> None:
        """Store locations, which are durable only after `sync`. Raises OSError."""
        assert len(keys) == len(locations), (len(keys), len(locations))
        for first in range(0, len(keys), _KEYS_PER_PUT):
            part = keys[first : first + _KEYS_PER_PUT]
            records = np.empty(len(part), _RECORD)
            records["key"] = part
            records["location"] = locations[first : first + _KEYS_PER_PUT]
            with translate_errors(self._path):
                self._database.put_packed(records.tobytes(), fmt.ENTRY_KEY_BYTES, _LOCATION.itemsize)
            on_batch()

    def delete_ledgers(self, ledger_ids: Collection[int], on_batch: OnBatch = _nothing) -> None:
        """Delete every entry of these ledgers. Durable only after `sync`. Raises OSError."""
        for part in _parts(ledger_ids):
            batch: list[Operation] = [("delete", _OVERLAP_KEY)]
            batch += [("delete_range", *fmt.entry_key_range(ledger_id)) for ledger_id in part]
            with translate_errors(self._path):
                self._database.write(batch)
            self.has_garbage = True
            on_batch()
        self._deleted += len(ledger_ids)
        if self._deleted >= _DELETED_MAX:
            with translate_errors(self._path):
                self._database.flush(False)  # does not wait
            self._deleted = 0

    def sync(self) -> None:
        """Make all changes durable. Raises OSError, after which none may be treated as durable."""
        with translate_errors(self._path):
            self.estimated_count = self._database.estimate_keys()
            sync_database(self._path, self._database, self._locate_file)

    def last_entry_id(self, ledger_id: int) -> int:
        """Return the ledger's highest entry id, or -1 if it has none. Raises OSError, CorruptDataError."""
        with translate_errors(self._path):
            last = self._database.last_key(*fmt.entry_key_range(ledger_id))
        return -1 if last is None else fmt.entry_ids_of_keys([last])[0]

    def entry_ids(self, ledger_id: int) -> NDArray[np.int64]:
        """Return all entry ids of the ledger, ascending. Raises OSError, CorruptDataError."""
        with translate_errors(self._path):
            batches = iter_batches(self._database.scan_keys, *fmt.entry_key_range(ledger_id))
            parts = [memoryview(keys).cast("q")[1::2].tobytes() for keys in batches]  # without the ledger id
        return np.frombuffer(b"".join(parts), _LOCATION).astype(np.int64)

    def following(self, ledger_id: int, entry_id: int, count_max: int) -> list[tuple[int, int]]:
        """Return (entry id, location) of the entries after `entry_id`. Raises OSError, CorruptDataError."""
        found = self._ledger_records(ledger_id, entry_id + 1, count_max)
        entry_ids = fmt.entry_ids_of_keys(map(_KEY_OF, found))
        return list(zip(entry_ids, fmt.unpack_location_values(map(_VALUE_OF, found)), strict=True))

    def _ledger_records(
        self, ledger_id: int, first_entry_id: int, count_max: int
    ) -> list[tuple[bytes, bytes]]:
        first, end = fmt.entry_key(ledger_id, first_entry_id), fmt.entry_key_range(ledger_id)[1]
        with translate_errors(self._path):
            batches = iter_batches(self._database.scan, first, end, count_max)
            return list(islice(chain.from_iterable(batches), count_max))

    def iter_locations(self, ledger_id: int) -> Iterator[tuple[list[bytes], NDArray[np.int64]]]:
        """Yield (keys, locations) of the ledger's entries in ascending batches.

        Raises OSError, CorruptDataError.
        """
        for batch in self.records(*fmt.entry_key_range(ledger_id)):
            values = b"".join(value for _, value in batch)
            if len(values) != _LOCATION.itemsize * len(batch):
                raise CorruptDataError(f"{self._path}: ledger {ledger_id} has an invalid location")
            yield [key for key, _ in batch], np.frombuffer(values, _LOCATION).astype(np.int64)

    def packed_records(self, first: bytes, end: bytes | None, count_max: int) -> bytes:
        """Return up to `count_max` keys from `first` to before `end`, each followed by its value.

        This is several times faster than `get`, and leaves the block cache to the clients' reads. Raises
        OSError or CorruptDataError if the first record is unreadable; a later one shortens the result.
        """
        with translate_errors(self._path):
            return self._database.scan_packed(first, end, count_max)

    def compact(self, first: bytes | None, end: bytes | None) -> None:
        """Compact the keys from `first` to `end`, where None means unbounded, to purge deleted entries.

        Writes continue meanwhile. Raises OSError.
        """
        with translate_errors(self._path):
            self._database.compact_range(first, end)
            self.estimated_count = self._database.estimate_keys()

    def rewritten_bytes_max(self) -> int:
        """Return about the most that `compact` writes before it frees anything. Raises OSError."""
        with translate_errors(self._path):
            return min(self._database.table_bytes(), _COMPACTION_BYTES_MAX)


class LedgersIndex(_Index):
    """Stores each ledger's master key, fence, explicit LAC and limbo flag. A bookie loads it at startup."""

    def __init__(self, path: Path, database: "Engine", locate: Locate = nullcontext) -> None:
        super().__init__(path, database, locate)
        self._rebuilt: set[int] = set()  # ledgers with a 16-byte key; see formats.index

    @classmethod
    def open(cls, path: Path, *, isolated: bool = False, locate: Locate = nullcontext) -> "LedgersIndex":
        """Open the index. Raises BookieStartError if it is locked, corrupt or unreadable."""
        return cls(path, open_with_read_only_fallback(path, None, isolated=isolated, locate=locate), locate)

    def load(self) -> dict[int, fmt.LedgerData]:
        """Return the state of every ledger, omitting reserved negative ids.

        Raises OSError, CorruptDataError.
        """
        return dict(self.states())

    def states(self) -> Iterator[tuple[int, fmt.LedgerData]]:
        """Yield what `load` returns, one ledger at a time. If a ledger occurs twice, the second one wins."""
        for key, value in chain.from_iterable(self.records()):
            ledger_id = fmt.unpack_ledger_key(key)
            if ledger_id < 0:
                continue
            if len(key) == fmt.ENTRY_KEY_BYTES:  # sorts after the ledger's 8-byte key
                self._rebuilt.add(ledger_id)
            yield ledger_id, fmt.unpack_ledger_data(value)

    def tombstones(self) -> list[int]:
        """Return the ledgers that were fenced when they were deleted, ascending. Raises as `load`."""
        with translate_errors(self._path):
            found = iter_batches(self._database.scan, *fmt.tombstone_key_range())
            return fmt.entry_ids_of_keys(key for key, _ in chain.from_iterable(found))

    def write(
        self,
        changed: Mapping[int, fmt.LedgerData],
        deleted: Collection[int],
        new_tombstones: Collection[int] = (),
        old_tombstones: Collection[int] = (),
        on_batch: OnBatch = _nothing,
    ) -> None:
        """Store and delete ledger states, which is durable only after `sync`. Raises OSError.

        The ledgers in `new_tombstones` get a tombstone in the batch that deletes them, and those in
        `old_tombstones` lose theirs. Upstream's index rebuild writes 16-byte keys, which `load` prefers, so
        the batch also deletes those; otherwise the stale state would win.
        """
        gone, fenced = frozenset(deleted), frozenset(new_tombstones)
        for part in _parts(chain(changed, gone.union(fenced).difference(changed))):
            batch: list[Operation] = []
            renewed: list[int] = []
            for ledger_id in part:
                assert ledger_id >= 0, ledger_id  # negative keys are reserved
                if ledger_id in fenced:
                    batch.append(("put", fmt.tombstone_key(ledger_id), fmt.TOMBSTONE))
                if ledger_id not in gone and ledger_id not in changed:
                    continue
                if ledger_id in self._rebuilt:
                    batch.append(("delete", fmt.rebuilt_ledger_key(ledger_id)))
                    renewed.append(ledger_id)
                if ledger_id in changed:  # it may have been deleted and created again
                    batch.append(("put", fmt.ledger_key(ledger_id), fmt.pack_ledger_data(changed[ledger_id])))
                else:
                    batch.append(("delete", fmt.ledger_key(ledger_id)))
            with translate_errors(self._path):
                self._database.write(batch)
            self._rebuilt.difference_update(renewed)
            on_batch()
        for part in _parts(old_tombstones):
            batch = [("delete", fmt.tombstone_key(ledger_id)) for ledger_id in part]
            with translate_errors(self._path):
                self._database.write(batch)
            on_batch()

    def sync(self) -> None:
        """Make all changes durable. Raises OSError, after which none may be treated as durable."""
        with translate_errors(self._path):
            sync_database(self._path, self._database, self._locate_file)

    def compact(self) -> None:
        """Purge deleted ledgers. Writes continue meanwhile. Raises OSError."""
        with translate_errors(self._path):
            self._database.compact_range(None, None)

    def flags(self) -> int:
        """Return the storage flags, or 0 if they were never set. Raises OSError, CorruptDataError."""
        with translate_errors(self._path):
            (value,) = self._database.get([fmt.STORAGE_FLAGS_KEY])
        return 0 if value is None else fmt.unpack_storage_flags(value)

    def set_flags(self, flags: int) -> None:
        """Store the storage flags durably. Raises OSError."""
        with translate_errors(self._path):
            self._database.put(fmt.STORAGE_FLAGS_KEY, fmt.pack_storage_flags(flags))
        self.sync()


class EntryLogMetadataIndex(_Index):
    """Caches the ledgers of each entry log in upstream's optional `metadata-cache`. It can be rebuilt."""

    @classmethod
    def open(
        cls, path: Path, owner: Path | None = None, locate: Locate = nullcontext
    ) -> "EntryLogMetadataIndex":
        """Open the cache, recreating it if that fails. Raises BookieStartError if it cannot be created."""
        try:
            return cls(path, open_database(path, None, "write", owner, locate))
        except BookieStartError:
            with locate(path) as located:
                shutil.rmtree(located, ignore_errors=True)
            return cls(path, open_database(path, None, "write", owner, locate))

    def get(self, log_id: int) -> EntryLogMetadata | None:
        """Return a log's record, or None if it is missing or corrupt. Raises OSError.

        A corrupt record is harmless, because the log itself has the same information.
        """
        try:
            with translate_errors(self._path):
                (value,) = self._database.get([log_metadata.pack_key(log_id)])
            metadata = None if value is None else log_metadata.decode(value)
        except CorruptDataError:
            return None
        return metadata if metadata is not None and metadata.log_id == log_id else None

    def log_ids(self) -> list[int]:
        """Return the ids of the logs that have a record. Raises OSError, CorruptDataError."""
        with translate_errors(self._path):
            # Read only the keys, because a record can be megabytes long.
            keys = b"".join(iter_batches(self._database.scan_keys))
        size = len(log_metadata.pack_key(0))
        return [int.from_bytes(keys[start : start + size]) for start in range(0, len(keys), size)]

    def put(self, metadata: EntryLogMetadata) -> None:
        """Store a record, which is durable only after `sync`. Raises OSError."""
        with translate_errors(self._path):
            self._database.put(log_metadata.pack_key(metadata.log_id), log_metadata.encode(metadata))

    def delete(self, log_id: int) -> None:
        """Delete a record, which is durable only after `sync`. Raises OSError."""
        with translate_errors(self._path):
            self._database.delete(log_metadata.pack_key(log_id))

    def sync(self) -> None:
        with translate_errors(self._path):
            self._database.sync()


def _parts(ledger_ids: Iterable[int]) -> Iterator[list[int]]:
    """Split ledger ids into small write batches, because lookups wait for each write."""
    left = iter(ledger_ids)
    while part := list(islice(left, _LEDGERS_PER_WRITE)):
        yield part


def open_indexes(
    index_current: Path, block_cache: BlockCache, locate: Locate = nullcontext
) -> tuple[LedgersIndex, LocationsIndex]:
    """Open both databases of one index directory, creating them if they are missing.

    Raises BookieStartError if one is locked by another process, corrupt or unreadable.
    """
    with advising_rebuild(index_current / LEDGERS_NAME):
        ledgers = LedgersIndex.open(index_current / LEDGERS_NAME, isolated=True, locate=locate)
    try:
        with advising_rebuild(index_current / LOCATIONS_NAME):
            return ledgers, LocationsIndex.open(
                index_current / LOCATIONS_NAME, block_cache, isolated=True, locate=locate
            )
    except BaseException:
        ledgers.close()
        raise


OpenIndexes = Callable[[Path, BlockCache], tuple[LedgersIndex, LocationsIndex]]


@contextmanager
def open_ledgers_offline(index_dir: Path) -> Iterator[LedgersIndex]:
    """Open the ledgers index in the `current` directory `index_dir` read-only, without side effects.

    This does not disturb a running bookie. The result is a snapshot, with the write-ahead logs replayed in
    memory. RocksDB writes to every directory that it opens, so it is given a directory of symbolic links.

    Raises:
        CorruptDataError: There is no readable database, or a bookie kept replacing its files.
    """
    path = index_dir / LEDGERS_NAME
    with open_through_links(path, None) as database:
        yield LedgersIndex(path, database)


@contextmanager
def open_locations_offline(index_dir: Path, *, isolated: bool = False) -> Iterator[LocationsIndex]:
    """Open the locations index, as `open_ledgers_offline` does."""
    path = index_dir / LOCATIONS_NAME
    with open_through_links(path, new_block_cache(8 * _MIB), isolated=isolated) as database:
        yield LocationsIndex(path, database)


def check_offline(index: Path) -> None:
    """Check that a stopped bookie could open this index, without changing it. Raises as `open_indexes`."""
    is_ledgers = index.name == LEDGERS_NAME
    cache = None if is_ledgers else new_block_cache(8 * _MIB)
    with advising_rebuild(index), ExitStack() as exits:
        try:
            database = exits.enter_context(open_through_links(index, cache))
        except CorruptDataError as error:  # whatever the cause
            raise BookieStartError(str(error)) from error
        check_synced(index, database.sequence)
        if is_ledgers:
            deque(LedgersIndex(index, database).records(), maxlen=0)


def open_log_metadata(
    current: Path, index_current: Path, locate: Locate = nullcontext
) -> EntryLogMetadataIndex:
    """Open a ledger directory's entry log metadata cache. Raises as `EntryLogMetadataIndex.open`.

    The cache uses the running process of the directory's index. A new process would first have to close the
    descriptors that it inherits, and could hang on those of another directory.
    """
    return EntryLogMetadataIndex.open(current / ENTRY_LOG_METADATA_NAME, index_current, locate)

"""One RocksDB database, with methods whose arguments and results can be sent to another process.

Only this module uses rocksdict. It relies on the following behaviour of version 0.3.29:

- Every open must set raw mode and the options of the default column family. Otherwise keys get a type prefix,
  or the options are loaded from a file that has no bloom filter.
- Writes and iterator steps hold the GIL, so they are done in small parts, between which lookups can run.
- A batch can be written only once, and a live iterator keeps the database open after `close`.
- `items` and `keys` stop at an unreadable block as if the database ended there. Only `status` reports it.
- Opening writes a few KiB, plus new files for the records in the write-ahead log. If the disk is too full for
  that, the database is opened read-only, and each write first tries to reopen it for writing. If the disk
  fills up later, an open database rejects writes until a few seconds after space is freed.
- After an exceeded quota, it rejects writes until it is reopened (facebook/rocksdb issue 10134).
- `compact_range` reports no error. Only the count of background errors shows that it has failed.
- Errors differ only in their text. Those of this module follow RocksDB's wording.

Source: upstream KeyValueStorageRocksDB.
"""

import errno
import os
import struct
import threading
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import chain, islice, starmap
from typing import Any, Literal

from rocksdict import (
    AccessType,
    BlockBasedOptions,
    Cache,
    ChecksumType,
    CompactOptions,
    DBCompressionType,
    Options,
    Rdict,
    RdictIter,
    ReadOptions,
    WriteBatch,
)

from bkctl.storage import modes
from bkctl.storage.rocksdb import MEMTABLE_BYTES_MAX, MEMTABLES_MAX

Mode = Literal["read", "write", "write if there is space"]
Operation = tuple[Literal["put", "delete_range"], bytes, bytes] | tuple[Literal["delete"], bytes]

_FORMAT_VERSION = 5  # the newest table format that RocksDB 6.6 and upstream 4.12 can read
_MIB = 1 << 20
_CACHE_BYTES_MIN = _MIB
_TABLE_BYTES_PER_CACHE_BYTE = 4  # bloom filters and index blocks take less than a fifth of the tables
_PUTS_AT_ONCE = 4096
_STEPS_AT_ONCE = 512
_LOCKED_HERE = "lock hold by current process"  # RocksDB's message while an earlier handle is open
_NO_SPACE, _OVER_QUOTA = os.strerror(errno.ENOSPC), os.strerror(errno.EDQUOT)


class Engine:
    """A database that is reopened before a write if a lack of space has left it unwritable. Thread-safe.

    Reads continue on a read-only handle meanwhile. A replaced handle closes after its last read, so no
    variable may refer to a writable one: the traceback of a stored error would keep the database locked.

    A scan covers the keys from `first` to before `end`. It also returns the key at which to continue, or
    None after the last record. It raises if its first record is unreadable; a later one shortens the result.
    """

    def __init__(
        self,
        path: str,
        cache_bytes: int | None,
        mode: Mode,
        memtable_bytes: int = MEMTABLE_BYTES_MAX,
        sequence_min: int = 0,
    ) -> None:
        """Open a `locations` index with a block cache of up to `cache_bytes`, or with None another one."""
        self._path = path
        # A cache that starts below 1 MiB has only one shard. A bloom filter that exceeds its shard is read
        # again for every lookup, and those of upstream's tables take about 10 MiB.
        self._cache, self._cache_bytes_max = Cache(1), cache_bytes
        self._options = (
            _ledgers_options() if cache_bytes is None else _locations_options(self._cache, memtable_bytes)
        )
        self._options.create_if_missing(not sequence_min)
        self._lock = threading.Lock()
        self._unwritable = ""  # why the handle cannot be written
        self.sequence = sequence_min  # of the last successful write
        try:
            self._open(read_only=mode == "read")
        except Exception as error:  # rocksdict raises no narrower class
            self._unwritable = next((text for text in (_NO_SPACE, _OVER_QUOTA) if text in str(error)), "")
            if mode != "write if there is space" or not self._unwritable:
                raise
            try:
                self._open(read_only=True)
            except Exception:
                advice = f"free a few MiB on the file system of {path}, then start again"
                raise RuntimeError(f"{error}; {advice}") from error
        self.sequence = self._handle.latest_sequence_number()

    def _open(self, *, read_only: bool) -> None:
        if not read_only:
            with suppress(OSError):  # it exists, or RocksDB reports the reason
                os.mkdir(self._path, modes.directory_mode(self._path))
        access = AccessType.read_only(False) if read_only else AccessType.read_write()
        handle = Rdict(self._path, self._options, {"default": self._options}, access)
        # A compaction relies on its unsynced writes even if a flush has failed since.
        if handle.latest_sequence_number() < self.sequence:
            handle.close()
            raise RuntimeError("Corruption: changes were lost before the index was opened again")
        self._handle, self._read_only = handle, read_only
        self._resize_cache()

    def _resize_cache(self) -> None:
        """Size the cache for the bloom filters, because the page cache already holds the data blocks."""
        if self._cache_bytes_max is not None:
            wanted_bytes = _CACHE_BYTES_MIN + self.table_bytes() // _TABLE_BYTES_PER_CACHE_BYTE
            self._cache.set_capacity(min(wanted_bytes, self._cache_bytes_max))

    def is_read_only(self) -> bool:
        return self._read_only

    def estimate_keys(self) -> int:
        return self._handle.property_int_value("rocksdb.estimate-num-keys") or 0

    def table_bytes(self) -> int:
        return self._handle.property_int_value("rocksdb.live-sst-files-size") or 0

    def has_range_deletions(self) -> bool:
        """Return whether a table has one. Opening a database for writing moves all changes to tables."""
        properties = self._handle.property_value("rocksdb.aggregated-table-properties") or ""
        return "# range deletions=0;" not in properties

    def close(self) -> None:
        self._handle.close()
        if not self._read_only:  # only an index process can leave this to its umask
            with suppress(OSError):
                allowed = modes.directory_mode(self._path)
                for each in (self._path, *os.scandir(self._path)):
                    modes.restrict(each, allowed)

    # Reads

    def get(self, keys: list[bytes]) -> list[bytes | None]:
        return self._handle.get([*keys]) or []

    def last_key(self, first: bytes, end: bytes) -> bytes | None:
        """Return the highest key from `first` to before `end`, if there is one."""
        # Seek forward first: in an empty range, a backward seek would visit all deleted keys below it.
        iterator = self._seek(first, end)
        if iterator.valid():
            iterator.seek_to_last()
            iterator.status()
        return iterator.key() if iterator.valid() else None

    def scan(
        self, first: bytes, end: bytes | None, count_max: int
    ) -> tuple[list[tuple[bytes, bytes]], bytes | None]:
        """Return up to `count_max` (key, value) pairs."""
        found = _take(self._handle.items(from_key=first or None, read_opt=_upper_bound(end)), count_max)
        if not found:
            iterator = self._seek(first, end)
            if not iterator.valid():
                return [], None
            found = [(iterator.key(), iterator.value())]  # the error was transient
        return found, self._continuation(found[-1][0], end, stopped=len(found) < count_max)

    def scan_keys(self, first: bytes, end: bytes | None, count_max: int) -> tuple[bytes, bytes | None]:
        """Return up to `count_max` keys, concatenated."""
        found = _take(self._handle.keys(from_key=first or None, read_opt=_upper_bound(end)), count_max)
        if not found:
            pairs, following = self.scan(first, end, 1)
            return b"".join(key for key, _ in pairs), following
        return b"".join(found), self._continuation(found[-1], end, stopped=len(found) < count_max)

    def scan_packed(self, first: bytes, end: bytes | None, count_max: int) -> bytes:
        """Return only the concatenated keys and values of a scan, without filling the block cache."""
        options = _upper_bound(end)
        options.fill_cache(False)  # type: ignore[call-arg]  # rocksdict's stub omits the parameter
        found: Iterator[Any] = islice(self._handle.items(from_key=first or None, read_opt=options), count_max)
        parts = []
        while part := b"".join(chain.from_iterable(islice(found, _STEPS_AT_ONCE))):
            parts.append(part)
        return b"".join(parts or chain.from_iterable(self.scan(first, end, 1)[0]))

    def scan_ranges(self, ranges: Sequence[tuple[bytes, bytes, int]]) -> list[bytes]:
        """Return the result of `scan_packed` for each (first, end, count_max)."""
        return list(starmap(self.scan_packed, ranges))

    def _continuation(self, last: bytes, end: bytes | None, *, stopped: bool) -> bytes | None:
        following = last + b"\0"
        with suppress(Exception):  # the next scan raises it
            if stopped and not self._seek(following, end).valid():
                return None
        return following

    def _seek(self, first: bytes, end: bytes | None) -> RdictIter:
        iterator = self._handle.iter(_upper_bound(end))
        iterator.seek(first)
        iterator.status()
        return iterator

    # Changes, which are durable only after `sync`

    def put(self, key: bytes, value: bytes) -> None:
        self._change("put", key, value)

    def delete(self, key: bytes) -> None:
        self._change("delete", key)

    def write(self, operations: Sequence[Operation]) -> None:
        """Apply the operations atomically."""
        batch = WriteBatch(raw_mode=True)
        for method, *arguments in operations:
            getattr(batch, method)(*arguments)
        self._change("write", batch)

    def put_packed(self, records: bytes, key_bytes: int, value_bytes: int) -> None:
        """Store concatenated keys and values of these sizes, not atomically."""
        pairs = struct.iter_unpack(f"{key_bytes}s{value_bytes}s", records)
        for _ in range(0, len(records), _PUTS_AT_ONCE * (key_bytes + value_bytes)):
            batch = WriteBatch(raw_mode=True)
            deque(starmap(batch.put, islice(pairs, _PUTS_AT_ONCE)), maxlen=0)
            self._change("write", batch)
        self._resize_cache()

    def sync(self) -> None:
        self._change("flush_wal", True)

    def flush(self, wait: bool = True) -> None:
        """Write the memtable to a table file."""
        self._change("flush", wait)

    def compact_range(self, first: bytes | None, end: bytes | None) -> None:
        """Rewrite the tables of this range without what was deleted or replaced, and empty the memtable."""
        self.flush()  # which also reopens a read-only database
        options, errors = CompactOptions(), self._count_errors()
        options.set_exclusive_manual_compaction(False)
        self._handle.compact_range(first, end, options)
        if self._count_errors() > errors:
            raise RuntimeError("the compaction failed, as it does on a full disk; its file LOG has the cause")

    def _count_errors(self) -> int:
        return self._handle.property_int_value("rocksdb.background-errors") or 0

    def _change(self, method: str, *arguments: object) -> None:
        with self._lock:
            if self._unwritable:
                self._reopen()
            try:
                getattr(self._handle, method)(*arguments)
            except Exception as error:  # rocksdict raises no narrower class
                if _OVER_QUOTA in str(error):
                    self._unwritable = _OVER_QUOTA
                raise
            self.sequence = self._handle.latest_sequence_number()

    def _reopen(self) -> None:
        if not self._read_only:
            self._open(read_only=True)
        try:
            self._open(read_only=False)
        except Exception as error:
            if _LOCKED_HERE not in str(error):
                raise
            # Any other cause would count as a failure of the disk.
            raise RuntimeError(f"{self._unwritable}; it resumes after the reads in flight") from error
        self._unwritable = ""


def _take(iterator: Iterator[Any], count_max: int) -> list[Any]:
    found, limited = list[Any](), islice(iterator, count_max)
    while part := list(islice(limited, _STEPS_AT_ONCE)):
        found += part
    return found


def _upper_bound(end: bytes | None) -> ReadOptions:
    """Return read options that stop before `end`. Set no lower bound first: rocksdict 0.3.29 drops it."""
    options = ReadOptions()
    if end is not None:
        options.set_iterate_upper_bound(end)
    return options


def _locations_options(block_cache: Cache, memtable_bytes: int) -> Options:
    """Return upstream's options, with smaller buffers, files and blocks to limit memory."""
    table = _table_options(block_size=16384)  # a lookup that misses the cache decompresses a whole block
    table.set_bloom_filter(10, False)
    table.set_cache_index_and_filter_blocks(True)
    table.set_block_cache(block_cache)
    options = _new_options(table)
    options.set_compression_type(DBCompressionType.lz4())
    # Most lookups find their key, so the last level's filters would cost much memory and avoid few reads.
    options.set_optimize_filters_for_hits(True)
    # The cost of compactions depends on the product of these two, but the memory only on the first.
    options.set_write_buffer_size(memtable_bytes)
    options.set_level_zero_file_num_compaction_trigger(8)
    options.set_max_write_buffer_number(MEMTABLES_MAX)
    # With many ledgers, each compaction of level 0 rewrites the whole next level to add about 13 MiB.
    options.set_max_bytes_for_level_base(32 * _MIB)
    options.set_target_file_size_base(4 * _MIB)
    options.set_max_total_wal_size(512 * _MIB)
    options.set_delete_obsolete_files_period_micros(3_600_000_000)
    return options


def _ledgers_options() -> Options:
    """Return upstream's options, with small buffers because each ledger has only one small record."""
    options = _new_options(_table_options(block_size=4096))
    options.set_compression_type(DBCompressionType.snappy())
    options.set_write_buffer_size(4 * _MIB)
    options.set_max_write_buffer_number(2)
    return options


def _new_options(table: BlockBasedOptions) -> Options:
    """Return the options that all databases share."""
    options = Options(raw_mode=True)
    options.set_block_based_table_factory(table)
    options.set_level_compaction_dynamic_level_bytes(True)
    options.set_max_open_files(-1)
    options.set_max_background_jobs(2)
    # With upstream's limits, these files can take more than a GiB, however small the database is.
    options.set_max_manifest_file_size(16 * _MIB)
    options.set_manifest_preallocation_size(64 << 10)
    options.set_max_log_file_size(128 << 10)
    options.set_keep_log_file_num(30)
    options.set_log_file_time_to_roll(86400)
    return options


def _table_options(*, block_size: int) -> BlockBasedOptions:
    table = BlockBasedOptions()
    table.set_format_version(_FORMAT_VERSION)
    table.set_checksum_type(ChecksumType.xxhash())
    table.set_block_size(block_size)
    return table

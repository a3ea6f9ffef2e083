"""Opens, reads, syncs and closes the RocksDB databases of all bookie indexes.

Only this package uses rocksdict. It relies on the following behaviour of version 0.3.29:

- Every open must set raw mode and the options of the default column family. Otherwise keys get a type prefix,
  or the options are loaded from a file that has no bloom filter.
- Single gets, writes and iterator steps hold the GIL, while `get([...])`, `flush_wal` and `close` release it.
  Batches are therefore small and unsynced, and a worker thread calls `sync` afterwards.
- A batch can be written only once, and a live iterator keeps the database open after `close`.
- `items` and `keys` stop at an unreadable block as if the database ended there. Only `status` reports it.
- Opening writes a few KiB, plus new files for the records in the write-ahead log. If the disk is too full for
  that, the database is opened read-only, and each write first tries to reopen it for writing. If the disk
  fills up later, an open database rejects writes until a few seconds after space is freed.
- After an exceeded quota, it rejects writes until it is reopened (facebook/rocksdb issue 10134).

Source: upstream KeyValueStorageRocksDB.
"""

import errno
import logging
import os
import re
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partialmethod
from itertools import islice
from pathlib import Path
from typing import Any, cast

from rocksdict import (
    AccessType,
    BlockBasedOptions,
    Cache,
    ChecksumType,
    DBCompressionType,
    Options,
    Rdict,
    ReadOptions,
)

from bkctl.errors import BookieStartError, CorruptDataError
from bkctl.storage.fs import NO_SPACE, flush_drive
from bkctl.storage.index.sequence import check_synced, record_synced

log = logging.getLogger(__name__)

_FORMAT_VERSION = 5  # the newest table format that RocksDB 6.6 and upstream 4.12 can read
BATCH_OPERATIONS = 4096  # one write holds the GIL for 0.5 ms
_MIB = 1 << 20
_NOT_LINKED = ("LOCK", "LOG", "rocksdict-config.json")  # every open writes these, even through a link
_LOCKED_HERE = "lock hold by current process"  # RocksDB's message while an earlier handle is open
_OPEN_ATTEMPTS = 3  # a running bookie may replace files during an attempt
_OPEN_PAUSE_S = 0.1
_NO_SPACE_MESSAGES = {
    number: os.strerror(number) for number in NO_SPACE
}  # as they appear in RocksDB's messages


def new_block_cache(size_bytes: int) -> Cache:
    """Create the LRU cache for the blocks and bloom filters of all `locations` indexes in a process.

    The cache has up to 64 shards, and a filter larger than a shard would be read from disk for every get.
    With the file size set by `locations_options` a filter takes 0.6 MB, so the cache needs at least 64 MiB.
    """
    return Cache(size_bytes)


def open_database(path: Path, options: Options) -> Rdict:
    """Open a database. Raises BookieStartError if it is locked, corrupt or unreadable."""
    try:
        return _resuming(path, options, Rdict(str(path), options, {"default": options}))
    except Exception as exc:  # rocksdict raises no narrower class
        raise BookieStartError(f"cannot open the index {path}: {exc}") from exc


def close_database(path: Path, database: Rdict) -> None:
    """Close a database and only log errors, which repeat earlier failures; `sync` decides what is durable."""
    try:
        database.close()
    except Exception as exc:  # rocksdict raises no narrower class
        log.warning("index %s: %s", path, _message(exc, path))


def sync_database(path: Path, database: Rdict) -> None:
    """Make all earlier changes durable, and record their sequence number."""
    sequence = database.latest_sequence_number()  # read first, because the sync may miss later changes
    database.flush_wal(True)
    flush_drive(path)  # RocksDB is built without F_FULLFSYNC
    record_synced(path, sequence)


class _ResumingDatabase:
    """A proxy for an `Rdict` that reopens it before a write, if a lack of space has left it unwritable.

    Reads continue on a read-only handle meanwhile. A replaced handle closes after its last read, so no
    variable may refer to a writable one: the traceback of a stored error would keep the database locked.
    """

    def __init__(self, path: Path, options: Options, handle: Rdict, read_only_errno: int) -> None:
        self._path = path
        self._options = options
        self._lock = threading.Lock()
        self._errno = read_only_errno  # why the handle cannot be written, or 0
        self._read_only = bool(read_only_errno)
        self._sequence = handle.latest_sequence_number()  # of the last successful write
        self._use(handle)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._handle, name)

    def _use(self, handle: Rdict) -> None:
        # A compaction relies on its unsynced writes even if a flush has failed since.
        if handle.latest_sequence_number() < self._sequence:
            handle.close()
            raise CorruptDataError(f"index {self._path}: changes were lost while its disk was full")
        self._handle = handle
        self.key_may_exist = handle.key_may_exist  # `__getattr__` is too slow for each read

    def _change(self, method: str, *arguments: object) -> None:
        with self._lock:
            if self._errno:
                self._reopen()
            try:
                getattr(self._handle, method)(*arguments)
            except Exception as exc:  # rocksdict raises no narrower class
                if _errno_of(exc) == errno.EDQUOT:
                    self._errno = errno.EDQUOT
                raise
            self._sequence = self._handle.latest_sequence_number()

    write = partialmethod(_change, "write")
    put = partialmethod(_change, "put")
    delete = partialmethod(_change, "delete")
    flush = partialmethod(_change, "flush")
    flush_wal = partialmethod(_change, "flush_wal")

    def _reopen(self) -> None:
        if not self._read_only:
            self._use(_open_read_only(self._path, self._options))
            self._read_only = True
        try:
            self._use(Rdict(str(self._path), self._options, {"default": self._options}))
        except Exception as exc:
            if _LOCKED_HERE not in str(exc):
                raise
            # Any other errno would count as a failure of the disk.
            message = f"index {self._path}: {os.strerror(self._errno)}; it resumes after the reads in flight"
            raise OSError(self._errno, message) from exc
        self._errno, self._read_only = 0, False


def _resuming(path: Path, options: Options, handle: Rdict, read_only_errno: int = 0) -> Rdict:
    """Wrap a handle so that writes resume when space is freed. The caller must not keep `handle`."""
    return cast(Rdict, _ResumingDatabase(path, options, handle, read_only_errno))


def _open_read_only(path: Path, options: Options) -> Rdict:
    return Rdict(str(path), options, {"default": options}, AccessType.read_only(False))


def open_with_read_only_fallback(path: Path, options: Options) -> Rdict:
    """Open a database. If the disk is full, it is read-only until a write finds enough space."""
    try:
        database = open_database(path, options)
    except BookieStartError as error:
        if _errno_of(error) not in NO_SPACE:
            raise
        try:
            database = _resuming(path, options, _open_read_only(path, options), _errno_of(error))
        except Exception:
            raise BookieStartError(
                f"{error}; free a few MiB on the file system of {path}, then start again"
            ) from error
        log.warning(
            "not enough space to open the index %s for writing; it is read-only until space is freed", path
        )
    try:
        check_synced(path, database.latest_sequence_number())
    except BookieStartError:
        database.close()
        raise
    return database


@contextmanager
def open_through_links(path: Path, options: Options) -> Iterator[Rdict]:
    """Open a database read-only through symbolic links, retrying if a running bookie replaces files."""
    with tempfile.TemporaryDirectory(prefix="bkctl-index-") as temporary:
        for attempt in range(_OPEN_ATTEMPTS):
            try:
                database = _open_links(path, Path(temporary, str(attempt), path.name), options)
                break
            except Exception as exc:  # rocksdict raises no narrower class
                if attempt == _OPEN_ATTEMPTS - 1 or "No such file" not in str(exc):
                    raise CorruptDataError(f"cannot read the index {path}: {_message(exc, path)}") from exc
                time.sleep(_OPEN_PAUSE_S)
        try:
            yield database
        finally:
            database.close()


def _open_links(path: Path, links: Path, options: Options) -> Rdict:
    links.mkdir(parents=True)
    for file in path.iterdir():
        if not file.name.startswith(_NOT_LINKED):
            (links / file.name).symlink_to(file.resolve())
    return _open_read_only(links, options)


@contextmanager
def translate_errors(path: Path) -> Iterator[None]:
    """Translate rocksdict's untyped exceptions into CorruptDataError or OSError that name the database."""
    try:
        yield
    except (CorruptDataError, OSError):
        raise
    except Exception as exc:
        if str(exc).startswith("Corruption"):
            raise CorruptDataError(f"index {path}: {_message(exc, path)}") from exc
        raise OSError(_errno_of(exc), f"index {path}: {_message(exc, path)}") from exc


def _errno_of(exc: Exception) -> int:
    """Return the errno for a full disk or quota if RocksDB's message reports one, and otherwise EIO."""
    return next((number for number, text in _NO_SPACE_MESSAGES.items() if text in str(exc)), errno.EIO)


def _message(exc: Exception, path: Path) -> str:
    """Return RocksDB's message, with the paths of symbolic links replaced by the real paths."""
    return re.sub(rf"/\S*/{path.name}/(?=[^/\s]+)", f"{path}/", str(exc))


def iter_batches(
    database: Rdict, first: bytes = b"", end: bytes | None = None
) -> Iterator[list[tuple[bytes, bytes]]]:
    """Yield the (key, value) pairs from `first` to before `end`; raise afterwards if some were unreadable."""
    items = cast(
        Iterator[tuple[bytes, bytes]], database.items(from_key=first or None, read_opt=upper_bound(end))
    )
    last = first
    while batch := list(islice(items, BATCH_OPERATIONS)):
        yield batch
        last = batch[-1][0]
    check_end(database, last, upper_bound(end))


def check_end(database: Rdict, last: bytes, options: ReadOptions) -> None:
    """Raise if the iteration stopped after the key `last` because of an error, not at the end."""
    iterator = database.iter(options)
    iterator.seek(last)
    if iterator.valid():
        iterator.next()
    iterator.status()


def upper_bound(end: bytes | None) -> ReadOptions:
    """Return read options that stop before `end`. Set no lower bound first: rocksdict 0.3.29 drops it."""
    options = ReadOptions()
    if end is not None:
        options.set_iterate_upper_bound(end)
    return options


def locations_options(block_cache: Cache) -> Options:
    """Return upstream's options, with smaller buffers and files to limit memory and bloom filter size."""
    table = _table_options(block_size=65536)
    table.set_bloom_filter(10, False)
    table.set_cache_index_and_filter_blocks(True)
    table.set_block_cache(block_cache)
    options = _new_options(table)
    options.set_compression_type(DBCompressionType.lz4())
    options.set_write_buffer_size(16 * _MIB)  # halving it would save 8 MiB but take 1.7 times the CPU
    options.set_max_write_buffer_number(4)
    options.set_level_zero_file_num_compaction_trigger(4)
    options.set_max_bytes_for_level_base(256 * _MIB)
    options.set_target_file_size_base(4 * _MIB)
    options.set_max_total_wal_size(512 * _MIB)
    options.set_delete_obsolete_files_period_micros(3_600_000_000)
    return options


def ledgers_options() -> Options:
    """Return upstream's options, with small buffers because each ledger has only one small record."""
    options = _new_options(_table_options(block_size=4096))
    options.set_compression_type(DBCompressionType.snappy())
    options.set_write_buffer_size(4 * _MIB)
    options.set_max_write_buffer_number(2)
    return options


def _new_options(table: BlockBasedOptions) -> Options:
    """Return the options that all databases share."""
    options = Options(raw_mode=True)
    options.create_if_missing(True)
    options.set_block_based_table_factory(table)
    options.set_level_compaction_dynamic_level_bytes(True)
    options.set_max_open_files(-1)
    options.set_max_background_jobs(2)
    options.set_keep_log_file_num(30)
    options.set_log_file_time_to_roll(86400)
    return options


def _table_options(*, block_size: int) -> BlockBasedOptions:
    table = BlockBasedOptions()
    table.set_format_version(_FORMAT_VERSION)
    table.set_checksum_type(ChecksumType.xxhash())
    table.set_block_size(block_size)
    return table

"""Opens, reads, syncs and closes the RocksDB databases of all bookie indexes.

An `isolated` database runs in an index process, as those of a bookie must; see `storage.rocksdb`.
"""

from __future__ import annotations

import errno
import logging
import os
import re
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, cast

from bkctl.errors import BookieStartError, CorruptDataError
from bkctl.runtime.file_locks import lock_holder
from bkctl.storage.fs import NO_SPACE, flush_drive
from bkctl.storage.index.sequence import check_synced, record_synced
from bkctl.storage.pinned import Locate
from bkctl.storage.rocksdb import MEMTABLE_BYTES_MAX, MEMTABLES_MAX
from bkctl.storage.rocksdb.process import RemoteEngine

if TYPE_CHECKING:
    from bkctl.storage.rocksdb.engine import Engine, Mode

log = logging.getLogger(__name__)


_RECORDS_PER_SCAN = 4096
_CACHE_SHARE_BYTES_MIN = 8 << 20
_LINKS_PREFIX = "bkctl-index-"
_NOT_LINKED = ("LOCK", "LOG", "rocksdict-config.json")  # every open writes these, even through a link
_LOCKED = "While lock file"  # in RocksDB's message if another process holds the lock
_OPEN_ATTEMPTS = 3  # a running bookie may replace files during an attempt
_OPEN_PAUSE_S = 0.1


class BlockCache(NamedTuple):
    """Describes the memory of one `locations` index: its cache of blocks and filters, and each memtable."""

    size_bytes: int
    memtable_bytes: int


def new_block_cache(size_bytes: int) -> BlockCache:
    """Return a cache of this size, with memtables of the full size."""
    return BlockCache(size_bytes, MEMTABLE_BYTES_MAX)


def divide_index_memory(size_bytes: int) -> BlockCache:
    """Return the sizes for an index whose cache and memtables may use `size_bytes` together."""
    memtable_bytes = (size_bytes - _CACHE_SHARE_BYTES_MIN) // MEMTABLES_MAX
    memtable_bytes = min(max(memtable_bytes, size_bytes // 2 // MEMTABLES_MAX), MEMTABLE_BYTES_MAX)
    return BlockCache(size_bytes - MEMTABLES_MAX * memtable_bytes, memtable_bytes)


def _new_engine(
    path: Path, cache: BlockCache | None, mode: Mode, owner: Path | None, locate: Locate = nullcontext
) -> Engine:
    arguments = (str(path), cache.size_bytes if cache else None, mode)
    memtable_bytes = cache.memtable_bytes if cache else MEMTABLE_BYTES_MAX
    if owner is not None:
        return cast("Engine", RemoteEngine(*arguments, memtable_bytes, owner, locate))
    from bkctl.storage.rocksdb import engine  # a bookie does not load RocksDB

    return engine.Engine(*arguments, memtable_bytes)


def open_database(
    path: Path, cache: BlockCache | None, mode: Mode, owner: Path | None, locate: Locate = nullcontext
) -> Engine:
    """Open a database, which has a `cache` if it is a `locations` index.

    It runs in the index process of the directory `owner`, which finds it with `locate`, or in this process
    if `owner` is None. Raises BookieStartError if it is locked, corrupt or unreadable.
    """
    try:
        return _new_engine(path, cache, mode, owner, locate)
    except Exception as exc:  # rocksdict raises no narrower class
        reason = _describe_lock(path, exc) if _LOCKED in str(exc) else exc
        raise BookieStartError(f"cannot open the index {path}: {reason}") from _os_error(exc, path)


def _describe_lock(path: Path, error: Exception) -> str:
    pid = lock_holder(path / "LOCK")
    if pid is None:  # it has just exited, it runs in another container, or the file system has no locks
        return (
            f"{error}; another process may hold its lock, such as the index process of an earlier bookie:"
            f" find it with 'fuser {path / 'LOCK'}', stop it, and try again"
        )
    return (
        f"process {pid} holds its lock; check it with 'ps -fp {pid}': stop a bookie or a tool, or end the"
        f" index process of an earlier bookie with 'kill -9 {pid}', and try again; if it remains, it is"
        " waiting for the disk"
    )


def close_database(path: Path, database: Engine) -> None:
    """Close a database and only log errors, which repeat earlier failures; `sync` decides what is durable."""
    try:
        database.close()
    except Exception as exc:  # rocksdict raises no narrower class
        log.warning("index %s: %s", path, _message(exc, path))


def sync_database(path: Path, database: Engine, locate: Locate) -> None:
    """Make all earlier changes durable, and record their sequence number."""
    sequence = database.sequence  # read first, because the sync may miss later changes
    database.sync()
    with locate(path) as located:
        flush_drive(located)  # RocksDB is built without F_FULLFSYNC
        record_synced(located, sequence)


def open_with_read_only_fallback(
    path: Path, cache: BlockCache | None, *, isolated: bool, locate: Locate
) -> Engine:
    """Open a database. If the disk is full, it is read-only until a write finds enough space."""
    database = open_database(
        path, cache, "write if there is space", path.parent if isolated else None, locate
    )
    try:
        check_synced(path, database.sequence, locate)
        with translate_errors(path):
            read_only = database.is_read_only()
    except BaseException:
        close_database(path, database)
        raise
    if read_only:
        log.warning(
            "not enough space to open the index %s for writing; it is read-only until space is freed", path
        )
    return database


@contextmanager
def open_through_links(path: Path, cache: BlockCache | None, *, isolated: bool = False) -> Iterator[Engine]:
    """Open a database read-only through symbolic links, retrying if a running bookie replaces files."""
    with tempfile.TemporaryDirectory(prefix=_LINKS_PREFIX) as temporary:
        for attempt in range(_OPEN_ATTEMPTS):
            try:
                links = Path(temporary, str(attempt), path.name)
                _link_files(path, links)
                database = _new_engine(links, cache, "read", links.parent if isolated else None)
                break
            except Exception as exc:  # rocksdict raises no narrower class
                if attempt == _OPEN_ATTEMPTS - 1 or "No such file" not in str(exc):
                    raise CorruptDataError(f"cannot read the index {path}: {_message(exc, path)}") from exc
                time.sleep(_OPEN_PAUSE_S)
        try:
            yield database
        finally:
            database.close()


def _link_files(path: Path, links: Path) -> None:
    links.mkdir(parents=True)
    for file in path.iterdir():
        if not file.name.startswith(_NOT_LINKED):
            (links / file.name).symlink_to(file.resolve())


@contextmanager
def translate_errors(path: Path) -> Iterator[None]:
    """Translate rocksdict's untyped exceptions into CorruptDataError or OSError that name the database."""
    try:
        yield
    except CorruptDataError, OSError:
        raise
    except Exception as exc:
        if str(exc).startswith("Corruption"):
            raise CorruptDataError(f"index {path}: {_message(exc, path)}") from _os_error(exc, path)
        raise _os_error(exc, path) from exc


def _os_error(exc: Exception, path: Path) -> OSError:
    """Return RocksDB's error with the errno of a full disk or quota if its text reports one, or with EIO."""
    number = next((each for each in NO_SPACE if os.strerror(each) in str(exc)), errno.EIO)
    return OSError(number, f"index {path}: {_message(exc, path)}")


def _message(exc: Exception, path: Path) -> str:
    """Return RocksDB's message, with the paths of symbolic links replaced by the real paths."""
    return re.sub(rf"/\S*/{_LINKS_PREFIX}\S*/{path.name}/(?=[^/\s]+)", f"{path}/", str(exc))


def iter_batches[Batch](
    scan: Callable[[bytes, bytes | None, int], tuple[Batch, bytes | None]],
    first: bytes | None = b"",
    end: bytes | None = None,
    count_max: int = _RECORDS_PER_SCAN,
) -> Iterator[Batch]:
    """Yield the batches of a scan from `first` to before `end`, and raise at the first unreadable record.

    Each batch comes from its own snapshot.
    """
    while first is not None:
        batch, first = scan(first, end, count_max)
        if batch:
            yield batch

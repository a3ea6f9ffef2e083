"""Creates, opens and validates the file of the embedded metadata store, and translates SQLite's errors.

The database uses WAL mode with `synchronous=FULL`, because a power loss must not reopen a closed ledger. The
file is identified by its inode, its size and a random `meta.instance`, so a file that was deleted, replaced
or truncated counts as a lost store and never as an empty cluster.

SQLite 3.7.0 to 3.51.2 can corrupt a database if a checkpoint runs while another connection commits
(sqlite.org/wal.html, "The WAL-Reset Bug"). This module therefore runs checkpoints only while it holds the
write lock.

Source: SQLite's wal.c.
"""

import errno
import os
import sqlite3
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote

from bkctl.errors import (
    BadInputError,
    BkctlError,
    CorruptDataError,
    MetadataLostError,
    MetadataUnreachableError,
    WrongClusterError,
)
from bkctl.runtime.files import sync_directory
from bkctl.runtime.paths import is_directory, path_exists
from bkctl.runtime.timestamps import now_ms

SCHEMA = 1
_LOG_BYTES_MAX = 4 * 1024 * 1024  # the same as SQLite's default of 1,000 pages
_LOCK_ATTEMPT_MS = 100  # SQLite's wait for a lock cannot be interrupted, so it is split into attempts
_APPLICATION_ID = 0x626B6374  # "bkct"
_TABLES = f"""
    PRAGMA application_id = {_APPLICATION_ID};
    PRAGMA auto_vacuum = NONE;
    BEGIN;
    CREATE TABLE meta (schema INTEGER NOT NULL, instance TEXT NOT NULL);
    CREATE TABLE node (
        path TEXT PRIMARY KEY,
        parent TEXT,
        name TEXT,
        version INTEGER NOT NULL DEFAULT 0,
        created_children INTEGER NOT NULL DEFAULT 0, -- ever; also the next sequence number
        child_count INTEGER NOT NULL DEFAULT 0,
        ctime_ms INTEGER NOT NULL,
        owner INTEGER NOT NULL, -- session of an ephemeral node, else 0
        data BLOB NOT NULL
    );
    CREATE UNIQUE INDEX node_by_parent ON node (parent, name);
    CREATE INDEX node_by_owner ON node (owner) WHERE owner != 0;
    CREATE TABLE session (
        id INTEGER PRIMARY KEY,
        pid INTEGER NOT NULL,
        boot_id TEXT NOT NULL,
        timeout_ms INTEGER NOT NULL,
        lock_inode INTEGER NOT NULL
    );
    -- The newest row is never trimmed, so `seq` never starts again.
    CREATE TABLE change (seq INTEGER PRIMARY KEY, kind TEXT NOT NULL, path TEXT NOT NULL);
    INSERT INTO change (seq, kind, path) VALUES (1, 'created', '/');
    INSERT INTO node (path, ctime_ms, owner, data) VALUES ('/', {{now_ms}}, 0, x'');
    INSERT INTO meta (schema, instance) VALUES ({SCHEMA}, lower(hex(randomblob(16))));
    COMMIT;
"""


def require_writable(path: Path) -> None:
    """Raise MetadataUnreachableError if the store at `path` is read-only for this user.

    All other problems are reported when the store is opened.
    """
    try:
        with closing(sqlite3.connect(_uri(path), uri=True, timeout=0, isolation_level=None)) as connection:
            connection.execute("DELETE FROM meta WHERE 0")  # a no-op that requires write access
    except sqlite3.Error as exc:
        code = getattr(exc, "sqlite_errorcode", sqlite3.SQLITE_ERROR) & 0xFF
        if code == sqlite3.SQLITE_READONLY:
            raise MetadataUnreachableError(
                f"{path}: {_UNAVAILABLE_REASONS[code]} for this user ({exc})"
            ) from exc


def _uri(path: Path) -> str:
    return f"file:{quote(str(path))}?mode=rw"


class Caller(NamedTuple):
    """Limits a wait for the write lock: the time in a queue counts, and the caller can give up."""

    queued_s: float
    has_given_up: Callable[[], bool]


class Database:
    """One connection to the store's file. Only one thread may use it at a time, and not across a fork.

    Raises:
        MetadataUnreachableError: the file is missing, inaccessible or locked.
        CorruptDataError: the file is not a database.
        BadInputError: the database belongs to another program or has a newer schema.
    """

    def __init__(self, path: Path, *, create: bool, busy_timeout_ms: int) -> None:
        self.path = path
        self.caller: Caller | None = None
        self._busy_timeout_ms = busy_timeout_ms
        self._locked_since_s: float | None = None  # the first failed attempt since the last write
        if create and not path_exists(path):
            with self._translating_errors(CorruptDataError):
                self._create()
        self._inode, self._size_bytes = self._stat(MetadataUnreachableError)
        if is_directory(path):
            raise BadInputError(f"{path}: a directory, not a metadata database")
        if self._size_bytes == 0:
            raise CorruptDataError(f"{path}: not a metadata database: the file is empty")
        if not os.access(path, os.R_OK | os.W_OK, effective_ids=True):
            raise MetadataUnreachableError(f"{path}: this user may not read and write the metadata database")
        self._connect = partial(
            sqlite3.connect,
            _uri(path), uri=True, timeout=busy_timeout_ms / 1000,
            isolation_level=None, check_same_thread=False,
        )  # fmt: skip
        with self._translating_errors(CorruptDataError):
            self.connection = self._connect()
        try:
            with self._translating_errors(CorruptDataError):
                self.instance = self._validate()
            self._restrict_permissions()
        except BaseException:
            self.connection.close()
            raise

    def close(self) -> None:
        self.connection.close()

    @contextmanager
    def read(self) -> Iterator[sqlite3.Connection]:
        """Open a read transaction, which sees one consistent snapshot of the store."""
        with self._transaction(partial(self.connection.execute, "BEGIN")) as connection:
            yield connection

    @contextmanager
    def write(self) -> Iterator[sqlite3.Connection]:
        """Open an atomic, durable write transaction. An exception rolls it back."""
        with self._transaction(self._begin_write) as connection:
            yield connection
        self._checkpoint()

    def data_version(self) -> int:
        """Return a number that changes whenever another connection, in any process, commits."""
        self.check_same_file()
        with self._translating_errors(MetadataLostError):
            return int(self._value("PRAGMA data_version"))

    def check_same_file(self) -> None:
        """Raise MetadataLostError if `path` no longer refers to the opened file, or if it has shrunk."""
        inode, size_bytes = self._stat(MetadataLostError)
        if inode != self._inode:
            raise MetadataLostError(f"{self.path}: the metadata database was replaced by another file")
        self._check_not_truncated(self._size_bytes, size_bytes, MetadataLostError)
        self._size_bytes = size_bytes

    def check_continues(self, before: "Database") -> None:
        """Raise WrongClusterError unless this is the store that `before` had open, and it has not shrunk."""
        if self.instance != before.instance:
            raise WrongClusterError(f"{self.path}: the file now holds another cluster's metadata")
        self._check_not_truncated(before._size_bytes, self._size_bytes, WrongClusterError)

    def _check_not_truncated(self, before_bytes: int, now_bytes: int, error: type[BkctlError]) -> None:
        if now_bytes < before_bytes:
            raise error(
                f"{self.path}: the metadata database was truncated from {before_bytes} to {now_bytes} bytes"
            )

    def _checkpoint(self) -> None:
        """Checkpoint a large write-ahead log, so that the next write starts a new one.

        A second connection holds the write lock during the checkpoint, because SQLite's own checkpoint modes
        continue without that lock if another connection has it.
        """
        try:
            if os.stat(f"{self.path}-wal").st_size < _LOG_BYTES_MAX:
                return
            with closing(self._connect()) as guard:
                guard.execute("BEGIN IMMEDIATE")
                self.connection.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchone()
        except OSError, sqlite3.Error:
            pass  # the data is still in the log, and the next write tries again

    def _begin_write(self) -> None:
        """Acquire the write lock. Calls that were queued together also time out together."""
        started_s = time.monotonic()
        caller = self.caller or Caller(started_s, lambda: False)
        if self._locked_since_s is None:
            self._locked_since_s = started_s
        deadline_s = max(caller.queued_s, self._locked_since_s) + self._busy_timeout_ms / 1000
        try:
            self.connection.execute(
                f"PRAGMA busy_timeout = {_LOCK_ATTEMPT_MS if started_s < deadline_s else 0}"
            )
            while self._locked_since_s is not None:
                try:
                    self.connection.execute("BEGIN IMMEDIATE")
                    self._locked_since_s = None
                except sqlite3.OperationalError as exc:
                    is_locked = exc.sqlite_errorcode & 0xFF == sqlite3.SQLITE_BUSY
                    if not is_locked or caller.has_given_up() or time.monotonic() >= deadline_s:
                        raise
        finally:
            self.connection.execute(f"PRAGMA busy_timeout = {self._busy_timeout_ms}")

    @contextmanager
    def _transaction(self, begin: Callable[[], object]) -> Iterator[sqlite3.Connection]:
        self.check_same_file()
        with self._translating_errors(MetadataLostError):
            begin()
            try:
                if self._read_instance() != self.instance:
                    raise MetadataLostError(f"{self.path}: the database now holds another cluster")
                yield self.connection
                self.connection.execute("COMMIT")
            except BaseException:
                if self.connection.in_transaction:
                    self.connection.execute("ROLLBACK")
                raise

    def _stat(self, missing: type[BkctlError]) -> tuple[tuple[int, int], int]:
        try:
            stat = os.stat(self.path)
        except OSError as exc:
            raise missing(f"no metadata database at {self.path}: {exc.strerror}") from exc
        return (stat.st_dev, stat.st_ino), stat.st_size

    def _validate(self) -> str:
        self.connection.execute("PRAGMA synchronous = FULL")
        # Required for durability on macOS; ignored elsewhere.
        self.connection.execute("PRAGMA fullfsync = ON")
        self.connection.execute("PRAGMA checkpoint_fullfsync = ON")
        self.connection.execute("PRAGMA wal_autocheckpoint = 0")
        self.connection.execute("PRAGMA journal_size_limit = 0")  # truncate the log when it restarts
        if self._value("PRAGMA application_id") != _APPLICATION_ID:
            raise BadInputError(f"{self.path}: a SQLite database, but not of a BookKeeper cluster")
        schema = self._value("SELECT schema FROM meta")
        if schema != SCHEMA:
            raise BadInputError(
                f"{self.path}: metadata schema {schema}, but this bkctl supports {SCHEMA}; use a newer bkctl"
            )
        return self._read_instance()

    def _read_instance(self) -> str:
        return str(self._value("SELECT instance FROM meta"))

    def _value(self, sql: str) -> Any:
        row = self.connection.execute(sql).fetchone()
        if row is None:
            raise sqlite3.DatabaseError(f"no result for {sql}")
        return row[0]

    def _create(self) -> None:
        """Create the database atomically from a complete draft.

        If several processes race, the first link wins.
        """
        draft = self.path.with_name(f".{self.path.name}.{os.urandom(8).hex()}")
        try:
            os.close(os.open(draft, os.O_CREAT | os.O_EXCL, 0o600))  # the store contains ledger passwords
            connection = sqlite3.connect(draft, isolation_level=None)
            try:
                (mode,) = connection.execute("PRAGMA journal_mode = WAL").fetchone()
                if mode != "wal":
                    raise BadInputError(f"{self.path}: this file system has no shared memory for SQLite")
                connection.executescript(_TABLES.format(now_ms=now_ms()))
            finally:
                connection.close()  # checkpoints and removes the log
            if not self._publish(draft):
                return
            sync_directory(self.path.parent)  # on macOS, the first commit flushes the drive's cache
        finally:
            draft.unlink(missing_ok=True)

    def _publish(self, draft: Path) -> bool:
        """Publish the draft under the final name. Return False if that name already exists."""
        try:
            os.link(draft, self.path)
        except FileExistsError:
            return False
        except OSError as exc:
            if exc.errno not in (errno.EPERM, errno.EOPNOTSUPP, errno.ENOSYS):  # hard links are not supported
                raise
            if path_exists(self.path):
                return False
            draft.rename(self.path)
        return True

    def _restrict_permissions(self) -> None:
        """Remove read permission from users without write permission, who cannot use the store anyway."""
        for path in (self.path, *(self.path.with_name(self.path.name + end) for end in ("-wal", "-shm"))):
            with suppress(OSError):  # the file is missing, or belongs to another user
                mode = path.stat().st_mode
                useless = sum(0o4 << shift for shift in (0, 3) if not mode >> shift & 0o2)
                if mode & useless:
                    path.chmod(mode & ~useless & 0o7777)

    @contextmanager
    def _translating_errors(self, broken: type[BkctlError]) -> Iterator[None]:
        """Translate SQLite and OS errors. Raise `broken` if the content is not a valid metadata database."""
        try:
            yield
        except sqlite3.Error as exc:
            code = getattr(exc, "sqlite_errorcode", sqlite3.SQLITE_ERROR)
            if code == sqlite3.SQLITE_READONLY_DBMOVED:
                raise MetadataLostError(f"{self.path}: the metadata database was moved away") from exc
            if code & 0xFF in _UNAVAILABLE_REASONS:
                raise MetadataUnreachableError(
                    f"{self.path}: {_UNAVAILABLE_REASONS[code & 0xFF]} ({exc})"
                ) from exc
            raise broken(f"{self.path}: not a valid metadata database: {exc}") from exc
        except OSError as exc:
            raise MetadataUnreachableError(f"{self.path}: {exc.strerror or exc}") from exc


_UNAVAILABLE_REASONS = {
    sqlite3.SQLITE_BUSY: "the metadata database stayed locked by another process",
    sqlite3.SQLITE_LOCKED: "the metadata database stayed locked by another process",
    sqlite3.SQLITE_FULL: "the metadata database cannot grow, the disk is full",
    sqlite3.SQLITE_READONLY: "the metadata database is read-only",
    sqlite3.SQLITE_PERM: "the metadata database cannot be accessed",
    sqlite3.SQLITE_CANTOPEN: "the metadata database cannot be opened",
    sqlite3.SQLITE_IOERR: "the metadata database cannot be read or written",
    sqlite3.SQLITE_NOMEM: "out of memory for the metadata database",
    sqlite3.SQLITE_INTERRUPT: "interrupted",
}

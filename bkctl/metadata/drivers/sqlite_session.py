"""Sessions of the embedded metadata store, which determine the lifetime of ephemeral nodes.

A session consists of a database row and a file in `<database>.sessions/`. The file proves liveness in two
ways:

- A lock: the process holds an exclusive flock, which a crash, kill -9 or reboot releases immediately.
- A lease: the file contains an 8-byte deadline on the monotonic clock, and the name of that clock. A thread
  renews the deadline, so the lease expires if the whole process hangs or is stopped.

Any process may end a session whose lock is free. While the lock is held, a process may end the session only
if it shares the owner's clock and the lease has expired. Containers have their own boot ids, and may have
their own clocks.

The owner also checks its lease. It stops at the deadline, while other processes wait for an additional
margin. A renewal that completes after the old deadline does not count, so it does not matter whether another
process saw it.

The lock belongs to the open file description, so closing another descriptor of the file does not release it.
A forked child would inherit it, so a process must never fork while a tree is open. All processes must use the
same directory of one file system on one machine, which SQLite's WAL mode requires as well.
"""

import fcntl
import os
import sqlite3
import struct
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from bkctl.errors import MetadataLostError, MetadataUnreachableError
from bkctl.metadata.api import SessionState
from bkctl.metadata.drivers import sqlite_nodes
from bkctl.metadata.drivers.sqlite_database import Database
from bkctl.runtime.threads import try_start

_DEADLINE = struct.Struct("<q")  # nanoseconds of the monotonic clock
_CLOCK_BYTES_MAX = 256
_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
_TIME_NAMESPACE = Path("/proc/self/ns/time")


def boot_id() -> str:
    """Return the id that distinguishes boots and some containers, or "" if the system has none."""
    try:
        return _BOOT_ID.read_text().strip()
    except OSError:
        return ""


def clock_name() -> bytes:
    """Return a name that identifies this process's monotonic clock."""
    try:
        namespace = os.readlink(_TIME_NAMESPACE)
    except OSError:
        namespace = ""
    return f"{boot_id()} {namespace}".encode()


def _lock_path(database: Database, session_id: int) -> Path:
    return database.path.with_name(database.path.name + ".sessions") / f"{session_id}.lock"


class SessionLease:
    """Holds the lock and renews the lease of this process's session.

    `on_state` is called on the renewal thread: with SUSPENDED when a renewal fails, with CONNECTED when one
    succeeds, and once with LOST.
    """

    def __init__(
        self,
        path: Path,
        timeout_ms: int,
        on_state: Callable[[SessionState], None],
        *,
        is_shared: bool = False,
    ) -> None:
        self._path = path
        self._timeout_ns = timeout_ms * 1_000_000
        self._on_state = on_state
        self._stopped = threading.Event()
        path.parent.mkdir(0o777 if is_shared else 0o700, exist_ok=True)
        self._deadline_ns = time.monotonic_ns() + self._timeout_ns
        self._fd = os.open(
            path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o644 if is_shared else 0o600
        )
        try:
            fcntl.flock(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            os.pwrite(self._fd, _DEADLINE.pack(self._deadline_ns) + clock_name(), 0)
            self.inode = os.fstat(self._fd).st_ino
        except OSError:
            os.close(self._fd)
            raise
        self._thread = threading.Thread(
            target=self._renew_periodically, name="bkctl-metadata-lease", daemon=True
        )
        self._is_renewed = try_start(self._thread)  # otherwise it lasts for one timeout

    @property
    def overdue(self) -> bool:
        """Whether the lease has expired on this process's clock. Expiry is permanent."""
        return time.monotonic_ns() >= self._deadline_ns

    def end(self) -> None:
        """Stop renewing and release the lock. The process that deletes the session's row removes the file."""
        self._stopped.set()
        if self._is_renewed:
            self._thread.join()
        os.close(self._fd)

    def _renew_periodically(self) -> None:
        while not self._stopped.wait(self._timeout_ns / 3e9):
            try:
                renewed = self._renew()
            except OSError:
                renewed = False
            if self.overdue:
                self._deadline_ns = 0  # make the expiry permanent, regardless of the clock
                self._on_state(SessionState.LOST)
                return
            self._on_state(SessionState.CONNECTED if renewed else SessionState.SUSPENDED)

    def _renew(self) -> bool:
        deadline_ns = time.monotonic_ns() + self._timeout_ns
        if self.overdue or not self._is_in_place():
            return False
        os.pwrite(self._fd, _DEADLINE.pack(deadline_ns), 0)
        if not self.overdue:
            self._deadline_ns = deadline_ns
        return True

    def _is_in_place(self) -> bool:
        """Return whether the lock file is still at its path, where other processes can see the lock."""
        try:
            return os.stat(self._path).st_ino == self.inode
        except FileNotFoundError:
            return False


def begin_session(
    database: Database, session_id: int, timeout_ms: int, on_state: Callable[[SessionState], None]
) -> SessionLease:
    """Record a new session and return its lease. Raises MetadataUnreachableError if it cannot be written."""
    path = _lock_path(database, session_id)
    try:
        is_shared = bool(database.path.stat().st_mode & 0o077)  # its other users must read the lease
        lease = SessionLease(path, timeout_ms, on_state, is_shared=is_shared)
    except OSError as exc:
        raise MetadataUnreachableError(f"{path}: cannot start a metadata session: {exc.strerror}") from exc
    try:
        with database.write() as connection:
            connection.execute(
                "INSERT INTO session (id, pid, boot_id, timeout_ms, lock_inode) VALUES (?, ?, ?, ?, ?)",
                (session_id, os.getpid(), boot_id(), timeout_ms, lease.inode),
            )
    except BaseException:
        lease.end()
        path.unlink(missing_ok=True)
        raise
    return lease


def require_session(connection: sqlite3.Connection, session_id: int) -> None:
    """Raise MetadataLostError if another process has ended the session."""
    if connection.execute("SELECT 1 FROM session WHERE id = ?", (session_id,)).fetchone() is None:
        raise MetadataLostError("the metadata session expired")


def end_session(database: Database, session_id: int) -> None:
    """Delete the session's row and its ephemeral nodes atomically. Idempotent."""
    with database.write() as connection:
        row = connection.execute("SELECT 1 FROM session WHERE id = ?", (session_id,)).fetchone()
        if row is not None:
            sqlite_nodes.delete_owned(connection, session_id)
            connection.execute("DELETE FROM session WHERE id = ?", (session_id,))
    try:
        _lock_path(database, session_id).unlink()
    except OSError:
        pass  # without the row the file is never read, and its name is not reused


class _SessionRow(NamedTuple):
    """A row of the `session` table."""

    id: int
    boot_id: str
    timeout_ms: int
    lock_inode: int


@dataclass
class Reaper:
    """Ends the sessions of other processes that have died or whose lease has expired."""

    database: Database
    _boot_id: str = field(default_factory=boot_id)
    _clock: bytes = field(default_factory=clock_name)
    _lock_missing_since_ns: dict[int, int] = field(default_factory=dict)

    def reap(self, own_session_id: int) -> bool:
        """End all expired sessions of other processes, and return whether there were any."""
        with self.database.read() as connection:
            rows = connection.execute("SELECT id, boot_id, timeout_ms, lock_inode FROM session").fetchall()
        others = [_SessionRow(*row) for row in rows if row[0] != own_session_id]
        expired = [row.id for row in others if self._is_expired(row)]
        for session_id in expired:
            end_session(self.database, session_id)
        return bool(expired)

    def _is_expired(self, row: _SessionRow) -> bool:
        # The owner stops at its deadline. Operations in flight at that time get another quarter of the
        # timeout.
        now_ns, timeout_ns = time.monotonic_ns(), row.timeout_ms * 1_000_000
        margin_ns = timeout_ns // 4
        try:
            fd = _open_lock(_lock_path(self.database, row.id))
        except FileNotFoundError:
            fd = -1
        except OSError:
            return False  # no access or no free descriptor, so the state is unknown
        try:
            if fd < 0 or os.fstat(fd).st_ino != row.lock_inode:
                # The lock file is missing or was replaced. The owner's next renewal fails, so it loses the
                # session one timeout after its last successful renewal.
                since_ns = self._lock_missing_since_ns.setdefault(row.id, now_ns)
                return now_ns > since_ns + timeout_ns + margin_ns
            try:
                fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                lease = os.pread(fd, _DEADLINE.size + _CLOCK_BYTES_MAX, 0)
                if len(lease) < _DEADLINE.size:
                    return False  # truncated; the owner's next renewal repairs it
                clock = lease[_DEADLINE.size :]  # empty in files of a release that did not name the clock
                if clock != self._clock if clock else row.boot_id != self._boot_id:
                    return False
                return bool(now_ns > _DEADLINE.unpack_from(lease)[0] + margin_ns)
            except OSError:
                return False  # the file system cannot report the lock's state
            return True
        finally:
            if fd >= 0:
                os.close(fd)


def _open_lock(path: Path) -> int:
    """Open a lock file, for writing if permitted, because an exclusive flock over NFS requires that."""
    try:
        return os.open(path, os.O_RDWR | os.O_CLOEXEC)
    except PermissionError:
        return os.open(path, os.O_RDONLY | os.O_CLOEXEC)

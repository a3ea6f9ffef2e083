"""Writes the undo log, which holds the previous data of the nodes that operations change or delete.

The log is in `changes/` in the user's state directory ($XDG_STATE_HOME/bkctl). Only that user can read it,
because ledger metadata contains passwords. If the directory is not writable, as in many containers, the log
is in `bkctl-changes-UID/` in the temporary directory, and the operation reports that. `ledger delete
--undo-file` writes an additional file in the same format.

Each operation that changes metadata has its own record, `START-PID.PART.jsonl`, which continues in a new part
when a file is full. The oldest files are deleted when the log reaches its limits.

A file consists of JSON lines. The first line identifies the cluster and the command:

    {"format": "bkctl-changes-1", "part": 1, "started": "2026-01-31T12:00:00.000Z", "command": "bkctl ...",
     "metadata_uri": "zk://h:2181/ledgers", "instance_id": "..." or null}

An operation that deletes a whole cluster writes a metadata backup first. Its record has only the first line,
which names the backup: `"backup": "/.../....metadata.gz"`.

An operation that also changed files stores rollback instructions as `"way_back"`, because restored nodes
alone would not match the files.

Every further line describes one change, and is synced before the node changes:

    {"time": "2026-01-31T12:00:01.000Z", "path": "/ledgers/...", "version": 3, "data": "BASE64",
     "new_sha256": "..." or null}

`data` is the content of the node at `version`. `new_sha256` is the digest of the new content, or null for a
deletion. The process may have stopped before it made the change, so an undo must check the store:

- A change was applied if the node has `version` + 1 and the new content. Other content was written by another
  client, and must not be overwritten.
- A deletion was applied if the node does not exist.
- `version` is -1 if the node was deleted and created again in one transaction, which gives it version 0.
- The last line of a file may be torn, in which case its node was not changed.
- A closed ledger must stay closed at the same entry, and a bookie that left a ledger may have deleted its
  entries.

The line for the creation of a setting is written after that change. It has `"version": -1`, and in place of
`data` the node's creation time in the store, as `"created_ms"`. Without `data`, releases that cannot remove
the node reject the whole record, instead of leaving the node empty.
"""

import asyncio
import errno
import json
import os
import stat
import threading
import time
from base64 import b64encode
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path

from bkctl.errors import CorruptDataError, NotRecordedError
from bkctl.metadata.api import MetadataTree
from bkctl.metadata.cluster import read_instance_id
from bkctl.metadata.recording_tree import NodeChange
from bkctl.operations.metadata.changes import RecordedChange
from bkctl.operations.progress import ProgressCallback, notify
from bkctl.runtime.files import create_private_directory, sync_directory
from bkctl.runtime.threads import in_thread
from bkctl.runtime.timestamps import iso_time, now_ms
from bkctl.runtime.user_directories import user_directory

FORMAT = "bkctl-changes-1"
PART_BYTES = 16 << 20
FILES_MAX, BYTES_MAX = 4_096, 1 << 30  # the limits of the whole log
_COMMAND_CHARS_MAX = 1_000
_PERMISSION_ERRORS = (errno.EACCES, errno.EPERM, errno.EROFS)
_naming = threading.Lock()  # held from the choice of a file name until the file exists


def undo_directory() -> Path:
    """Return the usual directory of the undo log, which may not exist yet."""
    return user_directory("state") / "changes"


def _fallback_directory() -> Path:
    import tempfile

    return Path(tempfile.gettempdir(), f"bkctl-changes-{os.getuid()}")


def undo_files() -> list[Path]:
    """Return all files of the undo log, ordered by the start of their operations."""
    directories = [undo_directory(), *([_fallback_directory()] if _is_private(_fallback_directory()) else [])]
    return sorted(
        (path for directory in directories for path in directory.glob("*.jsonl")), key=lambda path: path.name
    )


def _is_private(directory: Path) -> bool:
    """Return whether only this user can access the directory, so that no one can read or redirect files."""
    try:
        found = directory.lstat()
    except OSError:
        return False
    return stat.S_ISDIR(found.st_mode) and found.st_uid == os.getuid() and not found.st_mode & 0o077


def create_undo_directory() -> Path:
    """Create and return a private, writable directory for the undo log. Raises OSError."""
    directory = undo_directory()
    try:
        create_private_directory(directory)
        if os.access(directory, os.W_OK):
            return directory
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(directory))
    except OSError as error:
        if error.errno not in _PERMISSION_ERRORS:
            raise
        second = _fallback_directory()
        second.mkdir(mode=0o700, exist_ok=True)
        if not _is_private(second):
            raise
        return second


class UndoLogWriter:
    """Writes one undo record. The first file is created with the first change."""

    def __init__(
        self,
        metadata_uri: str,
        tree: MetadataTree,
        root: str,
        chosen: Path | None = None,
        rollback_hint: str | None = None,
        command: str = "BookKeeperAdmin",
        progress: ProgressCallback | None = None,
        instance_id: str | None = None,
    ) -> None:
        """Prepare the record. `tree` and `root` are used to read the `instance_id` unless it is given.

        `chosen` is a new file that receives all changes in place of the undo log, and is never pruned.
        """
        self._rollback_hint = {} if rollback_hint is None else {"way_back": rollback_hint}
        self.name: str | None = None  # the name in the undo log, once the first file exists
        self._command, self._progress = command[:_COMMAND_CHARS_MAX], progress
        self._metadata_uri = metadata_uri
        self._tree, self._root = tree, root
        self._instance_id = instance_id
        self._started_ms = self._name_ms = now_ms()
        self._part = 0
        self._directory: Path | None = None  # chosen with the first file
        self._fallback_reported = False  # whether the use of the fallback directory was reported
        self._chosen = chosen
        self._path = chosen  # the latest file, or the directory of the next one, for error messages
        self._file: int | None = None
        self._size = 0
        self._group = _SyncGroup()  # the lines that the next holder of the lock writes
        self._keeping = asyncio.Lock()
        self._writing = threading.Lock()  # a thread continues when the task that awaits it is cancelled
        self._closed = False

    async def keep(self, change: NodeChange) -> None:
        """Append a change, and return once it is synced. Raises NotRecordedError."""
        is_new = change.created_ms is not None
        before = {"created_ms": change.created_ms} if is_new else {"data": b64encode(change.data).decode()}
        line = _line(
            {
                "time": iso_time(now_ms()),
                "path": change.path,
                "version": change.version,
                **before,
                "new_sha256": RecordedChange.of(change).new_sha256,
            }
        )
        group = self._group
        group.lines.append(line)
        async with self._keeping:
            if group is self._group:  # otherwise another task has synced this line with its own
                try:
                    await self._identify()
                except BaseException:  # the other changes of the group try again, and get their own errors
                    group.lines.remove(line)
                    raise
                self._group = _SyncGroup()
                await self._sync(group)
        if group.error is not None:
            raise self._not_recorded(change.path, group.error) from group.error

    def _not_recorded(self, subject: str, error: OSError) -> NotRecordedError:
        where = self._path or undo_directory()
        return NotRecordedError(
            f"{subject} was not changed: its undo record cannot be written to {where}: "
            f"{error.strerror or error}; free some space there, or set XDG_STATE_HOME"
        )

    async def _identify(self) -> None:
        if self._file is None and self._instance_id is None:
            with suppress(CorruptDataError):
                self._instance_id = await read_instance_id(self._tree, self._root)

    async def _sync(self, group: "_SyncGroup") -> None:
        try:
            await in_thread(self._append, b"".join(group.lines))
            group.error = None
        except OSError as error:
            group.error = error
            return
        if self._directory == _fallback_directory() and not self._fallback_reported:
            self._fallback_reported = True
            notify(
                self._progress,
                f"{undo_directory()} is not writable, so the undo log is in {self._directory}",
            )

    async def keep_backup(self, file: str) -> None:
        """Record that `file` is a backup of all that the operation will delete. Raises NotRecordedError."""
        await self._identify()
        try:
            with self._writing:
                self._begin_part({"backup": file})
        except OSError as error:
            raise self._not_recorded("the cluster", error) from error

    def close(self) -> None:
        with self._writing:
            self._closed = True
            self._end_part()

    def _append(self, lines: bytes) -> None:
        with self._writing:
            if self._closed:
                raise OSError("the operation has ended")
            self._write_lines(lines)

    def _end_part(self) -> None:
        if self._file is not None:
            os.close(self._file)
            self._file = None

    def _write_lines(self, lines: bytes) -> None:
        is_full = self._chosen is None and self._size + len(lines) > PART_BYTES
        if self._file is None or is_full:
            self._begin_part()
        assert self._file is not None
        try:
            _write(self._file, lines)
            os.fsync(self._file)
        except OSError:
            os.ftruncate(self._file, self._size)  # remove the torn line, so that later lines stay readable
            raise
        self._size += len(lines)

    def _begin_part(self, more: dict[str, str] | None = None) -> None:
        with _naming:
            self._create_part(self._chosen or self._next_path(), more)

    def _create_part(self, path: Path, more: dict[str, str] | None) -> None:
        directory = path.parent
        head = _line(
            {
                "format": FORMAT,
                "part": self._part + 1,
                "started": iso_time(self._started_ms),
                "command": self._command,
                "metadata_uri": self._metadata_uri,
                "instance_id": self._instance_id,
            }
            | self._rollback_hint
            | (more or {})
        )
        self._path = path
        file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_APPEND | os.O_NOFOLLOW, 0o600)
        try:
            _write(file, head)
            os.fsync(file)
            sync_directory(directory)
        except OSError:
            os.close(file)
            path.unlink(missing_ok=True)
            raise
        self._file, self._size, self._part = file, len(head), self._part + 1
        self.name = path.name.rsplit(".", 2)[0] if self._chosen is None else None

    def _next_path(self) -> Path:
        """Close the current part, and return the path of the next one."""
        self._path = self._directory = directory = self._directory or create_undo_directory()
        latest_ms = _delete_oldest_files(directory)
        self._end_part()
        if not self._part:  # the order of the names must hold even if the clock repeats or goes back
            self._name_ms = max(self._started_ms, latest_ms + 1)
        return directory / f"{record_name(self._name_ms)}.{self._part + 1}.jsonl"


def record_name(started_ms: int) -> str:
    """Return the name of a record that this process started at the given wall-clock time."""
    start = time.strftime("%Y%m%dT%H%M%S", time.gmtime(started_ms // 1000))
    return f"{start}.{started_ms % 1000:03d}-{os.getpid()}"


@dataclass(slots=True)
class _SyncGroup:
    """Collects the lines of one group commit."""

    lines: list[bytes] = field(default_factory=list)
    error: OSError | None = field(default_factory=lambda: OSError("interrupted"))  # until it is synced


def _name_ms(path: Path) -> int:
    """Return the time in the name of a file of the undo log, or 0."""
    try:
        start = datetime.fromisoformat(f"{path.name.partition('-')[0]}Z")
    except ValueError:
        return 0
    return round(start.timestamp() * 1000)


def _delete_oldest_files(directory: Path) -> int:
    """Delete the oldest files, so that one more part fits within the limits. Return the newest file's time.

    A file is at least as young as its name, which follows all earlier files even after the clock went back.
    """
    found = []
    for path in directory.glob("*.jsonl"):
        try:
            file = path.lstat()
        except FileNotFoundError:  # another process has deleted it
            continue
        time_ms = max(file.st_mtime_ns // 1_000_000, _name_ms(path))
        found.append((time_ms, file.st_mtime_ns, file.st_size, path))
    found.sort(reverse=True)
    left = BYTES_MAX - PART_BYTES
    for place, (_, _, size, path) in enumerate(found, 1):
        left -= size
        if place >= FILES_MAX or left < 0:
            path.unlink(missing_ok=True)
    return found[0][0] if found else 0


def _write(file: int, data: bytes) -> None:
    while data:
        data = data[os.write(file, data) :]


def _line(value: object) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode() + b"\n"

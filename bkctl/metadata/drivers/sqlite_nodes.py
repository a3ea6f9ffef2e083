"""The SQL operations on nodes and on the change feed. Each function runs in the caller's transaction.

As in ZooKeeper, a node's version starts at 0 and increases by one with each update. Every mutation also
appends a row to the `change` table, the feed from which other sessions fire their watches.
"""

import sqlite3
from collections.abc import Sequence

from bkctl.errors import (
    MetadataStoreError,
    NodeExistsError,
    NoNodeError,
    NotEmptyError,
)
from bkctl.metadata.api import (
    ANY_VERSION,
    CreateOp,
    DeleteOp,
    EventKind,
    Node,
    Op,
    SetOp,
    Stat,
    check_version,
)
from bkctl.metadata.drivers.session import Change
from bkctl.metadata.drivers.validation import ancestors, parent_and_name
from bkctl.runtime.timestamps import now_ms

CHANGE_ROWS_MAX = 10_000  # a session that is further behind must read everything again
_TRIM_EVERY = 256

_STAT = "version, 2 * created_children - child_count, child_count, ctime_ms, owner"


def get(connection: sqlite3.Connection, path: str) -> Node:
    """Read a node. Raises NoNodeError."""
    row = connection.execute(f"SELECT data, {_STAT} FROM node WHERE path = ?", (path,)).fetchone()
    if row is None:
        raise NoNodeError(f"no metadata node {path}")
    return Node(row[0], Stat(*row[1:]))


def get_many(connection: sqlite3.Connection, paths: Sequence[str]) -> list[Node | None]:
    """Read up to 999 nodes, which is the number of parameters that every SQLite version accepts."""
    placeholders = ",".join("?" * len(paths))
    rows = connection.execute(f"SELECT path, data, {_STAT} FROM node WHERE path IN ({placeholders})", paths)
    nodes = {row[0]: Node(row[1], Stat(*row[2:])) for row in rows}
    return list(map(nodes.get, paths))


def find(connection: sqlite3.Connection, path: str) -> Stat | None:
    """Return a node's `Stat`, or None if it does not exist."""
    row = connection.execute(f"SELECT {_STAT} FROM node WHERE path = ?", (path,)).fetchone()
    return None if row is None else Stat(*row)


def children(connection: sqlite3.Connection, path: str) -> tuple[list[str], Stat]:
    stat = _stat(connection, path)
    rows = connection.execute("SELECT name FROM node WHERE parent = ?", (path,))
    return [name for (name,) in rows], stat


def create(
    connection: sqlite3.Connection,
    op: CreateOp,
    owner: int,
    *,
    sequential: bool = False,
    parents: bool = False,
) -> str:
    """Create a node and return its path. `owner` is the session of an ephemeral node, and otherwise 0."""
    if parents:
        for ancestor in ancestors(op.path):
            if find(connection, ancestor) is None:
                _insert(connection, ancestor, b"", 0)
    path = op.path
    if sequential:
        parent, _ = parent_and_name(path)
        row = connection.execute("SELECT created_children FROM node WHERE path = ?", (parent,)).fetchone()
        if row is None:
            raise NoNodeError(f"no metadata node {parent}")
        path += f"{row[0]:010d}"
    _insert(connection, path, op.data, owner)
    return path


def put(connection: sqlite3.Connection, op: SetOp, writes: int = 1) -> Stat:
    """Update a node. `writes` is the number of consecutive updates that `op` represents."""
    stat = _stat(connection, op.path)
    check_version(op.path, stat.version, op.version)
    connection.execute(
        "UPDATE node SET data = ?, version = version + ? WHERE path = ?", (op.data, writes, op.path)
    )
    _log(connection, Change(EventKind.CHANGED, op.path))
    return _stat(connection, op.path)


def delete(connection: sqlite3.Connection, op: DeleteOp) -> None:
    """Delete a node. Raises NoNodeError, BadVersionError or NotEmptyError."""
    parent, _ = parent_and_name(op.path)
    stat = _stat(connection, op.path)
    check_version(op.path, stat.version, op.version)
    if stat.child_count:
        raise NotEmptyError(f"metadata node {op.path} has children")
    connection.execute("DELETE FROM node WHERE path = ?", (op.path,))
    connection.execute("UPDATE node SET child_count = child_count - 1 WHERE path = ?", (parent,))
    _log(connection, Change(EventKind.DELETED, op.path))


def multi(connection: sqlite3.Connection, ops: Sequence[Op], session_id: int) -> None:
    """Apply the operations of a transaction in order."""
    for op, writes in _merged(ops):
        match op:
            case CreateOp():
                create(connection, op, session_id if op.ephemeral else 0)
            case SetOp():
                put(connection, op, writes)
            case DeleteOp():
                delete(connection, op)


def _merged(ops: Sequence[Op]) -> list[tuple[Op, int]]:
    """Merge updates of one node at consecutive versions, which a restore uses to raise a version."""
    merged: list[tuple[Op, int]] = []
    for op in ops:
        last, writes = merged[-1] if merged else (None, 0)
        if (
            isinstance(op, SetOp)
            and isinstance(last, SetOp)
            and last.path == op.path
            and 0 <= last.version == op.version - writes
        ):
            merged[-1] = SetOp(op.path, op.data, last.version), writes + 1
        else:
            merged.append((op, 1))
    return merged


def delete_owned(connection: sqlite3.Connection, session_id: int) -> None:
    """Delete the ephemeral nodes of a session that has ended. Such nodes never have children."""
    rows = connection.execute("SELECT path FROM node WHERE owner = ?", (session_id,)).fetchall()
    for (path,) in rows:
        delete(connection, DeleteOp(path, ANY_VERSION))


def last_change(connection: sqlite3.Connection) -> int:
    """Return the sequence number of the latest change."""
    (seq,) = connection.execute("SELECT max(seq) FROM change").fetchone()
    return int(seq)


def changes_after(connection: sqlite3.Connection, seq: int) -> tuple[list[Change] | None, int]:
    """Return the changes after the sequence number `seq`, oldest first, and the latest sequence number.

    The list is None if some of these changes have already been trimmed.
    """
    # Use two subqueries, which are index lookups. `min(seq), max(seq)` would scan the whole table.
    oldest, newest = connection.execute(
        "SELECT (SELECT min(seq) FROM change), (SELECT max(seq) FROM change)"
    ).fetchone()
    if oldest > seq + 1:
        return None, newest
    rows = connection.execute("SELECT kind, path FROM change WHERE seq > ? ORDER BY seq", (seq,))
    return [Change(EventKind(kind), path) for kind, path in rows], newest


def _stat(connection: sqlite3.Connection, path: str) -> Stat:
    stat = find(connection, path)
    if stat is None:
        raise NoNodeError(f"no metadata node {path}")
    return stat


def _insert(connection: sqlite3.Connection, path: str, data: bytes, owner: int) -> None:
    if find(connection, path) is not None:
        raise NodeExistsError(f"metadata node {path} exists")
    parent, name = parent_and_name(path)
    if _stat(connection, parent).owner:
        raise MetadataStoreError(f"ephemeral metadata node {parent} cannot have children")
    connection.execute(
        "INSERT INTO node (path, parent, name, ctime_ms, owner, data) VALUES (?, ?, ?, ?, ?, ?)",
        (path, parent, name, now_ms(), owner, data),
    )
    connection.execute(
        "UPDATE node SET created_children = created_children + 1, child_count = child_count + 1"
        " WHERE path = ?",
        (parent,),
    )
    _log(connection, Change(EventKind.CREATED, path))


def _log(connection: sqlite3.Connection, change: Change) -> None:
    cursor = connection.execute(
        "INSERT INTO change (kind, path) VALUES (?, ?)", (change.kind.value, change.path)
    )
    seq = cursor.lastrowid
    assert seq is not None  # an INSERT always sets it
    if seq % _TRIM_EVERY == 0:
        connection.execute("DELETE FROM change WHERE seq <= ?", (seq - CHANGE_ROWS_MAX,))

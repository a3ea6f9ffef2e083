"""The file of the embedded metadata store, and its log."""

import contextlib
import errno
import os
import sqlite3
from pathlib import Path

import pytest

from bkctl.errors import MetadataUnreachableError
from bkctl.metadata.api import EventKind
from bkctl.metadata.drivers import sqlite_database
from bkctl.metadata.drivers.session import Change
from bkctl.metadata.drivers.sqlite_database import Database, require_writable
from bkctl.metadata.drivers.sqlite_nodes import changes_after


@pytest.fixture
def database(tmp_path: Path) -> Database:
    return Database(tmp_path / "metadata.db", create=True, busy_timeout_ms=5_000)


def write(database: Database, size: int = 20_000) -> None:
    with database.write() as connection:
        connection.execute("INSERT INTO change (kind, path) VALUES ('created', ?)", ("x" * size,))


def log_bytes(database: Database) -> int:
    return os.stat(f"{database.path}-wal").st_size


def test_the_write_ahead_log_is_checkpointed_while_writers_are_excluded(database: Database) -> None:
    """SQLite up to 3.51.2 can damage the file when somebody commits meanwhile."""
    other = sqlite3.connect(database.path, timeout=0, isolation_level=None)
    tries: list[str] = []

    def at(statement: str) -> None:
        if "wal_checkpoint" in statement:
            try:
                other.execute("BEGIN IMMEDIATE")
            except sqlite3.OperationalError as error:
                tries.append(str(error))

    database.connection.set_trace_callback(at)
    write(database)
    assert (tries, log_bytes(database) > 20_000) == ([], True)
    sizes = []
    for _ in range(12):
        write(database, 1 << 20)
        sizes.append(log_bytes(database))
    assert set(tries) == {"database is locked"}
    assert max(sizes) < 6 << 20, "it begins anew"
    other.close()
    database.close()


def test_sqlite_makes_no_automatic_checkpoints_and_syncs_each_write(database: Database) -> None:
    found = [
        database.connection.execute(f"PRAGMA {name}").fetchone()[0]
        for name in ("wal_autocheckpoint", "synchronous")
    ]
    assert found == [0, 2]
    database.close()


def test_a_write_is_done_though_the_log_cannot_be_moved(
    database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:

    def full() -> sqlite3.Connection:
        raise sqlite3.OperationalError("database or disk is full")

    monkeypatch.setattr(database, "_connect", full)
    write(database, 5 << 20)
    assert database.connection.execute("SELECT count(*) FROM change").fetchone() == (2,)
    database.close()


def test_a_read_only_store_is_reported_before_the_first_write(
    database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    require_writable(database.path)
    require_writable(database.path.with_name("not there"))
    writer = sqlite3.connect(database.path, isolation_level=None)
    writer.execute("BEGIN IMMEDIATE")
    require_writable(database.path)  # somebody may write
    writer.close()
    monkeypatch.setattr(sqlite_database, "_uri", lambda path: f"file:{path}?mode=ro")
    with pytest.raises(MetadataUnreachableError, match="read-only for this user"):
        require_writable(database.path)
    database.close()


def test_other_users_cannot_read_the_passwords(tmp_path: Path) -> None:
    path = tmp_path / "metadata.db"
    files = [path, Path(f"{path}-wal"), Path(f"{path}-shm")]

    def modes() -> list[int]:
        with contextlib.closing(Database(path, create=True, busy_timeout_ms=5_000)) as database:
            write(database)
            return [file.stat().st_mode & 0o777 for file in files]

    assert modes() == [0o600] * 3
    path.chmod(0o644)  # as it was once made
    assert modes() == [0o600] * 3
    path.chmod(0o664)  # shared with a group, which may write
    assert modes()[0] == 0o660


def test_a_store_can_be_created_on_a_file_system_without_hard_links(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def link(*_: object) -> None:
        raise PermissionError(errno.EPERM, "Operation not permitted")

    monkeypatch.setattr(os, "link", link)
    path = tmp_path / "metadata.db"
    with (
        contextlib.closing(Database(path, create=True, busy_timeout_ms=5_000)) as first,
        contextlib.closing(Database(path, create=True, busy_timeout_ms=5_000)) as second,
    ):
        assert second.instance == first.instance
    assert {each.name.partition("-")[0] for each in tmp_path.iterdir()} == {"metadata.db"}


def test_polling_for_changes_does_not_scan_the_earlier_ones(database: Database) -> None:
    steps = 0

    def count() -> None:
        nonlocal steps
        steps += 1

    with database.write() as connection:
        connection.executemany("INSERT INTO change (kind, path) VALUES ('changed', ?)", [("/x",)] * 5000)
        connection.set_progress_handler(count, 1)
        assert changes_after(connection, 5000) == ([Change(EventKind.CHANGED, "/x")], 5001)
        connection.set_progress_handler(None, 0)
    database.close()
    assert steps < 200

"""Sessions of the SQLite store whose owners crash or hang, and what they leave behind."""

import asyncio
import errno
import fcntl
import os
import signal
import sqlite3
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest

from bkctl.errors import MetadataLostError, MetadataUnreachableError
from bkctl.formats.service_info import BookieServiceInfo
from bkctl.metadata import registration
from bkctl.metadata.api import EventKind, SessionState, WatchEvent
from bkctl.metadata.drivers import sqlite, sqlite_nodes, sqlite_session
from bkctl.metadata.drivers.sqlite import SqliteTree
from bkctl.metadata.drivers.sqlite_database import Database
from bkctl.metadata.drivers.sqlite_session import SessionLease, end_session
from bkctl.metadata.registration import RegistrationManager
from bkctl.types import BookieId
from tests.conformance.tree_drivers import Events
from tests.support.polling import eventually_async

pytestmark = pytest.mark.slow

_OWNER = """
import asyncio, subprocess, sys, time
from bkctl.errors import MetadataLostError
from bkctl.metadata.drivers.sqlite import SqliteTree

async def main(path, timeout_ms):
    tree = SqliteTree(path, session_timeout_ms=int(timeout_ms))
    await tree.open()
    await tree.create("/mine", ephemeral=True)
    print(tree.session_id, flush=True)
    while command := (await asyncio.to_thread(sys.stdin.readline)).strip():
        if command.startswith("state after "):
            now_ns = time.monotonic_ns() + int(command.split()[-1])
            time.monotonic_ns = lambda: now_ns
            print(tree.session_state.value, flush=True)
        elif command == "write":
            try:
                await tree.create("/written")
            except MetadataLostError:
                print("lost", flush=True)
        elif command == "child":
            child = [sys.executable, "-c", "import signal; signal.pause()"]
            print(subprocess.Popen(child, close_fds=False).pid, flush=True)

asyncio.run(main(*sys.argv[1:]))
"""


class Owner:
    """Another process, whose session owns /mine."""

    def __init__(self, path: Path, timeout_ms: int) -> None:
        command = [sys.executable, "-c", _OWNER, str(path), str(timeout_ms)]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.session_id = int(self._answer())

    def ask(self, command: str) -> str:
        assert self.process.stdin is not None
        print(command, file=self.process.stdin, flush=True)
        return self._answer()

    def signal(self, number: signal.Signals) -> None:
        self.process.send_signal(number)

    def _answer(self) -> str:
        assert self.process.stdout is not None
        return self.process.stdout.readline().strip()


@contextmanager
def owner_process(path: Path, timeout_ms: int) -> Iterator[Owner]:
    owner = Owner(path, timeout_ms)
    try:
        yield owner
    finally:
        owner.process.kill()
        owner.process.communicate()


@pytest.fixture
def path(tmp_path: Path) -> Path:
    path = tmp_path / "metadata.db"

    async def create() -> None:
        tree = SqliteTree(path, create=True)
        await tree.open()
        await tree.close()

    asyncio.run(create())
    return path


class Clock:
    """A session clock that only the test advances, so that a stalled machine cannot expire a session."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now_ns = time.monotonic_ns()
        monkeypatch.setattr(sqlite_session, "time", SimpleNamespace(monotonic_ns=lambda: self.now_ns))
        monkeypatch.setattr(sqlite, "_REAP_INTERVAL_NS", 0)  # check for expired sessions at each step

    async def run_until_gone(self, other: SqliteTree) -> None:
        """Advance the clock in small steps until `other` no longer sees /mine."""
        while await other.exists("/mine") is not None:
            self.now_ns += 50_000_000
            await asyncio.sleep(0.01)


async def _gone(tree: SqliteTree, node: str = "/mine") -> None:
    async def gone() -> bool:
        return await tree.exists(node) is None

    await eventually_async(gone, f"{node} goes")


async def test_the_nodes_of_a_killed_process_go_at_once_and_are_an_event(path: Path) -> None:
    """The lock is released at once, so the one-minute lease does not delay the deletion."""
    tree = SqliteTree(path)
    await tree.open()
    with owner_process(path, timeout_ms=60_000) as owner:
        events = Events()
        stat = await tree.exists("/mine", events)
        assert stat is not None
        assert stat.owner == owner.session_id
        owner.signal(signal.SIGKILL)
        assert await events.first() == WatchEvent(EventKind.DELETED, "/mine")
        assert await tree.exists("/mine") is None
    await tree.close()


async def test_the_next_process_to_open_the_store_finds_no_node_of_a_killed_process(path: Path) -> None:
    with owner_process(path, timeout_ms=60_000) as owner:
        owner.signal(signal.SIGKILL)
        owner.process.wait()
        tree = SqliteTree(path)
        await tree.open()
        assert await tree.exists("/mine") is None
        await tree.close()
    assert list(path.with_name("metadata.db.sessions").iterdir()) == []


async def test_a_child_of_a_killed_process_does_not_keep_its_session(path: Path) -> None:
    tree = SqliteTree(path)
    await tree.open()
    with owner_process(path, timeout_ms=60_000) as owner:
        child = owner.ask("child")
        owner.signal(signal.SIGKILL)
        try:
            await _gone(tree)
        finally:
            os.kill(int(child), signal.SIGKILL)
    await tree.close()


async def test_a_process_stopped_for_longer_than_the_timeout_loses_its_session(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    stopped_ns = 76 * 10**9  # the timeout, and the quarter that other processes add
    tree = SqliteTree(path)
    await tree.open()
    with owner_process(path, timeout_ms=60_000) as owner:
        owner.signal(signal.SIGSTOP)
        Clock(monkeypatch).now_ns += stopped_ns
        await _gone(tree)
        owner.signal(signal.SIGCONT)
        assert owner.ask(f"state after {stopped_ns}") == "lost"
        assert owner.ask("write") == "lost"
        assert await tree.exists("/written") is None
    await tree.close()


async def test_a_process_stopped_for_less_than_the_timeout_keeps_its_session(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock, stopped_ns = Clock(monkeypatch), 10 * 10**9
    tree = SqliteTree(path)
    await tree.open()
    with owner_process(path, timeout_ms=60_000) as owner:
        owner.signal(signal.SIGSTOP)
        clock.now_ns += stopped_ns
        assert await tree.exists("/mine") is not None
        owner.signal(signal.SIGCONT)
        assert owner.ask(f"state after {stopped_ns}") == "connected"
    assert tree.session_state is SessionState.CONNECTED
    await tree.close()


@pytest.mark.parametrize("failure", ["late", "error"])
async def test_the_owner_knows_before_its_nodes_go(
    path: Path, monkeypatch: pytest.MonkeyPatch, failure: str
) -> None:
    """The owner's deadline comes first, because other processes add a margin."""

    def fails(_: SessionLease) -> bool:
        if failure == "error":
            raise OSError(5, "Input/output error")
        return False

    clock = Clock(monkeypatch)
    monkeypatch.setattr(SessionLease, "_renew", fails)
    tree, other = SqliteTree(path, session_timeout_ms=1_500), SqliteTree(path)
    await tree.open()
    await other.open()
    states: list[SessionState] = []
    tree.on_session(states.append)
    await tree.create("/mine", ephemeral=True)

    async def told() -> bool:
        return tree.session_state in states

    await eventually_async(told, "the owner is told of the renewal that failed")
    await clock.run_until_gone(other)
    assert tree.session_state is SessionState.LOST
    await eventually_async(told, "the owner is told of the loss")
    assert states == [SessionState.SUSPENDED, SessionState.LOST]
    with pytest.raises(MetadataLostError):
        await tree.get("/")
    await tree.close()
    await other.close()


def test_a_renewal_that_ends_after_the_old_deadline_does_not_count(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A reaper may have seen the old deadline pass while the process was stopped inside the renewal."""
    second_ns = 1_000_000_000
    now_ns = 100 * second_ns
    monkeypatch.setattr(sqlite_session, "time", SimpleNamespace(monotonic_ns=lambda: now_ns))
    lease = SessionLease(tmp_path / "sessions" / "1.lock", 30_000, lambda _: None)
    now_ns += 20 * second_ns
    assert lease._renew()
    now_ns += 29 * second_ns
    assert not lease.overdue

    def stopped_on_the_way(_: SessionLease) -> bool:
        nonlocal now_ns
        now_ns += 2 * second_ns
        return True

    monkeypatch.setattr(SessionLease, "_is_in_place", stopped_on_the_way)
    lease._renew()
    assert lease.overdue
    lease.end()


async def test_a_session_that_was_ended_writes_nothing_more(path: Path) -> None:
    """The owner has not noticed yet, but each write checks the session's row in the same transaction."""
    tree = SqliteTree(path)
    await tree.open()
    await tree.create("/mine", ephemeral=True)
    database = Database(path, create=False, busy_timeout_ms=5_000)
    end_session(database, tree.session_id)
    database.close()
    with pytest.raises(MetadataLostError):
        await tree.create("/written")
    assert tree.session_state is SessionState.LOST
    await tree.reopen()
    assert await tree.exists("/written") is None
    await tree.close()


async def test_a_session_outlives_many_timeouts(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The clock advances only with the renewals, because a real stall would expire the session."""
    now_ns, renewals, timeout_ms = time.monotonic_ns(), 0, 300
    renew = SessionLease._renew

    def in_time(lease: SessionLease) -> bool:
        nonlocal now_ns, renewals
        now_ns += timeout_ms * 1_000_000 // 3
        renewals += 1
        return renew(lease)

    monkeypatch.setattr(sqlite_session, "time", SimpleNamespace(monotonic_ns=lambda: now_ns))
    monkeypatch.setattr(SessionLease, "_renew", in_time)
    tree, other = SqliteTree(path, session_timeout_ms=timeout_ms), SqliteTree(path)
    await tree.open()
    await other.open()
    await tree.create("/mine", ephemeral=True)
    while renewals < 12:
        assert await other.exists("/mine") is not None
        await asyncio.sleep(0.05)
    assert tree.session_state is SessionState.CONNECTED
    await tree.close()
    await other.close()


@pytest.mark.parametrize("how", ["removed", "made anew"])
async def test_a_session_without_its_lock_file_ends_owner_first(
    path: Path, monkeypatch: pytest.MonkeyPatch, how: str
) -> None:
    """Other processes cannot see the lock of a missing file, so the owner must also give up the session."""
    clock = Clock(monkeypatch)
    tree, other = SqliteTree(path, session_timeout_ms=1_500), SqliteTree(path)
    await tree.open()
    await other.open()
    await tree.create("/mine", ephemeral=True)
    (lock,) = path.with_name("metadata.db.sessions").iterdir()
    lock.rename(lock.with_suffix(".moved"))  # its inode stays in use
    if how == "made anew":
        lock.write_bytes(b"")
    await clock.run_until_gone(other)
    assert tree.session_state is SessionState.LOST
    await tree.reopen()
    await tree.create("/mine", ephemeral=True)
    await tree.close()
    await other.close()


@pytest.mark.parametrize("other", ["boot id", "time namespace", "boot id, of the first release"])
async def test_a_process_that_lives_elsewhere_on_the_machine_keeps_its_session(
    path: Path, monkeypatch: pytest.MonkeyPatch, other: str
) -> None:
    """Containers have their own boot ids and may have their own clocks, so only the lock shows liveness."""
    with owner_process(path, timeout_ms=60_000) as owner:
        elsewhere = path.with_name("elsewhere")
        if other == "time namespace":
            elsewhere.symlink_to("time:[1]")
            monkeypatch.setattr(sqlite_session, "_TIME_NAMESPACE", elsewhere)
        else:
            elsewhere.write_text("another")
            monkeypatch.setattr(sqlite_session, "_BOOT_ID", elsewhere)
        if "first release" in other:
            (lock,) = path.with_name("metadata.db.sessions").iterdir()
            os.truncate(lock, 8)
        uptime_ns = time.monotonic_ns() + 10**15
        monkeypatch.setattr(sqlite_session, "time", SimpleNamespace(monotonic_ns=lambda: uptime_ns))
        tree = SqliteTree(path)
        await tree.open()
        assert await tree.exists("/mine") is not None
        owner.signal(signal.SIGKILL)
        await _gone(tree)
        await tree.close()


async def test_sessions_are_distinguished_over_nfs(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """An exclusive lock needs a descriptor that is open for writing there (flock(2), "NFS details")."""
    lock = fcntl.flock

    def as_over_nfs(descriptor: int, operation: int) -> None:
        if fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDONLY:
            raise OSError(errno.EBADF, "Bad file descriptor")
        lock(descriptor, operation)

    monkeypatch.setattr(fcntl, "flock", as_over_nfs)
    with owner_process(path, timeout_ms=60_000) as owner:
        tree = SqliteTree(path)
        await tree.open()
        assert await tree.exists("/mine") is not None
        owner.signal(signal.SIGKILL)
        await _gone(tree)
        await tree.close()


async def test_a_lock_that_cannot_be_asked_for_ends_no_session(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def no_locks(_: int, __: int) -> None:
        raise OSError(errno.ENOLCK, "No locks available")

    with owner_process(path, timeout_ms=60_000):
        monkeypatch.setattr(fcntl, "flock", no_locks)
        tree = SqliteTree(path)
        await tree.open()
        assert await tree.exists("/mine") is not None
        await tree.close()


async def test_a_read_only_client_leaves_nothing_behind(path: Path) -> None:
    tree = SqliteTree(path)
    await tree.open()
    await tree.get("/")
    await tree.exists("/x", Events())
    await tree.create("/x")
    connection = sqlite3.connect(path)
    assert connection.execute("SELECT count(*) FROM session").fetchone() == (0,)
    connection.close()
    await tree.close()
    assert [file.name for file in path.parent.iterdir()] == ["metadata.db"]


async def test_a_closed_session_leaves_no_row_and_no_lock(path: Path) -> None:
    tree = SqliteTree(path)
    await tree.open()
    await tree.create("/mine", ephemeral=True)
    await tree.close()
    connection = sqlite3.connect(path)
    assert connection.execute("SELECT count(*) FROM session").fetchone() == (0,)
    connection.close()
    assert list(path.with_name("metadata.db.sessions").iterdir()) == []
    assert not [thread for thread in threading.enumerate() if "lease" in thread.name]


async def test_a_client_that_fell_behind_the_change_feed_reads_everything_again(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sqlite_nodes, "CHANGE_ROWS_MAX", 10)
    tree, other = SqliteTree(path), SqliteTree(path)
    await tree.open()
    await other.open()
    data, listing = Events(), Events()
    await tree.exists("/untouched", data)
    await tree.children("/", listing)
    go_on = threading.Event()
    tree._executor.submit(go_on.wait)  # its thread hangs
    await other.create("/dir")
    for number in range(260):  # the feed is trimmed after every 256 changes
        await other.create(f"/dir/{number}")
    go_on.set()
    assert await data.first() == WatchEvent(EventKind.CHANGED, "/untouched")
    assert await listing.first() == WatchEvent(EventKind.CHILDREN, "/")
    assert tree.session_state is SessionState.CONNECTED
    again = Events()
    await tree.exists("/untouched", again)
    await other.create("/untouched")
    assert await again.first() == WatchEvent(EventKind.CREATED, "/untouched")
    await tree.close()
    await other.close()


async def test_a_store_that_stays_locked_is_unreachable_for_writers_only(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    Clock(monkeypatch)  # the short timeout limits the wait for the lock, but must not expire the session
    tree = SqliteTree(path, session_timeout_ms=400)
    await tree.open()
    blocker = sqlite3.connect(path, isolation_level=None)
    blocker.execute("BEGIN IMMEDIATE")
    with pytest.raises(MetadataUnreachableError, match="locked"):
        await tree.create("/x")
    assert await tree.exists("/x") is None
    blocker.execute("ROLLBACK")
    blocker.close()
    await tree.create("/x")
    await tree.close()


async def test_a_bookie_registers_in_a_copy_that_was_made_while_it_ran(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The copy names a session whose lock is missing. It expires before the bookie gives up."""
    clock = Clock(monkeypatch)
    short_ms, own_ms = 1_500, 60_000  # its own session survives a stall
    running = SqliteTree(path, session_timeout_ms=own_ms)
    await running.open()
    await running.create("/ledgers/available/readonly", parents=True)
    await running.create("/ledgers/available/b1:3181", ephemeral=True)
    copy = path.with_name("restored.db")
    with closing(sqlite3.connect(path)) as source, closing(sqlite3.connect(copy)) as target:
        source.backup(target)
        with target:
            target.execute("UPDATE session SET timeout_ms = ?", (short_ms,))
    await running.close()
    restored = SqliteTree(copy, session_timeout_ms=own_ms)
    await restored.open()
    manager = RegistrationManager(restored, "/ledgers")
    node = "/ledgers/available/b1:3181"
    stale = await restored.exists(node)  # the expiry counts from this first sight of the missing lock
    assert stale is not None
    assert stale.owner != restored.session_id
    registering = asyncio.create_task(
        manager.register(BookieId("b1:3181"), BookieServiceInfo(()), readonly=False)
    )
    assert not (await asyncio.wait([registering], timeout=0.1))[0]
    clock.now_ns += int(short_ms * registration._EXPIRY_MARGIN + 1) * 1_000_000
    await registering
    assert (await restored.get(node)).stat.owner == restored.session_id
    await manager.unregister()
    await restored.close()


@contextmanager
def _write_lock(path: Path) -> Iterator[None]:
    with closing(sqlite3.connect(path, isolation_level=None)) as other:
        other.execute("BEGIN IMMEDIATE")
        yield


async def test_abandoned_calls_are_dropped(tmp_path: Path) -> None:
    tree, resume = SqliteTree(tmp_path / "db", create=True), threading.Event()
    await tree.open()
    tree._executor.submit(resume.wait)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(tree.create("/node"), 0.01)
    resume.set()
    assert await tree.exists("/node") is None
    await tree.close()


async def test_calls_that_wait_for_the_lock_time_out_together(tmp_path: Path) -> None:
    tree = SqliteTree(tmp_path / "db", create=True, session_timeout_ms=600)
    await tree.open()
    with _write_lock(tmp_path / "db"):
        async with asyncio.timeout(60):
            errors = await asyncio.gather(
                *(tree.create("/node") for _ in range(1_000)), return_exceptions=True
            )
    assert all("stayed locked by another process" in str(error) for error in errors)
    await tree.create("/node")
    await tree.close()


async def test_closing_a_locked_store_ends_its_calls_and_its_thread(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sqlite, "_CLOSE_S", 0.1)
    tree = SqliteTree(tmp_path / "db", create=True, session_timeout_ms=600_000)
    await tree.open()
    await tree.create("/mine", ephemeral=True)
    with _write_lock(tmp_path / "db"):
        calls = asyncio.gather(*(tree.create("/node") for _ in range(8)), return_exceptions=True)
        await asyncio.sleep(0)
        async with asyncio.timeout(60):
            await tree.close()
            assert {type(error) for error in await calls} == {MetadataUnreachableError}
            await asyncio.to_thread(tree._executor.shutdown)

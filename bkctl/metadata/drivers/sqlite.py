"""The embedded metadata driver: one SQLite file that any number of processes on one machine can share.

Each tree has one thread, which performs all file operations in call order. It reads the change feed together
with each result, so that an event is always delivered before a result that shows the change.

A session is recorded in the store only when it creates its first ephemeral node. A read-only command
therefore takes no lock, starts no heartbeat and cannot expire.

A tree must not be used across a fork, because neither SQLite's locks nor the session's lock work correctly
after one.
"""

import asyncio
import math
import os
import sqlite3
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, cast

from bkctl.errors import (
    BadInputError,
    CorruptDataError,
    MetadataLostError,
    MetadataStoreError,
    MetadataUnreachableError,
    WrongClusterError,
)
from bkctl.metadata.api import CreateOp, DeleteOp, Node, Op, SessionState, SetOp, Stat, Watcher
from bkctl.metadata.drivers import sqlite_nodes
from bkctl.metadata.drivers.session import Change, SessionTree
from bkctl.metadata.drivers.sqlite_database import Caller, Database
from bkctl.metadata.drivers.sqlite_session import (
    Reaper,
    SessionLease,
    begin_session,
    end_session,
    require_session,
)
from bkctl.metadata.drivers.validation import check_multi, check_path, check_write
from bkctl.runtime.tasks import shielded
from bkctl.runtime.threads import SerialExecutor

_POLL_MS = 75  # the maximum delay of an event that another process causes
_CLOSE_S = 5.0  # afterwards, other processes delete the ephemeral nodes
_REAP_INTERVAL_NS = 400_000_000


@dataclass(slots=True)
class _Outcome[T]:
    """The result of an operation on the worker thread, which is passed back to the event loop."""

    result: T | None = None
    error: Exception | None = None
    changes: Sequence[Change] | None = ()  # new changes from the feed, or None if some were missed


class _Worker:
    """The state that the tree's thread owns: the database, the session row and the change feed position."""

    def __init__(
        self, path: Path, session_timeout_ms: int, on_lease: Callable[[int, SessionState], None]
    ) -> None:
        self._path = path
        self._timeout_ms = session_timeout_ms
        self._on_lease = on_lease
        self._database: Database | None = None
        self._session_id = 0
        self._feed_seq: int | None = None  # the last delivered change; None until a watch is set
        self._data_version = 0
        self._reap_at_ns = 0
        self.lease: SessionLease | None = None  # read-only for the event loop

    def run[T](self, work: Callable[[], _Outcome[T]], caller: Caller) -> _Outcome[T]:
        """Run one of the other methods for `caller`, and return any error as its outcome."""
        if self._database is not None:
            self._database.caller = caller
        try:
            return work()
        except Exception as exc:
            return _Outcome(error=exc)
        finally:
            if self._database is not None:
                self._database.caller = None

    def connect(self, session_id: int, *, create: bool) -> _Outcome[None]:
        before = self._database
        try:
            database = Database(
                self._path, create=create and before is None, busy_timeout_ms=self._timeout_ms // 2
            )
        except (BadInputError, CorruptDataError) as exc:
            if before is None:
                raise
            raise MetadataLostError(str(exc)) from exc
        if before is not None:
            try:
                database.check_continues(before)
            except WrongClusterError:
                database.close()
                raise
            before.close()
        self._database, self._reaper = database, Reaper(database)
        self._session_id, self._feed_seq, self._reap_at_ns = session_id, None, 0
        self._ready()
        return _Outcome()

    def read[T](self, query: Callable[[sqlite3.Connection], T], *, follow: bool) -> _Outcome[T]:
        """Run a query. `follow` means that the caller sets a watch, so the feed must be read from now on."""
        outcome: _Outcome[T] = _Outcome()
        with self._ready().read() as connection:
            try:
                outcome.result = query(connection)
            except MetadataStoreError as exc:
                outcome.error = exc
            if follow and self._feed_seq is None:
                self._feed_seq = sqlite_nodes.last_change(connection)
            outcome.changes, seq = self._new_changes(connection)
        self._feed_seq = seq
        return outcome

    def write[T](self, mutate: Callable[[sqlite3.Connection], T], *, ephemeral: bool) -> _Outcome[T]:
        """Run a mutation. If it creates `ephemeral` nodes, the session is recorded in the store first."""
        database = self._ready()
        if ephemeral and self.lease is None:
            on_state = partial(self._on_lease, self._session_id)
            self.lease = begin_session(database, self._session_id, self._timeout_ms, on_state)
        with database.write() as connection:
            if self.lease is not None:
                require_session(connection, self._session_id)
            outcome = _Outcome(mutate(connection))
            outcome.changes, seq = self._new_changes(connection)
        self._feed_seq = seq  # only after the commit, because a failed write changes nothing
        return outcome

    def poll(self) -> _Outcome[None]:
        """Detect what other processes have done to the file, to this session and to the nodes."""
        database = self._ready()
        version = database.data_version()
        if version == self._data_version:
            return _Outcome()
        outcome: _Outcome[None] = _Outcome()
        with database.read() as connection:
            if self.lease is not None:
                require_session(connection, self._session_id)
            outcome.changes, seq = self._new_changes(connection)
        self._feed_seq, self._data_version = seq, version
        return outcome

    def end_session(self) -> _Outcome[None]:
        lease, self.lease = self.lease, None
        if lease is not None:
            lease.end()
            assert self._database is not None  # a lease implies an open database
            try:
                end_session(self._database, self._session_id)
            except MetadataUnreachableError, MetadataLostError:
                pass  # the lock is released, so any other process can delete the nodes
        return _Outcome()

    def close(self) -> _Outcome[None]:
        self.end_session()
        if self._database is not None:
            self._database.close()
        return _Outcome()

    def _ready(self) -> Database:
        """Return the database, after checking the lease and periodically reaping expired sessions."""
        assert self._database is not None  # the tree rejects calls before `connect`
        if self.lease is not None and self.lease.overdue:
            raise MetadataLostError(_EXPIRED)
        if time.monotonic_ns() >= self._reap_at_ns:
            self._reap_at_ns = time.monotonic_ns() + _REAP_INTERVAL_NS
            # A frozen process may hold the lock, and reads must not wait for it again at every reap.
            caller = self._database.caller
            self._database.caller = caller and caller._replace(queued_s=-math.inf)
            try:
                if self._reaper.reap(self._session_id):
                    self._data_version = 0  # force a poll, which would otherwise ignore this commit
            except MetadataUnreachableError:
                pass  # the store is locked or the disk is full; a later reap retries
            finally:
                self._database.caller = caller
        return self._database

    def _new_changes(self, connection: sqlite3.Connection) -> tuple[Sequence[Change] | None, int | None]:
        if self._feed_seq is None:
            return (), None
        return sqlite_nodes.changes_after(connection, self._feed_seq)


class SqliteTree(SessionTree):
    """A session with the SQLite store at `path`.

    `create` creates the file if it is missing. `session_timeout_ms` is how long this process may stall before
    its ephemeral nodes are deleted. If the process dies, they are deleted immediately.

    Opening raises MetadataUnreachableError if the file is missing or inaccessible, and CorruptDataError or
    BadInputError if it is not a bkctl metadata store.
    """

    def __init__(self, path: Path | str, *, session_timeout_ms: int = 10_000, create: bool = False) -> None:
        super().__init__(session_timeout_ms)
        self._create = create
        self._session_id = 0
        self._worker = _Worker(Path(path), session_timeout_ms, self._on_lease_thread)
        self._executor = SerialExecutor("bkctl-metadata")
        self._stopped = threading.Event()  # set once `close` no longer waits for the thread
        self._opening = asyncio.Lock()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._next_poll: asyncio.TimerHandle | None = None

    @property
    def session_id(self) -> int:
        return self._session_id

    @property
    def session_state(self) -> SessionState:
        """The session state, which is LOST once the lease expires, before the event loop is notified."""
        lease = self._worker.lease
        return SessionState.LOST if lease is not None and lease.overdue else self._state

    async def open(self) -> None:
        self._loop = asyncio.get_running_loop()
        await self.reopen()

    async def reopen(self) -> None:
        async with self._opening:
            self._require_not_closed()
            if self.session_state is not SessionState.LOST:
                return
            self._lose(_EXPIRED)
            session_id = int.from_bytes(os.urandom(7)) + 1
            await self._submit(partial(self._worker.connect, session_id, create=self._create))
            self._session_id = session_id
            self._change_state(SessionState.CONNECTED)

    async def close(self) -> None:
        if not self._closed:
            self._mark_closed()
            if self._next_poll is not None:
                self._next_poll.cancel()
            closing = self._clean_up(self._worker.close)
            self._executor.shutdown(wait=False)
            try:
                with suppress(TimeoutError):
                    async with asyncio.timeout(_CLOSE_S):
                        if error := (await shielded(asyncio.wrap_future(closing))).error:
                            raise error
            finally:
                self._stopped.set()

    async def get(self, path: str, watcher: Watcher | None = None) -> Node:
        check_path(path)
        arm = None if watcher is None else partial(self._watches.arm_data, path, watcher)
        return await self._read(lambda connection: sqlite_nodes.get(connection, path), arm)

    async def get_many(self, paths: Sequence[str]) -> list[Node | None]:
        for path in paths:
            check_path(path)
        return await self._read(lambda connection: sqlite_nodes.get_many(connection, paths), None)

    async def exists(self, path: str, watcher: Watcher | None = None) -> Stat | None:
        check_path(path)
        arm = None if watcher is None else partial(self._watches.arm_data, path, watcher)
        return await self._read(lambda connection: sqlite_nodes.find(connection, path), arm)

    async def children(self, path: str, watcher: Watcher | None = None) -> tuple[list[str], Stat]:
        check_path(path)
        arm = None if watcher is None else partial(self._watches.arm_children, path, watcher)
        return await self._read(lambda connection: sqlite_nodes.children(connection, path), arm)

    async def create(
        self,
        path: str,
        data: bytes = b"",
        *,
        ephemeral: bool = False,
        sequential: bool = False,
        parents: bool = False,
    ) -> str:
        check_write(path, data)
        mutate = partial(
            sqlite_nodes.create,
            op=CreateOp(path, data, ephemeral),
            owner=self._session_id if ephemeral else 0,
            sequential=sequential,
            parents=parents,
        )
        return await self._write(mutate, ephemeral=ephemeral)

    async def set(self, path: str, data: bytes, version: int) -> Stat:
        check_write(path, data)
        return await self._write(partial(sqlite_nodes.put, op=SetOp(path, data, version)))

    async def delete(self, path: str, version: int) -> None:
        check_path(path)
        await self._write(partial(sqlite_nodes.delete, op=DeleteOp(path, version)))

    async def multi(self, ops: Sequence[Op]) -> None:
        check_multi(ops)
        ephemeral = any(isinstance(op, CreateOp) and op.ephemeral for op in ops)
        mutate = partial(sqlite_nodes.multi, ops=tuple(ops), session_id=self._session_id)
        await self._write(mutate, ephemeral=ephemeral)

    async def sync(self, path: str) -> None:
        check_path(path)
        await self._read(lambda _: None, None)

    async def _read[T](self, query: Callable[[sqlite3.Connection], T], arm: Callable[[], None] | None) -> T:
        self._require_session()
        return await self._submit(partial(self._worker.read, query, follow=arm is not None), arm)

    async def _write[T](self, mutate: Callable[[sqlite3.Connection], T], *, ephemeral: bool = False) -> T:
        self._require_session()
        return await self._submit(partial(self._worker.write, mutate, ephemeral=ephemeral))

    def _submit[T](
        self, work: Callable[[], _Outcome[T]], arm: Callable[[], None] | None = None
    ) -> "asyncio.Future[T]":
        """Queue `work` for the thread. `arm` sets a watch after earlier events and before later ones."""
        assert self._loop is not None  # set by `open`
        future: asyncio.Future[T] = self._loop.create_future()
        caller = Caller(time.monotonic(), lambda: future.cancelled() or self._stopped.is_set())

        def run() -> None:
            if caller.has_given_up():
                outcome: _Outcome[T] = _Outcome(error=MetadataUnreachableError("the call was abandoned"))
            else:
                outcome = self._worker.run(work, caller)
            self._call_loop(self._deliver, future, outcome, arm)

        self._executor.submit(run)
        return future

    def _clean_up(self, work: Callable[[], _Outcome[None]]) -> Future[_Outcome[None]]:
        """Queue `work` that releases resources, and is therefore never dropped."""
        return self._executor.submit(self._worker.run, work, Caller(time.monotonic(), self._stopped.is_set))

    def _call_loop(self, callback: Callable[..., None], *arguments: object) -> None:
        assert self._loop is not None
        try:
            self._loop.call_soon_threadsafe(callback, *arguments)
        except RuntimeError:
            pass  # the loop is closed, so no caller is waiting

    def _deliver[T](
        self, future: "asyncio.Future[T]", outcome: _Outcome[Any], arm: Callable[[], None] | None
    ) -> None:
        if outcome.changes is None:
            self._watches.fire_all()
        else:
            for change in outcome.changes:
                self._watches.fire(change)
        error = outcome.error
        if isinstance(error, MetadataLostError):
            self._lose(str(error))
        if future.done():  # cancelled, so the caller does not expect a watch
            return
        if error is None and arm is not None:
            if self._state is SessionState.LOST:
                error = MetadataLostError(self._lost_because)
            else:
                arm()
        if error is None:
            future.set_result(cast(T, outcome.result))
        else:
            future.set_exception(error)
        self._schedule_poll()

    def _schedule_poll(self) -> None:
        wanted = self._state is not SessionState.LOST and (self._watches or self._worker.lease is not None)
        if wanted and self._next_poll is None and self._loop is not None:
            self._next_poll = self._loop.call_later(_POLL_MS / 1000, self._poll)

    def _poll(self) -> None:
        polling = self._submit(self._worker.poll)
        polling.add_done_callback(self._on_polled)

    def _on_polled(self, polling: "asyncio.Future[None]") -> None:
        self._next_poll = None
        error = polling.exception()
        self._schedule_poll()
        if error is not None and not isinstance(error, MetadataStoreError):
            raise error  # a bug, which the event loop logs

    def _lose(self, because: str) -> None:
        if self._state is not SessionState.LOST:
            super()._lose(because)  # notify the owner before its ephemeral nodes are deleted
            self._clean_up(self._worker.end_session)

    def _on_lease_thread(self, session_id: int, state: SessionState) -> None:
        self._call_loop(self._on_lease, session_id, state)

    def _on_lease(self, session_id: int, state: SessionState) -> None:
        if session_id != self._session_id or self._state is SessionState.LOST:
            return
        if state is SessionState.LOST:
            self._lose(_EXPIRED)
        else:
            self._change_state(state)


_EXPIRED = "the metadata session expired: this process stalled for longer than the session timeout"

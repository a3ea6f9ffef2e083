"""Lets the steps of a command, and the commands of the REPL, share one session with each metadata store.

Each user borrows its own wrapper around the driver's session, and puts its own guards around that, so it
checks the cluster's identity as a new session would.

Invariants:

1. To its user, closing a wrapper is like ending a session: its requests fail, and its watches, listeners and
   ephemeral nodes are gone. If such a node may remain, the session ends as soon as it has no user.
2. The event loop may stop for any time while a session has no user, for example during a prompt. The next
   user gets a new session unless the old one is still connected.
"""

import asyncio
import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress

from bkctl.errors import MetadataLostError, MetadataStoreError, NodeExistsError, NoNodeError
from bkctl.metadata.api import CreateOp, DeleteOp, MetadataTree, Node, Op, SessionState, Stat, Watcher
from bkctl.metadata.drivers.session import call_back
from bkctl.metadata.wrapped_tree import RelayedWatches, WrappedTree
from bkctl.runtime.tasks import cancel, for_each

_CLEANUP_S = 2.0  # after this, ending the session deletes the remaining ephemeral nodes
_CLEANED_AT_ONCE = 128
_PAUSE_MAX = 1 / 5  # in session timeouts; how long the event loop may omit a session's heartbeats

MakeTree = Callable[[], MetadataTree]


class SessionCache:
    """The shared sessions of one event loop."""

    def __init__(self) -> None:
        self._sessions: list[tuple[object, _SharedSession]] = []

    def borrow(self, name: object, make: MakeTree, *, needs_loop: bool = False) -> MetadataTree:
        """Return an unopened wrapper for the session `name`, which `make` creates if necessary.

        `needs_loop` is for a driver that keeps its session alive only while the event loop runs.
        """
        session = next((each for known, each in self._sessions if known == name), None)
        if session is None:
            session = _SharedSession(make(), needs_loop=needs_loop)
            self._sessions.append((name, session))
        return _BorrowedTree(session, make)

    async def close(self) -> None:
        """End each session now, or when its last user closes it."""
        sessions, self._sessions = self._sessions, []
        for _, session in sessions:
            session.is_reusable = False
            await session.end_if_unusable()


class _SharedSession(WrappedTree):
    """The driver's tree, which is replaced only while it has no user."""

    def __init__(self, tree: MetadataTree, *, needs_loop: bool) -> None:
        super().__init__(tree)
        self.is_reusable = True
        self._users: list[_BorrowedTree] = []
        self._pause_s_max = tree.session_timeout_ms / 1000 * _PAUSE_MAX if needs_loop else math.inf
        self._released_s: float | None = None  # None until a user has left
        self._opening = asyncio.Lock()
        tree.on_session(self._notify)

    def _notify(self, state: SessionState) -> None:
        for user in tuple(self._users):
            user.notify(state)

    async def acquire(self, user: "_BorrowedTree", make: MakeTree) -> None:
        """Add a user, and open the session unless it is open."""
        async with self._opening:
            await asyncio.sleep(0)  # first process the events that arrived while the loop was stopped
            old = self._tree
            if not self._users and self._is_stale():
                await old.close()
                self._tree, self.is_reusable = make(), True
                self._tree.on_session(self._notify)
            is_first = not self._users
            if user not in self._users:
                self._users.append(user)
            if self._tree.session_state is SessionState.LOST:
                await (self._tree.open() if is_first else self._tree.reopen())
                old.outage.end()

    def _is_stale(self) -> bool:
        return self._released_s is not None and (
            self._tree.session_state is not SessionState.CONNECTED
            or asyncio.get_running_loop().time() - self._released_s > self._pause_s_max
        )

    async def release(self, user: "_BorrowedTree") -> None:
        if user in self._users:
            self._users.remove(user)
            self._released_s = asyncio.get_running_loop().time()
            await self.end_if_unusable()

    async def end_if_unusable(self) -> None:
        if not self._users and not (self.is_reusable and self.session_state is SessionState.CONNECTED):
            await self._tree.close()


class _BorrowedTree(WrappedTree):
    """One user's view of a shared session."""

    def __init__(self, session: _SharedSession, make: MakeTree) -> None:
        super().__init__(session)
        self._session, self._make = session, make
        self._closed = asyncio.Event()
        self._listeners: list[Callable[[SessionState], None]] = []
        self._watches = RelayedWatches(session)
        self._ephemeral: set[str] = set()
        self._uncertain = 0  # the writes that may have created ephemeral nodes, but have no response

    @property
    def session_state(self) -> SessionState:
        return SessionState.LOST if self._closed.is_set() else self._tree.session_state

    @property
    def _open_tree(self) -> MetadataTree:
        self._require_not_closed()
        return self._tree

    def _require_not_closed(self) -> None:
        if self._closed.is_set():
            raise MetadataLostError("the metadata session was closed")

    def on_session(self, listener: Callable[[SessionState], None]) -> None:
        self._listeners.append(listener)

    def notify(self, state: SessionState) -> None:
        """Report a change of the session's state to this user."""
        if state is SessionState.LOST:
            self._ephemeral.clear()
        for listener in tuple(self._listeners):
            call_back(listener, state)

    async def connected(self) -> None:
        while self._open_tree.session_state is not SessionState.CONNECTED:
            waits = asyncio.create_task(self._tree.connected()), asyncio.create_task(self._closed.wait())
            try:
                await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
            finally:
                await cancel(waits)

    async def open(self) -> None:
        self._require_not_closed()
        await self._session.acquire(self, self._make)
        if self._closed.is_set():  # another task has closed it meanwhile
            await self._session.release(self)
        self._require_not_closed()

    async def reopen(self) -> None:
        await self._open_tree.reopen()

    async def close(self) -> None:
        if self._closed.is_set():
            return
        self._closed.set()
        self._listeners.clear()
        self._watches.remove_all()
        try:
            if self._ephemeral and self._tree.session_state is SessionState.CONNECTED:
                with suppress(MetadataStoreError, TimeoutError):
                    async with asyncio.timeout(_CLEANUP_S):
                        await for_each(self._delete_if_owned, sorted(self._ephemeral), _CLEANED_AT_ONCE)
        finally:
            if self._ephemeral or self._uncertain:
                self._session.is_reusable = False
            await self._session.release(self)

    async def _delete_if_owned(self, path: str) -> None:
        found = await self._tree.exists(path)
        if found is not None and found.owner == self.session_id:
            await self._tree.delete_if_exists(path)
        self._ephemeral.discard(path)

    def unwatch(self, watcher: Watcher) -> None:
        self._watches.remove(watcher)

    async def get(self, path: str, watcher: Watcher | None = None) -> Node:
        return await self._watches.read(self._open_tree.get, path, watcher)

    async def get_many(self, paths: Sequence[str]) -> list[Node | None]:
        return await self._open_tree.get_many(paths)

    async def exists(self, path: str, watcher: Watcher | None = None) -> Stat | None:
        return await self._watches.read(self._open_tree.exists, path, watcher)

    async def children(self, path: str, watcher: Watcher | None = None) -> tuple[list[str], Stat]:
        return await self._watches.read(self._open_tree.children, path, watcher)

    async def descendants(self, path: str, depth: int, start: str = "") -> list[str]:
        return await self._open_tree.descendants(path, depth, start)

    async def sync(self, path: str) -> None:
        await self._open_tree.sync(path)

    @contextmanager
    def _creating(self, ephemeral: bool) -> Iterator[None]:
        """Count the creation of an ephemeral node as uncertain until the store has responded."""
        self._uncertain += ephemeral
        try:
            yield
        except NodeExistsError, NoNodeError:
            self._uncertain -= ephemeral
            raise
        self._uncertain -= ephemeral

    async def watch_descendants(self, path: str, watcher: Watcher) -> bool:
        async def watch(path: str, relay: Watcher | None) -> bool:
            return relay is not None and await self._open_tree.watch_descendants(path, relay)

        return await self._watches.read(watch, path, watcher)

    async def create(
        self,
        path: str,
        data: bytes = b"",
        *,
        ephemeral: bool = False,
        sequential: bool = False,
        parents: bool = False,
    ) -> str:
        with self._creating(ephemeral):
            created = await self._open_tree.create(
                path, data, ephemeral=ephemeral, sequential=sequential, parents=parents
            )
        if ephemeral:
            self._ephemeral.add(created)
        return created

    async def set(self, path: str, data: bytes, version: int) -> Stat:
        return await self._open_tree.set(path, data, version)

    async def delete(self, path: str, version: int) -> None:
        await self._open_tree.delete(path, version)
        self._ephemeral.discard(path)

    async def multi(self, ops: Sequence[Op]) -> None:
        ephemeral = [op.path for op in ops if isinstance(op, CreateOp) and op.ephemeral]
        with self._creating(bool(ephemeral)):
            await self._open_tree.multi(ops)
        self._ephemeral.difference_update(op.path for op in ops if isinstance(op, DeleteOp))
        self._ephemeral.update(ephemeral)

"""The distributed lock of a stream's writer: a queue of ephemeral nodes whose first one is the owner.

The lock keeps writers from fencing each other and identifies the current writer. Safety does not depend on
it, but on fencing and node versions: a writer that loses its session continues until another one takes over.

Source: upstream ZKSessionLock, ZKDistributedLock.
"""

import asyncio
import re
from contextlib import suppress
from functools import partial
from typing import NamedTuple
from urllib.parse import quote_plus

from bkctl.errors import ConflictError, NoNodeError, StreamTakenError
from bkctl.metadata.api import ANY_VERSION
from bkctl.metadata.retry import STORE_UNAVAILABLE
from bkctl.metadata.watcher import event_watcher
from bkctl.runtime.text import one_line
from bkctl.streams.store import StreamStore, no_stream_error, stream_taken_error

_MEMBER = re.compile(r"member_.*_(-?[0-9]{10})", re.DOTALL)
_SIGN = 1 << 63
_WATCH_RETRY_S = 1.0


class Member(NamedTuple):
    """The node of a client that holds the lock or waits for it."""

    sequence: int
    name: str


def sorted_members(names: list[str]) -> list[Member]:
    """Return the members in queue order, owner first. The sequence number is the end of each name."""
    matches = [match for match in map(_MEMBER.fullmatch, names) if match]
    return sorted(Member(int(match[1]), match[0]) for match in matches)


class WriterLock:
    """One client's claim on the lock of a stream. `client_id` identifies it to competing writers."""

    def __init__(self, store: StreamStore, name: str, client_id: str) -> None:
        self._store = store
        self._name = name
        self._client_id = client_id
        self._parent = store.paths(name).lock
        self._path: str | None = None  # this client's member node
        self._session_id = 0
        self._is_released = False

    async def acquire(self, wait_ms: float, *, take_over: bool = False) -> None:
        """Wait up to `wait_ms` for the lock. With `take_over`, evict all earlier members instead.

        Raises:
            ConflictError: Another writer holds the lock.
            NotFoundError: The stream does not exist.
        """
        try:
            await self._join()
            if take_over:
                await self._evict(await self._before())
            else:
                await self._wait(wait_ms)
        except BaseException:
            await self._leave()
            raise

    async def _join(self) -> None:
        tree = self._store.tree
        while self._path is None:
            self._session_id = tree.session_id
            session = tree.session_id - 2 * _SIGN * (tree.session_id >= _SIGN)  # signed, as in Java
            mine = f"{self._parent}/member_{quote_plus(self._client_id)}_s{session}_"
            creating = asyncio.ensure_future(
                tree.create(mine, self._client_id.encode(), ephemeral=True, sequential=True)
            )
            try:
                self._path = await asyncio.shield(creating)
            except asyncio.CancelledError:  # the node may still be created, and would block all writers
                creating.add_done_callback(self._unwanted)
                raise
            except NoNodeError:
                raise no_stream_error(self._name) from None
            except STORE_UNAVAILABLE as error:  # the node may have been created under an unknown name
                await self._store.wait(error)
                names, _ = await self._store.call(partial(tree.children, self._parent))
                paths = [f"{self._parent}/{name}" for name in names]
                await self._evict([p for p in paths if p.startswith(mine) and p not in self._store.locks])
        self._store.locks.add(self._path)

    def _unwanted(self, creating: "asyncio.Future[str]") -> None:
        if not creating.cancelled() and creating.exception() is None:
            self._store.spawn(self._delete(creating.result()))

    async def _delete(self, path: str) -> None:
        """Delete a member node. If the store is unavailable, the node expires with the session."""
        with suppress(NoNodeError, *STORE_UNAVAILABLE):
            await self._store.tree.delete(path, ANY_VERSION)

    async def _before(self) -> list[str]:
        """Return the paths of the earlier members. Raises StreamTakenError if our own node is gone."""
        names, _ = await self._store.call(partial(self._store.tree.children, self._parent))
        paths = [f"{self._parent}/{member.name}" for member in sorted_members(names)]
        if self._path not in paths:
            raise stream_taken_error(self._name)
        return paths[: paths.index(self._path)]

    async def _wait(self, wait_ms: float) -> None:
        before = await self._before()
        try:
            async with asyncio.timeout(wait_ms / 1000):
                while before:
                    gone = asyncio.Event()
                    exists = partial(self._store.tree.exists, before[-1], event_watcher(gone))
                    if await self._store.call(exists) is not None:
                        await gone.wait()
                    before = await self._before()
        except TimeoutError:
            owner = one_line(await self.owner() or "another client")
            raise ConflictError(
                f"stream {self._name} is written by {owner}: stop that writer, or take the stream over"
            ) from None

    async def _evict(self, paths: list[str]) -> None:
        for path in paths:
            with suppress(NoNodeError):
                await self._store.call(partial(self._store.tree.delete, path, ANY_VERSION))

    async def owner(self) -> str | None:
        """Return the client id of the lock's owner, or None if the lock is free."""
        return await owner_of(self._store, self._name)

    async def check(self) -> None:
        """Verify ownership, and reacquire the lock if it expired with the session.

        Raises:
            StreamTakenError: Another writer holds the lock.
        """
        try:
            await self._before()
        except StreamTakenError:
            if self._is_released or self._session_id == self._store.tree.session_id:
                raise
            self._forget()
            try:
                await self.acquire(0)
            except ConflictError:
                raise stream_taken_error(self._name) from None
            if self._is_released:  # meanwhile, so nothing else would ever delete the new node
                await self._leave()
                raise

    async def wait_evicted(self) -> None:
        """Wait until another writer deletes this client's node. An expired session is left to `check`."""
        tree = self._store.tree
        while True:
            path, changed = self._path, asyncio.Event()
            if path is not None and self._session_id == tree.session_id:
                with suppress(*STORE_UNAVAILABLE):
                    if await tree.exists(path, event_watcher(changed)) is not None:
                        await changed.wait()
                        continue
                    if (path, self._session_id) == (self._path, tree.session_id):
                        return
            await asyncio.sleep(_WATCH_RETRY_S)

    async def release(self) -> None:
        """Release the lock permanently. A `check` that is still running does not acquire it again."""
        self._is_released = True
        await self._leave()

    async def _leave(self) -> None:
        """Delete this client's node, whether it owns the lock or waits for it."""
        path = self._path
        self._forget()
        if path is not None and self._session_id == self._store.tree.session_id:
            await self._delete(path)

    def _forget(self) -> None:
        if self._path is not None:
            self._store.locks.discard(self._path)
            self._path = None


async def owner_of(store: StreamStore, name: str) -> str | None:
    """Return the client id of the stream's writer, or None if it has no writer."""
    parent = store.paths(name).lock
    try:
        names, _ = await store.call(partial(store.tree.children, parent))
        for member in sorted_members(names)[:1]:
            return (await store.call(partial(store.tree.get, f"{parent}/{member.name}"))).data.decode(
                errors="replace"
            )
    except NoNodeError:
        pass
    return None

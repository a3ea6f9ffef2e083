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

from bkctl.errors import BkctlError, ClientClosedError, ConflictError, NoNodeError, StreamTakenError
from bkctl.metadata.api import ANY_VERSION, SessionState
from bkctl.metadata.retry import STORE_UNAVAILABLE
from bkctl.metadata.watcher import watching
from bkctl.runtime.ending import Ending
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
    """One client's claim on the lock of a stream. `client_id` identifies it to competing writers.

    `limit_s` is how long a release waits for the metadata store before it continues in the background.
    """

    def __init__(self, store: StreamStore, name: str, client_id: str, limit_s: float | None = None) -> None:
        self._store = store
        self._name = name
        self._client_id = client_id
        self._parent = store.paths(name).lock
        self._path: str | None = None  # this client's member node
        self._session_id = 0  # the owner of that node
        self._prefixes: set[str] = set()  # of the paths of all nodes that this lock may have created
        self._is_unsure = False  # whether a creation has ended without a response
        self._creating: asyncio.Task[BkctlError | None] | None = None
        self._checking = asyncio.Lock()
        self._ending = Ending(f"the lock of stream {name}", limit_s)

    async def acquire(self, wait_ms: float, *, take_over: bool = False) -> None:
        """Wait up to `wait_ms` for the lock. With `take_over`, evict all earlier members instead.

        A failure or a cancellation releases the lock permanently.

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
            await self.release()
            raise

    async def _join(self) -> None:
        """Create this client's node, after deleting those of earlier attempts and sessions."""
        while self._path is None:
            if self._creating is None or self._creating.done():
                await self._delete_unused()
                if self._ending.started:
                    raise stream_taken_error(self._name)
                # The task outlives a cancelled caller, so that no clean-up can overtake the request.
                self._creating = asyncio.create_task(self._create())
                self._store.joins.add(self._creating)
                self._creating.add_done_callback(self._store.joins.discard)
            await asyncio.wait([self._creating])
            if self._creating.cancelled():
                raise ClientClosedError(f"stream {self._name}: the namespace was closed")
            error = self._creating.result()
            if isinstance(error, STORE_UNAVAILABLE):
                await self._store.wait(error)
            elif error is not None:
                raise no_stream_error(self._name) if isinstance(error, NoNodeError) else error

    async def _create(self) -> BkctlError | None:
        """Try once to create this client's node. The error is returned, since no caller may be left."""
        tree, session_id = self._store.tree, self._store.tree.session_id
        signed = session_id - 2 * _SIGN * (session_id >= _SIGN)  # as in Java
        prefix = f"{self._parent}/member_{quote_plus(self._client_id)}_s{signed}_"
        try:
            path = await tree.create(prefix, self._client_id.encode(), ephemeral=True, sequential=True)
        except BaseException as error:
            if isinstance(error, (asyncio.CancelledError, *STORE_UNAVAILABLE)):
                self._prefixes.add(prefix)
                self._is_unsure = True
            if isinstance(error, BkctlError):
                return error
            raise
        self._prefixes.add(prefix)
        if not self._ending.started:
            self._path, self._session_id = path, session_id
            self._store.locks[path] = self
        return None

    async def _delete_unused(self) -> None:
        """Delete the nodes that this lock may have created, and that no lock uses.

        They are found by their prefix, because the store appends a number that only its response reveals.
        """
        store = self._store
        if self._creating is not None and not self._creating.done():
            await asyncio.wait([self._creating])
        if not self._prefixes:
            return
        with suppress(NoNodeError):  # the stream was deleted
            if self._is_unsure:  # another server may have received the request
                await store.call(partial(store.tree.sync, self._parent))
            names, _ = await store.call(partial(store.tree.children, self._parent))
            if store.joins:  # the other locks of this session have the same prefix
                await asyncio.wait(store.joins)
            paths, prefixes = (f"{self._parent}/{name}" for name in names), tuple(self._prefixes)
            await self._evict([p for p in paths if p.startswith(prefixes) and p not in store.locks])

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
                    with watching(self._store.tree, gone) as watcher:
                        exists = partial(self._store.tree.exists, before[-1], watcher)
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

    @property
    def has_expired(self) -> bool:
        """Whether the session that acquired the lock has ended."""
        tree = self._store.tree
        return self._session_id != tree.session_id or tree.session_state is SessionState.LOST

    async def check(self) -> None:
        """Verify ownership, and reacquire the lock if it expired with the session.

        Raises:
            StreamTakenError: Another writer holds the lock.
        """
        async with self._checking:
            while True:
                await self._join()
                try:
                    is_owner = not await self._before()
                except StreamTakenError:
                    is_owner = False
                if self._session_id == self._store.tree.session_id:
                    break
                self._forget()
        if not is_owner:
            raise stream_taken_error(self._name)

    async def wait_evicted(self) -> None:
        """Wait until another writer deletes this client's node. An expired session is left to `check`."""
        tree = self._store.tree
        while True:
            path, changed = self._path, asyncio.Event()
            if path is not None and self._session_id == tree.session_id:
                with suppress(*STORE_UNAVAILABLE), watching(tree, changed) as watcher:
                    if await tree.exists(path, watcher) is not None:
                        await changed.wait()
                        continue
                    if (path, self._session_id) == (self._path, tree.session_id):
                        return
            await asyncio.sleep(_WATCH_RETRY_S)

    async def release(self) -> None:
        """Release the lock permanently. A `check` that is still running does not acquire it again."""
        self._forget()
        await self._ending.run(partial(self._store.clean_up, self._delete_unused))

    def _forget(self) -> None:
        # A stream that was deleted and created again reuses its paths.
        if self._path is not None and self._store.locks.get(self._path) is self:
            del self._store.locks[self._path]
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

"""Reuses metadata sessions in a process that opens the same store repeatedly, such as the REPL.

Each user borrows its own wrapper around the shared session. Closing the wrapper removes its watches, disables
its listeners and deletes its ephemeral nodes, but the session stays open for the next user.
"""

import asyncio
from collections.abc import Callable, Hashable, Sequence
from contextlib import suppress

from bkctl.errors import BadVersionError, NoNodeError
from bkctl.metadata.api import ANY_VERSION, CreateOp, MetadataTree, Node, Op, SessionState, Stat, Watcher
from bkctl.metadata.wrapped_tree import RelayedWatches, WrappedTree


class SessionCache:
    """The shared sessions of one event loop."""

    def __init__(self) -> None:
        self._trees: dict[Hashable, _SharedTree] = {}

    def borrow(self, name: Hashable, make: Callable[[], MetadataTree]) -> MetadataTree:
        """Return a new wrapper for the session `name`, and create that session with `make` if necessary."""
        if name not in self._trees:
            self._trees[name] = _SharedTree(make())
        return _BorrowedTree(self._trees[name])

    async def close(self) -> None:
        trees, self._trees = self._trees, {}
        for tree in trees.values():
            await tree.end()


class _SharedTree(WrappedTree):
    """A shared session, which opens on first use and is closed only by `end`."""

    _opened = False

    async def open(self) -> None:
        if not self._opened:
            await self._tree.open()
            self._opened = True
            return
        await asyncio.sleep(0)  # first process the events that arrived since the last use
        if self._tree.session_state is SessionState.LOST:
            await self._tree.reopen()

    async def close(self) -> None:
        pass

    async def end(self) -> None:
        await self._tree.close()


class _BorrowedTree(WrappedTree):
    """One user's view of a shared session, which tracks that user's ephemeral nodes."""

    def __init__(self, tree: MetadataTree) -> None:
        super().__init__(tree)
        self._closed = False
        self._watches = RelayedWatches(tree)
        self._ephemeral: list[str] = []

    async def close(self) -> None:
        self._closed = True
        self._watches.remove_all()
        nodes, self._ephemeral = self._ephemeral, []
        for path in nodes:
            with suppress(NoNodeError, BadVersionError):
                found = await self._tree.exists(path)
                if found is not None and found.owner == self.session_id:
                    await self._tree.delete(path, ANY_VERSION)

    def on_session(self, listener: Callable[[SessionState], None]) -> None:
        self._tree.on_session(lambda state: None if self._closed else listener(state))

    def unwatch(self, watcher: Watcher) -> None:
        self._watches.remove(watcher)

    async def get(self, path: str, watcher: Watcher | None = None) -> Node:
        return await self._watches.read(self._tree.get, path, None if self._closed else watcher)

    async def exists(self, path: str, watcher: Watcher | None = None) -> Stat | None:
        return await self._watches.read(self._tree.exists, path, None if self._closed else watcher)

    async def children(self, path: str, watcher: Watcher | None = None) -> tuple[list[str], Stat]:
        return await self._watches.read(self._tree.children, path, None if self._closed else watcher)

    async def create(
        self,
        path: str,
        data: bytes = b"",
        *,
        ephemeral: bool = False,
        sequential: bool = False,
        parents: bool = False,
    ) -> str:
        created = await self._tree.create(
            path, data, ephemeral=ephemeral, sequential=sequential, parents=parents
        )
        if ephemeral:
            self._ephemeral.append(created)
        return created

    async def multi(self, ops: Sequence[Op]) -> None:
        await self._tree.multi(ops)
        self._ephemeral += [op.path for op in ops if isinstance(op, CreateOp) and op.ephemeral]

"""The base class for metadata trees that wrap another tree."""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING

from bkctl.metadata.api import MetadataTree, Node, Op, SessionState, Sharding, Stat, Watcher, WatchEvent

if TYPE_CHECKING:
    from bkctl.metadata.outage import Outage
    from bkctl.metadata.pace import Pace


class WrappedTree(MetadataTree):
    """Delegates every call to another tree. Subclasses override the calls that they intercept."""

    def __init__(self, tree: MetadataTree) -> None:
        self._tree = tree

    @property
    def wrapped(self) -> MetadataTree:
        return self._tree

    @property
    def is_flat(self) -> bool:
        return self._tree.is_flat

    @property
    def sharding(self) -> Sharding | None:
        return self._tree.sharding

    @property
    def session_id(self) -> int:
        return self._tree.session_id

    @property
    def session_state(self) -> SessionState:
        return self._tree.session_state

    @property
    def session_timeout_ms(self) -> int:
        return self._tree.session_timeout_ms

    @property
    def outage(self) -> "Outage":
        return self._tree.outage

    @property
    def pace(self) -> "Pace":
        return self._tree.pace

    def on_session(self, listener: Callable[[SessionState], None]) -> None:
        self._tree.on_session(listener)

    async def connected(self) -> None:
        await self._tree.connected()

    async def open(self) -> None:
        await self._tree.open()

    async def reopen(self) -> None:
        await self._tree.reopen()

    async def close(self) -> None:
        await self._tree.close()

    async def get(self, path: str, watcher: Watcher | None = None) -> Node:
        return await self._tree.get(path, watcher)

    async def get_many(self, paths: Sequence[str]) -> list[Node | None]:
        return await self._tree.get_many(paths)

    async def exists(self, path: str, watcher: Watcher | None = None) -> Stat | None:
        return await self._tree.exists(path, watcher)

    async def children(self, path: str, watcher: Watcher | None = None) -> tuple[list[str], Stat]:
        return await self._tree.children(path, watcher)

    def unwatch(self, watcher: Watcher) -> None:
        self._tree.unwatch(watcher)

    async def descendants(self, path: str, depth: int, start: str = "") -> list[str]:
        return await self._tree.descendants(path, depth, start)

    async def watch_descendants(self, path: str, watcher: Watcher) -> bool:
        return await self._tree.watch_descendants(path, watcher)

    async def create(
        self,
        path: str,
        data: bytes = b"",
        *,
        ephemeral: bool = False,
        sequential: bool = False,
        parents: bool = False,
    ) -> str:
        return await self._tree.create(
            path, data, ephemeral=ephemeral, sequential=sequential, parents=parents
        )

    async def set(self, path: str, data: bytes, version: int) -> Stat:
        return await self._tree.set(path, data, version)

    async def delete(self, path: str, version: int) -> None:
        await self._tree.delete(path, version)

    async def multi(self, ops: Sequence[Op]) -> None:
        await self._tree.multi(ops)

    async def sync(self, path: str) -> None:
        await self._tree.sync(path)

    def expect_scan(self) -> None:
        self._tree.expect_scan()

    async def in_order[T](self, *reads: Callable[[], Awaitable[T]]) -> list[T]:
        return await self._tree.in_order(*reads)


def find_wrapper[Wrapper: WrappedTree](tree: MetadataTree, kind: type[Wrapper]) -> Wrapper | None:
    """Return the outermost wrapper of this class, which may be `tree` itself, or None."""
    while isinstance(tree, WrappedTree):
        if isinstance(tree, kind):
            return tree
        tree = tree.wrapped
    return None


class RelayedWatches:
    """The pending watches that a wrapper has set on `tree` for its callers, so that it can withdraw them."""

    def __init__(self, tree: MetadataTree) -> None:
        self._tree = tree
        self._pending: dict[Watcher, dict[object, tuple[str, Watcher]]] = {}  # the paths and the relays

    async def read[T](
        self, read: Callable[[str, Watcher | None], Awaitable[T]], path: str, watcher: Watcher | None
    ) -> T:
        """Call `read`, which is a method of the tree. No watch remains if this raises."""
        if watcher is None:
            return await read(path, None)
        key = object()
        relay = partial(self._fire, watcher, key)
        self._pending.setdefault(watcher, {})[key] = path, relay
        try:
            return await read(path, relay)
        except BaseException:
            self._forget(watcher, key)
            raise
        finally:
            if key not in self._pending.get(watcher, ()):
                self._tree.unwatch(relay)

    def remove(self, watcher: Watcher) -> list[str]:
        """Remove the watches of `watcher`, and return their paths."""
        watches = self._pending.pop(watcher, {}).values()
        for _, relay in watches:
            self._tree.unwatch(relay)
        return [path for path, _ in watches]

    def remove_all(self) -> list[tuple[str, Watcher]]:
        """Remove all watches, and return the path and the watcher of each."""
        return [(path, watcher) for watcher in list(self._pending) for path in self.remove(watcher)]

    def _fire(self, watcher: Watcher, key: object, event: WatchEvent) -> None:
        if self._forget(watcher, key):
            watcher(event)

    def _forget(self, watcher: Watcher, key: object) -> bool:
        watches = self._pending.get(watcher, {})
        was_pending = watches.pop(key, None) is not None
        if was_pending and not watches:
            del self._pending[watcher]
        return was_pending

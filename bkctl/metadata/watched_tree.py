"""Caches reads of the metadata tree until a watch reports a change, so that polling costs no requests."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, cast

from bkctl.errors import NoNodeError
from bkctl.metadata.api import ITEMS_AT_ONCE, MetadataTree, Node, SessionState, Stat, Watcher, WatchEvent
from bkctl.metadata.wrapped_tree import WrappedTree
from bkctl.runtime.tasks import cancel, map_concurrently

AGE_S_MAX = 600.0  # this drops unused results, and reveals changed permissions, which fire no watch


_Key = tuple[str, str]  # the name of the method, and the path


class _Entry:
    """One read, which may still be in flight. It is also the watcher of that read."""

    result: "asyncio.Task[Any]"

    def __init__(self, drop: "Callable[[_Entry], None]", expiry_s: float) -> None:
        self._drop = drop
        self.expiry_s = expiry_s

    def __call__(self, _event: WatchEvent) -> None:
        self._drop(self)


class WatchedTree(WrappedTree):
    """A view of a session for polling, in which the nodes that `is_cached` selects are read only once.

    A result lags behind the store until its notification arrives, so no change may depend on it. In a `Stat`,
    only the part that the read's watch covers is current. Cached results also hide an unresponsive store
    until the driver notices it, so the caller needs one direct request for each poll.
    """

    def __init__(self, tree: MetadataTree, is_cached: Callable[[str], bool]) -> None:
        super().__init__(tree)
        self._is_cached = is_cached
        self._entries: dict[_Key, _Entry] = {}  # oldest first
        self._reads: set[asyncio.Task[Any]] = set()

    async def close(self) -> None:
        """Remove the watches. The session stays open."""
        await cancel(self._reads)
        for key, entry in list(self._entries.items()):
            self._drop(key, entry)

    async def get(self, path: str, watcher: Watcher | None = None) -> Node:
        if watcher is not None or not self._uses_cache(path):
            return await self._tree.get(path, watcher)
        return _existing(path, await self._cached(("get", path), self._tree.get))

    async def get_many(self, paths: Sequence[str]) -> list[Node | None]:
        if not all(map(self._uses_cache, paths)):
            return await self._tree.get_many(paths)
        return await map_concurrently(self.get_if_exists, paths, ITEMS_AT_ONCE)

    async def exists(self, path: str, watcher: Watcher | None = None) -> Stat | None:
        if watcher is not None or not self._uses_cache(path):
            return await self._tree.exists(path, watcher)
        return await self._cached(("exists", path), self._tree.exists)

    async def children(self, path: str, watcher: Watcher | None = None) -> tuple[list[str], Stat]:
        if watcher is not None or not self._uses_cache(path):
            return await self._tree.children(path, watcher)
        names, stat = _existing(path, await self._cached(("children", path), self._tree.children))
        return list(names), stat

    def _uses_cache(self, path: str) -> bool:
        return self._tree.session_state is SessionState.CONNECTED and self._is_cached(path)

    async def _cached[T](self, key: _Key, read: Callable[[str, Watcher], Awaitable[T]]) -> T | None:
        """Return the result of `read`, or None if the node is missing. Concurrent callers share a request."""
        now_s = asyncio.get_running_loop().time()
        while (oldest := next(iter(self._entries.items()), None)) and oldest[1].expiry_s <= now_s:
            self._drop(*oldest)
        if (entry := self._entries.get(key)) is None:
            entry = self._entries[key] = _Entry(partial(self._drop, key), now_s + AGE_S_MAX)
            entry.result = asyncio.create_task(self._read(key[1], read, entry))
            self._reads.add(entry.result)
            entry.result.add_done_callback(partial(self._on_read, key, entry))
        if not entry.result.done():
            await asyncio.wait([entry.result])  # a cancelled caller leaves the request to the others
        return cast("T | None", entry.result.result())

    async def _read[T](
        self, path: str, read: Callable[[str, Watcher], Awaitable[T]], entry: _Entry
    ) -> T | None:
        while True:
            try:
                return await read(path, entry)
            except NoNodeError:  # only `exists` can watch for its creation
                if await self._tree.exists(path, entry) is None:
                    return None

    def _on_read(self, key: _Key, entry: _Entry, read: "asyncio.Task[Any]") -> None:
        self._reads.discard(read)
        if read.cancelled() or read.exception() is not None or self._entries.get(key) is not entry:
            self._drop(key, entry)

    def _drop(self, key: _Key, entry: _Entry) -> None:
        self._tree.unwatch(entry)
        if self._entries.get(key) is entry:
            del self._entries[key]


def _existing[T](path: str, found: T | None) -> T:
    if found is None:
        raise NoNodeError(f"no metadata node {path}")
    return found

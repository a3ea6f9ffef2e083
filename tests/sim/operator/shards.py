"""A flat metadata store whose shards split, and go back in time one by one, as Oxia's do."""

from collections import defaultdict
from collections.abc import Sequence
from copy import copy
from functools import lru_cache
from typing import Any

from bkctl.errors import (
    MetadataStoreError,
    NodeExistsError,
    NoNodeError,
    NotEmptyError,
    UnsupportedByStoreError,
)
from bkctl.formats import oxia
from bkctl.metadata.api import (
    UNKNOWN,
    CreateOp,
    DeleteOp,
    EventKind,
    Node,
    Op,
    SetOp,
    Sharding,
    Stat,
    check_version,
)
from bkctl.metadata.drivers.memory import _StoredNode
from bkctl.metadata.drivers.session import Change
from bkctl.metadata.drivers.validation import ancestors, parent_and_name
from bkctl.runtime.timestamps import now_ms
from tests.sim.operator.processes import Session, Snapshot, Store

_HASHES = 1 << 32

key_hash = lru_cache(10_000)(oxia.key_hash)


class _Key(_StoredNode):
    """A node that knows nothing of its children."""

    __slots__ = ()

    def __copy__(self) -> "_Key":
        return _Key(self.data, self.owner, self.ctime_ms, self.version)

    def stat(self) -> Stat:
        return Stat(self.version, UNKNOWN, UNKNOWN, self.ctime_ms, self.owner)


class ShardedStore(Store):
    """Independent keys on `count` shards.

    A shard is a database of its own, so a snapshot restores it only if the shard existed at that time.
    """

    def __init__(self, count: int) -> None:
        super().__init__()
        self.shards = tuple(range(_HASHES * n // count, _HASHES * (n + 1) // count) for n in range(count))
        self.interruptions = 0
        self._nodes = {"/": _Key(b"", 0, now_ms())}
        self.names = defaultdict[str, set[str]](set)  # the children of each path, which need not exist

    def shard_of(self, path: str) -> range:
        return next(shard for shard in self.shards if key_hash(path) in shard)

    def split(self, shard: range, share: float) -> None:
        middle, number = shard.start + int(len(shard) * share), self.shards.index(shard)
        if shard.start < middle:
            parts = range(shard.start, middle), range(middle, shard.stop)
            self.shards = (*self.shards[:number], *parts, *self.shards[number + 1 :])
            self.interruptions += 1

    def snapshot(self) -> Snapshot:
        return {path: copy(node) for path, node in self._nodes.items() if not node.owner}

    def load(self, snapshot: Snapshot) -> None:
        self.load_shards(self.shards, snapshot)

    def load_shards(self, shards: Sequence[range], snapshot: Snapshot) -> None:
        """Replace the persistent keys of these shards. The others, and the sessions, stay as they are."""

        def is_replaced(path: str) -> bool:
            return path != "/" and any(key_hash(path) in shard for shard in shards)

        kept = {path: node for path, node in self._nodes.items() if node.owner or not is_replaced(path)}
        self._nodes = {
            path: _Key(node.data, 0, node.ctime_ms, node.version)
            for path, node in snapshot.items()
            if is_replaced(path)
        } | kept
        self.names.clear()
        for path in self._nodes.keys() - {"/"}:
            parent, name = parent_and_name(path)
            self.names[parent].add(name)
        self.interruptions += 1

    def paths_at(self, path: str, depth: int) -> list[str]:
        prefix, slashes = path.removesuffix("/") + "/", path.removesuffix("/").count("/") + depth
        return sorted(
            key for key in self._nodes if key.count("/") == slashes and key.startswith(prefix) and key != "/"
        )

    def create(self, op: CreateOp, owner: int, *, sequential: bool, parents: bool) -> str:
        missing = [ancestor for ancestor in ancestors(op.path) if parents and ancestor not in self._nodes]
        self._announce([self._create(ancestor, b"", 0) for ancestor in missing])
        path = op.path
        if sequential:
            parent = parent_and_name(path)[0]
            path += f"{self.set(SetOp(parent, self._node(parent).data)).version:010d}"
        self._announce([self._create(path, op.data, owner)])
        return path

    def multi(self, ops: Sequence[Op], owner: int) -> None:
        match ops:
            case []:
                pass
            case [CreateOp() as op]:
                change = self._create(op.path, op.data, owner if op.ephemeral else 0)
                self._nodes[op.path].version = op.first_version
                self._announce([change])
            case [SetOp() as op]:
                change = self._set(op.path, op.data, op.version)
                if op.new_version is not None:
                    self._nodes[op.path].version = op.new_version
                self._announce([change])
            case [DeleteOp() as op]:
                self.delete(op)
            case [DeleteOp() as old, CreateOp(ephemeral=False) as new] if old.path == new.path:
                change = self._set(new.path, new.data, old.version)
                self._nodes[new.path].version = self._nodes[new.path].owner = 0
                self._announce([change])
            case _:
                raise UnsupportedByStoreError("a flat store has no transactions")

    def _create(self, path: str, data: bytes, owner: int) -> Change:
        parent, name = parent_and_name(path)
        if self._node(parent).owner:
            raise MetadataStoreError(f"ephemeral metadata node {parent} cannot have children")
        if path in self._nodes:
            raise NodeExistsError(f"metadata node {path} exists")
        self._nodes[path] = _Key(data, owner, now_ms())
        self.names[parent].add(name)
        return Change(EventKind.CREATED, path)

    def _delete(self, path: str, version: int) -> Change:
        parent, name = parent_and_name(path)
        check_version(path, self._node(path).version, version)
        if self.names.get(path):
            raise NotEmptyError(f"metadata node {path} has children")
        del self._nodes[path]
        self.names[parent].remove(name)
        return Change(EventKind.DELETED, path)


class ShardedSession(Session):
    """A session with a `ShardedStore`."""

    _store: ShardedStore

    @property
    def is_flat(self) -> bool:
        return True

    @property
    def sharding(self) -> Sharding:
        return Sharding(self._store.shards, self._store.interruptions)

    async def children(self, path: str, watcher: Any = None) -> tuple[list[str], Stat]:
        async def read() -> tuple[list[str], Stat]:
            await self._request()
            names, found = sorted(self._store.names.get(path, ())), self._store.find(path)
            if found is None and not names:
                raise NoNodeError(f"no metadata node {path}")
            if watcher is not None:
                self._watches.arm_children(path, watcher)
            return names, (found or _Key(b"", 0, 0)).stat()._replace(child_count=len(names))

        return await self._replied(read())

    async def multi(self, ops: Sequence[Op]) -> None:
        for op in ops:
            self._writes(op.path)
        await self._request()
        self._store.multi(ops, self._session_id)
        await self._write_reply()

    async def get_many(self, paths: Sequence[str]) -> list[Node | None]:
        async def read() -> list[Node | None]:
            await self._request()
            return [found and Node(found.data, found.stat()) for found in map(self._store.find, paths)]

        return await self._replied(read())

    async def descendants(self, path: str, depth: int, start: str = "") -> list[str]:
        await self._request()
        return self._store.paths_at(path, depth)

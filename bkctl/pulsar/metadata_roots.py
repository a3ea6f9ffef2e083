"""Locates the roots of Pulsar clusters in a metadata store, which several clusters may share."""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from typing import Self

from bkctl.errors import MetadataAccessError, NoNodeError
from bkctl.metadata.api import ITEMS_AT_ONCE, MetadataTree, Node, Stat
from bkctl.metadata.flat_store import Outline, read_outline
from bkctl.pulsar.unknown_metadata import UnknownMetadataError
from bkctl.runtime.tasks import map_concurrently

_CHILDREN_MAX = 1_000  # children to examine per top-level node; larger nodes do not hold clusters
_READ_BYTES = 512  # of a typical node


class MetadataRoot:
    """The subtree at `path` in a store, where "" is the store's root. Methods take relative paths."""

    def __init__(self, tree: MetadataTree, path: str, reads: asyncio.Semaphore) -> None:
        self.tree = tree
        self.path = path
        self._reads = reads  # shared by all roots in the store

    @classmethod
    async def all(cls, tree: MetadataTree, ledgers_root: str, *, complete: bool) -> list[Self]:
        """Return the candidate roots: the store's root, the ledger root's parent, and the two top levels.

        If `complete` is set, a node that cannot be listed for lack of permission is an error. An Oxia
        namespace has only one root, because Pulsar cannot use a chroot there.
        """
        await tree.sync("/")
        reads = asyncio.Semaphore(max(ITEMS_AT_ONCE, tree.pace.window_bytes // _READ_BYTES))
        if tree.is_flat:
            return [cls(tree, "", reads)]
        tops = [f"/{name}" for name in sorted((await tree.children("/"))[0])]
        paths = dict.fromkeys(["", ledgers_root.rpartition("/")[0], *tops])

        async def below(top: str) -> list[str]:
            with suppress(NoNodeError, *([] if complete else [MetadataAccessError])):
                names, _ = await tree.children(top)
                return [f"{top}/{name}" for name in sorted(names)[:_CHILDREN_MAX]]
            return []

        others = [top for top in tops if top not in (ledgers_root, "/managed-ledgers")]
        for found in await map_concurrently(below, others, ITEMS_AT_ONCE):
            paths |= dict.fromkeys(found)
        return [cls(tree, path, reads) for path in paths]

    async def for_walk(self, top: str) -> "MetadataRoot":
        """Return a view in which a walk from `top` reaches every node below it.

        In a flat store a node can lack its parent, so the view lists all levels in advance. `get` returns
        None for a missing parent, but `children` includes it.
        """
        if not self.tree.is_flat:
            return self
        return _OutlinedRoot(self, await read_outline(self.tree, f"{self.path}/{top}"))

    async def exists(self, path: str) -> Stat | None:
        async with self._reads:
            return await self.tree.exists(f"{self.path}/{path}")

    async def get(self, path: str) -> Node | None:
        """Read a node, or return None if it does not exist."""
        async with self._reads:
            return await self.tree.get_if_exists(f"{self.path}/{path}")

    async def children(self, path: str) -> list[str]:
        """Return the sorted names of a node's children, or an empty list if the node does not exist."""
        async with self._reads:
            return sorted(await self.tree.child_names(f"{self.path}/{path}"))

    async def below(self, paths: Iterable[str]) -> list[str]:
        """Return the paths of all children of the given nodes."""
        parents = [*paths]
        found = await asyncio.gather(*map(self.children, parents))
        return [f"{path}/{name}" for path, names in zip(parents, found, strict=True) for name in names]


class _OutlinedRoot(MetadataRoot):
    """A root whose listings come from an outline of one subtree."""

    def __init__(self, root: MetadataRoot, outline: Outline) -> None:
        super().__init__(root.tree, root.path, root._reads)
        self._outline = outline

    async def get(self, path: str) -> Node | None:
        """Read a node. Raises UnknownMetadataError if it is listed but cannot be read.

        Oxia finds a key that was written with a partition key only on that partition's shard. Such a node
        must not count as deleted.
        """
        node = await super().get(path)
        parent, _, name = path.rpartition("/")
        if node is None and parent and name in await super().children(parent):
            node = await super().get(path)
            if node is None:
                raise UnknownMetadataError(
                    f"{self.path}/{path} is listed, but is not on the shard of its name"
                )
        return node

    async def children(self, path: str) -> list[str]:
        return sorted(self._outline.children(f"{self.path}/{path}"))

"""Reads all persistent metadata of a running cluster.

Nodes are read individually, so the result is not an atomic snapshot. It contains every node that existed for
the whole walk, and ledger ids that are generated later are higher than those in it. The walk raises an error
if the cluster is replaced by another one.
"""

import math
from collections.abc import AsyncGenerator, AsyncIterable, Callable, Sequence
from contextlib import aclosing
from functools import partial
from itertools import groupby

from bkctl.errors import WrongClusterError
from bkctl.formats import rack_map
from bkctl.formats.ledger_id import ID_PREFIX
from bkctl.formats.ledger_path import ManagerType, is_ledger_child
from bkctl.formats.metadata_backup import StoredNode, generates_ledger_ids, order
from bkctl.metadata.api import ITEMS_AT_ONCE, MetadataTree, Node
from bkctl.metadata.bookie_nodes import no_cluster
from bkctl.metadata.cluster import read_instance_id
from bkctl.metadata.flat_store import Outline, read_outline
from bkctl.metadata.generations import timeline_path
from bkctl.metadata.pace import WINDOW_BYTES_MAX
from bkctl.metadata.scan import Listing, scan_children, scan_keys, size_of
from bkctl.runtime.tasks import together

Found = list[tuple[str, Node | None]]


class TreeWalk:
    """Reads subtrees. It yields them depth first, but requests many nodes of a level together.

    `arrange` receives a parent and the names of its children, and returns the paths to visit, in order. With
    an `outline` of a flat store, nothing is listed, and the nodes below a missing parent are found too.
    """

    def __init__(
        self,
        tree: MetadataTree,
        arrange: Callable[[str, list[str]], list[str]],
        outline: Outline | None = None,
    ) -> None:
        self._tree, self._arrange, self._outline = tree, arrange, outline
        tree.expect_scan()

    async def nodes(
        self, paths: Sequence[str] | AsyncIterable[Sequence[str]], levels: float = math.inf
    ) -> AsyncGenerator[Found]:
        """Yield the nodes at `paths` in groups, each followed by its descendants. A missing node is None."""
        async with aclosing(self._level(paths, descends=levels > 1)) as groups:
            async for group, parents in groups:
                if not parents:
                    yield group
                    continue
                async with (
                    aclosing(self._children(parents)) as children,
                    aclosing(self.nodes(children, levels - 1)) as below,
                ):
                    places = {path: place for place, (path, _) in enumerate(group)}
                    done = 0
                    async for descendants in below:
                        merged: Found = []
                        for found in descendants:
                            if (place := places.get(found[0].rpartition("/")[0], -1)) >= done:
                                merged += group[done : place + 1]
                                done = place + 1
                            merged.append(found)
                        yield merged
                    yield group[done:]

    async def _level(
        self, paths: Sequence[str] | AsyncIterable[Sequence[str]], *, descends: bool
    ) -> AsyncGenerator[tuple[Found, dict[str, int]]]:
        """Yield groups with the child counts of their parents. Groups that have parents are joined."""
        held: Found = []
        parents: dict[str, int] = {}
        held_bytes = 0
        async with aclosing(scan_keys(self._tree, paths, list)) as groups:
            async for read in groups:
                group = await self._with_counts(read) if self._tree.is_flat and not self._outline else read
                held += group
                held_bytes += size_of([node for _, node in group])
                if descends and self._outline:
                    parents |= {path: 1 for path, _ in group if self._outline.has_children(path)}
                elif descends:
                    parents |= {path: n.stat.child_count for path, n in group if n and n.stat.child_count}
                if not parents or held_bytes >= WINDOW_BYTES_MAX // 4:
                    yield held, parents
                    held, parents, held_bytes = [], {}, 0
        if held:
            yield held, parents

    async def _with_counts(self, group: Found) -> Found:
        """Add the child counts, which a flat store reports only with a listing."""
        stats = [each.stat async for each in scan_children(self._tree, [path for path, _ in group])]
        return [
            (path, Node(node.data, stat) if node and stat else None)
            for (path, node), stat in zip(group, stats, strict=True)
        ]

    async def _children(self, parents: dict[str, int]) -> AsyncGenerator[list[str]]:
        """Yield the paths below the parents. Short lists are joined, so that one request can read them."""
        paths: list[str] = []
        async with aclosing(self._listings(parents)) as listings:
            async for parent, names, _ in listings:
                paths += self._arrange(parent, names)
                if len(paths) >= ITEMS_AT_ONCE:
                    yield paths
                    paths = []
        yield paths

    def _listings(self, parents: dict[str, int]) -> AsyncGenerator[Listing]:
        if self._outline is None:
            return scan_children(self._tree, parents, parents.__getitem__)
        return self._outline.listings(parents)


async def walk_nodes(tree: MetadataTree, root: str, manager: ManagerType) -> AsyncGenerator[StoredNode]:
    """Yield the rack mapping and all persistent nodes below `root`, sorted by `order`.

    Raises NoClusterError, WrongClusterError, MetadataLostError or MetadataUnreachableError.
    """
    instance_id, racks, top, names = await tree.after_sync(
        root,
        lambda: together(
            read_instance_id(tree, root),
            _rack_mapping(tree, root),
            tree.get_if_exists(root),
            tree.child_names(root),
        ),
    )
    if racks is not None:
        yield _stored(root, manager, *racks)
    if top is None:
        raise no_cluster(root)
    yield _stored(root, manager, root, top)
    outline = await read_outline(tree, root) if tree.is_flat else None
    walk = TreeWalk(tree, partial(_arrange, root, manager), outline)
    paths = _arrange(root, manager, root, outline.children(root) if outline else names)
    del names
    # The id counters and the cookies are read after the ledgers, so that they cover all of them.
    for _, part in groupby(paths, lambda path: is_ledger_child(manager, path[len(root) + 1 :])):
        async with aclosing(walk.nodes(list(part))) as groups:
            async for group in groups:
                for path, node in group:
                    if node is not None and not node.stat.owner:
                        yield _stored(root, manager, path, node)
                    elif outline and outline.has_children(path):
                        yield StoredNode(path, b"")  # a missing parent in a flat store
    if instance_id != await read_instance_id(tree, root):
        raise WrongClusterError(f"{root} now holds a different cluster (INSTANCEID changed)")


async def _rack_mapping(tree: MetadataTree, root: str) -> tuple[str, Node] | None:
    for path in rack_map.paths(root):
        if (node := await tree.get_if_exists(path)) is not None:
            return path, node  # a mapping at the next path is not this cluster's
    return None


def _arrange(root: str, manager: ManagerType, parent: str, names: list[str]) -> list[str]:
    if manager.has_long_ids and generates_ledger_ids(root, manager, parent):
        names = [name for name in names if not name.startswith(ID_PREFIX)]  # see `block_id_counter`
    paths = [f"{parent}/{name}" for name in names]
    if (timeline := timeline_path(root)).rpartition("/")[0] == parent:  # it describes only this store
        paths = [path for path in paths if path != timeline]
    paths.sort(key=partial(order, root) if parent == root else None)  # other siblings have the same rank
    return paths


def _stored(root: str, manager: ManagerType, path: str, node: Node) -> StoredNode:
    children_created = node.stat.next_sequence if generates_ledger_ids(root, manager, path) else None
    return StoredNode(path, node.data, node.stat.version, children_created)

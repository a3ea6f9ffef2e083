"""Lists subtrees and applies several changes in a way that also suits flat stores (`MetadataTree.is_flat`).

In a flat store a node can outlive its parent: a Java client creates parents from the bottom up and can crash
in between. A walk from parent to child misses such nodes, so subtrees are listed level by level instead.
"""

import asyncio
import logging
from collections.abc import AsyncGenerator, Iterable, Sequence
from contextlib import suppress

from bkctl.errors import NodeExistsError
from bkctl.formats.ledger_path import LONG_SHAPE, SHORT_SHAPE
from bkctl.metadata.api import MetadataTree, Op
from bkctl.metadata.scan import Listing, scan_nodes
from bkctl.runtime.tasks import together

DEPTH_IN_USE = 7
"""The deepest level below a cluster's root that is in use. It holds the under-replication markers."""

_DEPTH_MAX = 64
_PATHS_PER_ITERATION = 2_000

log = logging.getLogger(__name__)


async def apply_in_order(tree: MetadataTree, ops: Sequence[Op]) -> None:
    """Apply operations in one transaction, or one at a time in a flat store.

    The caller orders them so that a failure between any two leaves a safe state.
    """
    for group in [[op] for op in ops] if tree.is_flat else [ops]:
        await tree.multi(group)


class Outline:
    """The hierarchy that a set of paths implies. It includes ancestors that were not among the paths."""

    def __init__(self, top: str) -> None:
        self._children: dict[str, dict[str, None]] = {top: {}}

    async def add(self, paths: Sequence[str]) -> None:
        """Add paths that are below the top."""
        for number, path in enumerate(paths, 1):
            is_linked = False
            while not is_linked:
                path, _, name = path.rpartition("/")
                is_linked = path in self._children
                self._children.setdefault(path, {})[name] = None
            if number % _PATHS_PER_ITERATION == 0:
                await asyncio.sleep(0)

    def parents(self) -> Iterable[str]:
        """Return the paths that have children."""
        return filter(self.has_children, self._children)

    def has_children(self, path: str) -> bool:
        return bool(self._children.get(path))

    def children(self, path: str) -> list[str]:
        return list(self._children.get(path, ()))

    async def listings(self, parents: Iterable[str]) -> AsyncGenerator[Listing]:
        """Yield what `scan_children` would, without the stats."""
        for path in parents:
            yield Listing(path, self.children(path), None)


async def read_outline(tree: MetadataTree, root: str) -> Outline:
    """List all nodes below a cluster's root in a flat store."""
    outline = Outline(root)
    levels = list(await together(*(tree.descendants(root, depth + 1) for depth in range(DEPTH_IN_USE))))
    while levels[-1] and len(levels) + 1 < _DEPTH_MAX:
        levels.append(await tree.descendants(root, len(levels) + 1))
    while levels:
        await outline.add(levels.pop(0))
    return outline


async def missing_parents(tree: MetadataTree, root: str, *, thorough: bool) -> list[str]:
    """Return the missing nodes of the ledger hierarchy that have descendants, sorted from the top down.

    Apache BookKeeper's bookies do not find the ledgers below such a node, and delete their entries. Unless
    `thorough` is set, the ledgers are not listed, which still finds the gaps of a crashed Java client.
    """
    if not tree.is_flat:
        return []
    outline = Outline(root)
    depths = [len(shape.digits) + step for shape in (SHORT_SHAPE, LONG_SHAPE) for step in range(-1, thorough)]
    for paths in await together(*(tree.descendants(root, depth) for depth in depths)):
        await outline.add([path for path in paths if path[len(root) + 1].isdigit()])
    groups = scan_nodes(tree, sorted(outline.parents()))
    return [path async for group in groups for path, node in group if node is None]


async def create_missing_parents(tree: MetadataTree, root: str) -> None:
    """Create the nodes that a thorough `missing_parents` finds."""
    for path in await missing_parents(tree, root, thorough=True):
        with suppress(NodeExistsError):
            await tree.create(path)
            log.warning(
                "created the missing metadata node %s, below which Java bookies found no ledger", path
            )

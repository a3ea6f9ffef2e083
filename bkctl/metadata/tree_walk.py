"""Reads all persistent metadata of a running cluster.

Nodes are read individually, so the result is not an atomic snapshot. It contains every node that existed for
the whole walk, and ledger ids that are generated later are higher than those in it. The walk raises an error
if the cluster is replaced by another one.
"""

from collections.abc import AsyncIterator
from functools import partial

from bkctl.errors import MetadataLostError, NoNodeError
from bkctl.formats import rack_map
from bkctl.formats.ledger_id import ID_PREFIX
from bkctl.formats.ledger_path import ManagerType
from bkctl.formats.metadata_backup import StoredNode, generates_ledger_ids, order
from bkctl.metadata.api import MetadataTree, Node
from bkctl.metadata.bookie_nodes import no_cluster
from bkctl.metadata.cluster import read_instance_id
from bkctl.metadata.flat_store import Outline, read_outline
from bkctl.metadata.generations import timeline_path
from bkctl.runtime.batches import batched

_READS_AT_ONCE = 128


async def walk_nodes(tree: MetadataTree, root: str, manager: ManagerType) -> AsyncIterator[StoredNode]:
    """Yield the rack mapping and all persistent nodes below `root`, sorted by `order`.

    Raises NoClusterError, MetadataLostError or MetadataUnreachableError.
    """
    await tree.sync(root)
    instance_id = await read_instance_id(tree, root)
    for path in rack_map.paths(root):
        if (node := await tree.get_if_exists(path)) is not None:
            yield _stored(root, manager, path, node)
            break  # a mapping at the next path is not this cluster's
    if (node := await tree.get_if_exists(root)) is None:
        raise no_cluster(root)
    yield _stored(root, manager, root, node)
    outline = await read_outline(tree, root) if tree.is_flat else None
    async for found in _below(tree, root, manager, root, outline):
        yield found
    if instance_id != await read_instance_id(tree, root):
        raise MetadataLostError(f"{root} now holds a different cluster (INSTANCEID changed)")


async def _below(
    tree: MetadataTree, root: str, manager: ManagerType, parent: str, outline: Outline | None
) -> AsyncIterator[StoredNode]:
    try:
        names = outline.children(parent) if outline else (await tree.children(parent))[0]
    except NoNodeError:  # deleted during the walk
        return
    if manager.has_long_ids and generates_ledger_ids(root, manager, parent):
        names = [name for name in names if not name.startswith(ID_PREFIX)]  # see `block_id_counter`
    paths = [f"{parent}/{name}" for name in names]
    if (timeline := timeline_path(root)).rpartition("/")[0] == parent:  # it describes only this store
        paths = [path for path in paths if path != timeline]
    del names
    paths.sort(key=partial(order, root) if parent == root else None)  # other siblings have the same rank
    for batch in batched(paths, _READS_AT_ONCE):
        for path, node in zip(batch, await tree.get_many(batch), strict=True):
            has_children = outline.has_children(path) if outline else node and node.stat.child_count
            if node is not None and not node.stat.owner:
                yield _stored(root, manager, path, node)
            elif has_children:
                yield StoredNode(path, b"")  # a missing parent in a flat store
            if has_children:
                async for found in _below(tree, root, manager, path, outline):
                    yield found


def _stored(root: str, manager: ManagerType, path: str, node: Node) -> StoredNode:
    children_created = node.stat.next_sequence if generates_ledger_ids(root, manager, path) else None
    return StoredNode(path, node.data, node.stat.version, children_created)

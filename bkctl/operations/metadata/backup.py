"""Reads the metadata of a cluster, with its streams, for a backup.

The cluster may be in use. Streams are read before the ledgers: a writer creates a ledger before its segment
and closes it before it completes the segment, so every saved segment has its ledger in a state that fits.
Only a truncation or a deletion breaks that, so the streams are checked again after the ledgers.
"""

import time
from collections.abc import AsyncIterator, Callable, Container, Sequence
from datetime import UTC, datetime
from functools import partial
from typing import NamedTuple

from bkctl.formats.ledger_path import ManagerType
from bkctl.formats.log_segment import Truncation
from bkctl.formats.metadata_backup import STREAMS, Head, StoredNode, order
from bkctl.formats.service_uri import ServiceUri
from bkctl.metadata.api import ITEMS_AT_ONCE, MetadataTree, Node
from bkctl.metadata.cluster import read_instance_id
from bkctl.metadata.copying import relocate_node
from bkctl.metadata.maintenance import MaintenanceManager, delay_path
from bkctl.metadata.scan import read_nodes
from bkctl.metadata.shard_check import ShardCheck
from bkctl.metadata.tree_walk import walk_nodes
from bkctl.operations.metadata.nodes import NodeSubject
from bkctl.runtime.tasks import map_concurrently, together
from bkctl.streams.discovery import HOME, find_namespaces, read_outline, read_streams
from bkctl.streams.owners import segments_in


class BackupSource(NamedTuple):
    """Provides the nodes of a backup file or a live cluster. Each call of `nodes` starts a new pass.

    `unsearched` lists the nodes that could not be searched for namespaces, for lack of permission. With
    `skips_unsearched`, the caller has declared that they contain none.
    `stream_ledgers` contains the ledgers of all log segments once `nodes` has yielded its first node. It is
    None for a file, in which the ledgers precede the streams. Only a live cluster has `shards`.
    """

    head: Head
    nodes: Callable[[], AsyncIterator[StoredNode]]
    unsearched: tuple[str, ...] = ()
    stream_ledgers: Container[int] | None = None
    shards: ShardCheck | None = None
    skips_unsearched: bool = False

    async def nodes_at(self, root: str) -> AsyncIterator[StoredNode]:
        """Yield the nodes as they would be in a cluster at `root`."""
        async for node in self.nodes():
            yield relocate_node(node, self.head.root, root)


async def read_live_backup(tree: MetadataTree, uri: ServiceUri, manager: ManagerType) -> BackupSource:
    """Return the cluster as a backup whose `nodes` walks the store."""
    instance_id, (namespaces, unsearched), stat = await tree.after_sync(
        uri.root,
        lambda: together(
            read_instance_id(tree, uri.root),
            find_namespaces(tree, uri.root),
            tree.exists(f"{uri.root}/INSTANCEID"),
        ),
    )
    now = datetime.fromtimestamp(time.time(), UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    created_ms = None if stat is None else stat.ctime_ms
    head = Head(now, uri.root, manager, instance_id, uri.text, namespaces, created_ms=created_ms)
    in_streams: set[int] = set()
    nodes = partial(_walk, tree, uri.root, manager, namespaces, in_streams)
    return BackupSource(head, nodes, unsearched, in_streams, ShardCheck(tree, uri.root))


async def _walk(
    tree: MetadataTree, root: str, manager: ManagerType, namespaces: Sequence[str], stream_ledgers: set[int]
) -> AsyncIterator[StoredNode]:
    outline: dict[str, Node] = {}
    for nodes in await map_concurrently(partial(read_outline, tree, root), namespaces, ITEMS_AT_ONCE):
        outline |= nodes
    streams = await _read_streams(tree, [path for path in outline if path.endswith(f"/{HOME}")])
    for saved in (outline, *streams.values()):
        segments = segments_in({path: node.data for path, node in saved.items()})
        stream_ledgers.update(segment.ledger_id for _, segment in segments)
    pending, delay = bool(outline), delay_path(root)
    async for node in walk_nodes(tree, root, manager):
        if pending and order(root, node.path)[0] > STREAMS:
            pending = False
            for found in await _reconcile_streams(tree, root, outline, streams):
                yield found
        if node.path == delay:  # maintenance may have raised it, and the backup lacks the previous value
            node = node._replace(data=await MaintenanceManager(tree, root).configured_delay() or node.data)
        yield node
    if pending:
        for found in await _reconcile_streams(tree, root, outline, streams):
            yield found


async def _read_streams(tree: MetadataTree, homes: Sequence[str]) -> dict[str, dict[str, Node]]:
    return dict(zip(homes, await read_streams(tree, homes), strict=True))


async def _reconcile_streams(
    tree: MetadataTree, root: str, outline: dict[str, Node], streams: dict[str, dict[str, Node]]
) -> list[StoredNode]:
    """Return the saved nodes in order, without what was truncated or deleted while the ledgers were read."""
    nodes = dict(outline)
    changed = []
    latest = await read_nodes(tree, [f"{home}/ledgers" for home in streams])
    for (home, saved), now in zip(streams.items(), latest, strict=True):
        if now is not None and now == saved.get(f"{home}/ledgers"):
            nodes |= saved
        else:
            changed.append(home)
    for home, current in (await _read_streams(tree, changed)).items():
        if current and streams[home]:
            nodes |= _without_truncated(streams[home], current)
        else:
            del nodes[home]
    # The Java client's allocation pools are read before the streams. A writer deletes a ledger that it finds
    # there.
    used = {b"%d" % segment.ledger_id for _, segment in segments_in({p: n.data for p, n in nodes.items()})}
    found = [
        StoredNode(path, b"" if "/.allocation_pool/" in path and data in used else data, stat.version)
        for path, (data, stat) in nodes.items()
    ]
    return sorted(found, key=lambda node: order(root, node.path))


def _without_truncated(saved: dict[str, Node], current: dict[str, Node]) -> dict[str, Node]:
    nodes = dict(saved)
    now = {s.ledger_id: s for _, s in segments_in({path: node.data for path, node in current.items()})}
    for path, segment in segments_in({path: node.data for path, node in saved.items()}):
        later = now.get(segment.ledger_id)
        if later is None or (path not in current and later.truncation is Truncation.TRUNCATED):
            del nodes[path]
        elif path in current:
            nodes[path] = current[path]  # with its truncation mark
    return nodes


class SegmentCheck:
    """Finds the segments whose ledger is missing, in one pass over the nodes of a backup."""

    def __init__(self, head: Head, stream_ledgers: Container[int] | None = None) -> None:
        """Without `stream_ledgers` (see `BackupSource`), the check has to remember all ledger ids."""
        self._wanted = stream_ledgers if head.namespaces else ()
        self._ledger_ids: set[int] = set()

    def problem(self, subject: NodeSubject, node: StoredNode) -> str | None:
        """Take note of the next node, and return what is wrong if it is such a segment."""
        if subject.kind == "ledger" and (self._wanted is None or int(subject.name) in self._wanted):
            self._ledger_ids.add(int(subject.name))
        elif subject.kind == "segment":
            for _, segment in segments_in({node.path: node.data}):
                needed = not segment.empty and segment.truncation is not Truncation.TRUNCATED
                if needed and segment.ledger_id not in self._ledger_ids:
                    stream = node.path.partition(f"/{HOME}")[0]
                    return (
                        f"ledger {segment.ledger_id} (stream {stream}, segment {segment.number}) is missing"
                    )
        return None

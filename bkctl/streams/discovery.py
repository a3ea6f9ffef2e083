"""Finds the stream namespaces of a cluster in its metadata store, and reads their nodes.

DistributedLog keeps no list of namespaces: a namespace is any node whose data binds it to the cluster's root.
So the store is searched breadth-first, without the subtrees that are large and cannot contain one.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple

from bkctl.errors import ConflictError, CorruptDataError, MetadataAccessError, NoNodeError
from bkctl.formats.rack_map import RACK_MAP_PATH
from bkctl.metadata.api import MetadataTree, Node
from bkctl.runtime.batches import batched
from bkctl.runtime.tasks import map_concurrently

if TYPE_CHECKING:
    from bkctl.formats.log_binding import Binding

HOME = "<default>"  # the child of a stream's node that holds its segments, counters and subscribers

_READS_AT_ONCE = 128
_SNAPSHOT_ATTEMPTS = 100
_PULSAR_TREES = {"managed-ledgers", "admin", "schemas", "loadbalance", "namespace", "counters"}


class Namespaces(NamedTuple):
    """The outermost namespaces of a cluster, and the nodes whose subtrees could not be searched."""

    paths: tuple[str, ...]
    unsearched: tuple[str, ...]


def binding_in(data: bytes) -> "Binding | None":
    """Return the binding that a node holds, or None if it holds something else."""
    if not data.startswith(b"1\nBKDL\n"):
        return None
    from bkctl.formats.log_binding import decode_binding

    try:
        return decode_binding(data)
    except CorruptDataError:
        return None


async def find_namespaces(tree: MetadataTree, root: str, nodes_max: int | None = None) -> Namespaces:
    """Find the namespaces whose ledgers are at `root`, reading at most `nodes_max` nodes."""
    if tree.is_flat:  # it cannot hold streams; see `streams.store.require_transactions`
        return Namespaces((), ())
    found, unsearched, parents, count = list[str](), list[str](), [""], 0
    while parents:
        paths: list[str] = []
        for parent, names in zip(parents, await _children_of(tree, parents, unsearched), strict=True):
            below = [f"{parent}/{name}" for name in _worth_searching(parent, names)]
            if nodes_max is not None and count + len(paths) + len(below) > nodes_max:
                unsearched.append(parent or "/")
            else:
                paths += [path for path in below if path not in (root, RACK_MAP_PATH, "/zookeeper")]
        count, parents = count + len(paths), []
        for path, node in (await _read(tree, paths, unsearched)).items():
            if (binding := binding_in(node.data)) and binding.ledgers_path.rstrip("/") == root:
                found.append(path)
            elif node.stat.child_count:
                parents.append(path)
    return Namespaces(tuple(sorted(found)), tuple(sorted(unsearched)))


def _worth_searching(parent: str, names: list[str]) -> list[str]:
    if parent and {"INSTANCEID", "available"} <= set(names):  # the root of another cluster
        return []
    skipped = _PULSAR_TREES if "managed-ledgers" in names else set()
    return [name for name in names if name != HOME and name not in skipped]


async def read_outline(tree: MetadataTree, root: str, namespace: str) -> dict[str, Node]:
    """Read a namespace down to the HOME node of each stream, without what is bound to other clusters."""
    found: dict[str, Node] = {}
    paths = [namespace]
    while paths:
        parents = []
        for path, node in (await _read(tree, paths)).items():
            if (binding := binding_in(node.data)) and binding.ledgers_path.rstrip("/") != root:
                continue
            found[path] = node
            if node.stat.child_count and not path.endswith(f"/{HOME}"):
                parents.append(path)
        listed = zip(parents, await _children_of(tree, parents), strict=True)
        paths = [path for parent, names in listed for name in names if (path := f"{parent}/{name}") != root]
    return found


async def read_stream(tree: MetadataTree, home: str) -> dict[str, Node]:
    """Read a consistent snapshot of the persistent nodes below `home`. It is empty if the stream is gone.

    Subscribers are read first, so that no position lies beyond the segments. The counters are read between
    two equal listings of the segments; otherwise `allocation` could name the ledger of a segment, which the
    next writer would delete as unused. Raises ConflictError if the segments never stop changing.
    """
    segments_path = f"{home}/ledgers"
    (names,) = await _children_of(tree, [home])
    counters = [f"{home}/{name}" for name in names if name != "subscribers"]
    found: dict[str, Node] = {}
    paths = [f"{home}/subscribers"] if "subscribers" in names else []
    while paths:
        level = await _read(tree, paths)
        found |= level
        parents = [path for path, node in level.items() if node.stat.child_count]
        listed = zip(parents, await _children_of(tree, parents), strict=True)
        paths = [f"{parent}/{name}" for parent, below in listed for name in below]
    segments: dict[str, Node] = {}
    listing = await _listing(tree, segments_path)
    for _ in range(_SNAPSHOT_ATTEMPTS):
        wanted = [f"{segments_path}/{name}" for name in listing[0]]
        segments |= await _read(tree, [path for path in wanted if path not in segments])
        values = await _read(tree, counters)
        before, listing = listing, await _listing(tree, segments_path)
        if listing == before:
            return found | values | {path: segments[path] for path in wanted if path in segments}
        # Java reuses the name of an empty open segment, so only completed ones are kept for the next attempt.
        segments = {path: node for path, node in segments.items() if "/inprogress_" not in path}
    raise ConflictError(f"the segments of {home.rpartition('/')[0]} change faster than they can be read")


async def _listing(tree: MetadataTree, path: str) -> tuple[list[str], int, int]:
    try:
        names, stat = await tree.children(path)
    except NoNodeError:
        return [], -1, -1
    return sorted(names), stat.version, stat.child_version


async def _read(tree: MetadataTree, paths: Sequence[str], denied: list[str] | None = None) -> dict[str, Node]:
    """Read the persistent nodes among `paths`. With `denied`, unreadable nodes are listed there."""
    found: dict[str, Node] = {}
    for some in batched(paths, _READS_AT_ONCE):
        try:
            nodes = zip(some, await tree.get_many(some), strict=True)
            found |= {path: node for path, node in nodes if node is not None and not node.stat.owner}
        except MetadataAccessError:
            if denied is None:
                raise
            if len(some) == 1:
                denied += some
                continue
            for path in some:
                found |= await _read(tree, [path], denied)
    return found


async def _children_of(
    tree: MetadataTree, parents: Sequence[str], denied: list[str] | None = None
) -> list[list[str]]:
    async def children(parent: str) -> list[str]:
        try:
            return sorted((await tree.children(parent or "/"))[0])
        except NoNodeError:
            return []
        except MetadataAccessError:
            if denied is None:
                raise
            denied.append(parent or "/")
            return []

    return await map_concurrently(children, parents, _READS_AT_ONCE)

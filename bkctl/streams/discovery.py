"""Finds the stream namespaces of a cluster in its metadata store, and reads their nodes.

DistributedLog keeps no list of namespaces: a namespace is any node whose data binds it to the cluster's root.
So the store is searched breadth-first, without the subtrees that are large and cannot contain one.
"""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import batched
from typing import TYPE_CHECKING, NamedTuple

from bkctl.errors import ConflictError, CorruptDataError, MetadataAccessError
from bkctl.formats.rack_map import RACK_MAP_PATH
from bkctl.metadata.api import ITEMS_AT_ONCE, MetadataTree, Node
from bkctl.metadata.scan import list_children, read_nodes, scan_children
from bkctl.runtime.tasks import map_concurrently, together

if TYPE_CHECKING:
    from bkctl.formats.log_binding import Binding

HOME = "<default>"  # the child of a stream's node that holds its segments, counters and subscribers

GROUP_STREAMS = 256  # streams whose nodes are read together
GROUPS_AT_ONCE = 8
SNAPSHOT_ATTEMPTS = 100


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
        for parent, names in zip(parents, await sorted_children(tree, parents, unsearched), strict=True):
            below = [f"{parent}/{name}" for name in _worth_searching(parent, names)]
            if nodes_max is not None and count + len(paths) + len(below) > nodes_max:
                unsearched.append(parent or "/")
            else:
                paths += [path for path in below if path not in (root, RACK_MAP_PATH, "/zookeeper")]
        count, parents = count + len(paths), []
        for path, node in (await read_persistent(tree, paths, unsearched)).items():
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
        for path, node in (await read_persistent(tree, paths)).items():
            if (binding := binding_in(node.data)) and binding.ledgers_path.rstrip("/") != root:
                continue
            found[path] = node
            if node.stat.child_count and not path.endswith(f"/{HOME}"):
                parents.append(path)
        listed = zip(parents, await sorted_children(tree, parents), strict=True)
        paths = [path for parent, names in listed for name in names if (path := f"{parent}/{name}") != root]
    return found


async def read_stream(tree: MetadataTree, home: str) -> dict[str, Node]:
    """Read one stream as `read_streams` does."""
    return (await read_streams(tree, [home]))[0]


async def read_streams(tree: MetadataTree, homes: Sequence[str]) -> list[dict[str, Node]]:
    """Read a consistent snapshot of the persistent nodes below each home. It is empty if the stream is gone.

    Subscribers are read first, so that no position lies beyond the segments. The counters are read while the
    segments do not change; otherwise `allocation` could name the ledger of a segment, which the next writer
    would delete as unused. Raises ConflictError if the segments never stop changing.
    """
    groups = await map_concurrently(partial(_read_group, tree), batched(homes, GROUP_STREAMS), GROUPS_AT_ONCE)
    return [stream for group in groups for stream in group]


async def _read_group(tree: MetadataTree, homes: Sequence[str]) -> list[dict[str, Node]]:
    listed, subscribers = await together(list_children(tree, homes), _read_subscribers(tree, homes))
    counters = {
        home: [f"{home}/{name}" for name in sorted(names) if name != "subscribers"]
        for home, names in zip(homes, listed, strict=True)
    }
    found: dict[str, dict[str, Node]] = {}
    nodes: dict[str, Node] = {}
    pending = list(counters)
    for _ in range(SNAPSHOT_ATTEMPTS):
        parents = [f"{home}/ledgers" for home in pending]
        listings = [listing async for listing in scan_children(tree, parents)]
        wanted = [
            [*counters[home], *(f"{listing.path}/{name}" for name in sorted(listing.names))]
            for home, listing in zip(pending, listings, strict=True)
        ]
        nodes |= await read_persistent(
            tree, [path for paths in wanted for path in paths if path not in nodes]
        )
        later = await read_nodes(tree, parents)
        for home, paths, listing, parent in zip(pending, wanted, listings, later, strict=True):
            if listing.stat == (None if parent is None else parent.stat):
                found[home] = subscribers[home] | {path: nodes[path] for path in paths if path in nodes}
        if not (pending := [home for home in pending if home not in found]):
            return [found[home] for home in homes]
        # Java reuses the name of an empty open segment, so only completed ones are kept for the next attempt.
        nodes = {
            path: node
            for path, node in nodes.items()
            if f"/{HOME}/ledgers/" in path and "/inprogress_" not in path
        }
    raise changing_too_fast(pending[0])


async def _read_subscribers(tree: MetadataTree, homes: Sequence[str]) -> dict[str, dict[str, Node]]:
    found: dict[str, dict[str, Node]] = {home: {} for home in homes}
    home_of = {f"{home}/subscribers": home for home in homes}
    while home_of:
        level = await read_persistent(tree, list(home_of))
        for path, node in level.items():
            found[home_of[path]][path] = node
        parents = [path for path, node in level.items() if node.stat.child_count]
        listed = zip(parents, await sorted_children(tree, parents), strict=True)
        home_of = {f"{parent}/{name}": home_of[parent] for parent, names in listed for name in names}
    return found


def changing_too_fast(home: str) -> ConflictError:
    """Return the error for a stream that has changed during each of the SNAPSHOT_ATTEMPTS."""
    return ConflictError(f"the segments of {home.rpartition('/')[0]} change faster than they can be read")


async def read_persistent(
    tree: MetadataTree, paths: Sequence[str], denied: list[str] | None = None
) -> dict[str, Node]:
    """Read the nodes as `read_permitted` does, but omit the ephemeral ones."""
    nodes = await read_permitted(tree, paths, denied)
    return {path: node for path, node in nodes.items() if not node.stat.owner}


async def read_permitted(
    tree: MetadataTree, paths: Sequence[str], denied: list[str] | None = None
) -> dict[str, Node]:
    """Read the existing nodes among `paths`. With `denied`, unreadable nodes are listed there."""
    nodes = zip(paths, await _unless_denied(partial(read_nodes, tree), paths, denied), strict=True)
    return {path: node for path, node in nodes if node is not None}


async def sorted_children(
    tree: MetadataTree, parents: Sequence[str], denied: list[str] | None = None
) -> list[list[str]]:
    """List the children of each parent. With `denied`, unreadable parents are listed there."""
    listed = await _unless_denied(partial(list_children, tree), [each or "/" for each in parents], denied)
    return [sorted(names or ()) for names in listed]


async def _unless_denied[T](
    read: Callable[[Sequence[str]], Awaitable[Sequence[T]]], paths: Sequence[str], denied: list[str] | None
) -> Sequence[T | None]:
    """Read all paths together, or separately if that is denied. An unreadable path gets None."""
    try:
        return await read(paths)
    except MetadataAccessError:
        if denied is None:
            raise
    if len(paths) == 1:
        denied += paths
        return [None]

    async def read_one(path: str) -> T | None:
        return (await _unless_denied(read, [path], denied))[0]

    return await map_concurrently(read_one, paths, ITEMS_AT_ONCE)

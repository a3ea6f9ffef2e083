"""Finds the stream that a ledger belongs to.

DistributedLog leaves no trace of the stream in a ledger's metadata, so the lookup reads the segments of all
streams. The streams at one depth share four round trips, and an empty one needs no request of its own.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import batched
from typing import TYPE_CHECKING, NamedTuple

from bkctl.errors import CorruptDataError
from bkctl.metadata.api import MetadataTree
from bkctl.runtime.tasks import ConcurrentMap
from bkctl.runtime.text import first_of
from bkctl.streams.discovery import (
    GROUP_STREAMS,
    GROUPS_AT_ONCE,
    HOME,
    SNAPSHOT_ATTEMPTS,
    binding_in,
    changing_too_fast,
    find_namespaces,
    read_permitted,
    read_persistent,
    sorted_children,
)
from bkctl.types import LedgerId

if TYPE_CHECKING:
    from bkctl.formats.log_segment import LogSegment

_SEARCHED_NODES_MAX = 5_000  # keeps commands fast in a store that other applications share
_PARTS = tuple(f"/{HOME}/{name}" for name in ("allocation", "ledgers", "subscribers"))
_NAMES_SHOWN = 5
_SUBNAMESPACE = re.compile(r"^\.subnamespaces/NS_[0-9]+/")


class StreamOwner(NamedTuple):
    """The stream of a ledger. `segment` is None for a ledger that is allocated but not yet used."""

    namespace: str
    stream: str
    segment: int | None
    subscribers: tuple[str, ...] = ()

    @property
    def text(self) -> str:
        """A short description of the owner, such as "stream orders in /logs, segment 3"."""
        part = "unused" if self.segment is None else f"segment {self.segment}"
        return f"stream {self.stream} in {self.namespace}, {part}"


async def stream_owners(
    tree: MetadataTree, root: str, only: Collection[LedgerId] | None = None
) -> dict[LedgerId, StreamOwner]:
    """Map the ledgers of the cluster at `root` to their streams; with `only`, just those ledgers.

    Ledgers that belong to no stream are left out, and so are streams that the session may not read.
    Raises MetadataStoreError.
    """
    search = OwnerSearch(None if only is None else set(only))
    await search.run(tree, root)
    return search.owners


class OwnerSearch:
    """A search for the streams of ledgers, whose partial results remain valid if it is cancelled.

    Attributes:
        owners: The streams of the ledgers that were found so far.
        listed: The nodes that may be streams, as far as they are known.
        checked: Those of them that have been read.
    """

    def __init__(self, wanted: set[LedgerId] | None = None) -> None:
        self._wanted = wanted
        self.owners: dict[LedgerId, StreamOwner] = {}
        self.listed = self.checked = 0

    async def run(self, tree: MetadataTree, root: str) -> None:
        """Search until all wanted ledgers are found; see `stream_owners`."""
        if self._has_found_all():
            return
        namespaces = list((await find_namespaces(tree, root, _SEARCHED_NODES_MAX)).paths)
        parents, is_top = list(namespaces), True
        read = partial(self._read_group, tree, root, namespaces)
        while parents:
            paths = []
            for parent, names in zip(parents, await sorted_children(tree, parents, []), strict=True):
                if is_top and HOME in names:  # it is a stream too, and is listed again after it was read
                    paths.append(parent)
                else:
                    paths += [path for name in names if name != HOME and (path := f"{parent}/{name}") != root]
            self.listed += len(paths)
            parents, is_top = [], False
            async with ConcurrentMap(read, batched(paths, GROUP_STREAMS), GROUPS_AT_ONCE) as groups:
                async for with_children in groups:
                    if self._has_found_all():
                        return
                    parents += with_children

    def _has_found_all(self) -> bool:
        return self._wanted is not None and len(self.owners) == len(self._wanted)

    async def _read_group(
        self, tree: MetadataTree, root: str, namespaces: list[str], paths: Sequence[str]
    ) -> list[str]:
        """Read each path as if it were a stream, and return those that may have streams below them."""
        nodes = await read_persistent(tree, [path + part for path in paths for part in ("", *_PARTS)], [])
        parents, streams, to_list = [], dict[str, dict[str, bytes]](), []
        for path in filter(nodes.__contains__, paths):
            if binding := binding_in(nodes[path].data):
                if binding.ledgers_path.rstrip("/") != root:
                    continue
                namespaces.append(path)
            home = f"{path}/{HOME}"
            allocation, segments, subscribers = (nodes.get(path + part) for part in _PARTS)
            if allocation or segments:
                streams[home] = {f"{home}/allocation": allocation.data if allocation else b""}
            # A ledger may have moved from the allocation to the first segment between the two reads.
            was_allocated = allocation and (allocation.stat.version or allocation.data)
            if was_allocated or (segments and segments.stat.child_count):
                to_list.append(f"{home}/ledgers")
                if subscribers and subscribers.stat.child_count:
                    to_list.append(f"{home}/subscribers")
            if nodes[path].stat.child_count > (home in streams):
                parents.append(path)
        await _add_children(tree, to_list, streams)
        for home, data in streams.items():
            owners = owners_in(home, data, namespaces).items()
            self.owners |= {i: owner for i, owner in owners if self._wanted is None or i in self._wanted}
        self.checked += len(paths)
        return parents


async def _add_children(tree: MetadataTree, parents: list[str], streams: dict[str, dict[str, bytes]]) -> None:
    """Add the children of `parents` to the nodes of their streams, which are keyed by their homes.

    The completion of a segment renames it, so a parent is listed again if one of its children has vanished.
    """
    for _ in range(SNAPSHOT_ATTEMPTS):
        unread = {
            path: parent
            for parent, names in zip(parents, await sorted_children(tree, parents, []), strict=True)
            for name in names
            if (path := f"{parent}/{name}") not in streams[parent.rpartition("/")[0]]
        }
        denied: list[str] = []
        nodes = await read_permitted(tree, list(unread), denied)
        vanished = unread.keys() - denied
        for path, node in nodes.items():
            streams[unread[path].rpartition("/")[0]][path] = node.data
            vanished.remove(path)
        if not (parents := sorted({unread[path] for path in vanished})):
            return
    raise changing_too_fast(parents[0].rpartition("/")[0])


def stream_at(home: str, namespaces: Iterable[str]) -> StreamOwner:
    """Name the stream whose nodes are below `home`, relative to the innermost of `namespaces`."""
    path = home.rpartition("/")[0]
    enclosing = (namespace for namespace in namespaces if path.startswith(f"{namespace}/"))
    namespace = max(enclosing, key=len, default=path.rpartition("/")[0])
    return StreamOwner(namespace, _SUBNAMESPACE.sub("", path[len(namespace) + 1 :]), None)


def owners_in(
    home: str, nodes: Mapping[str, bytes], namespaces: Iterable[str]
) -> dict[LedgerId, StreamOwner]:
    """Map the ledgers that the `nodes` below `home` refer to. The stream is in one of `namespaces`."""
    namespace, stream, *_ = stream_at(home, namespaces)
    parts = (each.rpartition("/") for each in nodes)
    subscribers = tuple(sorted(name for parent, _, name in parts if parent == f"{home}/subscribers"))
    found = {}
    if (allocated := nodes.get(f"{home}/allocation", b"")[:19]).isdigit():
        found[LedgerId(int(allocated))] = StreamOwner(namespace, stream, None, subscribers)
    for _, segment in segments_in(nodes):
        found[segment.ledger_id] = StreamOwner(namespace, stream, segment.number, subscribers)
    return found


def segments_in(nodes: Mapping[str, bytes]) -> Iterator[tuple[str, "LogSegment"]]:
    """Yield the segments among `nodes` with their paths. Corrupt ones are skipped."""
    from bkctl.formats import log_segment

    for path, data in nodes.items():
        if path.rpartition("/")[0].endswith(f"/{HOME}/ledgers"):
            with suppress(CorruptDataError):
                yield path, log_segment.decode(data)


def describe_streams(owners: Iterable[StreamOwner]) -> str:
    """List streams for a prompt: "stream orders in /logs (segments 1, 2; subscribers audit, billing)"."""
    by_stream: dict[tuple[str, str], list[StreamOwner]] = {}
    for owner in owners:
        by_stream.setdefault((owner.namespace, owner.stream), []).append(owner)
    texts = []
    for (namespace, stream), some in sorted(by_stream.items()):
        numbers = sorted({owner.segment for owner in some if owner.segment is not None})
        segments = _counted("segment", list(map(str, numbers))) if numbers else "an unused ledger"
        subscribers = _counted("subscriber", some[0].subscribers) if some[0].subscribers else "no subscribers"
        texts.append(f"stream {stream} in {namespace} ({segments}; {subscribers})")
    return shortened(texts)


def _counted(noun: str, names: Collection[str]) -> str:
    return f"{noun}{'s' * (len(names) > 1)} {shortened(names)}"


def shortened(names: Collection[str]) -> str:
    """Join the first few names, and count the others."""
    return first_of(names, _NAMES_SHOWN)

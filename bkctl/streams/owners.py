"""Finds the stream that a ledger belongs to.

DistributedLog leaves no trace of the stream in a ledger's metadata, so the lookup reads the segments of all
streams. In a store without streams it costs a few requests.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from bkctl.errors import CorruptDataError, MetadataAccessError
from bkctl.metadata.api import MetadataTree
from bkctl.runtime.tasks import ConcurrentMap
from bkctl.runtime.text import first_of
from bkctl.streams.discovery import HOME, binding_in, find_namespaces, read_outline, read_stream
from bkctl.types import LedgerId

if TYPE_CHECKING:
    from bkctl.formats.log_segment import LogSegment

_SEARCHED_NODES_MAX = 5_000  # keeps commands fast in a store that other applications share
_STREAMS_AT_ONCE = 32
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

    Ledgers that belong to no stream are left out, and so are namespaces that the session may not read.
    Raises MetadataStoreError.
    """
    found: dict[LedgerId, StreamOwner] = {}
    wanted = None if only is None else set(only)
    if wanted is not None and not wanted:
        return found
    for namespace in (await find_namespaces(tree, root, _SEARCHED_NODES_MAX)).paths:
        with suppress(MetadataAccessError):
            outline = await read_outline(tree, root, namespace)
            bound = [path for path, node in outline.items() if binding_in(node.data)]
            homes = [path for path in outline if path.endswith(f"/{HOME}")]
            async with ConcurrentMap(partial(read_stream, tree), homes, _STREAMS_AT_ONCE) as streams:
                for home in homes:
                    nodes = await anext(streams)
                    owners = owners_in(home, {path: node.data for path, node in nodes.items()}, bound)
                    found |= {i: owner for i, owner in owners.items() if wanted is None or i in wanted}
                    if wanted is not None and len(found) == len(wanted):
                        return found
    return found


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

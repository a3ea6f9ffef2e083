"""Reads or lists any number of metadata nodes in order, with several requests in flight.

The scans of a session share one window (`Pace`), which limits the bytes that they have requested. A scan's
unconsumed results count against its own part, so a slow consumer holds at most one window. Each scan may
always have one request, so none waits for another.

The generators read ahead in tasks. A caller that may stop early closes them with `contextlib.aclosing`.
"""

from collections.abc import AsyncGenerator, AsyncIterable, Awaitable, Callable, Iterable, Sequence
from contextlib import aclosing
from contextvars import ContextVar
from typing import NamedTuple

from bkctl.errors import NoNodeError
from bkctl.metadata.api import MetadataTree, Node, Stat
from bkctl.metadata.pace import REQUEST_BYTES_MIN, Pace
from bkctl.runtime.tasks import ConcurrentMap

_BATCH_NODES, _BATCH_BYTES = 128, 128 << 10
_NODE_OVERHEAD_BYTES = 128  # its path and its `Stat`
_NAME_BYTES = 16  # for each child in a listing

progress_listener: ContextVar[Callable[[int, int, str], None] | None] = ContextVar(
    "scan progress", default=None
)


def report_progress(*, listed: int = 0, read: int = 0, text: str = "") -> None:
    """Notify the `progress_listener` of further nodes. A caller that knows more can describe its progress."""
    if (listener := progress_listener.get()) is not None:
        listener(listed, read, text)


class Listing(NamedTuple):
    """The names of a node's children, in no particular order. `stat` is None if the node is missing."""

    path: str
    names: list[str]
    stat: Stat | None


async def read_nodes(tree: MetadataTree, paths: Iterable[str]) -> list[Node | None]:
    """Return the nodes in the order of `paths`, with None for each missing one. This is not a snapshot."""
    return [node async for group in scan_nodes(tree, paths) for _, node in group]


async def list_children(tree: MetadataTree, parents: Iterable[str]) -> list[list[str]]:
    """Return the names of each parent's children, in the order of `parents`. A missing node has none."""
    return [listing.names async for listing in scan_children(tree, parents)]


def scan_nodes(tree: MetadataTree, paths: Iterable[str]) -> AsyncGenerator[list[tuple[str, Node | None]]]:
    """Yield the paths with their nodes in groups, and with None for each missing node."""
    return scan_keys(tree, list(paths), list)


async def scan_keys[T](
    tree: MetadataTree,
    keys: Sequence[T] | AsyncIterable[Sequence[T]],
    paths_of: Callable[[Sequence[T]], Sequence[str]],
) -> AsyncGenerator[list[tuple[T, Node | None]]]:
    """Yield keys, such as ledger ids, with their nodes as `scan_nodes` does. They may arrive in groups."""
    node_bytes = _BATCH_BYTES // _BATCH_NODES  # the expected size, which follows the responses

    async def batches() -> AsyncGenerator[tuple[Sequence[T], int]]:
        async for group in keys if isinstance(keys, AsyncIterable) else _each([keys]):
            start = 0
            while batch := group[start : start + max(1, min(_BATCH_NODES, _BATCH_BYTES // node_bytes))]:
                start += len(batch)
                yield batch, len(batch) * node_bytes

    async def read(batch: Sequence[T]) -> tuple[list[tuple[T, Node | None]], int]:
        nonlocal node_bytes
        nodes = await tree.get_many(paths_of(batch))
        report_progress(read=len(nodes))
        size_bytes = size_of(nodes)
        node_bytes = max(size_bytes // len(nodes), node_bytes // 2)
        return list(zip(batch, nodes, strict=True)), size_bytes

    if not isinstance(keys, AsyncIterable) and len(keys) <= _BATCH_NODES:  # one request needs no tasks
        if keys:
            yield await tree.pace.measure(read(keys), len(keys) * node_bytes)
        return
    async with aclosing(batches()) as requests, _pipeline(tree.pace, read, requests) as groups:
        async for group in groups:
            yield group


async def scan_children(
    tree: MetadataTree,
    parents: Iterable[str] | AsyncIterable[str],
    count_of: Callable[[str], int] | None = None,
) -> AsyncGenerator[Listing]:
    """Yield the listing of each parent.

    `count_of` is called once for each parent, and estimates the number of its children. By default the recent
    listings predict that, which does not suit parents that may have thousands.
    """
    recent_count = 0

    async def sized() -> AsyncGenerator[tuple[str, int]]:
        async for path in parents if isinstance(parents, AsyncIterable) else _each(parents):
            yield path, (recent_count if count_of is None else count_of(path)) * _NAME_BYTES

    async def read(path: str) -> tuple[Listing, int]:
        nonlocal recent_count
        try:
            names, stat = await tree.children(path)
        except NoNodeError:
            return Listing(path, [], None), 0
        report_progress(listed=len(names))
        recent_count = max(len(names), recent_count // 2)
        return Listing(path, names, stat), len(names) * _NAME_BYTES

    async with aclosing(sized()) as requests, _pipeline(tree.pace, read, requests) as listings:
        async for listing in listings:
            yield listing


def size_of(nodes: Sequence[Node | None]) -> int:
    """Return roughly how many bytes it takes to read these nodes."""
    return sum([len(node.data) for node in nodes if node is not None]) + len(nodes) * _NODE_OVERHEAD_BYTES


def _pipeline[T, R](
    pace: Pace, read: Callable[[T], Awaitable[tuple[R, int]]], requests: AsyncIterable[tuple[T, int]]
) -> ConcurrentMap[tuple[T, int], R]:
    """Return the map that calls `read` for each request, which is an argument and its expected bytes."""
    own_bytes = 0

    def weight(request: tuple[T, int]) -> int:
        return max(request[1], REQUEST_BYTES_MIN)

    async def send(request: tuple[T, int]) -> R:
        nonlocal own_bytes
        own_bytes += weight(request)
        try:
            return await pace.measure(read(request[0]), weight(request))
        finally:
            own_bytes -= weight(request)

    def share() -> int:
        return pace.window_bytes - (pace.requested_bytes - own_bytes)

    return ConcurrentMap(send, requests, share, weight=weight)


async def _each[T](items: Iterable[T]) -> AsyncGenerator[T]:
    for item in items:
        yield item

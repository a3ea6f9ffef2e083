"""Reads or lists any number of metadata nodes in order, with several requests in flight.

The scans of a session share one window (`Pace`), which limits the bytes that they have requested. A scan's
unconsumed results count against its own part, so a slow consumer holds at most one window. Each scan may
always have one request, so none waits for another.

The generators read ahead in tasks. A caller that may stop early closes them with `contextlib.aclosing`.
"""

import asyncio
import math
from collections.abc import AsyncGenerator, AsyncIterable, Awaitable, Callable, Iterable, Sequence
from contextlib import aclosing
from contextvars import ContextVar
from typing import NamedTuple, TypeVar

from bkctl.errors import NoNodeError
from bkctl.metadata.api import MetadataTree, Node, Stat
from bkctl.runtime.rate_window import RateWindow
from bkctl.runtime.tasks import ConcurrentMap

T = TypeVar("T")
R = TypeVar("R")

WINDOW_BYTES_MAX = 2 << 20
_WINDOW_BYTES_FIRST = 472 << 10  # less than a second at 5 Mbit/s
_WINDOW_BYTES_MIN = 40 << 10  # slightly less than a batch of ledgers
_CONSUMED_BYTES_PER_S = 32 << 20  # few callers are faster, so a nearby store needs only the smallest window
_TOLERANCE, _QUEUE_S = 1.3, 0.001  # a response is late after so many round-trip times and seconds

_BATCH_NODES, _BATCH_BYTES = 128, 128 << 10
_NODE_OVERHEAD_BYTES = 128  # its path and its `Stat`
_NAME_BYTES = 16  # for each child in a listing
_REQUEST_BYTES_MIN = 2 << 10  # limits the number of small requests

progress_listener: ContextVar[Callable[[int, int, str], None] | None] = ContextVar(
    "scan progress", default=None
)


def report_progress(*, listed: int = 0, read: int = 0, text: str = "") -> None:
    """Notify the `progress_listener` of further nodes. A caller that knows more can describe its progress."""
    if (listener := progress_listener.get()) is not None:
        listener(listed, read, text)


class Pace:
    """The round-trip time of a session, and the window of its scans.

    The window grows while responses arrive promptly, and otherwise shrinks, down to one request. It allows
    only a short queue, because the other clients of the store would wait in it, and it never accepts a
    longer response time as normal.

    Attributes:
        responded_s: The event loop's time of the latest response that was measured.
    """

    def __init__(self) -> None:
        self.responded_s = -math.inf
        self._has_driver_samples = False
        self._round_trip_s = math.inf
        self._window = RateWindow(
            _WINDOW_BYTES_FIRST,
            0,
            WINDOW_BYTES_MAX - _WINDOW_BYTES_MIN,
            queue_s=_QUEUE_S,
            tolerance=_TOLERANCE,
            patience_s=math.inf,
        )

    @property
    def requested_bytes(self) -> int:
        """The expected size of all outstanding responses to scans."""
        return self._window.in_flight

    @property
    def round_trip_s(self) -> float:
        """The shortest response time on the current connection, or 0 before the first response."""
        return self._round_trip_s if self._round_trip_s < math.inf else 0.0

    @property
    def window_bytes(self) -> int:
        """The bytes that may be in transit, plus those of the response that is being received."""
        useful = self._round_trip_s * _CONSUMED_BYTES_PER_S
        return int(min(self._window.size + _WINDOW_BYTES_MIN, max(useful, _WINDOW_BYTES_MIN)))

    def record_response(self, elapsed_s: float) -> None:
        """Record the response time of any request."""
        self._has_driver_samples = True
        self.responded_s = asyncio.get_running_loop().time()
        self._round_trip_s = min(self._round_trip_s, elapsed_s)

    def restart(self) -> None:
        """Measure anew, because the next connection may lead to another server."""
        self._round_trip_s, self._window.size = math.inf, min(self._window.size, _WINDOW_BYTES_FIRST)

    async def measure(self, request: Awaitable[tuple[R, int]], expected_bytes: int) -> R:
        """Await a request, which returns a result and its size, and adjust the window."""
        loop = asyncio.get_running_loop()
        sent_s = loop.time()
        ticket = self._window.start(expected_bytes, sent_s)
        try:
            result, size_bytes = await request
        except BaseException:
            self._window.cancel(ticket)
            raise
        elapsed_s = loop.time() - sent_s
        if not self._has_driver_samples:  # otherwise only those count, because a wrapper may have a cache
            self.responded_s = loop.time()
            if self._round_trip_s == math.inf:
                self._round_trip_s = elapsed_s
        if elapsed_s < self._round_trip_s / 2:  # it came from a cache
            self._window.cancel(ticket)
            return result
        size_bytes = max(size_bytes, _REQUEST_BYTES_MIN)
        # Jitter delays some responses and a queue delays all, so each one removes only its own part.
        least_bytes = self._window.size - size_bytes
        self._window.least_latency_s = self._round_trip_s
        self._window.finish(ticket, loop.time(), size_bytes)
        self._window.size = max(self._window.size, least_bytes)
        return result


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


async def scan_keys(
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


def _pipeline(
    pace: Pace, read: Callable[[T], Awaitable[tuple[R, int]]], requests: AsyncIterable[tuple[T, int]]
) -> ConcurrentMap[tuple[T, int], R]:
    """Return the map that calls `read` for each request, which is an argument and its expected bytes."""
    own_bytes = 0

    def weight(request: tuple[T, int]) -> int:
        return max(request[1], _REQUEST_BYTES_MIN)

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


async def _each(items: Iterable[T]) -> AsyncGenerator[T]:
    for item in items:
        yield item

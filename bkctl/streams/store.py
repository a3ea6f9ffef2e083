"""Lists, reads and updates the nodes of a namespace's streams in the metadata store."""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import batched
from typing import Any, NamedTuple

from bkctl.errors import (
    BadVersionError,
    BkctlError,
    ConflictError,
    CorruptDataError,
    MetadataStoreError,
    NodeExistsError,
    NoNodeError,
    NotFoundError,
    RefusedError,
    StreamTakenError,
    UnsupportedByStoreError,
)
from bkctl.formats import log_segment
from bkctl.formats.log_binding import check_name
from bkctl.formats.log_segment import LogSegment, is_segment_name
from bkctl.metadata.api import CreateOp, MetadataTree, Op, Watcher
from bkctl.metadata.api import Node as StoredNode
from bkctl.metadata.clock import store_time_ms
from bkctl.metadata.retry import RETRY_DELAY_S, STORE_UNAVAILABLE, RetryPolicy, is_temporary
from bkctl.metadata.scan import list_children, read_nodes
from bkctl.runtime.backoff import Backoff
from bkctl.runtime.tasks import cancel, shielded
from bkctl.streams.segments import sorted_segments
from bkctl.streams.transactions import VERSION, Change, StreamPaths, StreamVersions
from bkctl.types import LedgerId, Versioned

_GROUP_NAMES = 128  # determines the order in which `log list` prints nested streams
_NAMES_AT_ONCE = 8 * _GROUP_NAMES
_CLEAN_UP_PAUSE_S_MAX = 2.0
_HOME = "<default>"
_LISTINGS_MAX = 20  # a listing is repeated if a segment is completed while it is read

log = logging.getLogger(__name__)


def require_transactions(tree: MetadataTree) -> None:
    """Raise UnsupportedByStoreError if the store cannot hold streams."""
    if tree.is_flat:
        raise UnsupportedByStoreError(
            "streams are not available on Oxia, because they need transactions to keep out a second writer;"
            " use ledgers, or a cluster whose metadata is in ZooKeeper or SQLite"
        )


class SegmentNode(NamedTuple):
    """A log segment with the name and the version of its node.

    The node of a completed segment is created when it is completed, truncated or restored. `created_ms` is
    that time on the metadata store's clock.
    """

    name: str
    version: int
    segment: LogSegment
    created_ms: int


class StreamStore:
    """Accesses the stream metadata below the namespace path `root`.

    Calls wait up to `timeout_ms` for an unavailable metadata store. None waits indefinitely.
    """

    def __init__(self, tree: MetadataTree, root: str, timeout_ms: float | None) -> None:
        self.tree = tree
        self.root = root
        self.first_segment_number = 1  # of a new stream, as the namespace's binding sets it
        self.read_only = False  # set for a read-only context
        self.locks: dict[str, object] = {}  # the lock nodes that this session uses, with their locks
        self.joins: set[asyncio.Task[Any]] = set()  # the creations of lock nodes that are in flight
        self._is_closed = False
        self._tasks: set[asyncio.Task[None]] = set()
        self._timeout_ms = timeout_ms

    def paths(self, name: str) -> StreamPaths:
        """Return the node paths of a stream. Raises BadInputError if the name is invalid."""
        return StreamPaths(f"{self.root}/{check_name(name)}")

    def require_writable(self) -> None:
        """Raise RefusedError if the namespace was opened with a read-only context."""
        if self.read_only:
            raise RefusedError("the namespace's context is read-only; nothing was changed")

    async def call[T](self, operation: Callable[[], Awaitable[T]]) -> T:
        """Run a metadata operation, and retry it while the store is unavailable."""
        return await RetryPolicy(self.tree, self._timeout_ms).call(operation)

    async def wait(self, error: BkctlError) -> None:
        """Wait until the store may be available again after a connection or session error."""
        await RetryPolicy(self.tree, self._timeout_ms).wait(error)

    def spawn(self, work: Coroutine[Any, Any, None]) -> "asyncio.Task[None]":
        """Run `work` in a background task, which `close` cancels."""
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def clean_up(self, work: Callable[[], Awaitable[None]]) -> None:
        """Repeat `work` until it succeeds or the store is unusable, even if the caller stops waiting."""
        if not self._is_closed:
            await shielded(self.spawn(self._repeat(work)))

    async def _repeat(self, work: Callable[[], Awaitable[None]]) -> None:
        backoff = Backoff(RETRY_DELAY_S, _CLEAN_UP_PAUSE_S_MAX)
        with suppress(MetadataStoreError):  # the tree is closed, or has failed permanently
            while True:
                await self.tree.connected()
                try:
                    await work()
                    return
                except BkctlError as error:
                    if isinstance(error, MetadataStoreError) and not is_temporary(error):
                        log.warning("namespace %s: a clean-up has failed: %s", self.root, error)
                        return
                    log.info("namespace %s: repeating a clean-up: %s", self.root, error)
                await asyncio.sleep(backoff.take())

    async def close(self) -> None:
        self._is_closed = True
        await cancel([*self._tasks, *self.joins])

    # -- streams -------------------------------------------------------------------------------------

    async def create(self, name: str) -> bool:
        """Create a stream or its missing nodes. Return False if it already exists completely."""
        paths = self.paths(name)
        nodes, parent = paths.all_nodes(), paths.root.rpartition("/")[0]
        while missing := await self._missing(paths):
            if missing[0] == paths.root and parent != self.root:
                with suppress(NodeExistsError):
                    await self.call(partial(self.tree.create, parent, parents=True))
            try:
                await self.call(partial(self.tree.multi, [CreateOp(path, nodes[path]) for path in missing]))
            except NodeExistsError:  # created concurrently, or by an attempt whose response was lost
                continue
            return True
        return False

    async def _missing(self, paths: StreamPaths) -> list[str]:
        """Return the mandatory nodes that a stream lacks, parents first."""
        nodes = list(paths.all_nodes())
        try:
            names, _ = await self.call(partial(self.tree.children, paths.home))
        except NoNodeError:
            is_directory = await self.call(partial(self.tree.exists, paths.root)) is not None
            return nodes[is_directory:]
        return [path for path in nodes[2:] if path.rpartition("/")[2] not in names]

    async def names(self, below: str = "") -> list[str]:
        """Return the sorted names on one level, including those that only contain other streams.

        Raises:
            NotFoundError: The parent node does not exist.
        """
        parent = f"{self.root}/{below}" if below else self.root
        try:
            found, _ = await self.call(partial(self.tree.children, parent))
        except NoNodeError:
            raise NotFoundError(f"there is nothing at {parent}") from None
        return _nested(below, found)

    async def streams(self, below: str = "") -> AsyncIterator[list[str]]:
        """Yield the names of all streams, including nested ones, in batches."""
        for some in batched(await self.names(below), _NAMES_AT_ONCE):
            inside: dict[str, list[str]] = {}
            level = list(some)
            while level:  # each takes one round trip
                listed = await self.list_children([f"{self.root}/{name}" for name in level])
                inside.update(zip(level, listed, strict=True))
                level = [nested for name in level for nested in _nested(name, inside[name])]
            if found := list(_in_listing_order(some, inside)):
                yield found

    async def list_children(self, paths: Sequence[str]) -> list[list[str]]:
        """Return the names of each node's children. A missing node has none."""
        return await self.call(partial(list_children, self.tree, paths))

    async def read_nodes(self, paths: Sequence[str]) -> list[StoredNode | None]:
        """Return the nodes, with None for each missing one."""
        return await self.call(partial(read_nodes, self.tree, paths))

    async def exists(self, name: str) -> bool:
        return await self.call(partial(self.tree.exists, self.paths(name).segments)) is not None

    # -- segments ------------------------------------------------------------------------------------

    async def segments(
        self, name: str, first_number: int = 0, watcher: Watcher | None = None
    ) -> list[LogSegment]:
        """Return the log segments in order, starting with the one before `first_number`.

        `watcher` is notified when the list of segments changes.

        Raises:
            NotFoundError: The stream does not exist.
            CorruptDataError: The segments are invalid or not consecutive.
        """
        return sorted_segments(node.segment for node in await self.nodes(name, first_number, watcher))

    async def nodes(
        self, name: str, first_number: int = 0, watcher: Watcher | None = None
    ) -> list[SegmentNode]:
        paths = self.paths(name)
        for _ in range(_LISTINGS_MAX):
            try:
                names, _ = await self.call(partial(self.tree.children, paths.segments, watcher))
            except NoNodeError:
                raise no_stream_error(name) from None
            watcher = None  # it is already registered
            wanted = [n for n in names if is_segment_name(n) and _number(n) >= first_number - 1]
            nodes = [node for node in await self.read_nodes([*map(paths.segment, wanted)]) if node]
            if len(nodes) == len(wanted):
                return list(map(partial(_segment_node, paths), wanted, nodes, strict=True))
        raise ConflictError(f"the segments of stream {name} change faster than they can be read; try again")

    async def now_ms(self, name: str) -> int:
        """Return the time on the store's clock, or on this host's if the session may not change the stream.

        Raises NotFoundError if the stream does not exist.
        """
        try:
            return await self.call(partial(store_time_ms, self.tree, self.paths(name).home))
        except NoNodeError:
            raise no_stream_error(name) from None

    # -- writer transactions -------------------------------------------------------------------------

    async def versions(self, name: str) -> StreamVersions:
        """Read the values and versions that a writer needs. Raises NotFoundError or CorruptDataError."""
        paths = self.paths(name)
        wanted = (paths.version, paths.allocation, paths.segments, paths.max_txid)
        try:
            version, *nodes = await asyncio.gather(
                *(self.call(partial(self.tree.get, path)) for path in wanted)
            )
        except NoNodeError:
            raise no_stream_error(name) from None
        if version.data != VERSION:
            raise CorruptDataError(f"{paths.version} is {version.data[:20]!r}: unsupported stream version")
        allocation, highest, max_txid = map(_value, wanted[1:], nodes, strict=False)
        allocated = LedgerId(allocation) if nodes[0].data else None
        return StreamVersions(
            Versioned(allocated, nodes[0].stat.version),
            Versioned(highest, nodes[1].stat.version),
            Versioned(max_txid, nodes[2].stat.version),
        )

    async def max_txid(self, name: str) -> int:
        """Return the highest transaction id of the completed segments, or TXID_MAX for an ended stream.

        Raises:
            NotFoundError: The stream does not exist.
            CorruptDataError: The stored value is not a number.
        """
        path = self.paths(name).max_txid
        try:
            return _value(path, await self.call(partial(self.tree.get, path)))
        except NoNodeError:
            raise no_stream_error(name) from None

    async def commit(self, name: str, change: Change, *, unsure: bool = False) -> StreamVersions:
        """Execute a transaction, and return the resulting versions.

        If the response is lost, the transaction is sent again. A conflict may then stem from the first
        attempt, so the stored state decides whether it succeeded. Set `unsure` to repeat a call that has
        given up on the store.

        Raises:
            StreamTakenError: Another writer has changed the stream.
        """
        require_transactions(self.tree)  # the metadata may have been migrated since the namespace was opened
        ops, after = change
        while True:
            try:
                await self.tree.multi(ops)
                return after
            except STORE_UNAVAILABLE as error:
                unsure = True
                await self.wait(error)
            except (BadVersionError, NodeExistsError, NoNodeError) as error:
                if unsure and await self._done(name, ops, after):
                    return after
                raise stream_taken_error(name) from error

    async def _done(self, name: str, ops: Sequence[Op], after: StreamVersions) -> bool:
        """Return whether a transaction was applied, judging by its new nodes or else by the versions."""
        created = [op for op in ops if isinstance(op, CreateOp)]
        if not created:
            return await self.versions(name) == after
        try:
            found = await asyncio.gather(*(self.call(partial(self.tree.get, op.path)) for op in created))
        except NoNodeError:
            return False
        return all(node.data == op.data for node, op in zip(found, created, strict=True))


def no_stream_error(name: str) -> NotFoundError:
    return NotFoundError(f"there is no stream {name}")


def stream_taken_error(name: str) -> StreamTakenError:
    return StreamTakenError(f"another writer has taken over stream {name}")


def _nested(below: str, children: list[str]) -> list[str]:
    """Return the sorted full names of those children that may be or contain streams."""
    prefix = f"{below}/" if below else ""
    return sorted(prefix + name for name in children if name[0] not in ".<")


def _in_listing_order(names: Sequence[str], inside: dict[str, list[str]]) -> Iterator[str]:
    """Yield the streams of each group of names, followed by those that are nested in the group."""
    for group in batched(names, _GROUP_NAMES):
        yield from (name for name in group if _HOME in inside[name])
        for name in group:
            yield from _in_listing_order(_nested(name, inside[name]), inside)


def _segment_node(paths: StreamPaths, name: str, node: StoredNode) -> SegmentNode:
    try:
        return SegmentNode(name, node.stat.version, log_segment.decode(node.data), node.stat.ctime_ms)
    except CorruptDataError as error:
        raise CorruptDataError(f"{paths.segment(name)}: {error}") from None


def _value(path: str, node: StoredNode) -> int:
    """Parse a node's decimal value, where empty means 0. Raises CorruptDataError."""
    if not (node.data or b"0").isdigit() or len(node.data) > 19:
        raise CorruptDataError(f"{path} is {node.data[:40]!r}, not a number")
    return int(node.data or b"0")


def _number(name: str) -> int:
    """Return the number in a completed segment's name. Other names sort last, so they are always read."""
    kind, _, number = name.partition("_")
    return int(number) if kind == "logrecs" and number.isdigit() else 1 << 63

"""The metadata tree: the ZooKeeper-like interface that every metadata driver implements.

Paths, data and versions mean the same in every driver (memory, SQLite, ZooKeeper and Oxia), so a cluster can
be copied between them node by node. All code above this interface is independent of the driver.

Invariants, which one conformance suite tests for every driver:
- A value and its version are read atomically. NoNodeError never means that the store is unreachable.
- `children` returns the complete list as of some instant after the call, or raises. It never returns a
  partial list.
- A watch is set atomically with its read, and fires at most once. Any later change fires it, including a
  change by the same session, and events may be merged. Losing the session fires all watches.
- A watch stays until it fires or `unwatch` removes it, so a user that ends before its session must do that.
- An ephemeral node exists exactly as long as the session that created it.
- A write that raises MetadataUnreachableError has an unknown outcome, so the caller must read again.
- A call that is cancelled before it starts is dropped, and `close` has a time limit.

A flat store has weaker guarantees, which `MetadataTree.is_flat` lists.

The records are named tuples because every command imports this module, and defining a frozen dataclass takes
five times as long.
"""

import abc
import enum
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from typing import TYPE_CHECKING, NamedTuple, cast

from bkctl.errors import BadVersionError, NodeExistsError, NoNodeError

if TYPE_CHECKING:
    from bkctl.metadata.outage import Outage
    from bkctl.metadata.pace import Pace


ITEMS_AT_ONCE = 128
"""How many items to work on concurrently if each needs its own requests. Plain reads use `scan` instead."""

ANY_VERSION = -1
UNKNOWN = -1
"""A number in a `Stat` that a flat store does not keep. It is true, so that a node never seems childless."""


class Stat(NamedTuple):
    """A node's versions, child count and creation time (wall clock).

    `owner` is the session id of an ephemeral node, and 0 for a persistent node. `mtime_ms` is the time of its
    last write, if the store records that.
    """

    version: int
    child_version: int
    child_count: int
    ctime_ms: int
    owner: int
    mtime_ms: int | None = None

    @property
    def next_sequence(self) -> int:
        """The number that the node's next sequential child receives."""
        if self.child_version == UNKNOWN:
            return self.version + 1
        # ZooKeeper reports `2 * created - child_count` as a signed 32-bit number.
        overflow = 1 << 32 if self.child_version < 0 else 0
        return (self.child_version + overflow + self.child_count) // 2


class Node(NamedTuple):
    """The data and the `Stat` of a node."""

    data: bytes
    stat: Stat


class EventKind(enum.Enum):
    """The kind of change that fired a watch."""

    CREATED = "created"
    CHANGED = "changed"
    DELETED = "deleted"
    CHILDREN = "children"
    LOST = "lost"  # the session is lost, so everything must be read again


class WatchEvent(NamedTuple):
    """The notification that a watcher receives."""

    kind: EventKind
    path: str


Watcher = Callable[[WatchEvent], None]  # called on the event loop; must not block, and must be hashable


class SessionState(enum.Enum):
    """The state of a session with the store."""

    CONNECTED = "connected"
    SUSPENDED = "suspended"  # stop work that relies on locks; the session may still recover
    LOST = "lost"  # ephemeral nodes are gone; a new session must be opened


class CreateOp(NamedTuple):
    """Creates a node as part of a transaction.

    Only a flat store accepts `first_version`, and only for an empty, persistent node whose parent exists.
    """

    path: str
    data: bytes = b""
    ephemeral: bool = False
    first_version: int = 0


class SetOp(NamedTuple):
    """Updates a node by compare-and-set as part of a transaction.

    Only a flat store accepts `new_version`, which the node then has instead of the next version.
    """

    path: str
    data: bytes
    version: int = ANY_VERSION
    new_version: int | None = None


class DeleteOp(NamedTuple):
    """Deletes a node at the given version as part of a transaction."""

    path: str
    version: int = ANY_VERSION


Op = CreateOp | SetOp | DeleteOp


class Sharding(NamedTuple):
    """The shards of a store, each of which can go back in time alone.

    Attributes:
        ranges: The key hashes (`formats.oxia.key_hash`) of each shard, ascending.
        interruptions: Changes whenever the session loses its connection to a shard's leader. If it is the
            same after two writes to a shard, that shard has not gone back in between.
    """

    ranges: tuple[range, ...]
    interruptions: int


class MetadataTree(abc.ABC):
    """One session with a store. Every coroutine may raise MetadataUnreachableError or MetadataLostError.

    Paths are absolute and have no trailing slash. `session_id` is positive and unique within the store. After
    the session is lost, every call raises MetadataLostError until `reopen` has started a new one.
    """

    @property
    def is_flat(self) -> bool:
        """Whether the store has only independent keys, as Oxia does. It can change when Pulsar migrates.

        In a flat store:
        - `multi` changes only one node, and otherwise raises UnsupportedByStoreError.
        - The checks for a parent and for children are not atomic with a write, and other clients can leave
          nodes without a parent. So parents must not be pruned, and `descendants` lists a subtree.
        - A listing has every child that existed during the whole call, but is not a snapshot.
        - `Stat.child_version` is UNKNOWN, and so is `Stat.child_count` unless `children` returned it.
        - A sequence starts at 1 and advances the parent's version. A lower number can appear after a higher.
        - A watch can fire without a change, and after a read has already shown the change.
        """
        return False

    @property
    def sharding(self) -> Sharding | None:
        """The shards as an open session last saw them, or None if the store is one database."""
        return None

    @property
    @abc.abstractmethod
    def session_id(self) -> int: ...

    @property
    @abc.abstractmethod
    def session_state(self) -> SessionState: ...

    @property
    @abc.abstractmethod
    def session_timeout_ms(self) -> int: ...

    @abc.abstractmethod
    def on_session(self, listener: Callable[[SessionState], None]) -> None:
        """Call `listener` on the event loop at every change of the session's state."""

    @property
    @abc.abstractmethod
    def outage(self) -> "Outage":
        """The tracker in which drivers and callers record when the store becomes unavailable or recovers."""

    @property
    @abc.abstractmethod
    def pace(self) -> "Pace":
        """The measured round-trip time, and the window that the scans of this session share."""

    @abc.abstractmethod
    async def connected(self) -> None:
        """Wait until this session or a later one is connected.

        Raises MetadataLostError if the tree is closed.
        """

    @abc.abstractmethod
    async def open(self) -> None:
        """Connect and start a session."""

    @abc.abstractmethod
    async def reopen(self) -> None:
        """Start a new session after the previous one was lost, along with its watches and ephemeral nodes."""

    @abc.abstractmethod
    async def close(self) -> None:
        """End the session, which deletes its ephemeral nodes immediately. Idempotent."""

    @abc.abstractmethod
    async def get(self, path: str, watcher: Watcher | None = None) -> Node:
        """Read a node. Raises NoNodeError, in which case no watch is set."""

    @abc.abstractmethod
    async def get_many(self, paths: Sequence[str]) -> list[Node | None]:
        """Read up to 999 nodes in few round trips, with None for each missing one.

        The result is not a snapshot. Any other error of a node is raised, as `get` raises it. For more
        than a few nodes, use `scan`.
        """

    @abc.abstractmethod
    async def exists(self, path: str, watcher: Watcher | None = None) -> Stat | None:
        """Return a node's `Stat`, or None. The watch is set in both cases, and also fires on creation."""

    @abc.abstractmethod
    async def children(self, path: str, watcher: Watcher | None = None) -> tuple[list[str], Stat]:
        """Return the names of a node's children, in no particular order, and its `Stat`.

        Raises NoNodeError.
        """

    @abc.abstractmethod
    def unwatch(self, watcher: Watcher) -> None:
        """Remove all watches that were set with `watcher`, or with an equal one. This sends no request.

        A read that is still in flight may set its watch afterwards, and an event that has already fired may
        still arrive.
        """

    @abc.abstractmethod
    async def descendants(self, path: str, depth: int, start: str = "") -> list[str]:
        """Return the paths that are exactly `depth` levels below `path`, in no particular order.

        The result has every node that existed during the whole call, even if an ancestor is missing. `start`
        is a path at that depth; those that precede it may be omitted.
        """

    async def watch_descendants(self, path: str, watcher: Watcher) -> bool:
        """Set a watch that any change below `path` fires, or return False if the store has no such watch."""
        return False

    @abc.abstractmethod
    async def create(
        self,
        path: str,
        data: bytes = b"",
        *,
        ephemeral: bool = False,
        sequential: bool = False,
        parents: bool = False,
    ) -> str:
        """Create a node and return its path.

        `sequential` appends a 10-digit number that strictly increases over the lifetime of the parent.
        `parents` creates missing ancestors as empty persistent nodes. Raises NodeExistsError, or NoNodeError
        if the parent is missing.
        """

    @abc.abstractmethod
    async def set(self, path: str, data: bytes, version: int) -> Stat:
        """Update a node by compare-and-set. Raises NoNodeError or BadVersionError."""

    @abc.abstractmethod
    async def delete(self, path: str, version: int) -> None:
        """Delete a node if it has `version`. Raises NoNodeError, BadVersionError or NotEmptyError."""

    @abc.abstractmethod
    async def multi(self, ops: Sequence[Op]) -> None:
        """Apply all operations atomically. Raises the error of the first operation that fails."""

    @abc.abstractmethod
    async def sync(self, path: str) -> None:
        """Ensure that later reads in this session see everything that was committed before the call."""

    def expect_scan(self) -> None:  # noqa: B027 # most drivers have nothing to prepare
        """Announce that many nodes will be read soon, so that the driver can prepare in the background."""

    async def in_order[T](self, *reads: Callable[[], Awaitable[T]]) -> list[T]:
        """Return the results of reads, of which the store executes each after the one before.

        A driver whose store keeps the order of requests needs only one round trip. So each read but the last
        must be a single request for one path, and all must be safe to repeat.
        """
        return [await read() for read in reads]

    async def after_sync[T](self, path: str, read: Callable[[], Awaitable[T]]) -> T:
        """Return the result of `read`, which sees everything that was committed before the call."""
        steps: list[Callable[[], Awaitable[object]]] = [partial(self.sync, path), read]
        return cast("T", (await self.in_order(*steps))[1])

    async def get_if_exists(self, path: str) -> Node | None:
        """Read a node, or return None if it is missing."""
        try:
            return await self.get(path)
        except NoNodeError:
            return None

    async def child_names(self, path: str) -> list[str]:
        """Return the names of a node's children, in no particular order. A missing node has none."""
        try:
            return (await self.children(path))[0]
        except NoNodeError:
            return []

    async def create_if_missing(self, path: str, data: bytes = b"", *, ephemeral: bool = False) -> bool:
        """Create a node with its parents, and return whether it was missing."""
        try:
            await self.create(path, data, ephemeral=ephemeral, parents=True)
        except NodeExistsError:
            return False
        return True

    async def set_or_create(self, path: str, data: bytes) -> None:
        """Overwrite a node, or create it with its parents. A concurrent creation raises NodeExistsError."""
        try:
            await self.set(path, data, ANY_VERSION)
        except NoNodeError:
            await self.create(path, data, parents=True)

    async def delete_if_exists(self, path: str) -> None:
        """Delete a node at any version, unless it is missing. Raises NotEmptyError."""
        with suppress(NoNodeError):
            await self.delete(path, ANY_VERSION)


is_urgent: ContextVar[bool] = ContextVar("urgent metadata requests", default=False)


@contextmanager
def urgently() -> Iterator[None]:
    """Exempt the requests of this block from the rate limit, because a registration depends on them."""
    token = is_urgent.set(True)
    try:
        yield
    finally:
        is_urgent.reset(token)


def check_version(path: str, found: int, expected: int) -> None:
    if expected not in (ANY_VERSION, found):
        raise BadVersionError(f"metadata node {path} has version {found}, not {expected}")

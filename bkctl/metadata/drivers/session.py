"""The session state, state listeners and watch table that all metadata drivers share."""

import asyncio
from collections.abc import Callable, Sequence
from itertools import batched
from typing import NamedTuple

from bkctl.errors import MetadataLostError
from bkctl.metadata.api import EventKind, MetadataTree, Node, SessionState, Watcher, WatchEvent
from bkctl.metadata.drivers.validation import parent_and_name
from bkctl.metadata.outage import Outage
from bkctl.metadata.pace import Pace
from bkctl.metadata.scan import scan_children
from bkctl.runtime.tasks import cancel

READS_PER_ITERATION = 16  # reads to start before yielding to the event loop


class Change(NamedTuple):
    """One committed change of a node. `kind` is CREATED, CHANGED or DELETED."""

    kind: EventKind
    path: str


def call_back[T](callback: Callable[[T], None], argument: T) -> None:
    """Run a callback. Its exceptions go to the event loop's handler, so that they do not fail the write."""
    try:
        callback(argument)
    except Exception as exc:
        context = {"message": f"metadata callback failed at {argument}", "exception": exc}
        asyncio.get_running_loop().call_exception_handler(context)


class WatchFilter:
    """The base class of a driver's watcher that stands in for a caller's, and is removed with it."""

    watcher: Watcher


def _owner(watcher: Watcher) -> Watcher:
    return watcher.watcher if isinstance(watcher, WatchFilter) else watcher


class WatchTable:
    """The pending one-shot watches of one session.

    As in ZooKeeper, `get` and `exists` set a data watch, which fires when the node is created, changed or
    deleted. `children` sets a child watch, which fires when a child is created or deleted, or when the node
    itself is deleted.
    """

    def __init__(self) -> None:
        self._data: dict[str, list[Watcher]] = {}
        self._children: dict[str, list[Watcher]] = {}
        self._paths: dict[Watcher, list[str]] = {}  # of each caller's watcher, once for each watch

    def __bool__(self) -> bool:
        return bool(self._paths)

    def __len__(self) -> int:
        return sum(map(len, self._paths.values()))

    def arm_data(self, path: str, watcher: Watcher) -> None:
        self._paths.setdefault(_owner(watcher), []).append(path)
        self._data.setdefault(path, []).append(watcher)

    def arm_children(self, path: str, watcher: Watcher) -> None:
        self._paths.setdefault(_owner(watcher), []).append(path)
        self._children.setdefault(path, []).append(watcher)

    def has_child_watch(self, path: str) -> bool:
        return path in self._children

    def disarm(self, path: str, watcher: Watcher) -> None:
        """Remove the watches of `watcher` on `path` that have not fired yet."""
        wanted = {watcher}
        for table in (self._data, self._children):
            kept = []
            for each in table.pop(path, ()):
                if each is watcher or _owner(each) in wanted:
                    self._forget(path, each)
                else:
                    kept.append(each)
            if kept:
                table[path] = kept

    def remove(self, watcher: Watcher) -> list[str]:
        """Remove all watches of `watcher`, and return their paths."""
        paths = list(dict.fromkeys(self._paths.get(watcher, ())))
        for path in paths:
            self.disarm(path, watcher)
        return paths

    def _forget(self, path: str, watcher: Watcher) -> None:
        paths = self._paths[owner := _owner(watcher)]
        paths.remove(path)
        if not paths:
            del self._paths[owner]

    def _take(self, table: dict[str, list[Watcher]], path: str) -> Sequence[Watcher]:
        watchers = table.pop(path, ())
        for watcher in watchers:
            self._forget(path, watcher)
        return watchers

    def fire(self, change: Change) -> None:
        """Fire and remove every watch that `change` affects."""
        kind, path = change
        for watcher in self._take(self._data, path):
            call_back(watcher, WatchEvent(kind, path))
        if kind is EventKind.DELETED:
            for watcher in self._take(self._children, path):
                call_back(watcher, WatchEvent(kind, path))
        if kind is not EventKind.CHANGED:
            parent, _ = parent_and_name(path)
            self.fire_children(parent)

    def fire_children(self, path: str) -> None:
        """Fire the child watches of `path` after a child was created or deleted."""
        for watcher in self._take(self._children, path):
            call_back(watcher, WatchEvent(EventKind.CHILDREN, path))

    def fire_all(self, kind: EventKind | None = None) -> None:
        """Fire every watch with `kind`, or by default as if its target had changed."""
        tables = ((self._data, EventKind.CHANGED), (self._children, EventKind.CHILDREN))
        self._data, self._children, self._paths = {}, {}, {}
        for table, changed in tables:
            for path, watchers in table.items():
                for watcher in watchers:
                    call_back(watcher, WatchEvent(kind or changed, path))

    def clear(self) -> None:
        self._data.clear()
        self._children.clear()
        self._paths.clear()


class SessionTree(MetadataTree):
    """The base class of the drivers, which tracks the session state and the watches.

    Closing the tree does not count as a lost session, so it notifies neither watchers nor listeners.
    """

    def __init__(self, session_timeout_ms: int) -> None:
        self._session_timeout_ms = session_timeout_ms
        self._state = SessionState.LOST
        self._lost_because = "the metadata session was not opened"
        self._closed = False
        self._listeners: list[Callable[[SessionState], None]] = []
        self._watches = WatchTable()
        self._next_state = asyncio.Event()  # set and replaced at each state change
        self._outage = Outage()
        self._pace = Pace()
        self._starting_reads = asyncio.Lock()

    @property
    def session_state(self) -> SessionState:
        return self._state

    @property
    def session_timeout_ms(self) -> int:
        return self._session_timeout_ms

    def on_session(self, listener: Callable[[SessionState], None]) -> None:
        self._listeners.append(listener)

    @property
    def watch_count(self) -> int:
        """The number of watches that have neither fired nor been removed."""
        return len(self._watches)

    def unwatch(self, watcher: Watcher) -> None:
        self._watches.remove(watcher)

    @property
    def outage(self) -> Outage:
        return self._outage

    @property
    def pace(self) -> Pace:
        return self._pace

    async def connected(self) -> None:
        while self.session_state is not SessionState.CONNECTED:
            self._require_not_closed()
            await self._next_state.wait()

    async def get_many(self, paths: Sequence[str]) -> list[Node | None]:
        """Read the nodes concurrently, and start only a few reads in each event loop iteration."""
        reads: list[asyncio.Task[Node | None]] = []
        try:
            for batch in batched(paths, READS_PER_ITERATION):
                async with self._starting_reads:
                    reads += [asyncio.create_task(self.get_if_exists(path)) for path in batch]
                    await asyncio.sleep(0)
            return await asyncio.gather(*reads)
        except BaseException:
            await cancel(reads)
            reads.clear()  # a failed task refers to this frame
            raise

    async def descendants(self, path: str, depth: int, start: str = "") -> list[str]:
        paths = [path]
        for _ in range(depth):
            paths = [
                f"{listing.path.removesuffix('/')}/{name}"
                async for listing in scan_children(self, paths)
                for name in listing.names
            ]
        return paths

    def _wake_waiters(self) -> None:
        waited_for, self._next_state = self._next_state, asyncio.Event()
        waited_for.set()

    def _change_state(self, state: SessionState) -> None:
        if state is self._state:
            return
        self._state = state
        self._wake_waiters()
        if state is SessionState.CONNECTED:
            self._outage.end()
        else:
            self._pace.restart()
            self._outage.begin(
                "the connection was lost" if state is SessionState.SUSPENDED else self._lost_because
            )
        if state is SessionState.LOST:
            self._watches.fire_all(EventKind.LOST)
        for listener in tuple(self._listeners):
            call_back(listener, state)

    def _lose(self, because: str) -> None:
        """Mark the session as lost. `because` becomes the error message of every later call."""
        if self._state is not SessionState.LOST:
            self._lost_because = because
            self._change_state(SessionState.LOST)

    def _mark_closed(self) -> None:
        self._closed = True
        self._state = SessionState.LOST
        self._lost_because = "the metadata session was closed"
        self._watches.clear()
        self._listeners.clear()  # they refer to this tree, and a bookie never frees a frozen cycle
        self._wake_waiters()

    def _require_session(self) -> None:
        """Raise MetadataLostError unless the session is connected or suspended."""
        if self._state is SessionState.LOST:
            raise MetadataLostError(self._lost_because)

    def _require_not_closed(self) -> None:
        if self._closed:
            raise MetadataLostError(self._lost_because)

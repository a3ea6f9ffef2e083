"""Implements one-shot watches with Oxia's notifications, which report every change in a namespace.

Notifications travel apart from the responses to reads, so:

1. A watch is set before its read, and only while the streams of all shards are established.
2. Streams never resume at an offset, because Oxia silently skips the notifications that it no longer has.
   After any interruption, new streams are opened and then all watches fire.
3. Of several writes to a key in one request, only the last is reported. A modification of a child that was
   not listed therefore counts as its creation.
4. Any write that leaves a modification count of 0 is reported as a creation, even if the key existed. Only
   the version id shows whether a read has seen it.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator
from contextlib import aclosing, contextmanager

from bkctl.errors import BkctlError, MetadataUnreachableError
from bkctl.formats import oxia
from bkctl.formats.message import Message, encode
from bkctl.formats.oxia import NotificationType, Shard
from bkctl.metadata.api import EventKind, Stat, Watcher, WatchEvent
from bkctl.metadata.drivers.oxia_calls import RETRY_S, RETRY_S_MAX
from bkctl.metadata.drivers.oxia_connection import OxiaConnection
from bkctl.metadata.drivers.session import Change, WatchFilter, WatchTable
from bkctl.metadata.drivers.validation import parent_and_name
from bkctl.runtime.backoff import Backoff
from bkctl.runtime.tasks import cancel

_KINDS = {
    NotificationType.CREATED: EventKind.CREATED,
    NotificationType.MODIFIED: EventKind.CHANGED,
    NotificationType.DELETED: EventKind.DELETED,
}


log = logging.getLogger(__name__)


class _Watch(WatchFilter):
    """Holds back an event until the read has succeeded, and drops a creation that the read has seen."""

    def __init__(self, table: WatchTable, watcher: Watcher, notified_id: Callable[[], int]) -> None:
        self._table = table
        self.watcher = watcher
        self._notified_id = notified_id
        self._read_id: int | None = None
        self._held: list[tuple[WatchEvent, int]] | None = []  # None after the read

    def __call__(self, event: WatchEvent) -> None:
        if self._held is not None:
            self._held.append((event, self._notified_id()))
        elif unseen := self._unseen(event, self._notified_id()):
            self.watcher(unseen)
            return
        if event.kind is EventKind.CREATED:
            self._table.arm_data(event.path, self)

    def start(self, read_id: int | None) -> None:
        """Start to deliver events. `read_id` is the version id of the record that was read, if any."""
        self._read_id, held, self._held = read_id, self._held, None
        for event, version_id in reversed(held or ()):
            if unseen := self._unseen(event, version_id):
                self._table.disarm(event.path, self)
                asyncio.get_running_loop().call_soon(self.watcher, unseen)
                return

    def _unseen(self, event: WatchEvent, version_id: int) -> WatchEvent | None:
        if event.kind is not EventKind.CREATED or self._read_id is None:
            return event
        return None if version_id == self._read_id else event._replace(kind=EventKind.CHANGED)


class OxiaWatches:
    """Feeds a watch table from the notification streams, which are opened for the first watch."""

    def __init__(self, connection: OxiaConnection, table: WatchTable) -> None:
        self._connection = connection
        self._table = table
        self._listed: dict[str, set[str]] = {}  # the children that the oldest watch on each path has seen
        self._subtrees: set[str] = set()  # any change below these paths fires their child watches
        self._notified_id = 0  # the version id of the change that is being delivered
        self._task: asyncio.Task[None] | None = None
        self._is_established = False
        self._failure: tuple[type[BkctlError], str] = MetadataUnreachableError, ""
        self._attempted = asyncio.Event()  # set and replaced after each attempt to open the streams

    @property
    def is_established(self) -> bool:
        """Whether a watch can be set without waiting for the streams."""
        return self._is_established

    async def close(self) -> None:
        if self._task is not None:
            await cancel([self._task])
            self._task = None
        self._is_established, self._failure = False, (MetadataUnreachableError, "the session was closed")
        self._attempted.set()

    async def read_node[Record: Message | None](
        self, path: str, watcher: Watcher, read: Callable[[], Awaitable[Record]]
    ) -> Record:
        """Set a data watch and return the result of `read`, which is None for a missing node.

        No watch remains if this raises.
        """
        await self._require_streams()
        with self._watching(self._table.arm_data, path, watcher) as watch:
            record = await read()
        watch.start(None if record is None else record["version"].get("version_id", 0))
        return record

    async def read_children(
        self, path: str, watcher: Watcher, read: Callable[[], Awaitable[tuple[list[str], Stat]]]
    ) -> tuple[list[str], Stat]:
        """Set a child watch and return the result of `read`. No watch remains if this raises."""
        await self._require_streams()
        listed: set[str] = set()
        self._listed.setdefault(path, listed)
        with self._watching(self._table.arm_children, path, watcher) as watch:
            names, stat = await read()
        watch.start(None)
        listed.update(names)
        return names, stat

    async def watch_descendants(self, path: str, watcher: Watcher) -> None:
        await self._require_streams()
        self._subtrees.add(path)
        self._table.arm_children(path, watcher)

    def unwatch(self, watcher: Watcher) -> None:
        for path in self._table.remove(watcher):
            self._forget_listing(path)

    def _forget_listing(self, path: str) -> None:
        if not self._table.has_child_watch(path):
            self._listed.pop(path, None)

    async def _require_streams(self) -> None:
        if self._task is None:
            self._task = asyncio.create_task(self._follow(), name="follow Oxia's notifications")
        if not self._is_established:
            await self._attempted.wait()
            if not self._is_established:
                raise self._failure[0](self._failure[1])

    @contextmanager
    def _watching(self, arm: Callable[[str, Watcher], None], path: str, watcher: Watcher) -> Iterator[_Watch]:
        arm(path, watch := _Watch(self._table, watcher, lambda: self._notified_id))
        try:
            yield watch
        except BaseException:
            self._table.disarm(path, watch)
            self._forget_listing(path)
            raise

    async def _follow(self) -> None:
        backoff = Backoff(RETRY_S, RETRY_S_MAX)
        while True:
            was_established = await self._follow_current_shards()
            self._wake_readers()
            await asyncio.sleep(backoff.reset() if was_established else backoff.double())

    async def _follow_current_shards(self) -> bool:
        """Deliver notifications until a stream ends or the shards change. Return whether all were open."""
        unopened = set(self._connection.shards.shards)
        tasks = [asyncio.create_task(self._follow_shard(shard, unopened)) for shard in unopened]
        reassigned = asyncio.create_task(self._connection.next_shards().wait())
        self._failure = MetadataUnreachableError, "the stream of notifications has ended"
        try:
            await asyncio.wait([*tasks, reassigned], return_when=asyncio.FIRST_COMPLETED)
        finally:
            self._is_established = False
            await cancel([*tasks, reassigned])
        return not unopened

    async def _follow_shard(self, shard: Shard, unopened: set[Shard]) -> None:
        request = encode(oxia.NOTIFICATIONS_REQUEST, {"shard": shard.id})
        batches = self._connection.stream(shard, "GetNotifications", request, oxia.NOTIFICATIONS)
        try:
            async with aclosing(batches):
                async for batch in batches:
                    if shard in unopened:
                        unopened.remove(shard)
                        if not unopened:
                            self._is_established = True
                            self._fire_all()
                            self._wake_readers()
                    self._deliver(batch)
        except BkctlError as error:
            log.debug("no notifications from shard %d of Oxia: %s", shard.id, error)
            is_outage = isinstance(error, MetadataUnreachableError)
            self._failure = MetadataUnreachableError if is_outage else type(error), str(error)

    def _wake_readers(self) -> None:
        attempted, self._attempted = self._attempted, asyncio.Event()
        attempted.set()

    def _deliver(self, batch: Message) -> None:
        for each in batch["changes"]:
            key, change = each.get("key", ""), each.get("change", {})
            kind = _KINDS.get(change.get("type", 0))
            if kind is None:  # a deleted range, which may hold any key
                self._fire_all()
            elif key.startswith("/") and not key.endswith("/"):
                parent, name = parent_and_name(key)
                if kind is not EventKind.CHANGED or name not in self._listed.get(parent, ()):
                    self._listed.pop(parent, None)
                    self._table.fire_children(parent)
                self._notified_id = change.get("version_id", 0)
                self._table.fire(Change(kind, key))
                for top in [each for each in self._subtrees if key.startswith(f"{each.rstrip('/')}/")]:
                    self._subtrees.remove(top)
                    self._listed.pop(top, None)
                    self._table.fire_children(top)

    def _fire_all(self) -> None:
        self._listed.clear()
        self._table.fire_all()

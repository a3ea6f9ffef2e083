"""Truncation, retention and deletion of streams, and the positions of their subscribers.

Source: upstream LogSegmentMetadataStoreUpdater, BKLogWriteHandler, ZKSubscriptionsStore.
"""

import math
from contextlib import suppress
from functools import partial
from itertools import batched, compress
from typing import NamedTuple

from bkctl.client.arguments import NUMBER, checked
from bkctl.client.bookkeeper import BookKeeper
from bkctl.errors import (
    BadInputError,
    BadVersionError,
    NodeExistsError,
    NoNodeError,
    NoSuchLedgerOnMetadataServerError,
    NotEmptyError,
    NotFoundError,
)
from bkctl.formats import dlsn
from bkctl.formats.dlsn import Dlsn
from bkctl.formats.log_segment import LogSegment
from bkctl.metadata.api import ANY_VERSION, ITEMS_AT_ONCE, DeleteOp, Op
from bkctl.metadata.drivers.validation import REQUEST_BYTES_MAX
from bkctl.runtime.tasks import for_each, map_concurrently
from bkctl.runtime.timestamps import is_older, now_ms
from bkctl.streams import transactions
from bkctl.streams.lock import WriterLock
from bkctl.streams.segments import (
    after_truncation,
    removable,
    retention_cutoff,
    sorted_segments,
    truncation_changes,
)
from bkctl.streams.start import POSITION, ReaderPosition
from bkctl.streams.store import SegmentNode, StreamStore, no_stream_error

_SEGMENT_BYTES_MAX = 1024  # of its node's name and data
_PERIOD = NUMBER.then(lambda period: math.inf if period < 0 else period)  # as in Kafka and Pulsar


class Subscriber(NamedTuple):
    """A named consumer of a stream.

    Attributes:
        subscriber_id: The name of the subscriber.
        position: The last record that it has committed.
    """

    subscriber_id: str
    position: Dlsn


@checked(end=POSITION, position=POSITION, completed_before_ms=NUMBER, age_ms=_PERIOD, hours=_PERIOD)
class Upkeep:
    """Manages the retention and the subscribers of one stream. `LogNamespace.upkeep` returns an instance.

    All operations except `delete` may run while the stream is being written.
    """

    def __init__(self, store: StreamStore, client: BookKeeper, name: str) -> None:
        self._name = name
        self._store = store
        self._client = client
        self._paths = store.paths(name)
        # A transaction names each segment up to twice.
        segment_bytes = 2 * len(self._paths.segments.encode()) + _SEGMENT_BYTES_MAX
        self._segments_at_once = max(1, min(ITEMS_AT_ONCE, REQUEST_BYTES_MAX // segment_bytes))

    # -- truncation ----------------------------------------------------------------------------------

    async def truncate(self, end: Dlsn) -> list[LogSegment]:
        """Truncate the records before a position, and delete the log segments that have no records left.

        The open segment is never truncated. The newest completed segment is truncated but not deleted,
        because it holds the stream's record count.

        Args:
            end: The first position to keep.

        Returns:
            The segments that were deleted.

        Raises:
            NotFoundError: The stream does not exist.
        """
        self._store.require_writable()
        while True:
            nodes = await self._store.nodes(self._name)
            names = {node.segment.number: node for node in nodes}
            changes = truncation_changes(sorted_segments(node.segment for node in nodes), end)
            try:
                for some in batched(changes, self._segments_at_once):
                    ops: list[Op] = []
                    for before, after in some:
                        node = names[before.number]
                        ops += transactions.replace_segment(self._paths, node.name, node.version, after)
                    await self._store.call(partial(self._store.tree.multi, ops))
                break
            except BadVersionError, NoNodeError, NodeExistsError:  # a concurrent truncation
                continue
        return await self.delete_truncated()

    async def delete_truncated(self) -> list[LogSegment]:
        """Delete the log segments that bkctl or DistributedLog has marked as truncated.

        Returns:
            The segments that were deleted.
        """
        self._store.require_writable()
        nodes = await self._store.nodes(self._name)
        by_number = {node.segment.number: node for node in nodes}
        deleted = removable(sorted_segments(node.segment for node in nodes))
        await self._delete_segments([by_number[segment.number] for segment in deleted])
        return deleted

    async def _delete_segments(self, nodes: list[SegmentNode]) -> None:
        """Delete the oldest segments, starting with their ledgers, because only the nodes refer to those.

        The nodes are deleted in transactions, so that the remaining segments are always consecutive.
        """
        for some in batched(nodes, self._segments_at_once):
            ledger_ids = [node.segment.ledger_id for node in some]
            await for_each(self._delete_ledger, ledger_ids, ITEMS_AT_ONCE, finish_started=True)
            paths = [self._paths.segment(node.name) for node in some]
            while paths:
                try:
                    await self._store.call(partial(self._store.tree.multi, [*map(DeleteOp, paths)]))
                    break
                except BadVersionError, NoNodeError:  # a concurrent truncation, or a lost response
                    paths = list(compress(paths, await self._store.read_nodes(paths)))

    async def _delete_ledger(self, ledger_id: int) -> None:
        with suppress(NoSuchLedgerOnMetadataServerError):
            await self._client.delete_ledger(ledger_id)

    async def old(
        self, completed_before_ms: int, *, unread_too: bool = False
    ) -> tuple[Dlsn, list[LogSegment]] | None:
        """Determine what a time-based retention would remove, without changing anything.

        Args:
            completed_before_ms: Segments that were completed before this time, in milliseconds since the
                epoch, have expired, provided that the metadata store's clock confirms their age.
            unread_too: Also include segments that a subscriber has not read yet.

        Returns:
            The position to pass to `truncate` and the segments that it would delete, or None if no segment
            qualifies.
        """
        nodes = await self._store.nodes(self._name)
        # A time that one of the two clocks has recorded must be earlier, whatever this host's clock shows.
        earlier = [n for n in nodes if min(n.segment.completed_ms or 0, n.created_ms) < completed_before_ms]
        expired = await self._expired(earlier, now_ms() - completed_before_ms)
        return await self._plan(nodes, expired, unread_too=unread_too)

    async def older_than(
        self, age_ms: float, *, unread_too: bool = False
    ) -> tuple[Dlsn, list[LogSegment]] | None:
        """Determine what a retention period would remove, without changing the stream.

        A segment expires only if the metadata store's clock agrees with those of its writer and this host.

        Args:
            age_ms: The retention period, which begins when a segment is completed. A negative one never ends.
            unread_too: Also include segments that a subscriber has not read yet.

        Returns:
            The same as `old`.
        """
        nodes = await self._store.nodes(self._name)
        return await self._plan(nodes, await self._expired(nodes, age_ms), unread_too=unread_too)

    async def _expired(self, nodes: list[SegmentNode], age_ms: float) -> set[int]:
        """Return the numbers of the segments that were completed more than `age_ms` ago."""
        client_ms = now_ms()
        client_ages = {
            node: client_ms - node.segment.completed_ms
            for node in nodes
            if node.segment.completed_ms is not None
        }
        if not any(is_older(age_ms, each, math.inf) for each in client_ages.values()):
            return set()  # whatever the store's clock shows, so the write that reads it is unnecessary
        store_ms = await self._store.now_ms(self._name)
        return {
            node.segment.number
            for node, client_age_ms in client_ages.items()
            if is_older(age_ms, client_age_ms, store_ms - node.created_ms)
        }

    async def _plan(
        self, nodes: list[SegmentNode], expired: set[int], *, unread_too: bool
    ) -> tuple[Dlsn, list[LogSegment]] | None:
        segments = sorted_segments(node.segment for node in nodes)
        positions = [subscriber.position.following() for subscriber in await self.subscribers()]
        unread = min(positions) if positions and not unread_too else None
        end = retention_cutoff(segments, expired, unread)
        if end is None:
            return None
        deleted = removable(after_truncation(segments, end))
        return (end, deleted) if deleted or truncation_changes(segments, end) else None

    async def retain(self, hours: float, *, unread_too: bool = False) -> list[LogSegment]:
        """Truncate the log segments that were completed more than `hours` ago.

        Args:
            hours: The retention period. A negative one keeps all segments, and 0 keeps no completed one.
            unread_too: Also truncate segments that a subscriber has not read yet.

        Returns:
            The segments that were deleted.
        """
        self._store.require_writable()
        found = await self.older_than(hours * 3_600_000, unread_too=unread_too)
        return [] if found is None else await self.truncate(found[0])

    # -- subscribers ---------------------------------------------------------------------------------

    async def subscribers(self) -> list[Subscriber]:
        """Return the stream's subscribers with their positions, sorted by name."""
        try:
            names, _ = await self._store.call(partial(self._store.tree.children, self._paths.subscribers))
        except NoNodeError:
            return []
        found = await map_concurrently(self._position, sorted(names), ITEMS_AT_ONCE)
        return [Subscriber(name, at) for name, at in zip(sorted(names), found, strict=True) if at is not None]

    async def _position(self, subscriber_id: str, unset: Dlsn | None = dlsn.BEFORE_FIRST) -> Dlsn | None:
        """Return a subscriber's position, `unset` if it never committed, or None if it does not exist."""
        path = self._paths.subscriber(subscriber_id)
        try:
            data = (await self._store.call(partial(self._store.tree.get, path))).data
        except NoNodeError:
            return None
        return dlsn.decode(data) if data else unset

    async def position(self, subscriber_id: str) -> Dlsn | None:
        """Return the last record that a subscriber has committed.

        Args:
            subscriber_id: The name of the subscriber.

        Returns:
            The position of that record, or None if the subscriber has not processed any.
        """
        found = await self._position(checked_subscriber_id(subscriber_id))
        return None if found == dlsn.BEFORE_FIRST else found

    async def resume_position(self, subscriber_id: str) -> Dlsn | None:
        """Return where a subscriber's next reader starts.

        Args:
            subscriber_id: The name of the subscriber.

        Returns:
            The position after its last committed record, or None if it has never committed.
        """
        found = await self._position(checked_subscriber_id(subscriber_id), unset=None)
        return None if found is None else found.following()

    async def commit(self, subscriber_id: str, position: Dlsn) -> None:
        """Store the progress of a subscriber; see `LogNamespace.commit`.

        Args:
            subscriber_id: The name of the subscriber.
            position: The `dlsn` of the last record that was processed, or a reader's `position`.
        """
        self._store.require_writable()
        if isinstance(position, ReaderPosition):
            position = position._replace(slot=position.slot - 1)
        path, data = self._paths.subscriber(checked_subscriber_id(subscriber_id)), dlsn.encode(position)
        tree = self._store.tree
        try:
            await self._store.call(partial(tree.set, path, data, ANY_VERSION))
        except NoNodeError:
            if not await self._store.exists(self._name):
                raise no_stream_error(self._name) from None
            with suppress(NodeExistsError):
                await self._store.call(partial(tree.create, self._paths.subscribers))
            try:
                await self._store.call(partial(tree.create, path, data))
            except NodeExistsError:
                await self._store.call(partial(tree.set, path, data, ANY_VERSION))

    async def forget(self, subscriber_id: str) -> None:
        """Delete a subscriber, so that it no longer holds back retention.

        Args:
            subscriber_id: The name of the subscriber.

        Raises:
            NotFoundError: The subscriber does not exist.
        """
        self._store.require_writable()
        path = self._paths.subscriber(checked_subscriber_id(subscriber_id))
        if await self._store.call(partial(self._store.tree.exists, path)) is None:
            raise NotFoundError(f"stream {self._name} has no subscriber {subscriber_id}")
        await self._delete_below(path)

    # -- deletion ------------------------------------------------------------------------------------

    async def delete(self, lock: WriterLock) -> None:
        """Delete the stream with all its records, but not the streams that are nested below its name.

        Applications call `LogNamespace.delete` instead.

        Args:
            lock: The stream's lock, which this method acquires.

        Raises:
            ConflictError: The stream has a writer.
            NotFoundError: The stream does not exist.
        """
        await lock.acquire(0)
        known = await self._store.versions(self._name)
        known = await self._store.commit(self._name, transactions.claim(self._paths, known))
        nodes = await self._store.nodes(self._name)
        await self._delete_segments(sorted(nodes, key=lambda node: node.segment.number))
        if known.allocation.value is not None:
            await self._delete_ledger(known.allocation.value)
        await self._delete_below(self._paths.subscribers)
        await self._delete_home()
        with suppress(NotEmptyError, NoNodeError):
            await self._store.call(partial(self._store.tree.delete, self._paths.root, ANY_VERSION))

    async def _delete_home(self) -> None:
        """Delete the stream's nodes atomically, since a partial stream could be neither used nor deleted."""
        tree, home = self._store.tree, self._paths.home
        while await self._store.call(partial(tree.exists, home)) is not None:
            ops = [DeleteOp(path) for level in await self._deepest_first(home) for path in level]
            with suppress(NotEmptyError, NoNodeError):  # a writer joined or left the lock queue
                await self._store.call(partial(tree.multi, ops))

    async def _deepest_first(self, path: str) -> list[list[str]]:
        """Return the paths on each level of a subtree."""
        levels, level = [], [path]
        while level:
            levels.append(level)
            listed = zip(level, await self._store.list_children(level), strict=True)
            level = [f"{parent}/{name}" for parent, names in listed for name in names]
        return levels[::-1]

    async def _delete_below(self, path: str) -> None:
        async def delete(each: str) -> None:
            await self._store.call(partial(self._store.tree.delete_if_exists, each))

        for level in await self._deepest_first(path):
            await for_each(delete, level, ITEMS_AT_ONCE, finish_started=True)


def checked_subscriber_id(subscriber_id: str) -> str:
    """Return `subscriber_id`. Raises BadInputError if it is not a valid node name."""
    if (
        not subscriber_id
        or "/" in subscriber_id
        or subscriber_id in (".", "..")
        or not subscriber_id.isprintable()
    ):
        raise BadInputError(
            f"{subscriber_id!r} is not a valid subscriber name: use printable text without slashes"
        )
    return subscriber_id

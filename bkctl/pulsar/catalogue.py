"""Reads the topics, cursors and schemas of running Pulsar clusters from their metadata stores.

Nodes are read individually, so a listing is not an atomic snapshot. It either contains every topic, cursor
and schema that existed for its whole duration, or reports what it lacks.

The layout of a scalable topic, below /topics, references no ledgers and is not read. Each of its segments
counts as a topic.
"""

import asyncio
import heapq
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from functools import partial
from itertools import batched
from typing import NamedTuple, Self

from bkctl.errors import CorruptDataError, MetadataLostError, NotFoundError, RefusedError
from bkctl.formats.pulsar_migration import decode_flag
from bkctl.metadata.api import MetadataTree, Node
from bkctl.pulsar import topic_names, unknown_metadata
from bkctl.pulsar.bundles import bundle_of, decode_boundaries, decode_broker
from bkctl.pulsar.managed_ledgers import (
    Cursor,
    ManagedLedger,
    SchemaVersion,
    decode_cursor,
    decode_managed_ledger,
    decode_schemas,
)
from bkctl.pulsar.metadata_roots import MetadataRoot
from bkctl.pulsar.retention import Retention, decode_retention
from bkctl.pulsar.unknown_metadata import Decoder, UnknownHandler, UnknownMetadataError, decode_known
from bkctl.runtime.tasks import ConcurrentMap, map_concurrently, together

_TOPICS = "managed-ledgers"
_SCHEMAS = "schemas"
_POLICIES = "admin/policies"
_LOCAL_POLICIES = "admin/local-policies"
_CLUSTERS = "admin/clusters"  # all geo-replicating clusters, including remote ones
_NO_CLUSTER = "global"  # a pseudo-cluster that stands for all clusters
_MIGRATION = "pulsar/migration-coordinator/migration"  # the flag of a metadata migration
_PARENT_DEPTH_MAX = 4  # of the parents of managed ledgers, below _TOPICS
_READS_AT_ONCE = 128
_BATCH_BYTES = 128 << 10  # about 1 KiB for a topic with its cursors


Unreadable = CorruptDataError | UnknownMetadataError
"""The error that a listing yields in place of a topic or schema."""


class Topic(NamedTuple):
    """A topic with its managed ledger and cursors.

    Attributes:
        cursors: the subscriptions and the broker's internal cursors, by name.
        created_ms: the creation time on the metadata store's clock.
    """

    name: str
    ledger: ManagedLedger
    cursors: Mapping[str, Cursor]
    created_ms: int


class Catalogue:
    """A view of all Pulsar clusters in one or more metadata stores, since several may share the bookies.

    Methods raise MetadataStoreError, CorruptDataError with the path of the corrupt node, or whatever the
    handler of unknown metadata raises.
    """

    def __init__(
        self, roots: Mapping[MetadataRoot, int], lists: Sequence[MetadataRoot], on_unknown: UnknownHandler
    ) -> None:
        """Create a catalogue. Callers normally use `find`.

        Args:
            roots: the root of each cluster that has topics, with the creation time of its topic tree.
            lists: the roots under which Pulsar lists its clusters.
            on_unknown: is called for each node with unknown fields, because they might reference ledgers.
        """
        self._roots = roots
        self._lists = lists
        self._on_unknown = on_unknown

    @classmethod
    async def find(cls, tree: MetadataTree, ledgers_root: str, *, complete: bool = False) -> Self:
        """Discover the Pulsar clusters in one store. Raises NotFoundError if there are none.

        With `complete`, unknown fields are errors; otherwise they are ignored.
        """
        roots = await MetadataRoot.all(tree, ledgers_root, complete=complete)
        created = {}
        for node in (_TOPICS, _CLUSTERS):
            stats = await asyncio.gather(*(root.exists(node) for root in roots))
            created[node] = {
                p: stat.ctime_ms for p, stat in zip(roots, stats, strict=True) if stat is not None
            }
        if tree.is_flat and not created[_TOPICS]:
            await _require_no_topics(roots[0])
        if not any(created.values()):
            raise NotFoundError(f"no Pulsar broker keeps topics in this metadata store: it has no /{_TOPICS}")
        on_unknown = unknown_metadata.reject if complete else unknown_metadata.ignore
        return cls(created[_TOPICS], [*created[_CLUSTERS]], on_unknown)

    def with_handler(self, on_unknown: UnknownHandler) -> Self:
        """Return a view of the same clusters that reports unknown fields to `on_unknown`."""
        return type(self)(self._roots, self._lists, on_unknown)

    def merge(self, other: Self) -> Self:
        """Return a catalogue of the clusters of both catalogues, which may refer to the same store."""
        known = {*self._roots.values()}
        more = {root: created_ms for root, created_ms in other._roots.items() if created_ms not in known}
        return type(self)({**self._roots, **more}, [*self._lists, *other._lists], self._on_unknown)

    async def require_no_migration(self) -> None:
        """Raise RefusedError if a cluster's metadata is being migrated or has been migrated elsewhere."""
        for root in self._roots:
            flag = await root.get(_MIGRATION)
            if flag is not None and not decode_flag(flag.data, _MIGRATION).writable:
                raise RefusedError(
                    f"Pulsar is migrating its metadata to another store; see {root.path}/{_MIGRATION}"
                )

    async def require_all_clusters(self, exists: Callable[[int], Awaitable[bool]]) -> None:
        """Raise RefusedError if Pulsar lists more clusters than this catalogue has topics for.

        `exists` returns whether a ledger exists in the BookKeeper cluster.
        """
        known = {name for root in self._lists for name in await root.children(_CLUSTERS)} - {_NO_CLUSTER}
        counted = [*self._roots] if len(known) <= 1 else await self._distinct_clusters(exists)
        if known and len(known) <= len(counted):
            return
        clusters = (
            f"Pulsar has the clusters {', '.join(sorted(known))}, but only {len(counted)} of them can be seen"
            f" ({', '.join(f'{root.path}/{_TOPICS}' for root in counted) or 'no topic has ledgers here'})"
        )
        raise RefusedError(
            f"{clusters if known else 'Pulsar keeps the list of its clusters elsewhere'}: if others use "
            "these bookies, specify their metadata stores with --also, or they would lose ledgers; if none "
            "does, add --no-others"
        )

    async def _distinct_clusters(self, exists: Callable[[int], Awaitable[bool]]) -> list[MetadataRoot]:
        """Return the roots that evidently belong to different clusters on these bookies.

        A root does not record its cluster's name. It counts as a leftover if none of its ledgers exists, and
        as a copy if it shares a ledger with another root.
        """
        found: list[MetadataRoot] = []
        seen: set[int] = set()
        for root, created_ms in self._roots.items():
            referenced = {
                ledger.ledger_id
                async for topics in Catalogue({root: created_ms}, (), self._on_unknown).topics()
                for topic in topics
                if isinstance(topic, Topic)
                for ledger in topic.ledger.ledgers
            }
            if seen.isdisjoint(referenced):
                newest = heapq.nlargest(_READS_AT_ONCE, referenced)
                if any(await map_concurrently(exists, newest, _READS_AT_ONCE)):
                    found.append(root)
            seen |= referenced
        return found

    @property
    def paths(self) -> list[str]:
        """The paths below which topics are read."""
        return [f"{root.path}/{_TOPICS}" for root in self._roots]

    @property
    def trees(self) -> list[MetadataTree]:
        """The stores from which topics are read."""
        return [root.tree for root in self._roots]

    async def has(self, topic: str) -> bool:
        """Return whether any cluster has the topic, or a partition or segment of it."""
        return bool(await self.named(topic) or await self.segments(topic) or await self._partitions(topic))

    async def topics(self, namespace: str | None = None) -> AsyncIterator[list[Topic | Unreadable]]:
        """Yield all topics, or those of one namespace, in batches.

        A corrupt topic, or a node of an unknown kind, is yielded as its error. Raises NotFoundError if the
        given namespace has no topics.
        """
        exists_somewhere = False
        for root, created_ms in self._roots.items():
            await root.tree.sync("/")
            start = _TOPICS if namespace is None else f"{_TOPICS}/{namespace}"
            walk = await root.for_walk(start)
            parents, unknown = await _topic_parents(walk, start)
            exists_somewhere |= bool(parents or unknown)
            if unknown:
                yield [_unknown_node(root, path) for path in unknown]
            for parent_paths in batched(parents, _READS_AT_ONCE):
                read = partial(self._topic_or_error, walk)
                async with _in_batches(root.tree, read, await walk.below(parent_paths)) as batches:
                    async for found in batches:
                        yield [topic for _, topic in found if topic is not None]
            top = await root.exists(_TOPICS)
            if top is None or top.ctime_ms != created_ms:
                raise MetadataLostError(f"{root.path}/{_TOPICS} was replaced during the scan")
        if namespace is not None and not exists_somewhere:
            raise NotFoundError(f"no topic has ledgers in namespace '{namespace}'")

    async def named(self, name: str) -> list[Topic]:
        """Return the topic or segment with this full name from each cluster that has it."""
        managed_ledger = topic_names.managed_ledger(name)
        if managed_ledger is None:
            return []
        found = [await self._topic(root, f"{_TOPICS}/{managed_ledger}", name) for root in self._roots]
        return [topic for topic in found if topic is not None]

    async def parts(self, name: str) -> list[str]:
        """Return the names under which a topic may have ledgers: its own, its partitions and its segments.

        A migration to a scalable topic keeps the old topic or its partitions as the first segments, so the
        persistent and the scalable topic of one name have the same parts.
        """
        own = topic_names.as_persistent(name) or name
        return [own, *await self._partitions(own), *await self.segments(name)]

    async def segments(self, name: str) -> list[str]:
        """Return the segments of the scalable topic with this name, oldest first."""
        parent = topic_names.segments_parent(name)
        if parent is None:
            return []
        found = []
        for root in self._roots:
            for path in await root.below([f"{_TOPICS}/{parent}"]):
                if (segment := _topic_at(path)) is None:
                    self._on_unknown(_describe_node(root, path))
                elif topic_names.is_segment(segment):  # not a legacy topic in a namespace named "segment"
                    found.append(segment)
        return sorted({*found}, key=lambda segment: int(segment.rpartition("-")[2]))

    async def _partitions(self, name: str) -> list[str]:
        """Return the names of the topic's partitions that have a managed ledger."""
        managed_ledger = topic_names.managed_ledger(name)
        if managed_ledger is None or topic_names.is_segment(name):
            return []
        parent, _, local = managed_ledger.rpartition("/")
        names = {n for root in self._roots for n in await root.children(f"{_TOPICS}/{parent}")}
        found = [topic_names.of_managed_ledger(f"{parent}/{n}") for n in names if n.startswith(local)]
        own = [each for each in found if each and each != name == topic_names.without_partition(each)]
        return sorted(own, key=lambda topic: (len(topic), topic))

    async def retention(self, topic: str) -> Retention | None:
        """Return the retention policy of the topic's namespace, or None if it has none in these stores."""
        return await self._first(decode_retention, f"{_POLICIES}/{topic_names.namespace(topic)}")

    async def broker(self, topic: str) -> str | None:
        """Return the broker that serves the topic.

        The result is None if the topic is unassigned, or if Pulsar keeps its assignments in a system topic.
        """
        namespace = topic_names.namespace(topic)
        boundaries = await self._first(decode_boundaries, f"{_LOCAL_POLICIES}/{namespace}")
        bundle = None if boundaries is None else bundle_of(topic, boundaries)
        return None if bundle is None else await self._first(decode_broker, f"namespace/{namespace}/{bundle}")

    async def schemas(self, topic: str) -> list[SchemaVersion]:
        """Return the versions of a topic's schema."""
        path = f"{_SCHEMAS}/{topic_names.schema_id(topic)}"
        nodes = [(root, await root.get(path)) for root in self._roots]
        return [
            found for root, node in nodes if node is not None for found in self._versions(root, path, node)
        ]

    async def all_schemas(self) -> AsyncIterator[tuple[str | None, list[SchemaVersion]] | Unreadable]:
        """Yield the versions of each schema with its topic, which is None for an unknown kind of name."""
        for root in self._roots:
            walk, waiting = await root.for_walk(_SCHEMAS), [_SCHEMAS]
            while waiting:
                parents = []
                async with _in_batches(root.tree, walk.get, waiting) as batches:
                    async for path, node in (each async for batch in batches for each in batch):
                        if node is None or node.stat.child_count:
                            parents.append(path)
                        if node is None:
                            continue
                        try:
                            versions = self._versions(root, path, node)
                        except (CorruptDataError, UnknownMetadataError) as error:
                            yield error
                            continue
                        if versions:
                            yield topic_names.of_schema(path.removeprefix(f"{_SCHEMAS}/")), versions
                waiting = await walk.below(parents)

    async def _first[T](self, decode: Callable[[bytes], T | None], path: str) -> T | None:
        """Decode the node at `path` from the first cluster that has it."""
        for root in (*self._roots, *self._lists):  # policies are stored beside the cluster list
            node = await root.get(path)
            if node is not None:
                try:
                    return decode(node.data)
                except CorruptDataError as error:
                    raise CorruptDataError(f"{root.path}/{path}: {error}") from error
        return None

    async def _topic_or_error(self, root: MetadataRoot, path: str) -> Topic | Unreadable | None:
        name = _topic_at(path)
        if name is None:
            return _unknown_node(root, path)
        try:
            return await self._topic(root, path, name)
        except (CorruptDataError, UnknownMetadataError) as error:
            return error

    async def _topic(self, root: MetadataRoot, path: str, name: str) -> Topic | None:
        node = await root.get(path)
        if node is None:
            return None
        ledger = self._decoded(decode_managed_ledger, root, path, node)
        paths = await root.below([path]) if node.stat.child_count else []  # nonzero if the store cannot count
        cursors = {
            topic_names.decode_name(each.rpartition("/")[2]): self._decoded(decode_cursor, root, each, found)
            for each, found in zip(paths, await asyncio.gather(*map(root.get, paths)), strict=True)
            if found is not None
        }
        return Topic(name, ledger, cursors, node.stat.ctime_ms)

    def _versions(self, root: MetadataRoot, path: str, node: Node) -> list[SchemaVersion]:
        return self._decoded(decode_schemas, root, path, node) if node.data else []

    def _decoded[T](self, decode: Decoder[T], root: MetadataRoot, path: str, node: Node) -> T:
        return decode_known(decode, node.data, f"{root.path}/{path}", self._on_unknown)


def _in_batches[T](
    tree: MetadataTree, read: Callable[[str], Awaitable[T]], paths: list[str]
) -> ConcurrentMap[Sequence[str], list[tuple[str, T]]]:
    """Return the map that reads the paths, with as many batches in flight as the session's window holds."""

    async def read_batch(batch: Sequence[str]) -> list[tuple[str, T]]:
        return list(zip(batch, await together(*map(read, batch)), strict=True))

    def at_once() -> int:
        return max(1, tree.pace.window_bytes // _BATCH_BYTES)

    return ConcurrentMap(read_batch, batched(paths, _READS_AT_ONCE), at_once)


async def _require_no_topics(root: MetadataRoot) -> None:
    """Raise RefusedError if a flat store has topics although their top node is missing."""
    walk = await root.for_walk(_TOPICS)
    if await walk.children(_TOPICS):
        raise RefusedError(
            f"this metadata store has topics but lacks their parent /{_TOPICS}, so a replacement of the "
            "topics could not be detected; create that key with an empty value"
        )


async def _topic_parents(root: MetadataRoot, start: str) -> tuple[list[str], list[str]]:
    """Return the nodes whose children are managed ledgers, and the nodes of an unknown kind above them.

    Pulsar keeps no value in the nodes above its managed ledgers, so one with a value is unknown.
    """
    parents: list[str] = []
    unknown: list[str] = []
    level = await root.below([start])
    while level:
        inner: list[str] = []
        for path, node in zip(level, await map_concurrently(root.get, level, _READS_AT_ONCE), strict=True):
            has_value = node is not None and bool(node.data)
            is_parent = topic_names.is_parent(path.removeprefix(f"{_TOPICS}/"))
            if has_value or (not is_parent and path.count("/") >= _PARENT_DEPTH_MAX):
                unknown.append(path)
            else:
                (parents if is_parent else inner).append(path)
        level = await root.below(inner)
    return sorted(parents), unknown


def _topic_at(path: str) -> str | None:
    return topic_names.of_managed_ledger(path.removeprefix(f"{_TOPICS}/"))


def _describe_node(root: MetadataRoot, path: str) -> str:
    return f"{root.path}/{path} is not a known Pulsar node"


def _unknown_node(root: MetadataRoot, path: str) -> UnknownMetadataError:
    return UnknownMetadataError(_describe_node(root, path))

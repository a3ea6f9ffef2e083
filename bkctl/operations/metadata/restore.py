"""Restores a backup of metadata: all of it into an empty store, or parts of it into a running cluster.

The cluster kept running after the backup, so a full restore differs from the backup in these ways:

- Ledgers and stream counters get higher versions, and open ledgers are IN_RECOVERY, so that no client of the
  old store can write them.
- The times of the auditor's periodic checks are left out. Replicas may have moved, and the first auditor then
  checks all ledgers at once.
- Namespaces are bound to the new location of the cluster.
"""

import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import groupby

from bkctl.client.bookkeeper import BookKeeper
from bkctl.errors import BadInputError, BadVersionError, ConflictError, NodeExistsError, NotFoundError
from bkctl.formats import service_uri
from bkctl.formats.ledger_id import HOB_PREFIX, high_order_bits
from bkctl.formats.ledger_path import check_creatable, ledger_path
from bkctl.formats.log_binding import check_path, encode_binding
from bkctl.formats.log_segment import Truncation
from bkctl.formats.metadata_backup import STREAMS, StoredNode, in_namespace, order
from bkctl.formats.service_uri import Driver, ServiceUri
from bkctl.formats.underreplication import Check
from bkctl.inspection.survey_batch import survey_batch
from bkctl.metadata.api import ITEMS_AT_ONCE, MetadataTree, Node
from bkctl.metadata.cluster import require_no_live_bookies, require_no_remains
from bkctl.metadata.copying import compare_nodes, estimate_issued_ids, put_node
from bkctl.metadata.generations import Generations, mark_restored
from bkctl.metadata.recreation import VERSION_MARGIN, create_at_version, record_full_restore, versions_path
from bkctl.metadata.tree_walk import walk_nodes
from bkctl.operations.metadata.backup import BackupSource, SegmentCheck
from bkctl.operations.metadata.changes import NodeState
from bkctl.operations.metadata.nodes import NodeSubject, classify_node, stream_home_of
from bkctl.operations.metadata.recording import without_undo
from bkctl.operations.metadata.steps import (
    RestoreStep,
    StepLog,
    add_stream_owners,
    fence_saved_metadata,
    read_current_node,
    read_current_nodes,
    restore_node,
    try_decode_ledger,
)
from bkctl.operations.metadata.streams import data_of, namespace_of, restore_stream_nodes, write_stream
from bkctl.operations.progress import ProgressCallback, report_step
from bkctl.runtime.tasks import ConcurrentMap, together
from bkctl.streams.binding import is_in_same_store
from bkctl.streams.discovery import binding_in, read_stream
from bkctl.streams.owners import owners_in, segments_in, stream_at
from bkctl.streams.store import require_transactions
from bkctl.types import LedgerId

# Each step of a version is one operation of the store, so a large restore uses smaller margins.
_MARGIN_OPS = 250_000
_CLOSED_MARGIN_MIN, _UNCLOSED_MARGIN_MIN = 8, 32
_DIFFERS = "it exists and differs"

_Group = tuple[str | None, list[StoredNode]]


@dataclass(slots=True)
class BackupContents:
    """Summarizes a backup.

    Attributes:
        ids: The node that generates ledger ids.
        kinds: The number of nodes of each kind.
        unclosed: The number of ledgers that were not closed.
        highest_version: The highest version of any ledger.
        problems: A description of each segment whose ledger is missing.
        replaced_streams: The number of streams in the store that differ; `count_missing_nodes` counts them.
    """

    ids: StoredNode
    kinds: Counter[str] = field(default_factory=Counter)
    streams: int = 0
    unclosed: int = 0
    highest_version: int = 0
    problems: list[str] = field(default_factory=list)
    replaced_streams: int = 0

    def margin(self, *, closed: bool) -> int:
        """Return how much higher than in the backup the version of a restored ledger is."""
        count = self.kinds["ledger"] - self.unclosed if closed else self.unclosed
        least = _CLOSED_MARGIN_MIN if closed else _UNCLOSED_MARGIN_MIN
        return max(least, min(VERSION_MARGIN, _MARGIN_OPS // max(count, 1)))


async def scan_backup(backup: BackupSource) -> BackupContents:
    """Read the whole backup, which also verifies it. Raises CorruptDataError."""
    head, segments = backup.head, SegmentCheck(backup.head)
    contents = BackupContents(StoredNode(f"{head.root}/idgen", b"", children_made=0))
    async for node in backup.nodes():
        subject = classify_node(head.root, head.manager, node.path)
        contents.kinds[subject.kind] += 1
        contents.streams += node.path == stream_home_of(head.root, node.path)
        if subject.kind == "ledger":
            contents.unclosed += _is_unclosed(node.data)
            contents.highest_version = max(contents.highest_version, node.version)
        if problem := segments.problem(subject, node):
            contents.problems.append(problem)
        if node.children_made is not None:  # the last such node generates new ids
            contents.ids = node
    return contents


def _is_unclosed(data: bytes) -> bool:
    metadata = try_decode_ledger(data)
    return metadata is not None and not metadata.closed


def with_streams_under(backup: BackupSource, path: str) -> BackupSource:
    """Return the backup with its namespaces below `path`, for a store that has others in their place."""
    path, root = check_path(path), backup.head.root
    if not in_namespace(root, path):
        raise BadInputError(f"{path} cannot hold streams; choose a path outside of {root}")

    async def nodes() -> AsyncIterator[StoredNode]:
        async for node in backup.nodes():
            if not in_namespace(root, node.path):
                yield node
            elif node.path.endswith("/.subnamespaces") and node.data:  # it holds the path of the newest one
                yield node._replace(path=path + node.path, data=path.encode() + node.data)
            else:
                yield node._replace(path=path + node.path)

    namespaces = backup.head.namespaces and tuple(path + each for each in backup.head.namespaces)
    return BackupSource(backup.head._replace(namespaces=namespaces), nodes)


# -- all of a backup -----------------------------------------------------------------------------------


async def count_missing_nodes(
    tree: MetadataTree, uri: ServiceUri, backup: BackupSource, contents: BackupContents
) -> int:
    """Check that the backup can be restored at `uri`, and count the nodes that the store lacks.

    Raises RefusedError if bookies are running, ConflictError if the cluster is not empty.
    """
    root, manager = uri.root, backup.head.manager
    missing = await _count_missing_in_namespaces(tree, uri, backup, contents)
    if await tree.exists(root) is None:
        await require_no_remains(tree, root, "", ConflictError)
        return contents.kinds.total()
    await require_no_live_bookies(tree, root)
    saved = (node async for node in backup.nodes_at(root) if not in_namespace(root, node.path))
    async for path, before, after in compare_nodes(root, saved, walk_nodes(tree, root, manager)):
        kind = classify_node(root, manager, path).kind
        if before is None:
            if kind in ("ledger", "cookie"):
                raise ConflictError(
                    f"the cluster at {root} is not empty: {path} is not in the backup; restore a part "
                    "of it with --only or --ledger"
                )
        elif kind == "check" or (after is not None and path.startswith(versions_path(root))):
            continue
        elif after is None or not _is_restored(kind, before.data, after.data):
            if after is not None and after.data and kind != "instance_id":
                raise ConflictError(f"the cluster at {root} is not empty: {path} differs from the backup")
            missing += 1
    return missing


def _is_restored(kind: str, saved: bytes, found: bytes) -> bool:
    return found == saved or (kind == "ledger" and found == fence_saved_metadata(saved))


def require_namespaces_outside(backup: BackupSource, root: str) -> None:
    """Raise BadInputError if a stream namespace of the backup would be inside a cluster at `root`."""
    for namespace in backup.head.namespaces or ():
        if not in_namespace(root, namespace):
            raise BadInputError(f"the namespace {namespace} would be inside the cluster; choose another root")


async def _count_missing_in_namespaces(
    tree: MetadataTree, uri: ServiceUri, backup: BackupSource, contents: BackupContents
) -> int:
    contents.replaced_streams = 0
    if not backup.head.namespaces:
        return 0
    require_transactions(tree)
    require_namespaces_outside(backup, uri.root)

    async def count(group: _Group) -> int:
        home, nodes = group
        if home is not None:
            current = await read_stream(tree, home)
            if not _stream_differs(home, current, nodes):
                return 0
            contents.replaced_streams += f"{home}/version" in current
            return len(nodes)
        found = await tree.get_if_exists((node := nodes[0]).path)
        if found is None or (node.data and not found.data):
            return 1
        if _bindings_conflict(node.data, found.data, uri):
            raise ConflictError(
                f"{node.path} is in use by another cluster or application; restore the streams elsewhere "
                "with --streams-under PATH"
            )
        return 0

    groups = (
        (home, nodes)
        async for home, nodes in _group_by_stream(backup, uri.root)
        if home is not None or in_namespace(uri.root, nodes[0].path)
    )
    async with ConcurrentMap(count, groups, ITEMS_AT_ONCE) as counts:
        return sum([each async for each in counts])


async def _group_by_stream(backup: BackupSource, root: str) -> AsyncIterator[_Group]:
    """Yield each stream with the nodes below its home, and every other node by itself with None."""
    home, group = None, list[StoredNode]()
    async for node in backup.nodes_at(root):
        found = stream_home_of(root, node.path)
        if home is not None and found != home:
            yield home, group
            group = []
        home = found
        if home is None:
            yield None, [node]
        elif node.path != home:
            group.append(node)
    if home is not None:
        yield home, group


def _stream_differs(home: str, current: Mapping[str, Node], saved: Collection[StoredNode]) -> bool:
    """Return whether the stream is missing, or has other segments or counters. Subscribers are ignored."""
    then, now = (
        {path: data for path, data in nodes.items() if not path.startswith(f"{home}/subscribers")}
        for nodes in ({node.path: node.data for node in saved}, data_of(current))
    )
    return then != now


def _rebind(node: StoredNode, backup: BackupSource, uri: ServiceUri) -> StoredNode:
    """Give a binding the servers of `uri`, if the backup is of other ones. Other nodes are unchanged."""
    binding, here = binding_in(node.data), _servers(uri)
    if binding is None:
        return node
    with suppress(BadInputError):
        if set(_servers(service_uri.parse(backup.head.metadata_uri)).split(",")) == set(here.split(",")):
            return node
    return node._replace(data=encode_binding(binding.with_servers(here)))


def _bindings_conflict(saved: bytes, found: bytes, uri: ServiceUri) -> bool:
    """Return whether one of two nodes is a binding, and the other is not that binding by any address."""
    before, now = binding_in(saved), binding_in(found)
    if before is None or now is None or before == now:
        return before != now
    return not is_in_same_store(now, uri) or before.with_servers("") != now.with_servers("")


def _servers(uri: ServiceUri) -> str:
    return uri.servers if uri.driver is Driver.ZOOKEEPER else uri.driver.value


async def restore_all(
    tree: MetadataTree,
    uri: ServiceUri,
    backup: BackupSource,
    contents: BackupContents,
    progress: ProgressCallback | None = None,
) -> None:
    """Write the whole backup, after `count_missing_nodes` has accepted it. It can be repeated."""
    head, counter = backup.head, contents.ids.path.rpartition("/")[2]
    first = high_order_bits(counter) << 32 if counter.startswith(HOB_PREFIX) else 0
    end = estimate_issued_ids(first + (contents.ids.children_made or 0), head.taken, time.time())
    generations = Generations(tree, uri.root, head.manager)
    with report_step(progress, "ledger ids", 100) as update:
        await generations.skip_ledger_ids(end, update)
    with report_step(progress, "nodes", None) as update:
        await _write_nodes(tree, uri, backup, contents, lambda done: update(done, f"{done:,}"))
    if await generations.refusing_bookies():  # one that never starts again would keep blocking operations
        await generations.accept_older_store()


async def _write_nodes(
    tree: MetadataTree,
    uri: ServiceUri,
    backup: BackupSource,
    contents: BackupContents,
    progress: Callable[[int], None],
) -> None:
    root, head, done = uri.root, backup.head, 0
    await mark_restored(tree, root)
    await together(
        record_full_restore(tree, root, contents.highest_version + VERSION_MARGIN),
        *(tree.delete_if_exists(f"{root}/underreplication/{check}") for check in Check),
    )

    async def write(home: str | None, nodes: list[StoredNode]) -> None:
        if home is not None:
            current = await read_stream(tree, home)
            if _stream_differs(home, current, nodes):
                wanted, versions = {n.path: n.data for n in nodes}, {n.path: n.version for n in nodes}
                await write_stream(tree, root, home, current, wanted, versions)
            return
        node = nodes[0]
        kind = classify_node(root, head.manager, node.path).kind
        if kind == "ledger":
            await _write_ledger(tree, node, contents)
        elif kind == "instance_id":
            await _replace_instance_id(tree, node)
        elif in_namespace(root, node.path) or node.path.startswith(versions_path(root)):
            with suppress(NodeExistsError):  # what the store has there is at least as new
                await put_node(tree, _rebind(node, backup, uri))
        elif kind != "check":
            with without_undo(tree):  # an undo would remove only the settings of the restored cluster
                await put_node(tree, node)

    async def write_group(group: _Group) -> int:
        await write(*group)
        return len(group[1])

    async for stage in _stages(_group_by_stream(backup, root), root):
        async with ConcurrentMap(write_group, stage, ITEMS_AT_ONCE, ordered=False) as counts:
            async for count in counts:
                progress(done := done + count)


async def _stages(groups: AsyncIterator[_Group], root: str) -> AsyncIterator[AsyncIterator[_Group]]:
    """Split the groups where their rank rises. Each stage must be written before the next one starts."""
    group = await anext(groups, None)

    def rank_of(home: str | None, nodes: list[StoredNode]) -> int:
        return STREAMS if home is not None else order(root, nodes[0].path)[0]

    async def stage(rank: int) -> AsyncIterator[_Group]:
        nonlocal group
        while group is not None and rank_of(*group) <= rank:
            yield group
            group = await anext(groups, None)

    while group is not None:
        yield stage(rank_of(*group))


async def _write_ledger(tree: MetadataTree, node: StoredNode, contents: BackupContents) -> None:
    closed = not _is_unclosed(node.data)
    data = node.data if closed else fence_saved_metadata(node.data)
    try:
        await create_at_version(tree, node.path, data, node.version + contents.margin(closed=closed))
    except NodeExistsError:
        if (await tree.get(node.path)).data not in (data, node.data):
            raise NodeExistsError(
                f"{node.path} has other data than the backup, and was not changed"
            ) from None


async def _replace_instance_id(tree: MetadataTree, node: StoredNode) -> None:
    """Replace the id of an empty cluster, because the bookies' cookies have the one of the backup."""
    try:
        await tree.create(node.path, node.data)
    except NodeExistsError:
        found = await tree.get(node.path)
        if found.data != node.data:
            await tree.set(node.path, node.data, found.stat.version)


# -- parts of a backup ---------------------------------------------------------------------------------


class RestoreSelection:
    """Selects a part of a backup: all nodes of some kinds, single ledgers, and streams by name or by path."""

    def __init__(
        self, kinds: Collection[str] = (), ledgers: Collection[LedgerId] = (), streams: Collection[str] = ()
    ) -> None:
        self.kinds, self.streams, self._ledgers = kinds, streams, set(map(str, ledgers))

    def has(self, subject: NodeSubject) -> bool:
        return subject.kind in self.kinds or (subject.kind == "ledger" and subject.name in self._ledgers)


async def restore_part(
    client: BookKeeper,
    backup: BackupSource,
    wanted: RestoreSelection,
    *,
    apply: bool = True,
    progress: Callable[[int], None] = lambda done: None,
) -> list[RestoreStep]:
    """Restore the selected nodes that are missing. The backup must be of the client's cluster.

    Raises NotFoundError if the backup lacks a stream that is selected by name.
    """
    store, log = client.metadata, StepLog(progress)
    streams, outline = await _select_streams(backup, store.root, wanted)
    ledgers_of = {
        home: [segment.ledger_id for _, segment in segments_in({node.path: node.data for node in nodes})]
        for home, nodes in streams.items()
    }
    needed = {ledger_path(store.root, store.layout.manager, i) for ids in ledgers_of.values() for i in ids}
    ledgers: dict[str, StoredNode] = {}
    single: dict[str, tuple[NodeSubject, StoredNode]] = {}
    async for node in backup.nodes_at(store.root):  # nothing is written before the whole file is verified
        subject = classify_node(store.root, store.layout.manager, node.path)
        if node.path in needed:
            ledgers[node.path] = node
        if wanted.has(subject) and (node.data or subject.kind == "setting") and subject.kind != "stream":
            single[node.path] = subject, node

    async def restore_stream(home: str) -> list[RestoreStep]:
        above = [_rebind(outline[path], backup, store.uri) for path in outline if home.startswith(f"{path}/")]
        return await _restore_stream(client, home, above, streams[home], ledgers, apply=apply)

    async def restore_single(path: str) -> RestoreStep:
        subject, node = single[path]
        step = _plan_step(subject, node, await read_current_node(store, subject, path))
        return await restore_node(client, step, None, apply=apply) if step.wanted else step

    async with survey_batch(client):
        await log.add_streams(restore_stream, {home: len(ids) for home, ids in ledgers_of.items()})
        done = {step.path for step in log.steps}
        found = await read_current_nodes(
            store, {path: single[path][0] for path in single if path not in done}
        )
        compared = [_plan_step(*single[path], found.pop(path)) for path in list(found)]
        for _, stage in groupby(compared, lambda step: order(store.root, step.path)[0]):
            await log.add_nodes(restore_single, list(stage))
    return await add_stream_owners(store, log.steps)


async def _select_streams(
    backup: BackupSource, root: str, wanted: RestoreSelection
) -> tuple[dict[str, list[StoredNode]], dict[str, StoredNode]]:
    """Return the nodes of each selected stream by its home, and the nodes with data above the streams."""
    streams: dict[str, list[StoredNode]] = {}
    outline: dict[str, StoredNode] = {}
    unknown = set(wanted.streams)
    if backup.head.namespaces and (wanted.streams or "stream" in wanted.kinds):
        async for home, nodes in _group_by_stream(backup, root):
            if home is not None:
                names = {home.rpartition("/")[0], stream_at(home, backup.head.namespaces).stream}
                if "stream" in wanted.kinds or names.intersection(wanted.streams):
                    streams[home] = nodes
                    unknown -= names
            elif nodes[0].data and in_namespace(root, nodes[0].path):
                outline[nodes[0].path] = nodes[0]
    if unknown:
        raise NotFoundError(f"the backup has no stream {min(unknown)}")
    return streams, outline


def _plan_step(subject: NodeSubject, saved: StoredNode, node: Node | None) -> RestoreStep:
    step = RestoreStep(subject, saved.path, NodeState.DELETED, saved.data, version=saved.version)
    if node is not None:
        same = node.data == saved.data
        return (
            replace(step, now=NodeState.AS_BEFORE)
            if same
            else replace(step, now=NodeState.CHANGED_SINCE, obstacle=_DIFFERS)
        )
    if subject.kind == "ledger" and _is_unclosed(saved.data):
        return replace(
            step, obstacle="it was not closed when it was saved, so its end may be on other bookies"
        )
    return step


async def _restore_stream(
    client: BookKeeper,
    home: str,
    above: list[StoredNode],
    nodes: list[StoredNode],
    saved_ledgers: Mapping[str, StoredNode],
    *,
    apply: bool,
) -> list[RestoreStep]:
    """Restore a stream that is missing, with its missing ledgers. `above` includes its binding."""
    store, manager = client.metadata, client.metadata.layout.manager
    current = await read_stream(store.tree, home)
    namespaces = [node.path for node in above if binding_in(node.data)]
    owner, whole = stream_at(home, namespaces), NodeSubject("stream", home.rpartition("/")[0])
    if f"{home}/version" in current:  # its missing segments were truncated on purpose
        differs = _stream_differs(home, current, nodes)
        now, obstacle = (NodeState.CHANGED_SINCE, _DIFFERS) if differs else (NodeState.AS_BEFORE, None)
        return [RestoreStep(whole, home, now, b"", obstacle, stream=owner)]
    found_above = await store.tree.get_many([node.path for node in above])
    in_use = any(
        found and found.data
        for node, found in zip(above, found_above, strict=True)
        if node.path in namespaces
    )
    if in_use and await namespace_of(store.tree, store.root, home) is None:
        return [
            RestoreStep(
                whole,
                home,
                NodeState.DELETED,
                b"",
                "its namespace is not bound to this cluster",
                stream=owner,
            )
        ]
    data = {node.path: node.data for node in nodes}
    owners, ledgers = owners_in(home, data, namespaces), list[RestoreStep]()
    steps = {
        node.path: replace(
            _plan_step(classify_node(store.root, manager, node.path), node, current.get(node.path)),
            stream=owner,
        )
        for node in nodes
    }
    segments = [
        (segment_path, segment, ledger_path(store.root, manager, segment.ledger_id))
        for segment_path, segment in segments_in(data)
        if not segment.empty and segment.truncation is not Truncation.TRUNCATED
    ]
    subjects = {path: NodeSubject("ledger", str(segment.ledger_id)) for _, segment, path in segments}
    stored = await read_current_nodes(store, subjects)
    for segment_path, segment, path in segments:
        subject, found = subjects[path], stored[path]
        if path in saved_ledgers:
            ledgers.append(
                replace(_plan_step(subject, saved_ledgers[path], found), stream=owners[segment.ledger_id])
            )
        elif found is None:
            reason = f"its ledger {segment.ledger_id} is not in the backup"
            steps[segment_path] = replace(steps[segment_path], obstacle=reason, gone=True)
    for node in above if apply else ():
        with suppress(NodeExistsError, BadVersionError):  # the other streams of the namespace write it too
            await put_node(store.tree, node)
    return await restore_stream_nodes(client, home, current, list(steps.values()), ledgers, apply=apply)


# -- one ledger ----------------------------------------------------------------------------------------


async def import_ledger_metadata(
    client: BookKeeper, ledger_id: LedgerId, data: bytes, *, update: bool = False, apply: bool = True
) -> RestoreStep:
    """Restore a ledger from exported metadata. Raises ConflictError if it exists and `update` is not set."""
    store, subject = client.metadata, NodeSubject("ledger", str(ledger_id))
    check_creatable(store.layout.manager, ledger_id)
    path = ledger_path(store.root, store.layout.manager, ledger_id)
    node = await read_current_node(store, subject, path)
    if node is None:
        step = await restore_node(
            client,
            RestoreStep(subject, path, NodeState.DELETED, fence_saved_metadata(data)),
            None,
            apply=apply,
        )
    elif _is_restored("ledger", data, node.data):
        step = RestoreStep(subject, path, NodeState.AS_BEFORE, data)
    elif update:
        step = await restore_node(
            client, RestoreStep(subject, path, NodeState.CHANGED, data), node, apply=apply
        )
    else:
        raise ConflictError(f"ledger {ledger_id} exists; --update replaces its metadata")
    return (await add_stream_owners(store, [step]))[0]

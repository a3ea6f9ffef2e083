"""Reverts the changes that one run of a command recorded, with one step for each node."""

from collections.abc import Callable, Collection, Iterable
from dataclasses import replace
from functools import partial

from bkctl.client.bookkeeper import BookKeeper
from bkctl.inspection.survey_batch import survey_batch
from bkctl.metadata.api import ITEMS_AT_ONCE, Node
from bkctl.metadata.store import MetadataStore
from bkctl.operations.metadata.changes import NodeState, RecordedChange, compare_node
from bkctl.operations.metadata.nodes import NodeSubject, classify_node, stream_home_of
from bkctl.operations.metadata.steps import (
    CHANGED_SINCE,
    RestoreStep,
    StepLog,
    add_stream_owners,
    read_current_node,
    read_current_nodes,
    restore_node,
)
from bkctl.operations.metadata.streams import namespace_of, restore_stream_nodes
from bkctl.runtime.tasks import map_concurrently, together
from bkctl.streams.discovery import read_stream
from bkctl.streams.owners import StreamOwner, owners_in, stream_at
from bkctl.types import LedgerId


class _ChangeSet:
    """The changes of a run by path, and the streams that they belong to."""

    def __init__(self, store: MetadataStore, changes: Iterable[RecordedChange]) -> None:
        self._store = store
        self.changes: dict[str, list[RecordedChange]] = {}
        for change in changes:
            self.changes.setdefault(change.path, []).append(change)
        self.subjects = {path: classify_node(store.root, store.layout.manager, path) for path in self.changes}
        self.ledger_paths = {_ledger_id(s): path for path, s in self.subjects.items() if s.kind == "ledger"}
        self.streams: dict[str, list[str]] = {}  # the changed nodes of each stream
        self.ledgers_of: dict[str, list[str]] = {}  # the changed ledgers of its segments
        self.unbound: set[str] = set()  # streams whose namespace no longer belongs to this cluster
        self.owners: dict[str, StreamOwner] = {}
        for path, of_node in self.changes.items():
            is_new = any(change.created_ms is not None for change in of_node)  # a subscriber, removed alone
            if not is_new and (home := stream_home_of(store.root, path)):
                self.streams.setdefault(home, []).append(path)

    async def find_owners(self) -> None:
        find = partial(namespace_of, self._store.tree, self._store.root)
        found = await map_concurrently(find, self.streams, ITEMS_AT_ONCE)
        for (home, paths), namespace in zip(self.streams.items(), found, strict=True):
            if namespace is None:
                self.unbound.add(home)
            namespaces = [] if namespace is None else [namespace]
            owners = owners_in(home, {path: self.changes[path][0].data for path in paths}, namespaces)
            ledgers = {self.ledger_paths[i]: owner for i, owner in owners.items() if i in self.ledger_paths}
            self.owners |= dict.fromkeys(paths, stream_at(home, namespaces)) | ledgers
            self.ledgers_of[home] = [path for path, owner in ledgers.items() if owner.segment is not None]

    def step(self, path: str, node: Node | None) -> RestoreStep:
        """Compare a node with what the run left there."""
        subject, changes = self.subjects[path], self.changes[path]
        now, data = compare_node(changes, node)
        deletion = next((change for change in reversed(changes) if change.new_sha256 is None), changes[-1])
        if subject.kind == "ledger" and now is NodeState.DELETED:
            data = deletion.data  # a recovery before the deletion must not be reverted
        obstacle = CHANGED_SINCE if now is NodeState.CHANGED_SINCE else None
        owner = self.owners.get(path)
        return RestoreStep(
            subject, path, now, data, obstacle, version=deletion.version, recorded=True, stream=owner
        )

    async def read(self, path: str) -> tuple[RestoreStep, Node | None]:
        node = await read_current_node(self._store, self.subjects[path], path)
        return self.step(path, node), node

    async def compare(self, paths: Iterable[str]) -> list[RestoreStep]:
        nodes = await read_current_nodes(self._store, {path: self.subjects[path] for path in paths})
        return [self.step(path, nodes[path]) for path in nodes]


def _ledger_id(subject: NodeSubject) -> LedgerId:
    return LedgerId(int(subject.name))


async def compare_changes(store: MetadataStore, changes: Iterable[RecordedChange]) -> list[RestoreStep]:
    """Compare each node with what the run left there, without contacting bookies."""
    record = _ChangeSet(store, changes)
    await record.find_owners()
    return await add_stream_owners(store, await record.compare(record.changes))


async def undo(
    client: BookKeeper,
    changes: Iterable[RecordedChange],
    only: Collection[LedgerId] = (),
    *,
    apply: bool = True,
    progress: Callable[[int, int], None] = lambda done, total: None,
) -> list[RestoreStep]:
    """Revert the changes of one run, or with `apply` False only report what would be reverted.

    `only` limits it to these ledgers. `progress` receives the numbers of finished and of all nodes.
    """
    record = _ChangeSet(client.metadata, changes)
    await record.find_owners()
    if only:
        homes, single = [], [path for i, path in record.ledger_paths.items() if i in only]
    else:
        # This also leaves out a stream's allocated ledger: it has no entries, and no writer will use it.
        homes, single = list(record.streams), [path for path in record.changes if path not in record.owners]
    total = len(single) + sum(len(record.streams[home]) + len(record.ledgers_of[home]) for home in homes)

    subjects = (record.subjects[path] for path in single)
    rejoining = frozenset(subject.name for subject in subjects if subject.kind == "cookie")

    async def undo_node(path: str) -> RestoreStep:
        step, node = await record.read(path)
        step = replace(step, rejoining=rejoining)
        return await restore_node(client, step, node, apply=apply) if step.wanted else step

    log = StepLog(lambda done: progress(done, total))

    async def undo_all() -> None:
        async with survey_batch(client):
            await log.add_nodes(undo_node, compared)
            counts = {home: len(record.ledgers_of[home]) for home in homes}
            await log.add_streams(partial(_undo_stream, client, record, apply=apply), counts)

    compared = await record.compare(sorted(single, key=lambda path: path.count("/")))
    _, named = await together(undo_all(), add_stream_owners(client.metadata, compared))
    streams = {step.path: step.stream for step in named}
    return [replace(step, stream=streams.get(step.path, step.stream)) for step in log.steps]


async def _undo_stream(
    client: BookKeeper, record: _ChangeSet, home: str, *, apply: bool
) -> list[RestoreStep]:
    current = await read_stream(client.metadata.tree, home)
    nodes = [record.step(path, current.get(path)) for path in record.streams[home]]
    if home in record.unbound:
        nodes = [replace(step, obstacle="its namespace is not bound to this cluster") for step in nodes]
    ledgers = await record.compare(record.ledgers_of[home])
    return await restore_stream_nodes(client, home, current, nodes, ledgers, apply=apply)

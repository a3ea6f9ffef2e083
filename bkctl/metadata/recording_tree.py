"""A metadata tree wrapper that reports the previous state of each node that changes, for the undo log."""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import NamedTuple

from bkctl.errors import BadVersionError, NotEmptyError
from bkctl.formats import rack_map
from bkctl.formats.service_uri import DEFAULT_ROOT
from bkctl.metadata.api import (
    ANY_VERSION,
    ITEMS_AT_ONCE,
    UNKNOWN,
    CreateOp,
    MetadataTree,
    Node,
    Op,
    SetOp,
    Stat,
)
from bkctl.metadata.wrapped_tree import WrappedTree
from bkctl.runtime.tasks import ConcurrentMap, for_each

RECREATED = -1
_CREATED_MAX = 10_000  # limit on the created nodes that a tree remembers


class NodeChange(NamedTuple):
    """A pending change: the node at `path` has `data` at `version`, and receives `new` (None deletes it).

    A `version` of `RECREATED` means that one transaction deletes and recreates the node, which then has
    version 0.

    If `created_ms` is set, the node did not exist and has just been created. That time distinguishes it from
    a node that is created at the same path later.
    """

    path: str
    data: bytes
    version: int
    new: bytes | None
    created_ms: int | None = None


DELETION_PAUSE = "underreplication/bkctl/deletions-paused"
_SETTINGS = (
    "disableHealthCheck",
    DELETION_PAUSE,
    "underreplication/disable",
    "underreplication/lostBookieRecoveryDelay",
)
_STREAM = "/<default>/"  # a stream's writers require all nodes below this, even empty ones
# These numbers must only rise, so an undo must not revert them.
_MONOTONIC = ("/underreplication/bkctl/versions/", "/underreplication/bkctl/timeline/")

ChangeRecorder = Callable[[NodeChange], Awaitable[None]]


def is_setting(root: str, path: str) -> bool:
    """Return whether a node holds a setting of the cluster at `root`, or the position of a subscriber.

    Such a node is missing until its value is first set, so its creation is a change like the later ones.
    """
    return (
        path.removeprefix(f"{root}/") in _SETTINGS
        or path in rack_map.paths(root)
        or path.rpartition("/")[0].endswith(f"{_STREAM}subscribers")
    )


class RecordingTree(WrappedTree):
    """Wraps `tree`, and awaits `record` before each change. If `record` raises, nothing is changed.

    The creation of a setting is recorded afterwards, because it overwrites nothing, and only then is its time
    known. Other nodes that this tree created are not recorded. Neither are ephemeral nodes, or empty nodes
    whose existence has no meaning.
    """

    def __init__(self, tree: MetadataTree, record: ChangeRecorder, root: str = DEFAULT_ROOT) -> None:
        super().__init__(tree)
        self._record = record
        self._root = root
        self._created: dict[str, bytes] = {}  # the nodes that this tree created, with their data
        self._ephemeral: dict[str, int] = {}  # its ephemeral nodes instead, with their session
        self._just_read: dict[str, Node] = {}

    @contextmanager
    def just_read(self, path: str, node: Node) -> Iterator[None]:
        """Let the block's first change of `path` record `node`, instead of reading that again."""
        self._just_read[path] = node
        try:
            yield
        finally:
            self._just_read.pop(path, None)

    async def create(
        self,
        path: str,
        data: bytes = b"",
        *,
        ephemeral: bool = False,
        sequential: bool = False,
        parents: bool = False,
    ) -> str:
        session_id = self.session_id
        created = await super().create(
            path, data, ephemeral=ephemeral, sequential=sequential, parents=parents
        )
        if ephemeral:
            if len(self._ephemeral) < _CREATED_MAX:
                self._ephemeral[created] = session_id
        elif is_setting(self._root, created):
            await self._record_creation(created, data)
        elif len(self._created) < _CREATED_MAX:
            self._created[created] = data
        return created

    async def set(self, path: str, data: bytes, version: int) -> Stat:
        while True:
            found = await self._read_checked(path, version)
            await self._record_change(path, found, data)
            try:
                stat = await self._tree.set(path, data, found.stat.version)
            except BadVersionError:
                if version != ANY_VERSION:
                    raise
                continue
            if path in self._created:
                self._created[path] = data
            return stat

    async def delete(self, path: str, version: int) -> None:
        if self._ephemeral.pop(path, None) == self.session_id:
            return await self._tree.delete(path, version)
        while True:
            found = await self._read_checked(path, version)
            if found.stat.child_count not in (0, UNKNOWN):
                raise NotEmptyError(f"metadata node {path} has children")
            await self._record_change(path, found, None)
            try:
                return await self._tree.delete(path, found.stat.version)
            except BadVersionError:
                if version != ANY_VERSION:
                    raise

    async def multi(self, ops: Sequence[Op]) -> None:
        """Record the old data of each affected node, and run the transaction at the recorded versions."""
        creates = {op.path: op.data for op in ops if isinstance(op, CreateOp)}
        firsts: dict[str, int] = {}  # only the first operation on a node replaces its earlier data
        for place, op in enumerate(ops):
            firsts.setdefault(op.path, place)
        changes = {place: first for place in firsts.values() if not isinstance(first := ops[place], CreateOp)}
        pinned, nodes = list(ops), dict[int, Node]()

        async def read(place: int) -> None:
            nodes[place] = await self._read_checked(changes[place].path, changes[place].version)
            pinned[place] = changes[place]._replace(version=nodes[place].stat.version)

        async def record(place: int) -> None:
            if isinstance(op := changes[place], SetOp):
                await self._record_change(op.path, nodes[place], op.data)
            else:
                await self._record_change(
                    op.path, nodes[place], creates.get(op.path), anew=op.path in creates
                )

        if changes:
            async with ConcurrentMap(read, changes, ITEMS_AT_ONCE) as reads:
                async for _ in reads:  # in order, so that the error is that of the first operation
                    pass
            await for_each(record, changes, ITEMS_AT_ONCE, finish_started=True)
        await self._tree.multi(pinned)
        # A setting that is created together with other nodes, as in the restore of a stream, is part of them.
        if len(firsts) == 1 and all(node.stat.owner for node in nodes.values()):
            for path, data in creates.items():
                if is_setting(self._root, path):
                    await self._record_creation(path, data)

    async def _record_creation(self, path: str, data: bytes) -> None:
        stat = await self._tree.exists(path)
        if stat is not None and not stat.owner:
            await self._record(NodeChange(path, b"", RECREATED, data, stat.ctime_ms))

    async def _read_checked(self, path: str, version: int) -> Node:
        """Read a node and check its version. Raises NoNodeError or BadVersionError."""
        found = self._just_read.pop(path, None) or await self._tree.get(path)
        if version not in (ANY_VERSION, found.stat.version):
            raise BadVersionError(f"metadata node {path} has version {found.stat.version}, not {version}")
        return found

    async def _record_change(self, path: str, found: Node, new: bytes | None, *, anew: bool = False) -> None:
        is_meaningful = found.data or is_setting(self._root, path) or _STREAM in path
        if (
            is_meaningful
            and not any(part in path for part in _MONOTONIC)
            and found.data not in (new, self._created.get(path))
            and not found.stat.owner
        ):
            await self._record(NodeChange(path, found.data, RECREATED if anew else found.stat.version, new))

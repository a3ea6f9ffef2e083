"""Recreates a deleted node with a higher version than it ever had.

A new node has version 0, so a client that read the deleted node could win a compare-and-set against it. A
store raises a version only by one per write, so the node is created and then written many times in one
transaction. A flat store has no transactions, but can set the version directly.

The version of each recreated node is recorded below `ROOT/underreplication/bkctl`, so that applying an undo
record or a backup twice does not repeat a version:

    versions/ledgers/GROUP/ID       "HIGHEST CURRENT"; see `VersionHistory`
    versions/streams/QUOTED-PATH    the same, for the counters of a stream
    timeline/ledger-version         the highest version that a full restore gave to any ledger
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import NamedTuple
from urllib.parse import quote

from bkctl.errors import CorruptDataError, NodeExistsError, NoNodeError, UnsupportedByStoreError
from bkctl.metadata.api import ANY_VERSION, CreateOp, MetadataTree, Node, Op, SetOp
from bkctl.metadata.drivers.validation import REQUEST_BYTES_MAX, op_bytes
from bkctl.metadata.generations import timeline_path
from bkctl.runtime.tasks import together
from bkctl.types import LedgerId

VERSION_MARGIN = 256
"""The number of changes that a node may have had since its version was saved."""

_RECORDED_MARGIN = 16  # an undo record has the last version, unless its command crashed before it deleted
_LEDGERS_PER_PARENT = 10_000
_CREATE_ATTEMPTS = 4  # a concurrent deletion may prune the empty parents
_DIGITS_MAX = 10


class VersionHistory(NamedTuple):
    """The store's record of the earlier incarnations of a node.

    Attributes:
        path: the node that holds this record.
        note_version: the version of that node, or None if it does not exist yet.
        highest: the version at which the described node was last recreated.
        current: data that was saved at a lower version may be outdated.
    """

    path: str
    note_version: int | None = None
    highest: int = 0
    current: int = 0

    def next_version(self, saved: int, *, recorded: bool = False) -> int:
        """Choose the version for data that was saved at version `saved`, at its deletion if `recorded`."""
        exact = recorded and saved >= self.highest
        return max(saved, self.highest) + (_RECORDED_MARGIN if exact else VERSION_MARGIN)

    def note(self, highest: int, current: int) -> Op:
        """Return the operation that replaces the record.

        It fails if the record has changed since it was read.
        """
        data = b"%d %d" % (highest, current)
        if self.note_version is None:
            return CreateOp(self.path, data)
        return SetOp(self.path, data, self.note_version)


def versions_path(root: str) -> str:
    return f"{root}/underreplication/bkctl/versions"


async def ledger_history(tree: MetadataTree, root: str, ledger_id: LedgerId) -> VersionHistory:
    """Read the version history of a ledger's node. Raises CorruptDataError."""
    path = _ledger_note_path(root, ledger_id)
    note, restored = await tree.get_many([path, _restored_path(root)])
    history = _history(path, note)
    return history._replace(highest=max(history.highest, _history(_restored_path(root), restored).highest))


async def recreation_counts(tree: MetadataTree, root: str, ledger_ids: Sequence[LedgerId]) -> list[int]:
    """Return for each ledger a number that rises whenever its node is recreated."""
    notes = await tree.get_many([_ledger_note_path(root, ledger_id) for ledger_id in ledger_ids])
    return [0 if note is None else note.stat.version + 1 for note in notes]


def _ledger_note_path(root: str, ledger_id: LedgerId) -> str:
    return f"{versions_path(root)}/ledgers/{ledger_id // _LEDGERS_PER_PARENT}/{ledger_id}"


async def stream_history(tree: MetadataTree, root: str, stream_path: str) -> VersionHistory:
    """Read the version history of a stream's counters. Raises CorruptDataError."""
    path = f"{versions_path(root)}/streams/{quote(stream_path, safe='')}"
    return _history(path, (await tree.get_many([path]))[0])


async def record_full_restore(tree: MetadataTree, root: str, highest: int) -> None:
    """Record the highest version of all restored ledgers, which avoids a record for each of them."""
    path, data = _restored_path(root), b"%d 0" % highest
    try:
        await tree.create(path, data, parents=True)
    except NodeExistsError:
        if _history(path, await tree.get(path)).highest < highest:
            await tree.set(path, data, ANY_VERSION)


def _restored_path(root: str) -> str:
    return f"{timeline_path(root)}/ledger-version"


def _history(path: str, node: Node | None) -> VersionHistory:
    if node is None:
        return VersionHistory(path)
    numbers = node.data.split()
    if len(numbers) != 2 or not all(n.isdigit() and len(n) <= _DIGITS_MAX for n in numbers):
        raise CorruptDataError(f"{path} has {node.data[:40]!r} instead of two versions; delete that node")
    return VersionHistory(path, node.stat.version, *map(int, numbers))


async def create_at_version(
    tree: MetadataTree, path: str, data: bytes, version: int, history: VersionHistory | None = None
) -> int:
    """Create a node that has `data` only at `version`, and return that version. `history` is updated with it.

    One transaction reaches a version of about 8,000. A higher one takes several, and between them the node
    exists without data. Such a node, left by an interrupted call, is completed.

    Raises NodeExistsError if the node has data, BadVersionError if another client changes it meanwhile.
    """
    assert version > 0, version
    for attempt in range(1, _CREATE_ATTEMPTS + 1):
        try:
            await _write(tree, path, data, None, version, history)
            return version
        except NoNodeError:
            if attempt == _CREATE_ATTEMPTS:
                raise
            children = [path] if history is None else [path, history.path]
            await together(*(create_parent(tree, child) for child in children))
        except NodeExistsError:
            (found,) = await tree.get_many([path])
            if found is None or found.data:
                raise
            version = max(version, found.stat.version + 1)
            if history is not None:
                await create_parent(tree, history.path)
            await _write(tree, path, data, found.stat.version, version, history)
            break
    return version


async def _write(
    tree: MetadataTree,
    path: str,
    data: bytes,
    start: int | None,
    version: int,
    history: VersionHistory | None,
) -> None:
    notes = [] if history is None else [history.note(version, version)]
    if tree.is_flat:
        await _write_in_steps(tree, notes, path, data, start, version)
        return
    first: list[Op] = [CreateOp(path), *notes] if start is None else [*notes]
    last = [SetOp(path, data, version - 1)]
    await commit(tree, chain([first], version_bumps(path, b"", start or 0, version - 1), [last]))


async def _write_in_steps(
    tree: MetadataTree, notes: Sequence[Op], path: str, data: bytes, start: int | None, version: int
) -> None:
    """Reach the version while the node is empty, so that a failure never leaves data at a low version.

    A new node skips the low versions, at which the compare-and-set of a former writer would succeed.
    """
    if start is None:
        await create_parent(tree, path)
        await tree.multi([CreateOp(path, first_version=version - 1)])
    for op in notes:
        if isinstance(op, CreateOp):
            await tree.create(op.path, op.data, parents=True)
        else:
            await tree.multi([op])
    if start is not None:
        try:
            await tree.multi([SetOp(path, b"", start, new_version=version - 1)])
        except UnsupportedByStoreError:
            await tree.delete(path, start + 1)
            raise
    await tree.set(path, data, version - 1)


async def create_parent(tree: MetadataTree, path: str) -> None:
    await tree.create_if_missing(path.rpartition("/")[0])


def version_bumps(path: str, data: bytes, start: int, end: int) -> Iterator[list[Op]]:
    """Yield the writes that raise a node from version `start` to `end`, as groups for `commit`."""
    return ([SetOp(path, data, version)] for version in range(start, end))


async def commit(tree: MetadataTree, groups: Iterable[Sequence[Op]]) -> None:
    """Run the operations in order, in as few transactions as possible. A group is never split."""
    ops: list[Op] = []
    size = 0
    for group in groups:
        more = sum(map(op_bytes, group))
        if ops and size + more > REQUEST_BYTES_MAX:
            await tree.multi(ops)
            ops, size = [], 0
        ops += group
        size += more
    if ops:
        await tree.multi(ops)

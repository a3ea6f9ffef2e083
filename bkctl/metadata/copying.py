"""Writes the nodes of a backup to a metadata store, and compares a backup with a store."""

import asyncio
import logging
import math
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from dataclasses import replace
from datetime import datetime, timedelta
from typing import NamedTuple

from bkctl.errors import BadVersionError, CorruptDataError, MetadataStoreError, NodeExistsError
from bkctl.formats import rack_map
from bkctl.formats.ledger_id import ID_PREFIX, SEQUENCE_END
from bkctl.formats.log_binding import decode_binding, encode_binding
from bkctl.formats.metadata_backup import StoredNode, in_namespace, order
from bkctl.metadata.api import CreateOp, DeleteOp, MetadataTree, Op, SetOp
from bkctl.runtime.timestamps import SKEW_MS

_IDS_AT_ONCE = 500  # a transaction is limited to 1 MiB
# Assumed limits on the ids issued since a backup: a rate per second, and a multiple of the earlier count.
_IDS_PER_S, _IDS_GROWTH = 10, 10
_IDS_MIN, _IDS_FEW, _IDS_MAX = 1_000, 50_000, 1_000_000  # skipping a million ids takes two minutes
_FIRST_LOG_S, _LOG_INTERVAL_S = 10.0, 60.0

log = logging.getLogger(__name__)


class Difference(NamedTuple):
    """The node at `path` on each side of a comparison, or None on a side that lacks it."""

    path: str
    before: StoredNode | None
    after: StoredNode | None

    @property
    def differs(self) -> bool:
        return self.before is None or self.after is None or self.before.data != self.after.data


async def compare_nodes(
    root: str, before: AsyncIterator[StoredNode], after: AsyncIterator[StoredNode]
) -> AsyncIterator[Difference]:
    """Merge two sorted streams of nodes below `root`, and yield a `Difference` for every path in either."""
    left, right = await anext(before, None), await anext(after, None)
    while left is not None or right is not None:
        first = left is not None and (right is None or order(root, left.path) <= order(root, right.path))
        path = left.path if first and left is not None else right.path if right is not None else ""
        mine = left if left is not None and left.path == path else None
        other = right if right is not None and right.path == path else None
        yield Difference(path, mine, other)
        if mine is not None:
            left = await anext(before, None)
        if other is not None:
            right = await anext(after, None)


def relocate_node(node: StoredNode, root: str, new_root: str) -> StoredNode:
    """Return the node as it must be stored in a cluster whose root is `new_root`."""
    if root == new_root or node.path == rack_map.RACK_MAP_PATH:
        return node
    if node.path in rack_map.paths(root):
        return node._replace(path=rack_map.paths(new_root)[0])
    if not in_namespace(root, node.path):
        return node._replace(path=new_root + node.path[len(root) :])
    try:
        binding = decode_binding(node.data)
    except CorruptDataError:
        return node
    return node._replace(data=encode_binding(replace(binding, ledgers_path=new_root)))


def estimate_issued_ids(before: int, taken: str, now_s: float) -> int:
    """Estimate how many ledger ids the cluster has issued by now, given `before` at the backup time `taken`.

    Bookies still store the entries of ledgers created after the backup. A new ledger that reused one of their
    ids would appear to contain those entries.
    """
    try:
        passed_s = now_s - datetime.fromisoformat(taken).timestamp()
    except ValueError:
        passed_s = math.inf
    if passed_s < -SKEW_MS / 1000:  # one of the two clocks is wrong
        passed_s = math.inf
    since = min(passed_s * _IDS_PER_S, max(before * _IDS_GROWTH, _IDS_FEW), _IDS_MAX)
    return before + int(max(_IDS_MIN, since))


async def put_node(tree: MetadataTree, node: StoredNode) -> None:
    """Create the node unless it exists with the same data. Raises NodeExistsError if it has other data."""
    try:
        await tree.create(node.path, node.data, parents=True)
        return
    except NodeExistsError:
        found = await tree.get(node.path)
    if found.data == node.data:
        return
    if found.data:
        raise NodeExistsError(f"{node.path} differs from the backup, and was left unchanged")
    # It was created empty, as the parent of another node.
    await tree.set(node.path, node.data, found.stat.version)


async def advance_id_counter(
    tree: MetadataTree, path: str, children_created: int, progress: Callable[[float, str], None] | None = None
) -> None:
    """Advance the sequence counter of `path` to `children_created`, so that no ledger id is issued twice.

    Only a flat store can set a counter. Any other needs a node for each id, so `progress` receives the
    percentage that is done and an estimate, which is also logged.
    """
    await put_node(tree, StoredNode(path, b""))
    clock, done = asyncio.get_running_loop().time, 0
    started_s, log_at_s = clock(), clock() + _FIRST_LOG_S
    while True:
        stat = await tree.exists(path)
        if stat is None:
            raise MetadataStoreError(f"{path} was deleted concurrently")
        left = children_created - stat.next_sequence
        if left <= 0:
            return
        if tree.is_flat:
            with suppress(BadVersionError):  # a client has drawn an id meanwhile
                await tree.multi([SetOp(path, b"", stat.version, new_version=children_created - 1)])
            continue
        if done:
            estimate = timedelta(seconds=round((clock() - started_s) * left / done))
            status = f"{done:,} of {done + left:,}, about {estimate} left"
            if progress is not None:
                progress(100 * done / (done + left), status)
            if clock() >= log_at_s:
                log_at_s = clock() + _LOG_INTERVAL_S
                log.warning("skipping the ledger ids that were in use: %s", status)
        ops: list[Op] = []
        for _ in range(min(left, _IDS_AT_ONCE)):
            ops += [CreateOp(f"{path}/ID-"), DeleteOp(f"{path}/ID-")]
        await tree.multi(ops)
        done += len(ops) // 2


async def block_id_counter(tree: MetadataTree, path: str) -> None:
    """Make the counter of `path` fail, because running clients do not check for a newer range of ids.

    A persistent child takes the next sequential name, and a create that fails does not advance the counter.
    """
    await put_node(tree, StoredNode(path, b""))
    while True:
        number = (await tree.get(path)).stat.next_sequence
        found = await tree.exists(f"{path}/{ID_PREFIX}{number:010d}")
        if number >= SEQUENCE_END or (found is not None and not found.owner):
            return
        with suppress(NodeExistsError):
            await tree.create(f"{path}/{ID_PREFIX}{number + 1:010d}")  # this advances the counter, too

"""Compares a node with the changes that an undo record holds for it. This module does no I/O."""

import enum
from collections.abc import Sequence
from hashlib import sha256
from typing import NamedTuple

from bkctl.metadata.api import Node
from bkctl.metadata.recording_tree import RECREATED, NodeChange


class RecordedChange(NamedTuple):
    """A change as an undo record stores it.

    The node had `data` at `version`. `new_sha256` is the digest of its new data, or None for a deletion.
    If `created_ms` is set, there was no such node, and the operation created it at that time.
    """

    path: str
    data: bytes
    version: int
    new_sha256: str | None
    created_ms: int | None = None

    @classmethod
    def of(cls, change: NodeChange) -> "RecordedChange":
        digest = None if change.new is None else sha256(change.new).hexdigest()
        return cls(change.path, change.data, change.version, digest, change.created_ms)


class NodeState(enum.StrEnum):
    """The current state of a node, relative to a recorded operation. The values appear in JSON output."""

    DELETED = "deleted"  # the operation deleted it
    CHANGED = "changed"  # the operation changed it
    CREATED = "created"  # the operation created it, by setting a value for the first time
    AS_BEFORE = "as before"  # the change was never applied, or has been undone
    CHANGED_SINCE = "changed since"  # another client changed it, and that change must be kept


class NodeComparison(NamedTuple):
    """Holds the current state of a node, and the data that it had before the operation."""

    now: NodeState
    data: bytes


def compare_node(changes: Sequence[RecordedChange], node: Node | None) -> NodeComparison:
    """Compare a node, or None if it is missing, with all changes that one record holds for it, in order."""
    newest = next((n for n in reversed(range(len(changes))) if _was_applied(changes[n], node)), None)
    if newest is not None:
        first = newest
        while first and _follows(changes[first], changes[first - 1]):
            first -= 1
        return NodeComparison(_state_after(changes[first], node), changes[first].data)
    before = changes[0].data if changes[0].created_ms is None else None
    same = before == (None if node is None else node.data)
    return NodeComparison(NodeState.AS_BEFORE if same else NodeState.CHANGED_SINCE, changes[0].data)


def _state_after(first: RecordedChange, node: Node | None) -> NodeState:
    """Return the state of a node that is as a series of changes left it, given the first of them."""
    if first.created_ms is None:
        return NodeState.DELETED if node is None else NodeState.CHANGED
    if node is None:
        return NodeState.AS_BEFORE
    # A switch that was deleted and created again has the same data and version.
    is_same_node = node.stat.ctime_ms == first.created_ms and not node.stat.owner
    return NodeState.CREATED if is_same_node else NodeState.CHANGED_SINCE


def _was_applied(change: RecordedChange, node: Node | None) -> bool:
    if node is None or change.new_sha256 is None:
        return node is None and change.new_sha256 is None
    return node.stat.version == change.version + 1 and sha256(node.data).hexdigest() == change.new_sha256


def _follows(later: RecordedChange, earlier: RecordedChange) -> bool:
    """Return whether no other client changed the node between the two changes."""
    if later.created_ms is not None:
        return earlier.new_sha256 is None
    in_turn = later.version in (earlier.version + 1, RECREATED)
    return in_turn and sha256(later.data).hexdigest() == earlier.new_sha256

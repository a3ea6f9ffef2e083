"""Decides whose entries a bookie stores under an id that another ledger may have taken. Performs no I/O.

Entries carry only the id of their ledger. The bookie therefore compares the identity under which it has
stored them with the current metadata, and the time of its last add with the creation of the new ledger.
Both times are on the metadata store's clock.
"""

import enum

from bkctl.formats.announced_spare import is_announced
from bkctl.formats.ledger_identity import MIXED, identity_of, is_reuse, is_same, node_time_ms
from bkctl.types import BookieId, LedgerMetadata, MetadataState
from bkctl.wire.events import Contents


class Owner(enum.Enum):
    """The ledger to which the stored entries belong."""

    CURRENT = enum.auto()  # nothing proves that the id was reused
    EARLIER = enum.auto()  # all belong to a deleted ledger, so they may be deleted
    EITHER = enum.auto()  # each one may belong to either ledger, so they become leftovers


def find_owner(
    recorded: bytes | None, stored_ms: int, metadata: LedgerMetadata, *, has_new_writer: bool
) -> Owner:
    """Return the owner of entries that have the `recorded` identity, and were all stored by `stored_ms`.

    `has_new_writer` is whether an add has just started the entry ids again.
    """
    is_reused = is_reuse(recorded, identity_of(metadata))
    if is_reused is False:
        return Owner.CURRENT
    if not (is_reused or has_new_writer):
        return Owner.EITHER
    # An undo gives an old ledger a young node, so the node's age proves nothing for a closed ledger. The
    # writer's clock may be wrong, so it can prevent a deletion, but never cause one.
    node_ms = metadata.created_ms or 0
    created_ms = min(node_ms, metadata.ctime_ms or node_ms)
    return Owner.EARLIER if stored_ms < created_ms and not metadata.closed else Owner.EITHER


def find_contents(
    expected: bytes, recorded: bytes | None, added_ms: int | None, *, has_leftovers: bool
) -> Contents:
    """Return whose entries are stored, for the ledger with the `expected` identity.

    `added_ms` is the time of the last add since the start, if there was one.
    """
    if recorded != MIXED and is_reuse(recorded, expected):
        return Contents.OTHER if added_ms is None or added_ms < node_time_ms(expected) else Contents.MIXED
    if has_leftovers or recorded == MIXED:
        return Contents.MIXED
    return Contents.OWN if is_same(recorded, expected) else Contents.UNKNOWN


def may_depend_on(metadata: LedgerMetadata, bookie_id: BookieId) -> bool:
    """Return whether the ledger may count on entries that the bookie has stored before its last start.

    A recovery stores entries on a replacement before the metadata names it.
    """
    return is_named(metadata, bookie_id) or metadata.state is MetadataState.IN_RECOVERY


def is_named(metadata: LedgerMetadata, bookie_id: BookieId) -> bool:
    """Return whether the bookie is in an ensemble of the ledger, or is its writer's spare."""
    return is_announced(metadata, bookie_id) or any(bookie_id in each.ensemble for each in metadata.segments)


def may_have_entries_of(expected: bytes, recorded: bytes | None, added_ms: int | None) -> bool:
    """Return whether stored entries may count as replicas of the ledger with the `expected` identity.

    `added_ms` is the time of the last add since the start, if there was one. A repair stores the entries of a
    younger ledger some time before the bookie records its identity.
    """
    if recorded is None or not is_reuse(recorded, expected):
        return True
    return added_ms is not None and node_time_ms(recorded) < node_time_ms(expected) <= added_ms

"""The writer state that changes with every add and response, and the fast path that adds a few entries.

The C extension stores these counters in structs, so that those of many ledgers fit into the CPU cache, and
its loops access them directly. The state machines use them as ordinary attributes.
"""

from typing import Any

from bkctl.formats.entry import Digester
from bkctl.formats.request_v2 import split_stripes
from bkctl.native import loop
from bkctl.types import BookieId, BookieIndex, EntryId, LedgerId


@loop
class AddCounts:
    """The counters of AddPipeline."""

    ledger_id: LedgerId
    ordinary: bool  # whether the fast path applies; if False, that must be evaluated again
    watched: bool  # whether the monitor knows of adds since its last check
    last_add_confirmed: EntryId
    length: int  # payload bytes of all adds, including pending ones
    lac_sent: EntryId  # the highest LAC that an add or an explicit LAC has carried


@loop
class PendingCounts:
    """The counters of PendingAdds."""

    last_pushed: EntryId
    _next_block: int  # first entry of the block that holds the next entry to acknowledge
    admitted: int  # adds pushed so far
    entries: int  # in blocks that are not fully acknowledged
    bytes: int


@loop
class AckCounts:
    """The counters of AckWatermarks."""

    acked: EntryId
    ack_quorum_size: int
    write_quorum_size: int


@loop
class FastPath:
    """The parts of one writer's state that `add_few` and `responses.note_stored` operate on.

    These objects are never replaced while the writer exists. `blocks` is keyed by first entry id.
    """

    __slots__ = ("acks", "adds", "blocks", "index_of", "new_block", "pending", "stored_below")

    def __init__(
        self,
        adds: AddCounts,
        pending: PendingCounts,
        acks: AckCounts,
        index_of: dict[BookieId, BookieIndex],
        stored_below: list[int],
        blocks: dict[int, Any],
        new_block: type[Any],
    ) -> None:
        self.adds = adds
        self.pending = pending
        self.acks = acks
        self.index_of = index_of
        self.stored_below = stored_below
        self.blocks = blocks
        self.new_block = new_block


@loop
def add_few(path: FastPath, digester: Digester, payloads: list[bytes]) -> list[bytes]:
    """Assign entry ids to the payloads, record them as pending, and return the frames of each stripe."""
    adds, pending = path.adds, path.pending
    first, lac, admitted = pending.last_pushed + 1, adds.last_add_confirmed, pending.admitted
    frames, adds.length = digester.pack_block(adds.ledger_id, first, lac, adds.length, payloads)
    adds.lac_sent = lac
    last = pending.last_pushed = EntryId(first + len(payloads) - 1)
    path.blocks[first] = path.new_block(first, last, frames, admitted)
    pending.admitted += len(payloads)
    pending.entries += len(payloads)
    pending.bytes += len(frames)
    return split_stripes(frames, first, len(path.stored_below), path.acks.write_quorum_size)

"""Batches the appends that all writers of a client make in one event loop iteration.

Stripes with the same bookies share one block of frames, so an iteration costs one send per bookie regardless
of the number of ledgers.
"""

import asyncio
from typing import NamedTuple, cast

from bkctl.client.transport.append_queue import AppendQueue
from bkctl.client.transport.channel import BookieChannel
from bkctl.errors import BookKeeperError
from bkctl.native import loop
from bkctl.quorum.add_pipeline import AddPipeline
from bkctl.types import BookieId, LedgerId

# Up to these limits, a ledger's entries are batched with those of other ledgers.
FEW_ENTRIES, FEW_BYTES = 32, 64 * 1024


class Route(NamedTuple):
    """The bookies that receive one stripe of a ledger, and their channels in ensemble order."""

    bookie_ids: frozenset[BookieId]
    channels: tuple[BookieChannel, ...]


Blocks = dict[
    frozenset[BookieId], tuple[list[AppendQueue], list[LedgerId], list[bytes], tuple[BookieChannel, ...]]
]
"""For each set of bookies, parallel lists of the queues, ledger ids and frames to send, and its channels."""


@loop
def pack_batch(joined: list[AppendQueue], blocks: Blocks) -> list[AppendQueue]:
    """Pack the queued payloads into `blocks`, and record them as pending adds.

    Returns the queues that do not qualify for the fast path. They are unchanged, and their writers must flush
    them.
    """
    rest = []
    for appends in joined:
        try:
            packed = _pack(appends, blocks)
        except Exception:  # the writer's slow path raises it again
            packed = False
        if not packed:
            rest.append(appends)
    return rest


def _pack(appends: AppendQueue, blocks: Blocks) -> bool:
    adds, few = cast(AddPipeline, appends.path.adds), 0 < len(appends.payloads) <= FEW_ENTRIES
    if not few or appends.payload_bytes > FEW_BYTES or appends.routes is None or not adds.watched:
        return False
    stripes = adds.add_next(appends.payloads)
    if stripes is None:
        return False
    appends.payloads.clear()
    appends.payload_bytes = 0
    for (bookie_ids, channels), frames in zip(appends.routes, stripes, strict=True):
        if frames:
            all_appends, ledger_ids, parts, _ = blocks.setdefault(bookie_ids, ([], [], [], channels))
            all_appends.append(appends)
            ledger_ids.append(appends.ledger_id)
            parts.append(frames)
    return True


class AddBatcher:
    """Collects the append queues of one event loop iteration, and sends their entries together.

    A writer calls `join` with its first append of an iteration, which schedules `flush`.
    """

    def __init__(self, lagging_bytes_max: int) -> None:
        self.joined: list[AppendQueue] = []  # shared with the queues, so it must never be replaced
        self._lagging_bytes_max = lagging_bytes_max
        self._loop = asyncio.get_running_loop()
        self._blocks: Blocks = {}

    def join(self, appends: AppendQueue) -> None:
        """Schedule a queue to be sent at the end of this iteration."""
        if not self.joined:
            self._loop.call_soon(self.flush)
        self.joined.append(appends)

    def flush(self) -> None:
        """Send the queued appends of all writers."""
        joined = self.joined.copy()
        self.joined.clear()
        for appends in pack_batch(joined, self._blocks):
            appends.steps.flush()  # an internal error ends only that writer
        blocks, self._blocks = self._blocks, {}
        for block in blocks.values():
            self._send(*block)

    def add(self, appends: AppendQueue) -> bool:
        """Add a queue's entries to the shared blocks. Return False if they need the slow path."""
        return _pack(appends, self._blocks)

    def _send(
        self,
        appends: list[AppendQueue],
        ledger_ids: list[LedgerId],
        parts: list[bytes],
        channels: tuple[BookieChannel, ...],
    ) -> None:
        frames = b"".join(parts)
        try:
            for channel in channels:
                channel.send_adds_of(ledger_ids, frames)
        except BookKeeperError as error:  # the client was closed
            for each in appends:
                each.steps.send_failed(error)
            return
        for channel in channels:
            if channel.outstanding_bytes > self._lagging_bytes_max:
                for each in appends:
                    each.lagging = True

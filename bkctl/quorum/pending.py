"""The queue of adds that are sent but not yet acknowledged, with their frames and responses.

Consecutive entries are packed once into a block, and resending repeats the same bytes. Each bookie
receives its stripe of the block, which is the whole block if the ledger is not striped.

Source: upstream PendingAddOp.
"""

from collections.abc import Collection, Iterable
from itertools import islice
from typing import NamedTuple

from bkctl.errors import BkctlError
from bkctl.formats.entry import HEADER_BYTES, Digester
from bkctl.formats.request_v2 import ADD_PREFIX, frames_in, split_stripes
from bkctl.quorum.acks import AckWatermarks
from bkctl.quorum.actions import Acked, Failed, SendAdds
from bkctl.quorum.fast_path import AddCounts, FastPath, PendingCounts
from bkctl.quorum.missing_replicas import MissingReplicas
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.types import BookieId, BookieIndex, EntryId


def entries_in(block: bytes) -> list[tuple[EntryId, bytes]]:
    """Return the id and the body (header, digest, payload) of each entry in a block of add frames."""
    bodies = [block[start + ADD_PREFIX.size : end] for start, end in frames_in(block)]
    return [(EntryId(int.from_bytes(body[8:16])), body) for body in bodies]


class _Block(NamedTuple):
    """Consecutive pending entries that were packed together.

    The C extension depends on the order of the fields.
    """

    first_entry_id: EntryId
    last_entry_id: EntryId
    frames: bytes
    admitted: int  # adds admitted before this block

    @property
    def entries(self) -> int:
        return self.last_entry_id - self.first_entry_id + 1

    def tail(self, first_entry_id: int) -> "_Block":
        """Return the block without the entries below `first_entry_id`."""
        skip = first_entry_id - self.first_entry_id
        if skip <= 0:
            return self
        start, _ = next(islice(frames_in(self.frames), skip, None))
        return _Block(EntryId(first_entry_id), self.last_entry_id, self.frames[start:], self.admitted)


class PendingAdds(PendingCounts):
    """The queue of a ledger's pending adds, for its current ensemble.

    Entry ids are consecutive unless `advanced` is set. In that case, single-entry blocks arrive in any order,
    and a missing id holds back the entries after it.
    """

    def __init__(
        self,
        schedule: RoundRobinSchedule,
        ensemble: tuple[BookieId, ...],
        acked: EntryId,
        digester: Digester,
        *,
        advanced: bool = False,
    ) -> None:
        self._schedule = schedule
        self.acks = AckWatermarks(schedule, acked)
        self._blocks: dict[int, _Block] = {}  # by first entry
        self._frame_overhead_bytes = ADD_PREFIX.size + HEADER_BYTES + digester.digest_bytes
        self._advanced = advanced
        self.last_pushed = acked
        self._next_block = acked + 1
        self.index_of: dict[BookieId, BookieIndex] = {}
        self._set_ensemble(ensemble)
        self.missing_replicas = MissingReplicas()  # among the entries acknowledged here
        self.admitted = self.entries = self.bytes = 0

    def _set_ensemble(self, ensemble: tuple[BookieId, ...]) -> None:
        assert len(set(ensemble)) == self._schedule.ensemble_size == len(ensemble), ensemble
        self.ensemble = ensemble
        self.index_of.clear()  # FastPath refers to this object, so it must not be replaced
        self.index_of.update((bookie_id, BookieIndex(index)) for index, bookie_id in enumerate(ensemble))

    def fast_path(self, adds: AddCounts) -> FastPath:
        acks = self.acks
        return FastPath(adds, self, acks, self.index_of, acks.stored_below, self._blocks, _Block)

    @property
    def acked(self) -> EntryId:
        """The last acknowledged entry. All earlier entries are acknowledged too."""
        return self.acks.acked

    @property
    def stored_below(self) -> tuple[int, ...]:
        """The id, for each bookie, below which its entries are stored or recorded as missing."""
        return tuple(map(self.acks.watermark, self.index_of.values()))

    def contains(self, entry_id: int) -> bool:
        """Return whether an entry is pending. This works only for advanced queues."""
        return entry_id in self._blocks

    def push(
        self,
        first_entry_id: EntryId,
        count: int,
        frames: bytes,
        skip: Collection[BookieIndex],
    ) -> list[SendAdds]:
        """Queue the add frames of `count` consecutive entries, and return the sends to their write sets.

        The positions in `skip` receive nothing, because their bookies are being replaced.
        """
        assert self._advanced or first_entry_id == self.last_pushed + 1, (first_entry_id, self.last_pushed)
        block = _Block(first_entry_id, EntryId(first_entry_id + count - 1), frames, self.admitted)
        self._take(block, count)
        indexes = self.index_of.values()
        return self._sends(block, [i for i in indexes if i not in skip] if skip else indexes)

    def _take(self, block: _Block, count: int) -> None:
        self._blocks[block.first_entry_id] = block
        if block.last_entry_id > self.last_pushed:
            self.last_pushed = block.last_entry_id
        self.admitted += count
        self.entries += count
        self.bytes += len(block.frames)

    def _sends(self, block: _Block, indexes: Iterable[BookieIndex]) -> list[SendAdds]:
        """Return the sends that deliver `block` to the bookies at `indexes`."""
        first, last, ensemble = block.first_entry_id, block.last_entry_id, self.ensemble
        stripes = split_stripes(block.frames, first, len(ensemble), self._schedule.write_quorum_size)
        return [
            SendAdds(ensemble[index], first, last, frames)
            for index in indexes
            if (frames := stripes[index % len(stripes)])
        ]

    def store(self, bookie_id: BookieId, first_entry_id: int, last_entry_id: int) -> bool:
        """Record that a bookie has its entries in first..last, and return whether `drain` may advance.

        Bookies outside the ensemble are ignored.
        """
        index = self.index_of.get(bookie_id)
        last_entry_id = min(last_entry_id, self.last_pushed)  # ignore what was never sent
        if index is None or first_entry_id > last_entry_id:
            return False
        more = self.acks.store(index, first_entry_id, last_entry_id)
        if self.acks.passed:
            self._record_missing()
        return more

    def store_next(self, bookie_id: BookieId, first_entry_id: int, last_entry_id: int) -> EntryId | None:
        """Combine `store` and `drain` for a response that arrives in order.

        Returns the last entry that is newly acknowledged, or -1 if there is none. Returns None, without any
        effect, if the caller must use those two methods.
        """
        index = self.index_of.get(bookie_id)
        if index is None or last_entry_id > self.last_pushed:
            return None
        acked = self.acks.store_next(index, first_entry_id, last_entry_id, self.last_pushed)
        if acked is not None and acked >= 0:
            self._settle(acked)
        return acked

    def _record_missing(self) -> None:
        """Record the entries that were acknowledged without a bookie as its missing replicas."""
        passed, self.acks.passed = self.acks.passed, []
        for index, first_entry_id, end in passed:
            self.missing_replicas.add(self.ensemble[index], first_entry_id, end)

    def stop_waiting(self, indexes: Iterable[BookieIndex]) -> None:
        """Stop waiting for responses to acknowledged entries, and record those entries as missing."""
        for index in indexes:
            self.acks.pass_acked(index)
        self._record_missing()

    def discard_responses(self, indexes: Collection[BookieIndex]) -> None:
        """Discard the responses from these positions, so that only other bookies make up an ack quorum."""
        self.stop_waiting(indexes)
        for index in indexes:
            self.acks.reset(index)

    def drain(self, limit: EntryId | None = None) -> Acked | None:
        """Acknowledge, in order, the entries that have their ack quorum, optionally only up to `limit`."""
        acks, last = self.acks, self.last_pushed if limit is None else min(limit, self.last_pushed)
        before = acks.acked
        while (stored := acks.quorum_stored(last)) > acks.acked and self._settle(stored):
            pass
        if acks.passed:
            self._record_missing()
        return Acked(EntryId(before + 1), acks.acked) if acks.acked > before else None

    def _settle(self, stored: EntryId) -> bool:
        """Acknowledge up to `stored` or the first missing id, and return whether more may qualify now."""
        acked, first = self.acks.acked, self._next_block
        while acked < stored and (block := self._blocks.get(first)) is not None:
            acked = min(block.last_entry_id, stored)
            if acked < block.last_entry_id:
                break
            del self._blocks[first]
            self._next_block = acked + 1
            self.entries -= self._next_block - first
            self.bytes -= len(block.frames)
            first = self._next_block
        return acked > self.acks.acked and self.acks.settle(acked)

    def replace(self, ensemble: tuple[BookieId, ...], resend: Collection[BookieIndex]) -> list[SendAdds]:
        """Switch to a new ensemble, and return the sends of all pending adds to the `resend` positions.

        The earlier responses from those positions are discarded first. This method acknowledges nothing.
        """
        self.stop_waiting(resend)
        self._set_ensemble(ensemble)
        for index in resend:
            self.acks.reset(index)
        return self.sends_to(resend)

    def sends_to(self, indexes: Collection[BookieIndex]) -> list[SendAdds]:
        """Return the sends of all pending adds to these positions."""
        blocks = [self._blocks[first].tail(self.acked + 1) for first in sorted(self._blocks)]
        return [send for i in sorted(indexes) for block in blocks for send in self._sends(block, (i,))]

    def sends_of(self, first_entry_id: EntryId, index: BookieIndex) -> list[SendAdds]:
        """Return the sends to one position of the entries that were just pushed at `first_entry_id`."""
        return self._sends(self._blocks[first_entry_id], (index,))

    def fail_all(self, error: BkctlError) -> list[Failed]:
        """Drop all pending adds, and return one Failed for each run of consecutive ids, in order."""
        runs: list[Failed] = []
        for first in sorted(self._blocks):
            start, last = max(first, self.acked + 1), EntryId(self._blocks[first].last_entry_id)
            if runs and runs[-1].last_entry_id + 1 == start:
                runs[-1] = Failed(runs[-1].first_entry_id, last, error)
            else:
                runs.append(Failed(EntryId(start), last, error))
        self._blocks.clear()
        self.entries = self.bytes = 0
        return runs

    def payload_bytes(self) -> int:
        """Return the payload size of the adds that are not acknowledged."""
        total = 0
        for block in self._blocks.values():
            rest = block.tail(self.acked + 1)
            total += len(rest.frames) - rest.entries * self._frame_overhead_bytes
        return total

    def first_outstanding(self, index: BookieIndex) -> int | None:
        """Return the oldest entry that was sent to `index` and is not known to be stored there."""
        if not self._advanced:
            mark = self.acks.watermark(index)
            return mark if mark <= self.last_pushed else None
        missing = (first for first in self._blocks if self.acks.lacks(index, first))
        return min(missing, default=None)

    def behind(self, admitted: int) -> list[BookieId]:
        """Return the bookies that lack some of the first `admitted` adds."""
        if not self._advanced:
            first = self.last_pushed + 1 - self.admitted
            return [b for b, i in self.index_of.items() if self.acks.watermark(i) < first + admitted]
        old = [block.first_entry_id for block in self._blocks.values() if block.admitted < admitted]
        return [b for b, i in self.index_of.items() if any(self.acks.lacks(i, e) for e in old)]

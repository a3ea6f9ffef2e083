"""Tracks which entries have reached their ack quorum.

A bookie's *stripe* is the entries whose write set includes it. Each bookie has one watermark, below which it
has stored its whole stripe, so a run of responses costs as much as a single one. Responses that arrive ahead
of a gap wait in a small heap.

Invariants:

- Entries up to `acked` are settled, and further responses for them have no effect on acknowledgement.
- `acked` advances without skipping an entry, whatever the order of the responses. When it passes a bookie's
  gap, the responses after the gap count immediately, even if that bookie never fills it. `passed` lists such
  gaps.
- When a bookie is replaced, all its responses above `acked` are discarded in one step, so no entry can be
  acknowledged while only some of them are discarded (upstream #3005, #4097, #4194).

Source: upstream AckSetImpl and PendingAddOp, which keep a set for each entry.
"""

from heapq import heappop, heappush

from bkctl.quorum.fast_path import AckCounts
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.types import INVALID_ENTRY_ID, BookieIndex, EntryId

AHEAD_RUNS_MAX = 1 << 16  # per bookie


class AckWatermarks(AckCounts):
    """Counts the responses to all pending adds of one ledger.

    Callers identify a bookie by its position in the current ensemble, and drop responses of other bookies.
    """

    def __init__(self, schedule: RoundRobinSchedule, acked: EntryId) -> None:
        self._schedule = schedule
        self._stripe_count = schedule.stripe_count
        self.ack_quorum_size = schedule.ack_quorum_size
        self.write_quorum_size = schedule.write_quorum_size
        self.ahead: list[list[tuple[int, int]]] = [[] for _ in range(schedule.ensemble_size)]
        self.stored_below = [
            schedule.next_stored(BookieIndex(index), acked + 1) for index in range(schedule.ensemble_size)
        ]
        self.acked = acked
        # The (index, first, end) ranges that were acknowledged without that bookie. The caller drains this.
        self.passed: list[tuple[BookieIndex, int, int]] = []

    def watermark(self, index: BookieIndex) -> int:
        """Return the first entry of a bookie's stripe that it is not known to have stored."""
        return self.stored_below[index]

    @property
    def has_gap(self) -> bool:
        """Whether any response is waiting behind a gap."""
        return any(self.ahead)

    def store(self, index: BookieIndex, first_entry_id: int, last_entry_id: int) -> bool:
        """Record that the bookie at `index` has stored its entries in first..last, inclusive.

        Returns whether more entries may have reached their ack quorum.
        """
        mark, ahead = self.stored_below[index], self.ahead[index]
        if first_entry_id > mark and first_entry_id > self.next_stored(index, self.acked + 1):
            # Dropping a response is safe, because the add then times out and goes to another bookie.
            if len(ahead) < AHEAD_RUNS_MAX:
                heappush(ahead, (first_entry_id, last_entry_id))
            return False
        if first_entry_id > mark:
            self.passed.append((index, mark, first_entry_id))
        if last_entry_id >= mark:
            self.stored_below[index] = self.next_stored(index, last_entry_id + 1)
        if ahead:
            self._join(index)
        return self.stored_below[index] > self.acked + 1

    def store_next(
        self, index: BookieIndex, first_entry_id: int, last_entry_id: int, last_pushed: EntryId
    ) -> EntryId | None:
        """Combine `store` and `quorum_stored` for a response that arrives in order.

        Returns the last entry that can now be acknowledged, or -1 if there is no new one. Returns None,
        without any effect, if there is a gap.
        """
        marks = self.stored_below
        if marks[index] != first_entry_id or self.has_gap:
            return None
        marks[index] = self.next_stored(index, last_entry_id + 1)
        if last_entry_id > self.acked and (stored := self.quorum_stored(last_pushed)) > self.acked:
            return stored
        return INVALID_ENTRY_ID

    def settle(self, acked: EntryId) -> bool:
        """Acknowledge all entries up to `acked`, and return whether further entries may now qualify."""
        self.acked = acked
        if not self.has_gap:
            return False
        joined = False
        for index, ahead in enumerate(self.ahead):
            if ahead:
                joined |= self._join(BookieIndex(index))
        return joined

    def _join(self, index: BookieIndex) -> bool:
        """Count the responses that were waiting behind a gap which is now filled or acknowledged."""
        mark, ahead = self.stored_below[index], self.ahead[index]
        reached = max(mark, self.next_stored(index, self.acked + 1))
        while ahead and ahead[0][0] <= reached:
            first, last = heappop(ahead)
            if first > mark:
                self.passed.append((index, mark, first))
            mark = self.next_stored(index, max(mark, last + 1))
            reached = max(reached, mark)
        joined = mark > self.stored_below[index]
        self.stored_below[index] = mark
        return joined

    def pass_acked(self, index: BookieIndex) -> None:
        """Stop waiting for a bookie's responses to entries that are already acknowledged."""
        self._join(index)
        mark, end = self.stored_below[index], self.next_stored(index, self.acked + 1)
        if mark < end:
            self.passed.append((index, mark, end))
            self.stored_below[index] = end

    def reset(self, index: BookieIndex) -> None:
        """Discard the responses above `acked` at `index`, because the bookie there was replaced."""
        self.ahead[index].clear()
        self.stored_below[index] = self._schedule.next_stored(index, self.acked + 1)

    def lacks(self, index: BookieIndex, entry_id: int) -> bool:
        """Return whether `entry_id` belongs on `index` and is not known to be stored there."""
        return (
            entry_id >= self.stored_below[index]
            and self.next_stored(index, entry_id) == entry_id
            and not any(first <= entry_id <= last for first, last in self.ahead[index])
        )

    def next_stored(self, index: BookieIndex, entry_id: int) -> int:
        """Return the first entry at or after `entry_id` that belongs on `index`."""
        return self._schedule.next_stored(index, entry_id) if self._stripe_count > 1 else entry_id

    def quorum_stored(self, last_pushed: EntryId) -> EntryId:
        """Return the highest id, at most `last_pushed`, up to which every entry has its ack quorum."""
        # Write sets repeat, so each is examined once. Its entries have their ack quorum below the Qa-th
        # highest of its watermarks.
        period, marks = self._stripe_count, self.stored_below * 2  # a write set may wrap around
        end = last_pushed + 1
        for entry_id in range(self.acked + 1, self.acked + 1 + period):
            if entry_id >= end:
                break
            start = entry_id % period
            below = sorted(marks[start : start + self.write_quorum_size])[-self.ack_quorum_size]
            first_lacking = max(entry_id, below + (entry_id - below) % period)
            end = min(end, first_lacking)
        return EntryId(max(self.acked, end - 1))

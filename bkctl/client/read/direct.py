"""The fast path for sequential single-entry reads: one request, one response, and no task.

It applies as long as the bookie returns a valid entry promptly. Otherwise the read falls back to `ranges`.
"""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from bkctl.client.read.ranges import RangeReader
from bkctl.client.statistics import Meter
from bkctl.client.transport.channel import BookieChannel
from bkctl.quorum.reads import Entry, SegmentRead, replica_orders, verified_entry
from bkctl.types import INVALID_ENTRY_ID, BookieIndex, EntryId, LedgerMetadata

# This many sequential reads go to the same bookie, so that it detects the sequential access and its CPU
# caches stay warm.
_READS_PER_BOOKIE = 32


class DirectRead:
    """A read of one entry from one bookie. `future` receives the entry, and is None while idle.

    The object is reused for the next read, until a read has to fall back.
    """

    __slots__ = ("_reads", "before", "began_ns", "entry_id", "future", "index", "late", "response", "slow_at")

    def __init__(self, reads: "DirectReader") -> None:
        self._reads = reads
        self.before: LedgerMetadata = reads.metadata
        self.entry_id = INVALID_ENTRY_ID
        self.index = BookieIndex(0)
        self.future: asyncio.Future[Entry] | None = None
        self.slow_at = 0.0
        self.began_ns = 0
        self.response: Any = None  # the response, in the form that RangeReader.resume accepts
        self.late: asyncio.Future[Any] | None = None  # resolves to the response of a slow bookie

    def take(self, data: bytes) -> bool:
        """Complete the read and return True if `data` is exactly a response with the valid entry."""
        entry = self._reads.opened(self.entry_id, data) if self.late is None else None
        if entry is None:
            return False
        self._reads.settle(self, entry)
        return True

    def on_response(self, response: Any) -> None:
        """Handle an error, or a response that `take` did not consume."""
        if self.late is not None:
            if not self.late.done():
                self.late.set_result(response)
            return
        if self.future is None:  # sending the request failed
            return
        entry = self._reads.good(self.entry_id, response[0]) if type(response) is list else None
        if entry is not None:
            self._reads.settle(self, entry)
        else:
            self.response = response
            self._reads.fall_back(self)


class DirectReader:
    """Reads entries of one ledger, one at a time, with the lowest possible latency.

    The owner keeps `metadata` up to date.
    """

    def __init__(
        self,
        metadata: LedgerMetadata,
        segments: RangeReader,
        confirmed: Callable[[EntryId], None],
        fallback: Callable[[DirectRead], None],
        meter: Meter,
    ) -> None:
        """Create a reader.

        Args:
            confirmed: Called when an entry carries a higher LAC than the entries before it.
            fallback: Called with a read that needs the general read path.
        """
        self.metadata = metadata
        self.on_settled: Callable[[], None] | None = None  # called when a request has been served
        self.opened = segments.digester.opener(Entry, segments.ledger_id)
        self._segments = segments
        self._ledger_id = segments.ledger_id
        self._chooser = segments.chooser
        self._slow_s = segments.slow_s
        self._confirmed = confirmed
        self._fallback = fallback
        self._meter = meter
        self._loop = asyncio.get_running_loop()
        self._lac = INVALID_ENTRY_ID  # the highest LAC seen so far
        self._current = DirectRead(self)
        self._timer: asyncio.TimerHandle | None = None
        # The chosen bookies serve `_left` more reads within their segment, unless the metadata changes or a
        # bookie fails.
        self._left = 0
        self._first_id = self._end_id = 0
        self._before = metadata
        self._failures = -1
        self._targets: list[tuple[BookieIndex, BookieChannel]] = []  # indexed by entry id modulo its length
        self._rotation = int(self._loop.time() * 1000)  # so that readers start at different bookies

    @property
    def busy(self) -> bool:
        """Whether a read is in flight."""
        return self._current.future is not None

    def release(self) -> None:
        """Break the reference cycles of an idle instance, which cannot be used afterwards."""
        if self._timer is not None:
            self._timer.cancel()
        del self._current

    def begin(self, entry_id: EntryId, future: "asyncio.Future[Entry]") -> bool:
        """Send a read immediately. Either `future` receives the entry, or `fallback` is called.

        Returns False, without any effect, if another read is in flight or the request cannot be sent.
        """
        read = self._current
        if read.future is not None:
            return False
        if (
            not self._left
            or not self._first_id <= entry_id < self._end_id
            or self._before is not self.metadata
            or self._failures != self._chooser.failures
        ):
            self._choose(entry_id)
        self._left -= 1
        read.index, channel = self._targets[entry_id % len(self._targets)]
        read.before, read.entry_id, read.future = self._before, entry_id, future
        read.slow_at = self._loop.time() + self._slow_s
        read.began_ns = self._meter.now_ns()
        try:
            channel.request_entry(self._ledger_id, entry_id, read.on_response, read.take)
        except Exception:  # the client was closed, or an internal error occurred
            read.future, self._current, self._left = None, DirectRead(self), 0
            return False
        if self._timer is None:
            self._timer = self._loop.call_later(self._slow_s, self._check_slow)
        return True

    def _choose(self, entry_id: EntryId) -> None:
        """Choose the bookies for the next reads. A striped ledger needs one for each write set."""
        self._before, self._failures = self.metadata, self._chooser.failures
        segments = self._before.segments
        segment = self._before.segment_at(entry_id)
        later = [other.first_entry_id for other in segments if other.first_entry_id > segment.first_entry_id]
        self._first_id, self._end_id = segment.first_entry_id, min(later, default=1 << 63)
        self._left, self._rotation = _READS_PER_BOOKIE, self._rotation + 1
        avoid, near = (
            self._segments.quarantined(segment.ensemble),
            self._chooser.local_indexes(segment.ensemble),
        )
        pool = self._segments.pool
        orders = replica_orders(self._segments.schedule, self._rotation, avoid, near)
        self._targets = [(index, pool.channel(segment.ensemble[index])) for index, *_ in orders]

    def good(self, entry_id: EntryId, response: Any) -> Entry | None:
        """Return the entry in a response, or None if it fails verification."""
        return verified_entry(self._segments.digester, self._ledger_id, entry_id, response)

    def settle(self, read: DirectRead, entry: Entry) -> None:
        """Complete a read with its entry, and report the entry's LAC."""
        future, read.future = read.future, None
        self._meter.record(read.began_ns, 1, len(entry.payload))
        if entry[2] > self._lac:
            self._lac = entry.last_add_confirmed
            self._confirmed(self._lac)
        if future is not None and not future.done():
            future.set_result(entry)
        if self.on_settled is not None:
            self.on_settled()

    def fall_back(self, read: DirectRead) -> None:
        """Hand a failed or slow read to the general read path."""
        self._current, self._left = DirectRead(self), 0
        self._fallback(read)

    def _check_slow(self) -> None:
        """Fall back if the current read has exceeded the speculative read timeout."""
        now, read, self._timer = self._loop.time(), self._current, None
        if read.future is None:
            return
        if read.slow_at > now:
            self._timer = self._loop.call_later(read.slow_at - now, self._check_slow)
            return
        bookie_id = read.before.segment_at(read.entry_id).ensemble[read.index]
        if self._segments.is_delayed(bookie_id, read.slow_at - self._slow_s):
            self._timer = self._loop.call_later(self._segments.recheck_s, self._check_slow)
            return
        read.response = read.late = self._loop.create_future()
        self.fall_back(read)

    def resume(self, read: DirectRead) -> Coroutine[Any, Any, SegmentRead]:
        """Return a coroutine that continues the read on the general read path."""
        ensemble = read.before.segment_at(read.entry_id).ensemble
        return self._segments.resume(ensemble, [read.entry_id], read.index, read.response)

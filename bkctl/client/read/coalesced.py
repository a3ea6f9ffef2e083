"""Coalesces the single-entry reads of one event loop iteration into groups, without creating tasks.

Each group is read from one bookie. A caller receives its entry as soon as it arrives, without waiting for the
rest of the group.
"""

import asyncio
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Coroutine, Iterator, Sequence
from math import inf
from typing import Any

from bkctl.client.read.ranges import RangeReader
from bkctl.client.statistics import Meter
from bkctl.errors import BookKeeperError
from bkctl.native import loop
from bkctl.quorum.reads import Entry, SegmentRead, ids_on, replica_orders
from bkctl.types import INVALID_ENTRY_ID, BookieId, BookieIndex, EntryId, LedgerMetadata

# With a few groups in flight, the client and the bookies work in parallel. Smaller groups increase the cost
# per entry on both sides.
_GROUP_ENTRIES_MAX = 32

Waiters = dict[EntryId, list[asyncio.Future[Entry]]]
Fallback = Callable[[Waiters, LedgerMetadata, Coroutine[Any, Any, SegmentRead], int], None]


class _Group:
    """The entries requested from one bookie.

    `waiters` holds the entries without a response, until the group becomes slow and `late` is set.
    """

    __slots__ = ("_reads", "before", "began_ns", "ensemble", "found", "index", "late", "slow_at", "waiters")

    def __init__(
        self,
        reads: "CoalescedReader",
        before: LedgerMetadata,
        ensemble: tuple[BookieId, ...],
        index: BookieIndex,
        waiters: Waiters,
    ) -> None:
        self._reads = reads
        self.before = before
        self.ensemble = ensemble
        self.index = index
        self.waiters = waiters
        self.slow_at = 0.0
        self.began_ns = 0
        self.late: asyncio.Future[Any] | None = None  # resolves to the remaining responses, or to an error
        # The remaining responses; None if pending.
        self.found: dict[EntryId, bytes | BookKeeperError | None] = {}

    def on_response(self, response: Any) -> None:
        """Handle a callback from `BookieChannel.request_entries`."""
        if self.late is not None:
            self._reads.take_late(self, self.late, response)
        elif isinstance(response, BookKeeperError):
            self._reads.failed(self, response)
        else:
            self._reads.take(self, response)


class CoalescedReader:
    """Reads concurrently requested entries of one ledger in groups, from the least busy replicas.

    The owner keeps `metadata` up to date.
    """

    def __init__(
        self,
        metadata: LedgerMetadata,
        segments: RangeReader,
        confirmed: Callable[[EntryId], None],
        fallback: Fallback,
        meter: Meter,
    ) -> None:
        """Create a reader.

        Args:
            confirmed: Called when an entry carries a higher LAC than the entries before it.
            fallback: Called for entries that need the general read path, with their waiters, the metadata by
                which the bookie was chosen, the coroutine that continues the read, and its start time.
        """
        self.metadata = metadata
        self.on_settled: Callable[[], None] | None = None  # called when a request has been served
        self._segments = segments
        self._confirmed = confirmed
        self._fallback = fallback
        self._meter = meter
        self._loop = asyncio.get_running_loop()
        self._lac = INVALID_ENTRY_ID  # the highest LAC seen so far
        self.unanswered: dict[_Group, None] = {}  # oldest first
        self._busy: Counter[BookieId] = Counter()  # entries in flight per bookie
        self._groups = int(self._loop.time() * 1000)  # so that readers start at different bookies
        self._timer: asyncio.TimerHandle | None = None

    def release(self) -> None:
        """Stop the timer of an idle instance, because it keeps the reader alive."""
        if self._timer is not None:
            self._timer.cancel()

    def begin(self, wanted: Waiters) -> None:
        """Request the entries. Each future either receives its entry or is passed to `fallback`."""
        before = self.metadata
        for entry_ids in self._by_segment(sorted(wanted)):
            ensemble = before.segment_at(entry_ids[0]).ensemble
            if self._segments.settings.parallel_reads:
                waiters = {entry_id: wanted[entry_id] for entry_id in entry_ids}
                self._fallback(
                    waiters, before, self._segments.read(ensemble, entry_ids), self._meter.now_ns()
                )
                continue
            avoid, near = self._segments.quarantined(ensemble), self._segments.chooser.local_indexes(ensemble)
            for some in self._split(entry_ids):
                chosen = self._choose(ensemble, avoid, near)
                for (index,) in dict.fromkeys(chosen):
                    if waiters := {entry_id: wanted[entry_id] for entry_id in ids_on(index, chosen, some)}:
                        self._send(_Group(self, before, ensemble, index, waiters))

    def _by_segment(self, entry_ids: Sequence[EntryId]) -> Iterator[Sequence[EntryId]]:
        start = 0
        for segment in (*self.metadata.segments[1:], None):
            end = len(entry_ids) if segment is None else bisect_left(entry_ids, segment.first_entry_id)
            if start < end:
                yield entry_ids[start:end]
            start = end

    def _split(self, entry_ids: Sequence[EntryId]) -> Iterator[Sequence[EntryId]]:
        """Split entries evenly, so that each part is about one group for each bookie that it needs."""
        schedule = self._segments.schedule
        part_entries_max = _GROUP_ENTRIES_MAX * schedule.ensemble_size // schedule.write_quorum_size
        count = -(-len(entry_ids) // part_entries_max)
        for n in range(count):
            yield entry_ids[n * len(entry_ids) // count : (n + 1) * len(entry_ids) // count]

    def _choose(
        self, ensemble: Sequence[BookieId], avoid: Sequence[BookieIndex], near: Sequence[BookieIndex]
    ) -> list[tuple[BookieIndex]]:
        """Return the least busy of the preferred bookies for each write set."""
        self._groups += 1
        orders = replica_orders(self._segments.schedule, self._groups, avoid, near)
        ranks = [(i in avoid, i not in near, self._busy[bookie_id]) for i, bookie_id in enumerate(ensemble)]
        return [(min(order, key=ranks.__getitem__),) for order in orders]

    def _send(self, group: _Group) -> None:
        bookie_id, entry_ids = group.ensemble[group.index], [*group.waiters]
        group.slow_at = self._loop.time() + self._segments.slow_s
        group.began_ns = self._meter.now_ns()
        self.unanswered[group] = None
        self._busy[bookie_id] += len(entry_ids)
        if self._timer is None:
            self._timer = self._loop.call_later(self._segments.slow_s, self._check_slow)
        try:
            channel = self._segments.pool.channel(bookie_id)
            channel.request_entries(self._segments.ledger_id, entry_ids, group.on_response)
        except Exception:  # the client was closed, or an internal error occurred
            self._start_over(group)

    def take(self, group: _Group, responses: list[tuple[EntryId, bytes | BookKeeperError]]) -> None:
        """Process the responses for some entries of a group."""
        try:
            bad = self._settle(group, responses)
        except Exception:  # an internal error must not leave callers waiting forever
            self._start_over(group)
            return
        self._busy[group.ensemble[group.index]] -= len(responses)
        if bad:
            waiters = {entry_id: group.waiters.pop(entry_id) for entry_id in bad}
            self._fall_back(group, waiters, [*bad.values()])
        if not group.waiters:
            del self.unanswered[group]
            if self.on_settled is not None:
                self.on_settled()

    def _settle(
        self, group: _Group, responses: list[tuple[EntryId, bytes | BookKeeperError]]
    ) -> dict[EntryId, bytes | BookKeeperError]:
        """Deliver the entries that pass verification, and return the other responses."""
        digester = self._segments.digester
        entry_ids, bodies = zip(*responses, strict=True)
        invalid, lac = digester.verify_batch(self._segments.ledger_id, entry_ids, bodies)
        bad = dict(map(responses.__getitem__, invalid))
        if bad:
            bodies = tuple(body for entry_id, body in responses if entry_id not in bad)
        settle_reads(group.waiters, digester.unpack(Entry, bodies))
        self._meter.record(group.began_ns, len(bodies), digester.payload_bytes(bodies))
        if lac > self._lac:
            self._lac = EntryId(lac)
            self._confirmed(self._lac)
        return bad

    def failed(self, group: _Group, error: BookKeeperError) -> None:
        """Fall back for the rest of a group whose request failed."""
        del self.unanswered[group]
        self._busy[group.ensemble[group.index]] -= len(group.waiters)
        self._fall_back(group, group.waiters, error)

    def _start_over(self, group: _Group) -> None:
        """Repeat the rest of a group on the general read path, which reports errors to the callers."""
        del self.unanswered[group]
        self._busy[group.ensemble[group.index]] -= len(group.waiters)
        reading = self._segments.read(group.ensemble, [*group.waiters])
        self._fallback(group.waiters, group.before, reading, group.began_ns)

    def _fall_back(self, group: _Group, waiters: Waiters, response: Any) -> None:
        """Continue on the general read path; see `RangeReader.resume` for `response`."""
        reading = self._segments.resume(group.ensemble, [*waiters], group.index, response)
        self._fallback(waiters, group.before, reading, group.began_ns)

    # -- slow bookies ----------------------------------------------------------------------------

    def _check_slow(self) -> None:
        """Start speculative reads for the groups that have exceeded the speculative read timeout."""
        now, self._timer = self._loop.time(), None
        segments, next_s = self._segments, inf
        for group in [*self.unanswered]:
            if group.slow_at > now:
                next_s = min(next_s, group.slow_at - now)
                break
            if segments.is_delayed(group.ensemble[group.index], group.slow_at - segments.slow_s):
                next_s = segments.recheck_s
                continue
            del self.unanswered[group]
            group.found = dict.fromkeys(group.waiters)
            group.late = self._loop.create_future()
            self._fall_back(group, group.waiters, group.late)
        if next_s < inf:
            self._timer = self._loop.call_later(next_s, self._check_slow)

    def take_late(self, group: _Group, late: asyncio.Future[Any], response: Any) -> None:
        """Process a response to a slow group. Its entries count as in flight until they arrive."""
        before = [*group.found.values()].count(None)
        if not isinstance(response, BookKeeperError):
            group.found.update(response)
            response = [*group.found.values()]
        left = response.count(None) if isinstance(response, list) else 0
        self._busy[group.ensemble[group.index]] -= before - left
        if not left and not late.done():
            late.set_result(response)


@loop
def settle_reads(waiters: Waiters, entries: list[Entry]) -> None:
    """Give each entry to its futures, which come from `new_outcome`, and remove them from `waiters`."""
    for entry in entries:
        for future in waiters.pop(entry.entry_id):
            if not future.done():
                future.set_result(entry)

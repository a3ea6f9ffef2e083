"""Long-polls bookies for the next entry of a ledger; the asyncio driver of `quorum.lac.TailPoll`.

To minimize tailing latency, it starts no task on an open connection and does not await cancelled requests.
"""

import asyncio
import logging
from collections.abc import Sequence

from bkctl.client.transport.pool import BookiePool
from bkctl.errors import BookKeeperError
from bkctl.formats.entry import Digester, read_header
from bkctl.quorum.lac import TailPoll
from bkctl.quorum.reads import Entry
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.types import INVALID_ENTRY_ID, BookieId, BookieIndex, EntryId, LedgerId
from bkctl.wire.events import LongPollResponse

# The first two are in addition to the round-trip time.
_OTHERS_AFTER_S = 0.02
_GRACE_S = 0.1  # after the timeout, for the bookies that have not responded yet
_INCONCLUSIVE_S_MIN = 1.0  # bookies may fail and deny at once, and a caller polls in a loop

log = logging.getLogger(__name__)


class LongPoll:
    """Long-polls one bookie for `entry_id`, and the rest of the ensemble if that one is not quick.

    The constructor starts the poll, and the owner must call `stop` afterwards.

    Attributes:
        over: Completes when the LAC has advanced or the poll has ended without progress. The owner may set
            its result to end the poll early.
        lac: The highest LAC that a bookie reported.
        entry: The entry, if a bookie returned it as confirmed.
    """

    def __init__(
        self,
        pool: BookiePool,
        digester: Digester,
        schedule: RoundRobinSchedule,
        ensemble: Sequence[BookieId],
        ledger_id: LedgerId,
        entry_id: EntryId,
        timeout_ms: int,
    ) -> None:
        loop = asyncio.get_running_loop()
        self.over: asyncio.Future[None] = loop.create_future()
        self.lac = INVALID_ENTRY_ID
        self.entry: Entry | None = None
        self._pool = pool
        self._digester = digester
        self._ensemble = ensemble
        self._ledger_id = ledger_id
        self._entry_id = entry_id
        self._timeout_ms = timeout_ms
        self._poll = TailPoll(schedule, EntryId(entry_id - 1))
        self._in_flight: dict[asyncio.Future[LongPollResponse], BookieIndex] = {}
        # None once the other bookies are polled.
        self._first: BookieIndex | None = schedule.long_poll_index(entry_id)
        self._started_s = loop.time()
        self._round_trip_s = 0.0
        self._send(self._first)
        # With a write quorum of one, the first bookie may never learn the new LAC, so poll all at once.
        self._timer = loop.call_later(
            (_OTHERS_AFTER_S + self._round_trip_s) * (schedule.write_quorum_size > 1), self._send_to_others
        )

    @property
    def error(self) -> BookKeeperError | None:
        """The reason why the poll failed, or None."""
        return self._poll.error

    def stop(self) -> None:
        """Cancel the timer and the requests in flight."""
        self._timer.cancel()
        for request in self._in_flight:
            request.cancel()

    def _send(self, index: BookieIndex) -> None:
        request: asyncio.Future[LongPollResponse]
        try:
            channel = self._pool.channel(self._ensemble[index])
            self._round_trip_s = channel.round_trip_s
            request = asyncio.ensure_future(
                channel.long_poll(self._ledger_id, self._entry_id - 1, self._timeout_ms)
            )
        except BookKeeperError as error:  # the client is closed
            request = self.over.get_loop().create_future()
            request.set_exception(error)
        self._in_flight[request] = index
        request.add_done_callback(self._on_response)

    def _send_to_others(self) -> None:
        first, self._first = self._first, None
        if first is not None and not self.over.done():
            for index in range(len(self._ensemble)):
                if index != first:
                    self._send(BookieIndex(index))
            self._end_after(self._timeout_ms / 1000 + _GRACE_S + self._round_trip_s)

    def _end_after(self, delay_s: float) -> None:
        self._timer.cancel()
        self._timer = self.over.get_loop().call_later(delay_s, self._end_if_responded)

    def _end_if_responded(self) -> None:
        """Stop waiting for unresponsive bookies, because the others are no longer polled meanwhile."""
        if self.over.done():
            return
        if self._poll.has_lower_bound:
            self.over.set_result(None)
        else:
            self._end_after(_GRACE_S)

    def _on_response(self, request: "asyncio.Future[LongPollResponse]") -> None:
        index = self._in_flight.pop(request)
        if self.over.done():
            request.cancelled() or request.exception()  # otherwise asyncio logs an unretrieved exception
            return
        try:
            over = self._process(index, request)
        except asyncio.CancelledError:  # all tasks are cancelled when the program exits
            self.over.cancel()
        except Exception as defect:
            self.over.set_exception(defect)
        else:
            if not over:
                self._send_to_others()
            if self._poll.is_inconclusive and self._poll.has_lower_bound:
                elapsed_s = self.over.get_loop().time() - self._started_s
                self._end_after(max(0, min(_INCONCLUSIVE_S_MIN, self._timeout_ms / 1000) - elapsed_s))
            elif over or not self._in_flight:
                self.over.set_result(None)

    def _process(self, index: BookieIndex, request: "asyncio.Future[LongPollResponse]") -> bool:
        """Process one response, and return whether the poll is complete."""
        ledger_id, entry_id = self._ledger_id, self._entry_id
        entry = None
        try:
            response = request.result()
            if body := response.body:
                payload, header = self._digester.open_entry(body, ledger_id, entry_id), read_header(body)
                entry = Entry(entry_id, payload, EntryId(header.lac), header.length)
        except BookKeeperError as error:
            log.info("ledger %d: long poll of bookie %s: %s", ledger_id, self._ensemble[index], error)
            return self._poll.failed(index, error)
        known = INVALID_ENTRY_ID if response.max_lac is None else EntryId(response.max_lac)
        self.lac = max(self.lac, known)
        if known >= entry_id:
            self.entry = entry
        return self._poll.record_response(index, known)

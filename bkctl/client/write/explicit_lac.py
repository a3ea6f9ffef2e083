"""Sends a writer's last add confirmed (LAC) to the bookies when no add piggybacks it.

Each add carries the LAC at the time it is sent, so readers learn from the next add that earlier entries are
confirmed. If no add follows, they learn it from an explicit LAC.

Source: upstream ExplicitLacUpdateFlow.
"""

import asyncio
import logging
from collections.abc import Iterable
from contextlib import suppress
from functools import partial

from bkctl.client.ensemble.actions import ActionRunner
from bkctl.client.transport.pool import BookiePool
from bkctl.errors import BkctlError, ClientClosedError
from bkctl.formats.entry import Digester
from bkctl.quorum.adds import LedgerAdds
from bkctl.quorum.schedule import RoundRobinSchedule
from bkctl.types import BookieIndex, EntryId, LedgerId

log = logging.getLogger(__name__)


class ExplicitLac:
    """Sends an explicit LAC within `interval_ms` after the last add. An interval of 0 disables this.

    A busy writer sends none, and an idle one has no timer once the bookies have its LAC.
    """

    def __init__(
        self, adds: LedgerAdds, digester: Digester, pool: BookiePool, actions: ActionRunner, interval_ms: int
    ) -> None:
        self._adds = adds
        self._digester = digester
        self._pool = pool
        self._actions = actions
        self._check_s = interval_ms / 1000 / 2  # it takes two checks to see that no add has followed
        self._timer: asyncio.TimerHandle | None = None
        self._last_pushed = adds.last_add_pushed  # at the last check

    def schedule(self) -> None:
        """Schedule the next check unless one is already scheduled. Call this when adds resume."""
        if self._check_s and self._timer is None:
            self._timer = self._actions.call_later(self._check_s, self._check)

    def stop(self) -> None:
        """Cancel the periodic updates."""
        self._check_s = 0
        if self._timer is not None:
            self._timer.cancel()

    def _check(self) -> None:
        self._timer = None
        if self._adds.last_add_pushed == self._last_pushed:
            self._send_and_schedule()
        else:
            self._last_pushed = self._adds.last_add_pushed
            self.schedule()

    def _send_and_schedule(self) -> None:
        adds = self._adds
        if (lac := adds.explicit_lac_due()) is not None:
            self._send(lac, RoundRobinSchedule.of(adds.metadata).write_set(lac))
        if adds.watched or adds.lac_sent < adds.last_add_pushed:  # while `watched`, adds do not schedule
            self.schedule()

    def send_to_polled_bookie(self) -> None:
        """Send the LAC only to the bookie that readers long-poll, unless an add has already carried it.

        Bookies sync an explicit LAC, so sending it to all of them would delay an add that follows
        immediately.
        """
        awaited, lac = EntryId(self._adds.lac_sent + 1), self._adds.explicit_lac_due()
        if lac is not None:
            self._send(lac, (RoundRobinSchedule.of(self._adds.metadata).long_poll_index(awaited),))

    async def publish(self) -> None:
        """Send the LAC to its write set, and wait until an ack quorum has stored it.

        A reader waits for a response from every possible ack quorum, so it then learns this LAC. Raises a
        bookie's BookKeeperError if too few bookies store it.
        """
        lac, metadata = self._adds.last_add_confirmed, self._adds.metadata
        if lac < 0:
            return
        write_set = RoundRobinSchedule.of(metadata).write_set(lac)
        pending, stored = {self._write(lac, index) for index in write_set}, 0
        while stored < metadata.ack_quorum_size:
            done, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
            errors = [error for request in done if (error := _error_of(request)) is not None]
            stored += len(done) - len(errors)
            if stored + len(pending) < metadata.ack_quorum_size:
                raise errors[0]

    def _send(self, lac: EntryId, indexes: Iterable[BookieIndex]) -> None:
        for index in indexes:
            with suppress(ClientClosedError):
                self._write(lac, index)

    def _write(self, lac: EntryId, index: BookieIndex) -> asyncio.Future[None]:
        ledger_id = self._adds.ledger_id
        packet = self._digester.pack_lac(ledger_id, lac)
        channel = self._pool.channel(self._adds.ensemble[index])
        written = channel.write_lac(ledger_id, lac, self._digester.master_key, packet)
        request = self._actions.start(written, expected=(BkctlError,))
        request.add_done_callback(partial(_log_failure, ledger_id, lac))
        return request


def _error_of(request: asyncio.Future[None]) -> BaseException | None:
    return ClientClosedError("the writer was closed") if request.cancelled() else request.exception()


def _log_failure(ledger_id: LedgerId, lac: EntryId, request: asyncio.Future[None]) -> None:
    if not request.cancelled() and (
        error := request.exception()
    ):  # readers learn the LAC from a later update
        log.info("ledger %d: explicit LAC %d: %s", ledger_id, lac, error)

"""Retries bookies that failed during a write and for which no replacement was available."""

import logging
from collections.abc import Callable, Mapping

from bkctl.client.ensemble.bookie_watcher import BookieWatcher
from bkctl.client.transport.channel import BookieChannel
from bkctl.errors import BkctlError
from bkctl.quorum.adds import LedgerAdds
from bkctl.runtime.backoff import Backoff
from bkctl.types import BookieId

RETRY_S_MAX = 30

log = logging.getLogger(__name__)


class BookieRetry:
    """Periodically reinstates or replaces the failed bookies of one writer (`adds.absent`).

    The caller passes in the time, in seconds on a monotonic clock. A bookie with more than
    `lagging_bytes_max` unsent bytes still counts as unavailable.
    """

    def __init__(
        self,
        adds: LedgerAdds,
        chooser: BookieWatcher,
        channels: Mapping[BookieId, BookieChannel],
        lagging_bytes_max: int,
    ) -> None:
        self._adds = adds
        self._chooser = chooser
        self._channels = channels
        self._lagging_bytes_max = lagging_bytes_max
        self._backoff: Backoff | None = None
        self._due_s = 0.0

    def retry_is_due(self, now_s: float, interval_s: float) -> bool:
        """Return whether `retry` should run now. Call this every `interval_s`.

        The delay between retries doubles, because some bookies fail repeatedly.
        """
        if not self._adds.absent:
            self._backoff = None
            return False
        if now_s < self._due_s:
            return False
        self._backoff = self._backoff or Backoff(interval_s, RETRY_S_MAX)
        self._due_s = now_s + self._backoff.double()
        return True

    async def retry(self, perform: Callable[..., None]) -> None:
        """Reinstate the failed bookies that are writable again, and replace the others if possible."""
        try:
            writable = await self._chooser.writable()
        except BkctlError as error:
            log.debug("ledger %d: cannot list bookies: %s", self._adds.ledger_id, error)
            return
        unfit = self._chooser.quarantined().difference(self._adds.ensemble)
        fit = [b for b in writable if b not in unfit and not self._lags(b)]
        perform(self._adds.retry, fit)

    def _lags(self, bookie_id: BookieId) -> bool:
        """Return whether the bookie is not reading from its connection, so that adds would pile up."""
        channel = self._channels.get(bookie_id)
        return channel is not None and channel.outstanding_bytes > self._lagging_bytes_max

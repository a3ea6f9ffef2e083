"""Limits how many bookies a client replaces for being slow.

Under general overload, the queue forms at whichever bookie is slightly slower than the others, and moves to
the next one if that is replaced. Comparing latencies cannot distinguish this from a slow disk.
"""

import math

from bkctl.runtime.backoff import Backoff
from bkctl.types import BookieId

_PERIOD_S_MIN, _PERIOD_S_MAX = 120.0, 3_600.0


class SlowBookieLimit:
    """Admits one bookie per period, for any number of ledgers. The period doubles while others follow."""

    def __init__(self) -> None:
        self._bookie_id: BookieId | None = None
        self._period = Backoff(_PERIOD_S_MIN, _PERIOD_S_MAX)
        self._until_s = -math.inf

    def admit(self, bookie_id: BookieId, now_s: float) -> bool:
        """Return whether the bookie may be replaced now, and start its period if none is running."""
        if now_s >= self._until_s:
            if now_s >= self._until_s + self._period.delay_s:
                self._period.reset()
            elif bookie_id != self._bookie_id:
                self._period.double()
            self._bookie_id, self._until_s = bookie_id, now_s + self._period.delay_s
        return bookie_id == self._bookie_id

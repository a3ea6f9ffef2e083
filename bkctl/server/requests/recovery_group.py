"""Lets the fences and the recovery adds that arrive together share a group commit."""

import asyncio

from bkctl.server.bookie import Bookie

_BURST_MIN = 8  # requests in one iteration, after which the next iteration probably has more
_REQUESTS_MAX = 64  # bounds the delay of other writers' adds to a few ms


class RecoveryGroup:
    """Holds the journals' appends until the end of the event loop's iteration, or of a burst.

    A connection yields to others after a few requests, so the requests of one socket read take several
    iterations. The end of the hold also ends that of the coalescer.
    """

    def __init__(self, bookie: Bookie) -> None:
        self._bookie = bookie
        self._count = 0

    def join(self) -> None:
        """Hold the appends for a request that is about to make one."""
        self._bookie.hold_appends()
        if not self._count:
            asyncio.get_running_loop().call_soon(self._end_iteration, 0)
        self._count += 1

    def join_add(self) -> None:
        """Do the same for a recovery add, unless adds are coalesced, which a repair must not interrupt."""
        if self._count or not self._bookie.statistics.coalescing:
            self.join()

    def _end_iteration(self, count_before: int) -> None:
        if count_before + _BURST_MIN <= self._count < _REQUESTS_MAX:
            asyncio.get_running_loop().call_soon(self._end_iteration, self._count)
        else:
            self._count = 0
            self._bookie.release_appends()

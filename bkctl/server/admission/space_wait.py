"""Lets adds wait while space is being freed on a disk that they are about to fill.

A read-only bookie ends the writers that have no spare bookie, so a short wait is better for them. Long or
repeated waits are not, because a Java writer keeps sending at its own rate, and each wait adds to its backlog
until its adds time out. The waits therefore have a budget, which returns while no add waits. Once it is used
up, the disk fills up and the bookie becomes read-only, so that its writers move on (I35).

Source: none. Upstream becomes read-only at once.
"""

import asyncio
import math

from bkctl.server.peer import PausedPeers, Peer
from bkctl.server.saturation.rule import Resource
from bkctl.server.saturation.wait_times import WaitTimes

WAIT_S_MAX = 3.0  # the Java client's adds time out after 5 s

# The seconds of budget that return in each second. A Java writer catches up that fast if it needs 80 % of the
# bookie's capacity. bkctl's client keeps its backlog to itself, and can be slowed down to a twentieth.
_JAVA_REFILL, _OWN_REFILL = 1 / 4, 19


class SpaceWait:
    """The writers that wait for space, and the time for which they may still wait."""

    def __init__(self, waits: WaitTimes) -> None:
        self.paused = PausedPeers("throttled")
        self._waits = waits
        self._budget_s, self._changed_s = WAIT_S_MAX, -math.inf
        self._refill = _JAVA_REFILL  # the lowest among the peers of the latest wait
        self._timer: asyncio.TimerHandle | None = None

    def pause(self, peer: Peer) -> None:
        """Pause a peer until `resume`, or until the budget is used up."""
        if self._timer is None:
            self._update_budget(self._refill)
            if self._budget_s <= 0:
                return
            self._timer = asyncio.get_running_loop().call_later(self._budget_s, self.resume)
            self._refill = _OWN_REFILL
            self._waits.begin(Resource.THROTTLE)
        if not peer.identified:
            self._refill = _JAVA_REFILL
        self.paused.pause(peer)

    def resume(self) -> None:
        if self._timer is None:
            return
        self._timer.cancel()
        self._timer = None
        self._update_budget(-1)
        self._waits.end(Resource.THROTTLE)
        self.paused.resume_all()

    def _update_budget(self, per_s: float) -> None:
        """Account for the elapsed time. A late timer leaves a debt, which is bounded in case of a pause."""
        now_s = asyncio.get_running_loop().time()
        budget_s = self._budget_s + per_s * (now_s - self._changed_s)
        self._budget_s, self._changed_s = min(max(budget_s, -WAIT_S_MAX), WAIT_S_MAX), now_s

"""Decides which bookies are lost, and when the auditor scans all ledgers for their replicas.

A bookie is *down* if it is known but not registered, and *lost* once it has been down for too long. Times are
seconds on one clock.

Invariants:

1. If no bookie at all is registered, none counts as down, because the list may be wrong.
2. When most bookies vanish at once, they get time to register again, because a metadata outage may have ended
   their sessions.
3. A single bookie that is down has the configured delay to return. Once a second one is down, data is at
   risk, and both are lost at once.
4. A bookie in maintenance is never lost, but it counts as the first of two. When its maintenance ends, its
   delay counts from the time at which it went down.

Source: upstream Auditor.submitAuditTask. Upstream trusts every listing, and its new auditor audits at once
for all bookies that are down.
"""

import math
from collections.abc import Collection

from bkctl.types import BookieId

OUTAGE_GRACE_S = 30.0  # how long bookies may take to register again after an outage


class LostBookieTracker:
    """Tracks the registrations that one auditor has observed."""

    def __init__(self, period_s: float, now_s: float) -> None:
        """The first audit is due at once. `period_s` is the interval of periodic audits, or 0 for none."""
        self._period_s = period_s
        self._next_s = now_s
        self._audited_s: float | None = None
        self._known: set[BookieId] = set()
        self._registered: frozenset[BookieId] = frozenset()
        self._since_s: dict[
            BookieId, float
        ] = {}  # since when a bookie whose ledgers are not marked yet is down
        self._settled: set[BookieId] = set()  # bookies that are down and whose ledgers are marked
        self._reserved: frozenset[BookieId] = frozenset()

    def reserve(self, bookie_ids: Collection[BookieId]) -> None:
        """Record which bookies are in maintenance."""
        self._reserved = frozenset(bookie_ids)

    def see(self, registered: Collection[BookieId], known: Collection[BookieId], now_s: float) -> bool:
        """Record the `registered` bookies and the `known` ones, which have a cookie.

        Returns whether a bookie that was down has returned.
        """
        if not registered:
            return False
        back = not (self._since_s.keys() | self._settled).isdisjoint(registered)
        self._registered = frozenset(registered)
        self._known.update(registered, known)
        self._settled -= self._registered
        unregistered = self._known - self._registered - self._settled
        self._since_s = {bookie_id: self._since_s.get(bookie_id, now_s) for bookie_id in unregistered}
        return back

    def due_s(self, delay_s: float) -> float:
        """Return when the next audit is due."""
        return min(self._next_s, self._lost_s(delay_s)) if self._registered else math.inf

    def _lost_s(self, delay_s: float) -> float:
        """Return when the bookies that are down count as lost."""
        count = len(self._since_s)
        if count > 1:
            delay_s = OUTAGE_GRACE_S if count > len(self._registered) else 0
        since = (since_s for bookie_id, since_s in self._since_s.items() if bookie_id not in self._reserved)
        return max(since, default=math.inf) + delay_s

    def spared(self, delay_s: float, now_s: float) -> frozenset[BookieId]:
        """Return the bookies that are down but not lost yet."""
        down = frozenset(self._since_s)
        return down if self._lost_s(delay_s) > now_s else down & self._reserved

    def looked(self, spared: Collection[BookieId], now_s: float) -> None:
        """Record a complete audit, in which the `spared` bookies did not count as lost."""
        self._settled |= self._since_s.keys() - set(spared)
        self._since_s = {b: since_s for b, since_s in self._since_s.items() if b in spared}
        self._audited_s = now_s
        self.set_period(self._period_s)

    def set_period(self, period_s: float) -> None:
        """Change the interval of periodic audits, including the current one."""
        self._period_s = period_s
        if self._audited_s is not None:
            self._next_s = self._audited_s + period_s if period_s > 0 else math.inf

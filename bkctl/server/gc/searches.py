"""The state of the searches for deleted ledgers and for moved replicas. Performs no I/O, and reads no clock.

A request widens the scope of exactly one search: the first one that begins after it.
"""

import enum
import math
from dataclasses import dataclass


class Scope(enum.IntEnum):
    """Which of the ledgers that a search finds are deleted."""

    NONE = enum.auto()  # they are only reported
    EXPIRED = enum.auto()  # those whose grace period has ended
    ALL = enum.auto()  # only on an operator's request


@dataclass(slots=True)
class Searches:
    """The searches of one kind, of which one runs at a time.

    Attributes:
        requested: The least scope of the next search.
        owed: The least scope until a search ends, because a restart or a failure has interrupted deletions.
        ended_s: When the last search ended.
    """

    requested: Scope = Scope.NONE
    owed: Scope = Scope.NONE
    ended_s: float = -math.inf

    @property
    def has_run(self) -> bool:
        return self.ended_s > -math.inf

    def begin(self, scheduled: Scope) -> Scope:
        """Return the scope of the search that begins now, which consumes the request even if it fails."""
        requested, self.requested = self.requested, Scope.NONE
        return max(scheduled, requested, self.owed)

    def end(self, now_s: float) -> None:
        self.owed, self.ended_s = Scope.NONE, now_s

    def is_due(self, scheduled: Scope, interval_s: float, now_s: float) -> bool:
        """Return whether deletions are due, or the last search is `interval_s` old."""
        return max(scheduled, self.owed) > Scope.NONE or now_s - self.ended_s >= interval_s

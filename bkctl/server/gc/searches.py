"""The state of the searches for deleted ledgers and for moved replicas. Performs no I/O, and reads no clock.

A request widens the scope of exactly one search: the first one that begins after it.
"""

import enum
from dataclasses import dataclass

_BACKOFF_FACTOR, _BACKOFF_MAX = 4, 4096
_BACKOFF_WITH_MOVES_MAX = 8  # the moves may concern other bookies, and a failing repair never ends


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
        has_run: Whether a search has ended since the start.
    """

    requested: Scope = Scope.NONE
    owed: Scope = Scope.NONE
    has_run: bool = False

    def begin(self, scheduled: Scope) -> Scope:
        """Return the scope of the search that begins now, which consumes the request even if it fails."""
        requested, self.requested = self.requested, Scope.NONE
        return max(scheduled, requested, self.owed)

    def end(self) -> None:
        self.owed, self.has_run = Scope.NONE, True

    def is_due(self, scheduled: Scope, *, needs_report: bool) -> bool:
        """Return whether deletions are due, or the status `needs_report` and no search has provided one."""
        return max(scheduled, self.owed) > Scope.NONE or (needs_report and not self.has_run)


@dataclass(slots=True)
class SearchBackoff:
    """Delays the early searches for moved replicas while they find none, because each reads all ledgers."""

    _factor: int = 1
    _has_moves: bool = False  # since the last search began

    @property
    def factor(self) -> int:
        """The multiple of the interval that the pressure demands."""
        return min(self._factor, _BACKOFF_WITH_MOVES_MAX) if self._has_moves else self._factor

    def note_moves(self) -> None:
        self._has_moves = True

    def begin(self) -> None:
        self._has_moves = False

    def end(self, *, has_found: bool) -> None:
        self._factor = 1 if has_found else min(self._factor * _BACKOFF_FACTOR, _BACKOFF_MAX)

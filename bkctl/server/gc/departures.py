"""Tracks the ledgers that a bookie is going to delete. Performs no I/O."""

import enum
from collections.abc import Iterable


class Departure(enum.Enum):
    """How far the removal of a ledger from a bookie has progressed."""

    GRACE_PERIOD = enum.auto()
    DELETION_PENDING = enum.auto()
    HAND_OFF_PENDING = enum.auto()


class Departures:
    """The ledgers that were deleted or moved, and that the bookie still stores."""

    def __init__(self) -> None:
        self._pending: dict[Departure, set[int]] = {}

    def stage_of(self, ledger_id: int) -> Departure | None:
        """Return the stage of the ledger's removal, or None if it stays."""
        return next((stage for stage, ledger_ids in self._pending.items() if ledger_id in ledger_ids), None)

    def is_pending(self, ledger_id: int) -> bool:
        """Return whether the ledger may be deleted at any moment."""
        return any(ledger_id in ledger_ids for ledger_ids in self._pending.values())

    def set_pending(self, stage: Departure, ledger_ids: Iterable[int]) -> None:
        """Replace the ledgers of a pending stage, before their final check. They leave the other one."""
        chosen = set(ledger_ids)
        for pending in self._pending.values():
            pending -= chosen
        self._pending[stage] = chosen

    def postpone(self, ledger_id: int) -> None:
        """Keep a ledger until its next final check, because a client relies on a list of its entries."""
        for pending in self._pending.values():
            pending.discard(ledger_id)

    def cancel(self, ledger_id: int) -> None:
        """Forget a ledger that exists again."""
        self.postpone(ledger_id)

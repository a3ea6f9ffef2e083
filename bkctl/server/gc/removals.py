"""Tracks the ledgers that a bookie is going to delete. Performs no I/O, and reads no clock.

A ledger's *grace period* starts when the bookie finds it deleted or moved, and counts only running time. When
it has ended, the ledger becomes *pending* for the final check of its metadata; see `ledgers`.

A period belongs to one deletion or move, which a *fingerprint* identifies. A ledger that was restored and
deleted again has another one, and so gets a new period even if the bookie has seen neither event.
"""

import enum
import math
from collections.abc import Callable, Iterable, Sequence
from itertools import repeat
from operator import contains

import numpy as np
from numpy.typing import NDArray

from bkctl.formats.grace_periods import GRACE_PERIOD_S, RECORD_FIELDS

RECORD = np.dtype(RECORD_FIELDS)
Records = NDArray[np.void]
LedgerIds = NDArray[np.int64]

_CANCELLED = math.inf  # as the start of a period, which then never ends


class Removal(enum.Enum):
    """How far the removal of a ledger from a bookie has progressed."""

    GRACE_PERIOD = enum.auto()
    DELETION_PENDING = enum.auto()
    HAND_OFF_PENDING = enum.auto()
    REUSE_PENDING = enum.auto()


class GracePeriods:
    """The grace periods of one kind, in arrays, because a million ledgers may be deleted at once.

    Times are on a clock that is valid until the bookie stops. An argument has no ledger id twice.
    """

    def __init__(self) -> None:
        self._ledger_ids = np.empty(0, np.int64)  # ascending
        self._fingerprints = np.empty(0, np.int64)
        self._began_s = np.empty(0, np.float64)

    def __len__(self) -> int:
        return int(np.count_nonzero(self._began_s != _CANCELLED))

    def __contains__(self, ledger_id: int) -> bool:
        return self._position(ledger_id) is not None

    @property
    def ledger_ids(self) -> LedgerIds:
        return self._ledger_ids.compress(self._began_s != _CANCELLED)

    def _position(self, ledger_id: int) -> int | None:
        position = int(self._ledger_ids.searchsorted(ledger_id))
        is_found = position < self._ledger_ids.size and self._ledger_ids[position] == ledger_id
        return position if is_found and self._began_s[position] != _CANCELLED else None

    def _among(self, ledger_ids: LedgerIds) -> NDArray[np.bool_]:
        return np.isin(self._ledger_ids, ledger_ids, assume_unique=True)

    def _select(self, rows: NDArray[np.bool_] | NDArray[np.intp]) -> None:
        self._ledger_ids = self._ledger_ids[rows]
        self._fingerprints = self._fingerprints[rows]
        self._began_s = self._began_s[rows]

    def begin(self, ledger_ids: Sequence[int], fingerprints: Sequence[int], now_s: float) -> None:
        """Start a period for each of these ledgers, unless it has one with the same fingerprint."""
        began_s = np.full(len(ledger_ids), now_s, np.float64)
        self._merge(np.array(ledger_ids, np.int64), np.array(fingerprints, np.int64), began_s)

    def resume(self, records: Records, now_s: float) -> None:
        """Continue the periods that an earlier start has stored."""
        self._merge(records["ledger_id"], records["fingerprint"], now_s - records["elapsed_ms"] / 1000)

    def _merge(self, ledger_ids: LedgerIds, fingerprints: LedgerIds, began_s: NDArray[np.float64]) -> None:
        """Add periods, which replace those with another fingerprint. Otherwise the earlier start applies."""
        if not ledger_ids.size:
            return
        self._ledger_ids = np.concatenate((self._ledger_ids, ledger_ids))
        self._fingerprints = np.concatenate((self._fingerprints, fingerprints))
        self._began_s = np.concatenate((self._began_s, began_s))
        self._select(self._ledger_ids.argsort(kind="stable"))
        is_replaced = np.append(self._ledger_ids[:-1] == self._ledger_ids[1:], False)
        same = np.flatnonzero(is_replaced[:-1] & (self._fingerprints[:-1] == self._fingerprints[1:]))
        self._began_s[same + 1] = np.minimum(self._began_s[same], self._began_s[same + 1])
        self._select(~is_replaced)

    def keep_only(self, ledger_ids: LedgerIds) -> LedgerIds:
        """Forget the periods of all other ledgers, and return those of `ledger_ids` that have none."""
        self._select(self._among(ledger_ids) & (self._began_s != _CANCELLED))
        return np.setdiff1d(ledger_ids, self._ledger_ids, assume_unique=True)

    def cancel(self, ledger_id: int) -> None:
        """Forget the period of a ledger, if it has one."""
        if (position := self._position(ledger_id)) is not None:
            self._began_s[position] = _CANCELLED

    def end(self, ledger_ids: LedgerIds) -> None:
        """End the periods of these ledgers early."""
        self._began_s[self._among(ledger_ids) & (self._began_s != _CANCELLED)] = -math.inf

    def expired(self, period_s: float, now_s: float) -> LedgerIds:
        """Return the ledgers whose period has ended, ascending."""
        return self._ledger_ids[self._began_s + period_s <= now_s]

    def has_expired(self, ledger_id: int, fingerprint: int, period_s: float, now_s: float) -> bool:
        """Return whether the period of this particular deletion or move has ended."""
        position = self._position(ledger_id)
        if position is None or self._fingerprints[position] != fingerprint:
            return False
        return bool(self._began_s[position] + period_s <= now_s)

    def next_end_s(self, period_s: float, among: LedgerIds | None = None) -> float:
        """Return when the first period ends, or infinity if there is none."""
        began_s = self._began_s if among is None else self._began_s[self._among(among)]
        return float(began_s.min(initial=math.inf)) + period_s

    def oldest_first(self) -> LedgerIds:
        """Return the ledgers in the order in which their periods began, and then by id."""
        return self._ledger_ids[self._began_s.argsort(kind="stable")[: len(self)]]

    def records(self, now_s: float) -> Records:
        """Return the periods as `resume` accepts them."""
        rows = self._began_s != _CANCELLED
        records = np.empty(len(self), RECORD)
        records["ledger_id"], records["fingerprint"] = self._ledger_ids[rows], self._fingerprints[rows]
        records["elapsed_ms"] = 1000 * np.clip(now_s - self._began_s[rows], 0, GRACE_PERIOD_S)
        return records


class Removals:
    """The ledgers that were deleted or moved, and that the bookie still stores.

    `on_pending` receives each ledger before its final check.
    """

    def __init__(self, on_pending: Callable[[int], None] = lambda _ledger_id: None) -> None:
        self._on_pending = on_pending
        self.deleted = GracePeriods()
        self.moved = GracePeriods()
        self._pending: dict[Removal, set[int]] = {}

    def stage_of(self, ledger_id: int) -> Removal | None:
        """Return the stage of the ledger's removal, or None if it stays."""
        for stage, ledger_ids in self._pending.items():
            if ledger_id in ledger_ids:
                return stage
        return Removal.GRACE_PERIOD if ledger_id in self.deleted or ledger_id in self.moved else None

    def is_pending(self, ledger_id: int) -> bool:
        """Return whether the ledger may be deleted at any moment."""
        return any(map(contains, self._pending.values(), repeat(ledger_id)))

    def set_pending(self, stage: Removal, ledger_ids: Iterable[int]) -> None:
        """Replace the ledgers of a pending stage, before their final check. They leave the other one."""
        chosen = set(ledger_ids)
        for pending in self._pending.values():
            pending -= chosen
        self._pending[stage] = chosen
        for ledger_id in chosen:
            self._on_pending(ledger_id)

    def postpone(self, ledger_id: int) -> None:
        """Keep a ledger until its next final check, because a client has listed or added entries."""
        for pending in self._pending.values():
            pending.discard(ledger_id)

    def cancel(self, ledger_id: int) -> None:
        """Forget a ledger that exists again, or that the bookie has deleted."""
        self.postpone(ledger_id)
        self.deleted.cancel(ledger_id)
        self.moved.cancel(ledger_id)

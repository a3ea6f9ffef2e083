"""Tracks the ledgers whose locations have changed, so that a compaction need not look up the others again."""

from collections.abc import Collection

import numpy as np
from numpy.typing import NDArray

from bkctl.storage.ledger_ids import ascending_ids

_LEDGERS_MAX = 100_000  # growing a larger set would block the event loop


class LocationChanges:
    """The ledgers whose locations were written or deleted since some moment. Use it on the storage thread."""

    def __init__(self, *, is_complete: bool = True) -> None:
        """Without `is_complete`, any ledger may have changed."""
        self._ledger_ids: set[int] | None = set() if is_complete else None

    def add(self, ledger_ids: Collection[int]) -> None:
        if self._ledger_ids is None or len(self._ledger_ids) + len(ledger_ids) > _LEDGERS_MAX:
            self._ledger_ids = None
        else:
            self._ledger_ids.update(ledger_ids)

    def may_affect(self, ledger_ids: NDArray[np.int64]) -> NDArray[np.bool_]:
        """Return for each of these ledgers whether its locations may have changed."""
        if self._ledger_ids is None:
            return np.ones(len(ledger_ids), np.bool_)
        return np.isin(ledger_ids, [*self._ledger_ids.intersection(ascending_ids(ledger_ids).tolist())])
